//! Turns the head of a request into a [`Call`].

use std::sync::Arc;

use bytes::Bytes;
use hyper::{
    HeaderMap, Request,
    header::{ACCEPT, CACHE_CONTROL, HeaderName, USER_AGENT},
};

use super::{Api, Call, Query, header::header_text, query};
use crate::http::{
    forwarding::forward,
    response::HttpError,
    routing::{Route, rights},
};
use lictor_catalog::{Caller, Secret, Text};
use lictor_io::net::percent;
use lictor_rpc::HttpRequest;

/// Returns the call for a request, without its body. `received` is the request if another agent has forwarded it.
pub fn new_call<B>(
    api: &Arc<Api>,
    route: &Route,
    rest: String,
    query: Query,
    request: &Request<B>,
    received: Option<&HttpRequest>,
    caller: Caller,
) -> Call {
    let (headers, settings) = (request.headers(), api.settings.load());
    let token = if api.cluster.acls().is_some() { rights::token(&query, headers) } else { Secret::default() };
    Call {
        api: api.clone(),
        method: request.method().clone(),
        rest_bytes: rest_bytes(&rest, route, request),
        rest,
        may_be_cached: route.is_cached && query.has("cached") && settings.use_cache,
        only_waits: false,
        wait_left: None,
        query,
        caller: Caller { token, ..caller },
        authorization: None,
        required: None,
        is_remote: received.is_some_and(|received| !received.datacenter.is_empty()),
        wan_addresses_for: match received {
            Some(received) => received.wan_addresses_for.clone(),
            None if settings.wan_addresses => api.datacenter().clone(),
            None => Text::default(),
        },
        failover: received.and_then(|received| received.failover.clone()),
        request_id: received.and_then(|received| received.id),
        cache_control: header_text(headers, CACHE_CONTROL).as_ref().into(),
        wants_openmetrics: wants_openmetrics(headers),
        wants_text: header_text(headers, ACCEPT).starts_with("text/plain"),
        has_user_agent: headers.contains_key(USER_AGENT),
        body: Bytes::new(),
        stream: None,
    }
}

/// Returns another call for a request that the router has accepted for this route.
pub fn call_again(api: &Arc<Api>, route: &Route, request: &HttpRequest) -> Result<Call, HttpError> {
    let head = forward::head(request).map_err(HttpError::failed)?;
    let rest = query::decode(head.uri().path()).and_then(|path| Some(path.strip_prefix(route.path)?.into()));
    let query = Query::parse(head.uri().query().unwrap_or_default());
    let (rest, query) =
        rest.zip(query).ok_or_else(|| HttpError::failed("the request could not be handled again"))?;
    Ok(new_call(api, route, rest, query, &head, Some(request), caller_of(request)))
}

/// Returns the client whose request another agent has forwarded, without its token.
pub fn caller_of(request: &HttpRequest) -> Caller {
    let address = request.source;
    Caller { node: request.node.clone(), address, connection: address, ..Caller::default() }
}

/// Returns the elements of a list header, without spaces around them.
pub fn header_list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Whether the client requests Prometheus' text format by one of its two content types.
fn wants_openmetrics(headers: &HeaderMap) -> bool {
    header_list(headers, ACCEPT).filter(|content_type| *content_type != "*/*").any(|content_type| {
        let content_type = content_type.to_ascii_lowercase();
        let mut parts = content_type.split(';').map(str::trim);
        match parts.next() {
            Some("application/openmetrics-text") => true,
            Some("text/plain") => {
                parts.next().is_some_and(|version| ["version=0.4.0", "version=0.0.4"].contains(&version))
            }
            _ => false,
        }
    })
}

/// Returns the rest of the path as bytes if it is not UTF-8.
fn rest_bytes<B>(rest: &str, route: &Route, request: &Request<B>) -> Option<Vec<u8>> {
    let bytes = rest.contains(char::REPLACEMENT_CHARACTER).then(|| percent::decode(request.uri().path()));
    Some(bytes??.split_off(route.path.len()))
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    #[test]
    fn prometheus_format_is_detected_by_the_accept_header() {
        let wants =
            |value| wants_openmetrics(&HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(value))]));
        assert!(wants("application/openmetrics-text;version=1.0.0,*/*;q=0.1"));
        assert!(wants("text/plain; version=0.0.4"));
        assert!(wants("text/html, TEXT/PLAIN;version=0.4.0"));
        assert!(!wants("text/plain") && !wants("*/*") && !wants("text/plain;version=1"));
    }
}
