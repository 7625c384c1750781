//! Lets the unit of a sidecar read what its proxy needs, with the rights of this host.

use hyper::{HeaderMap, Method, StatusCode};

use super::Route;
use crate::http::{request::Api, response::HttpError};
use lictor_admission::host::SidecarKey;
use lictor_cluster::requests::own_request::TOKEN_HEADER;

/// Replaces the token of a sidecar by that of this host. Any other token stays, also a false one of a sidecar.
///
/// # Errors
/// If a sidecar does not need this request.
pub fn exchange_token(
    api: &Api,
    (route, rest): (&Route, &str),
    method: &Method,
    headers: &mut HeaderMap,
) -> Result<(), HttpError> {
    let Some(key) = &api.sidecar_key else { return Ok(()) };
    let token =
        headers.get(TOKEN_HEADER).filter(|it| it.as_bytes().starts_with(SidecarKey::PREFIX.as_bytes()));
    let Some(id) = token.and_then(|token| key.instance(token.to_str().ok()?)) else { return Ok(()) };
    let refused = |text| Err(HttpError::new(StatusCode::FORBIDDEN, format!("Permission denied: {text}")));
    let Some(name) = api.registrations.service_name(id) else {
        return refused(format!("this token is for the sidecar of {id:?}, which this agent does not have"));
    };
    let is_needed = match route.path {
        "/v1/agent/self" | "/v1/agent/connect/ca/roots" | "/v1/agent/connect/upstream/" => true,
        "/v1/agent/service/" => {
            api.registrations.service(rest).is_some_and(|it| it.mesh_name() == Some(&name))
        }
        "/v1/agent/connect/ca/leaf/" | "/v1/agent/connect/intentions/" => *name == *rest,
        _ => false,
    };
    if !is_needed && route.path == "/v1/agent/service/" && rest == format!("{id}-sidecar-proxy") {
        return refused(format!(
            "the instance {id:?} has no sidecar; add connect {{ sidecar_service {{}} }} to its definition, and run `sudo lictor reload`"
        ));
    }
    if !is_needed || method != Method::GET {
        return refused(format!("this token is only for the sidecar_service of the instance {id:?}"));
    }
    headers.insert(
        TOKEN_HEADER,
        api.cluster
            .tokens()
            .own()
            .0
            .parse()
            .map_err(|_| HttpError::failed("the token of this host is invalid"))?,
    );
    Ok(())
}
