//! Responses before they are sent, and errors with their status codes. Clients match on the texts of errors, so these
//! are Consul's.

use std::{cell::Cell, io, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue},
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;

use super::{Json, instance_list::List};
use crate::http::{
    agent::ByteStream,
    transport::{ResponseBody, SharedJson, gzip},
};
use lictor_catalog::{Refusal, syntax::decode::Malformed};
use lictor_cluster::{Contact, WriteError, requests::own_request::ERROR_PREFIX};
use lictor_local::{ChangeError, Unknown};
use lictor_rpc::{CallError, ErrorKind, Failure, HttpResponse, Pieces};

pub struct Reply {
    pub status: StatusCode,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub body: Body,
}

pub enum Body {
    Empty,
    /// Compact JSON.
    Json(Vec<u8>),
    /// Instances of a service, from the cached lists.
    List(List),
    /// Compact JSON from a cache.
    Shared(Arc<SharedJson>),
    Text(String),
    Html(String),
    /// A file with its content type.
    File(Vec<u8>, &'static str),
    /// The value of a key. It is sent as plain text, so that browsers do not run it.
    Raw(Vec<u8>),
    /// An archive in pieces, which is compressed already.
    Archive(mpsc::Receiver<io::Result<Bytes>>),
    /// An endless stream, with its content type.
    Stream(ByteStream, &'static str),
    /// The response of another agent, whose headers include the content type, and its length if it is known.
    Forwarded(Pieces, Option<u64>),
}

/// An error response.
#[derive(Debug, PartialEq)]
pub struct HttpError {
    pub status: StatusCode,
    pub text: String,
    pub kind: ErrorKind,
    /// Whether this server has found no leader, so that another server of this datacenter may get the request.
    is_no_leader: bool,
}

pub type Outcome = Result<Reply, HttpError>;

/// Number of headers in the response to a usual read, without those for its body.
const USUAL_HEADERS: usize = 8;

/// Header of responses that contain secrets of tokens. Each agent that passes one on records it in its audit log.
const SECRETS: &str = "x-lictor-secrets";

thread_local! {
    /// The emptied header map of a request, for the next response. hyper then uses it for the next request.
    static SPARE_HEADERS: Cell<Option<HeaderMap>> = const { Cell::new(None) };
}

/// Keeps the header map of a request for a response, if it has a suitable size.
pub fn recycle(mut headers: HeaderMap) {
    if (USUAL_HEADERS..4 * USUAL_HEADERS).contains(&headers.capacity()) {
        headers.clear();
        SPARE_HEADERS.set(Some(headers));
    }
}

/// Returns a header. In a `const` block, the compiler checks its name and its value.
pub const fn header(name: &'static str, value: &'static str) -> (HeaderName, HeaderValue) {
    (HeaderName::from_static(name), HeaderValue::from_static(value))
}

impl Reply {
    /// Returns a response with the JSON of a type that commands share with the agent.
    pub fn serialized(value: &impl serde::Serialize) -> Outcome {
        let json = serde_json::to_vec(value).map_err(|error| HttpError::failed(error.to_string()))?;
        Ok(Reply::new(StatusCode::OK, Body::Json(json)))
    }

    pub fn new(status: StatusCode, body: Body) -> Reply {
        Reply { status, headers: Vec::new(), body }
    }

    pub fn empty() -> Reply {
        Reply::new(StatusCode::OK, Body::Empty)
    }

    pub fn json(write: impl FnOnce(&mut Json)) -> Reply {
        let mut json = Json::with_wan_addresses(false);
        write(&mut json);
        Reply::new(StatusCode::OK, Body::Json(json.into_bytes()))
    }

    /// Returns `true` or `false` as JSON. Most writes respond with this.
    pub fn flag(flag: bool) -> Reply {
        Reply::json(|json| json.flag(flag))
    }

    /// Returns whether the text of an error with this status gets a prefix if another server has sent it.
    pub fn gets_prefix(status: StatusCode) -> bool {
        matches!(status, StatusCode::INTERNAL_SERVER_ERROR | StatusCode::FORBIDDEN)
    }

    /// Turns the response of another server into the response for the client.
    pub fn received((response, mut pieces): (HttpResponse, Pieces)) -> Outcome {
        let mut length = response.length;
        let status = StatusCode::from_u16(response.status).map_err(|_| {
            HttpError::failed(format!("a server responded with the invalid status {}", response.status))
        })?;
        if Reply::gets_prefix(status) && length.is_some_and(|length| length > 0) {
            length = length.map(|length| length + ERROR_PREFIX.len() as u64);
            let prefix = tokio_stream::once(Ok(Bytes::from_static(ERROR_PREFIX.as_bytes())));
            pieces = Box::pin(prefix.chain(pieces));
        }
        let mut reply = Reply::new(status, Body::Forwarded(pieces, length));
        let named = response
            .headers
            .iter()
            .filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?)));
        reply.headers.extend(named);
        Ok(reply)
    }

    pub fn with(mut self, name: &'static str, value: impl ToString) -> Reply {
        if let Ok(value) = HeaderValue::try_from(value.to_string().into_bytes()) {
            self.headers.push((HeaderName::from_static(name), value));
        }
        self
    }

    /// Adds a text that commands print. Only its start is kept, because clients limit the size of headers.
    pub fn with_warning(mut self, text: &str) -> Reply {
        const HEADER: &str = "x-lictor-warning";
        const CHARS_MAX: usize = 1000;
        if text.is_empty() {
            return self;
        }
        let former = self.headers.extract_if(.., |(name, _)| *name == HEADER);
        let mut all =
            String::from_iter(former.map(|(_, value)| format!("{}; ", value.to_str().unwrap_or_default())));
        all += &text.replace(|char| !(' '..='~').contains(&char), "?");
        all.truncate(CHARS_MAX);
        self.with(HEADER, all)
    }

    /// Does the same for input that has no effect, and logs it, because most clients ignore the header.
    pub fn with_mistakes(self, mistakes: Vec<String>) -> Reply {
        const MISTAKES_MAX: usize = 3;
        mistakes.iter().take(MISTAKES_MAX).fold(self, |reply, mistake| {
            tracing::warn!(mistake, "a request was accepted, but is probably wrong");
            reply.with_warning(mistake)
        })
    }

    pub fn with_header(mut self, header: (HeaderName, HeaderValue)) -> Reply {
        if self.headers.is_empty() {
            self.headers.reserve(USUAL_HEADERS);
        }
        self.headers.push(header);
        self
    }

    pub fn with_static(self, name: &'static str, value: &'static str) -> Reply {
        self.with_header(header(name, value))
    }

    /// Marks the response if it contains secrets of tokens.
    pub fn with_secrets(self, has_secrets: bool) -> Reply {
        if has_secrets { self.with_static(SECRETS, "true") } else { self }
    }

    pub fn has_secrets(&self) -> bool {
        self.headers.iter().any(|(name, _)| name.as_str() == SECRETS)
    }

    pub fn with_number(self, name: &'static str, value: u64) -> Reply {
        self.with_header((HeaderName::from_static(name), value.into()))
    }

    /// Returns a digest of the status and the body, to find out whether another response is the same. `None` for other
    /// bodies than JSON.
    pub fn digest(&self) -> Option<u64> {
        let body: &[u8] = match &self.body {
            Body::Empty => &[],
            Body::Json(json) => json.as_slice(),
            Body::Shared(shared) => &shared.json,
            Body::List(list) => &list.to_vec(),
            _ => return None,
        };
        Some(ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one((self.status.as_u16(), body)))
    }

    /// Returns the index in the header of a response from the catalog.
    pub fn index(&self) -> Option<u64> {
        let (_, index) = self.headers.iter().find(|(name, _)| name.as_str() == "x-consul-index")?;
        index.to_str().ok()?.parse().ok()
    }

    /// Adds the headers of a cached response. lictor has no separate cache: the response comes from the catalog in
    /// memory.
    pub fn mark_as_cached(self, age: Duration) -> Reply {
        self.with_static("x-cache", "HIT").with_number("age", age.as_secs())
    }

    /// Adds the headers that say how up to date the answering server is.
    pub fn with_contact(self, contact: Contact) -> Reply {
        let known_leader = match contact.has_leader {
            true => const { header("x-consul-knownleader", "true") },
            false => const { header("x-consul-knownleader", "false") },
        };
        let age = match contact.age.as_millis() as u64 {
            0 => const { HeaderValue::from_static("0") },
            millis => millis.into(),
        };
        self.with_header(known_leader)
            .with_header((const { HeaderName::from_static("x-consul-lastcontact") }, age))
    }

    /// Closes the connection after this response.
    pub fn last(self) -> Reply {
        self.with_static("connection", "close")
    }

    pub async fn into_response(self, gzip: bool) -> Response<ResponseBody> {
        let content_type = match self.body {
            Body::Empty | Body::Forwarded(..) => None,
            Body::Json(_) | Body::List(_) | Body::Shared(_) => Some("application/json"),
            Body::Text(_) => Some("text/plain; charset=utf-8"),
            Body::Html(_) => Some("text/html; charset=utf-8"),
            Body::Raw(_) => Some("text/plain"),
            Body::Archive(_) => Some("application/x-gzip"),
            Body::File(_, content_type) | Body::Stream(_, content_type) => Some(content_type),
        };
        let (body, is_compressed) = self.body.into_response_body(gzip).await;
        let mut response = Response::new(body);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        *headers = SPARE_HEADERS.take().unwrap_or_default();
        headers.reserve(self.headers.len() + 2);
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        if is_compressed {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.extend(self.headers.into_iter().map(|(name, value)| (Some(name), value)));
        response
    }
}

