//! `/v1/agent/status`, which Consul does not have: what fails in a datacenter, and the verdict.

use std::sync::atomic::AtomicBool;

use hyper::StatusCode;

use super::{caller_routes::CallerRoutes, overview::number};
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{Enterprise, FILTERED, Requirement::Nothing, Route},
};
use lictor_client::status::{GatherError, ITEMS, Status, gather};
use lictor_cluster::requests::own_request::RequestError;

/// The route checks no right itself, because each route that it reads checks the token of the caller.
pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/status", Nothing, |call| Box::pin(status(call))).rejects(Enterprise::None)];

async fn status(call: Call) -> Outcome {
    let requested = call.query.get("dc").filter(|name| !name.eq_ignore_ascii_case(call.api.datacenter()));
    let other_datacenter = requested.map(String::from);
    let limit = number(&call, "limit")?.unwrap_or(ITEMS).max(ITEMS);
    let routes = CallerRoutes { call, other_datacenter, is_filtered: AtomicBool::new(false) };
    let mut facts = gather(&routes, limit).await.map_err(http_error)?;
    if routes.other_datacenter.is_some() {
        facts.forget_own_datacenter();
    }
    let reply = Reply::serialized(&Status::judge(facts))?;
    Ok(if routes.is_filtered.into_inner() { reply.with_static(FILTERED, "true") } else { reply })
}

fn http_error(error: GatherError<RequestError>) -> HttpError {
    match error {
        GatherError::NoDatacenter { expected, found } => {
            let text =
                format!("The datacenter does not exist yet: {found} of {expected} servers have joined");
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text)
        }
        GatherError::Unreadable(cause) => {
            let mut error = HttpError::new(cause.status, cause.text);
            error.kind = cause.kind;
            error
        }
    }
}
