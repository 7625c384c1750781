//! Refuses the paths that an operator has blocked.

use hyper::StatusCode;

use crate::http::{response::HttpError, settings::Settings};
use lictor_client::removal;

/// This text is Consul's.
const BLOCKED: &str = "Endpoint is blocked by agent configuration";

/// Returns an error if the path is blocked. `route` is the path of the route, and `rest` is what follows it.
/// The removal of a host is blocked if the path of any of its steps is.
pub fn may_ask(settings: &Settings, route: &str, rest: &str) -> Result<(), HttpError> {
    let begins = |start: &String| match start.strip_prefix(route) {
        Some(more) => rest.starts_with(more),
        None => route.starts_with(&**start),
    };
    let has_step = |start: &String| {
        removal::STEP_PATHS.iter().any(|step| step.starts_with(start) || start.starts_with(step))
    };
    match settings.blocked.iter().any(|start| begins(start) || route == removal::PATH && has_step(start)) {
        true => Err(HttpError::new(StatusCode::FORBIDDEN, BLOCKED)),
        false => Ok(()),
    }
}