impl Body {
    /// Returns the bytes to send, and whether they are compressed.
    async fn into_response_body(self, gzip: bool) -> (ResponseBody, bool) {
        let bytes = match self {
            Body::Empty => Vec::new(),
            Body::List(list) => {
                let should_compress = gzip && list.bytes() >= gzip::BYTES_MIN;
                let compressed = if should_compress { Box::pin(list.compressed()).await } else { None };
                let is_compressed = compressed.is_some();
                return (compressed.unwrap_or_else(|| list.response_body()), is_compressed);
            }
            Body::Shared(shared) => {
                let should_compress = gzip && shared.json.len() >= gzip::BYTES_MIN;
                let compressed = if should_compress { Box::pin(shared.compressed()).await } else { None };
                let is_compressed = compressed.is_some();
                return (ResponseBody::One(compressed.unwrap_or_else(|| shared.json.clone())), is_compressed);
            }
            Body::Archive(pieces) => return (ResponseBody::Channel(pieces), false),
            Body::Stream(stream, _) => return (ResponseBody::Stream(stream), false),
            Body::Forwarded(pieces, bytes_left) => {
                return (ResponseBody::Forwarded { pieces, bytes_left }, false);
            }
            Body::Json(bytes) | Body::Raw(bytes) | Body::File(bytes, _) => bytes,
            Body::Text(text) | Body::Html(text) => text.into_bytes(),
        };
        let (should_compress, bytes) = (gzip && bytes.len() >= gzip::BYTES_MIN, Bytes::from(bytes));
        let compressed = if should_compress { Box::pin(gzip::compress(&bytes)).await } else { None };
        let is_compressed = compressed.is_some();
        (ResponseBody::One(compressed.unwrap_or(bytes)), is_compressed)
    }
}

