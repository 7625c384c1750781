//! Requests that one agent forwards to another. The agent that received the request applies its own access rules and
//! adds the headers that are on every response. The server does the rest.

use std::time::Duration;

use http_body_util::BodyDataStream;
use hyper::{
    Request, Response, Uri, Version,
    body::Body as _,
    header::{HeaderName, HeaderValue},
};

use crate::http::{
    request::{header::header_text, query},
    transport::ResponseBody,
};
use lictor_catalog::Caller;
use lictor_cluster::requests::own_request::TOKEN_HEADER;
use lictor_rpc::{ErrorKind, HttpRequest, HttpResponse, Pieces};

/// Headers that influence the response. `X-Forwarded-For` is not among them, because `HttpRequest::source` contains its
/// address.
const HEADERS: [&str; 7] = [
    "accept",
    "accept-encoding",
    "authorization",
    "cache-control",
    "x-consul-namespace",
    "x-consul-partition",
    "x-consul-token",
];

/// Returns path and query. With `pretty`, the parameter `pretty` is added.
fn path_and_query(uri: &Uri, pretty: bool) -> String {
    let original = uri.path_and_query().map_or("/", |original| original.as_str());
    match (pretty, uri.query()) {
        (false, _) => original.into(),
        (true, None) => format!("{original}?pretty"),
        (true, Some(_)) => format!("{original}&pretty"),
    }
}

/// Returns what is needed to forward the request of a client, or to handle it again. With `pretty`, the server indents
/// its response, because this agent is set to do so.
pub fn forwardable<B>(request: &Request<B>, caller: &Caller, pretty: bool) -> HttpRequest {
    let all = request.headers();
    let text =
        |name: &str| all.contains_key(name).then(|| (name.to_string(), header_text(all, name).into_owned()));
    let mut headers: Vec<_> = HEADERS.into_iter().filter_map(text).collect();
    // It selects the form of an archive, and has no effect on other routes.
    if request.uri().path() == "/v1/snapshot" {
        headers.extend(text("user-agent"));
    }
    // Thousands of blocking queries may keep this in memory.
    headers.shrink_to_fit();
    HttpRequest {
        method: request.method().to_string(),
        uri: path_and_query(request.uri(), pretty),
        headers,
        node: caller.node.clone(),
        source: caller.address,
        ..HttpRequest::default()
    }
}

/// Returns the head of a forwarded request.
pub fn head(forwarded: &HttpRequest) -> Result<Request<()>, String> {
    let invalid = |what: &str| format!("another agent forwarded a request with {what}");
    let mut request = Request::new(());
    *request.method_mut() = forwarded.method.parse().map_err(|_| invalid("an invalid method"))?;
    *request.uri_mut() = forwarded.uri.parse().map_err(|_| invalid("an invalid path"))?;
    // This version needs no `Host` header.
    *request.version_mut() = Version::HTTP_10;
    for (name, value) in &forwarded.headers {
        let name: HeaderName = name.parse().map_err(|_| invalid("an invalid header"))?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid("an invalid header"))?;
        request.headers_mut().insert(name, value);
    }
    Ok(request)
}

/// Returns a response in the form in which agents send it to each other.
pub fn into_parts(response: Response<ResponseBody>) -> (HttpResponse, Pieces) {
    let (head, frames) = response.into_parts();
    let text = |(name, value): (&HeaderName, &HeaderValue)| {
        Some((name.to_string(), value.to_str().ok()?.to_string()))
    };
    let response = HttpResponse {
        status: head.status.as_u16(),
        headers: head.headers.iter().filter_map(text).collect(),
        length: frames.size_hint().exact(),
        no_leader: head.extensions.get() == Some(&ErrorKind::NoLeader),
        leader: None,
    };
    (response, Box::pin(BodyDataStream::new(frames)))
}

/// Returns a blocking query with another wait, or unchanged if `wait` is `None`. With zero, it does not wait at all.
/// The parameters are rewritten, because servers read the wait only from there.
pub fn with_wait(request: &HttpRequest, wait: Option<Duration>) -> HttpRequest {
    let uri = match wait {
        None => return request.clone(),
        Some(Duration::ZERO) => without(&request.uri, &["index", "wait"]),
        Some(wait) => format!("{}&wait={}ms", without(&request.uri, &["wait"]), wait.as_millis().max(1)),
    };
    HttpRequest { uri, ..request.clone() }
}

/// Removes the token from the parameters and the headers.
pub fn remove_token(request: &mut HttpRequest) {
    request.uri = without(&request.uri, &["token"]);
    request.headers.retain(|(name, _)| ![TOKEN_HEADER, "authorization"].contains(&&**name));
}

/// Removes these parameters from path and query.
fn without(uri: &str, parameters: &[&str]) -> String {
    let Some((path, query)) = uri.split_once('?') else { return uri.into() };
    let name = |pair: &str| query::decode(pair.split('=').next().unwrap_or_default()).unwrap_or_default();
    let is_kept = |pair: &&str| !parameters.contains(&name(pair).as_str());
    let rest: Vec<&str> = query.split('&').filter(is_kept).collect();
    if rest.is_empty() { path.into() } else { format!("{path}?{}", rest.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_can_be_removed() {
        let table = [
            ("/v1/kv/a", "/v1/kv/a"),
            ("/v1/kv/a?index=3", "/v1/kv/a"),
            ("/v1/kv/a?raw&index=3&dc=x&%77ait=5m", "/v1/kv/a?raw&dc=x"),
            ("/v1/kv/index=1?wait=0&indexes", "/v1/kv/index=1?indexes"),
        ];
        for (original, expected) in table {
            assert_eq!(without(original, &["index", "wait"]), expected);
        }
    }

    #[test]
    fn wait_of_a_blocking_query_can_be_replaced() {
        let request = HttpRequest { uri: "/v1/kv/a?wait=5m&index=3".into(), ..HttpRequest::default() };
        let uri = |millis: Option<u64>| with_wait(&request, millis.map(Duration::from_millis)).uri;
        assert_eq!(uri(None), request.uri);
        assert_eq!(uri(Some(1500)), "/v1/kv/a?index=3&wait=1500ms");
        assert_eq!(uri(Some(0)), "/v1/kv/a");
    }

    #[test]
    fn path_and_query_are_forwarded_unchanged() {
        let uri = |text: &str, pretty| path_and_query(&text.parse().unwrap(), pretty);
        assert_eq!(uri("/v1/kv/a%2Fb?raw&dc=x", false), "/v1/kv/a%2Fb?raw&dc=x");
        assert_eq!(uri("/v1/kv/a?raw", true), "/v1/kv/a?raw&pretty");
        assert_eq!(uri("/v1/kv/a", true), "/v1/kv/a?pretty");
    }
}