impl HttpError {
    pub fn new(status: StatusCode, text: impl Into<String>) -> HttpError {
        let kind = match status {
            StatusCode::FORBIDDEN => ErrorKind::Denied,
            StatusCode::TOO_MANY_REQUESTS => ErrorKind::RateLimited,
            _ => ErrorKind::Other,
        };
        HttpError { status, text: text.into(), kind, is_no_leader: false }
    }

    pub fn with_kind(self, kind: ErrorKind) -> HttpError {
        HttpError { kind, ..self }
    }

    pub fn bad(text: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::BAD_REQUEST, text)
    }

    pub fn missing(text: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::NOT_FOUND, text)
    }

    /// Returns the error for a request that was not executed, because the leader is not known. Clients try again.
    pub fn no_leader() -> HttpError {
        Failure::NoLeader.into()
    }

    pub fn is_no_leader(&self) -> bool {
        self.is_no_leader
    }

    /// Returns an error with status 500. Consul uses it for rejected writes and for temporary errors, and clients retry
    /// on it.
    pub fn failed(text: impl Into<String>) -> HttpError {
        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    }

    /// Returns Consul's error for a write that the catalog has refused.
    pub fn not_applied(reason: impl std::fmt::Display) -> HttpError {
        HttpError::failed(format!("raft apply failed: {reason}"))
    }
}

impl From<HttpError> for Reply {
    fn from(error: HttpError) -> Reply {
        let body = if error.text.is_empty() { Body::Empty } else { Body::Text(error.text) };
        Reply::new(error.status, body).with_static(ErrorKind::HEADER, error.kind.as_str())
    }
}

impl From<Malformed> for HttpError {
    fn from(malformed: Malformed) -> HttpError {
        HttpError::bad(format!("Request decode failed: {malformed}"))
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> HttpError {
        let kind = failure.kind();
        let status =
            if kind.is_forbidden() { StatusCode::FORBIDDEN } else { StatusCode::INTERNAL_SERVER_ERROR };
        HttpError { status, text: failure.to_string(), kind, is_no_leader: failure == Failure::NoLeader }
    }
}

impl From<CallError> for HttpError {
    fn from(error: CallError) -> HttpError {
        Failure::WithKind(error.kind(), error.to_string()).into()
    }
}

impl From<WriteError> for HttpError {
    fn from(error: WriteError) -> HttpError {
        Failure::from(error).into()
    }
}

impl From<ChangeError> for HttpError {
    fn from(error: ChangeError) -> HttpError {
        match &error {
            ChangeError::Unknown(unknown)
                if !matches!(unknown, Unknown::NoTtl(_) | Unknown::OtherOwners | Unknown::SidecarPort(_)) =>
            {
                HttpError::missing(error.to_string())
            }
            _ => HttpError::failed(error.to_string()),
        }
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> HttpError {
        HttpError::failed(refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_leader_is_known_by_its_kind_and_not_by_its_text() {
        let error = HttpError::from(Failure::NoLeader);
        assert!(error.is_no_leader());
        assert_eq!((error.status.as_u16(), &*error.text), (500, "No cluster leader"));
        assert!(!HttpError::failed(error.text).is_no_leader());
        let received = HttpError::from(CallError::NoLeader);
        assert_eq!((received.kind, received.is_no_leader()), (ErrorKind::NoLeader, false));
    }
}
