//! Sends the requests that an agent itself makes to routes of the HTTP API, and reads their responses. The feeds of the
//! mesh, the copies from the primary datacenter and the gRPC services use it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;

use crate::{datacenters::datacenter::Datacenter, node::identity::Identity};
use lictor_catalog::Secret;
use lictor_rpc as rpc;
use lictor_rpc::{CallError, ErrorKind, HttpRequest, HttpResponse, Pending, Pieces};

pub struct OwnRequest {
    pub head: HttpRequest,
    body: Bytes,
    /// How long a server may wait for a change. Zero unless this is a blocking query.
    wait: Duration,
    /// Maximum size of the response. A larger one is an error.
    bytes_max: usize,
}

/// A response with the status 200.
pub struct OwnResponse {
    head: HttpResponse,
    pub body: Vec<u8>,
}

/// Why a request has failed. The status is 500 if no server has responded.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct RequestError {
    pub status: StatusCode,
    pub kind: ErrorKind,
    pub text: String,
    /// Whether the text is the body of a response.
    pub is_response: bool,
}

/// The routes of this agent. They handle a request as one of a client, so it reaches the leader or another datacenter.
pub trait Routes: Send + Sync {
    fn answer(&self, head: HttpRequest, body: Bytes)
    -> Pending<Result<(HttpResponse, Pieces), RequestError>>;
}

pub const TOKEN_HEADER: &str = "x-consul-token";
/// Prefix of errors that were received from a server, as in Consul.
pub const ERROR_PREFIX: &str = "rpc error making call: ";
/// Maximum size of a response, unless the request has its own limit.
const BYTES_MAX: usize = 64 << 20;
/// Time limit for receiving a response after its start.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

impl OwnRequest {
    /// Returns a GET request. `uri` is the path with the query.
    pub fn new(uri: String, token: &Secret) -> OwnRequest {
        let headers =
            Vec::from_iter((!token.0.is_empty()).then(|| (TOKEN_HEADER.into(), token.0.to_string())));
        let head = HttpRequest { method: "GET".into(), uri, headers, ..HttpRequest::default() };
        OwnRequest { head, body: Bytes::new(), wait: Duration::ZERO, bytes_max: BYTES_MAX }
    }

    /// Names the agent as the client, so that distances and addresses in the response are right for it.
    pub fn of_agent(mut self, agent: &Identity) -> OwnRequest {
        (self.head.node, self.head.source) = (agent.node_name.clone(), Some(agent.advertise));
        self.head.wan_addresses_for = agent.datacenter.clone();
        self
    }

    pub fn post(mut self, body: Bytes) -> OwnRequest {
        self.head.method = "POST".into();
        OwnRequest { body, ..self }
    }

    /// Turns the request into a blocking query. Its URI must have a query already.
    pub fn waiting(mut self, index: u64, wait: Duration) -> OwnRequest {
        self.head.uri += &format!("&index={index}");
        OwnRequest { wait, ..self }
    }

    pub(crate) fn limited_to(self, bytes_max: usize) -> OwnRequest {
        OwnRequest { bytes_max, ..self }
    }

    /// Passes the request to the routes of this agent.
    pub async fn send_here(self, routes: &dyn Routes) -> Result<OwnResponse, RequestError> {
        let response = routes.answer(self.head_with(self.wait), self.body.clone()).await?;
        self.read(response).await.map_err(RequestError::without_prefix)
    }

    /// Sends the request to one of the servers of this client.
    pub async fn send_to(self, servers: &rpc::Client) -> Result<OwnResponse, RequestError> {
        let response = self.call(servers, self.head.method == "GET").await?;
        self.read(response).await.map_err(RequestError::without_prefix)
    }

    /// Sends the request to another datacenter. It may be sent twice.
    pub async fn send_to_datacenter(mut self, other: &Datacenter) -> Result<OwnResponse, RequestError> {
        self.head.datacenter = other.name().clone();
        self.read(other.blocking_query(self.call(other.rpc(), true)).await?).await
    }

    /// Works like [`OwnRequest::send_to_datacenter`], even if clients have reached the limit of requests to it.
    pub(crate) async fn send_uncounted(mut self, other: &Datacenter) -> Result<OwnResponse, RequestError> {
        self.head.datacenter = other.name().clone();
        self.send_to(other.rpc()).await
    }

    fn call<'a>(
        &'a self,
        rpc: &'a rpc::Client,
        may_repeat: bool,
    ) -> BoxFuture<'a, Result<(HttpResponse, Pieces), CallError>> {
        // A server extends the wait by up to a sixteenth. After a failed server, the next one gets the rest of the wait.
        let time_limit =
            if self.wait.is_zero() { rpc.time_limit() } else { self.wait * 17 / 16 + rpc.leader_wait() };
        let (start, body) = (Instant::now(), rpc::Body::Whole(self.body.clone()));
        let head = move || self.head_with(self.wait.saturating_sub(start.elapsed()));
        Box::pin(async move { rpc.http_with(&head, body, may_repeat, time_limit).await })
    }

    /// Returns the head for an attempt that may wait for this time.
    fn head_with(&self, wait: Duration) -> HttpRequest {
        let wait =
            if self.wait.is_zero() { String::new() } else { format!("&wait={}ms", wait.as_millis().max(1)) };
        HttpRequest { uri: self.head.uri.clone() + &wait, ..self.head.clone() }
    }

    async fn read(&self, (head, mut pieces): (HttpResponse, Pieces)) -> Result<OwnResponse, RequestError> {
        let receive = async {
            let mut body = Vec::new();
            while let Some(piece) = pieces.next().await {
                body.extend_from_slice(
                    &piece.map_err(|error| format!("the response is incomplete: {error}"))?,
                );
                if body.len() > self.bytes_max {
                    return Err(format!("the response is larger than {} bytes", self.bytes_max));
                }
            }
            Ok(body)
        };
        let body = timeout(BODY_TIMEOUT, receive)
            .await
            .unwrap_or_else(|_| Err("the response takes too long".into()));
        let response =
            OwnResponse { head, body: body.map_err(|text| RequestError::new(ErrorKind::Other, text))? };
        let status = StatusCode::from_u16(response.head.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if status == StatusCode::OK {
            return Ok(response);
        }
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let kind = ErrorKind::received(response.header(ErrorKind::HEADER));
        Err(RequestError { status, kind, text, is_response: true })
    }
}

impl OwnResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head
            .headers
            .iter()
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| &**value)
    }
}

impl RequestError {
    /// Returns the error for a request without a complete response.
    pub fn new(kind: ErrorKind, text: String) -> RequestError {
        RequestError { status: StatusCode::INTERNAL_SERVER_ERROR, kind, text, is_response: false }
    }

    fn without_prefix(self) -> RequestError {
        let text =
            if self.is_response { self.text.trim_start_matches(ERROR_PREFIX).into() } else { self.text };
        RequestError { text, ..self }
    }
}

impl From<CallError> for RequestError {
    fn from(error: CallError) -> RequestError {
        RequestError::new(error.kind(), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Responds with this status and kind. The body is a prefix and the URI of the request.
    struct Echo(u16, Option<&'static str>);

    impl Routes for Echo {
        fn answer(
            &self,
            head: HttpRequest,
            _: Bytes,
        ) -> Pending<Result<(HttpResponse, Pieces), RequestError>> {
            let headers = Vec::from_iter(self.1.map(|kind| (ErrorKind::HEADER.into(), kind.into())));
            let body: Pieces = Box::pin(tokio_stream::once(Ok(format!("{ERROR_PREFIX}{}", head.uri).into())));
            Box::pin(std::future::ready(Ok((
                HttpResponse { status: self.0, headers, ..Default::default() },
                body,
            ))))
        }
    }

    #[tokio::test]
    async fn response_has_a_limit_and_its_error_has_a_kind() {
        let request = |uri: &str| OwnRequest::new(uri.into(), &Secret::default());
        let response = request("/a?b").waiting(7, Duration::from_secs(2)).send_here(&Echo(200, None)).await;
        assert!(response.unwrap().body.ends_with(b"/a?b&index=7&wait=2000ms"));
        let error = request("/a").limited_to(3).send_here(&Echo(200, None)).await.err().unwrap();
        assert_eq!(error.text, "the response is larger than 3 bytes");
        for (sent, text, kind) in [
            (Some("unknown-token"), "reworded", ErrorKind::UnknownToken),
            (Some("denied"), "ACL not found", ErrorKind::Denied),
            (None, "ACL not found", ErrorKind::Other),
        ] {
            let error = request(text).send_here(&Echo(403, sent)).await.err().unwrap();
            assert_eq!((error.status.as_u16(), error.kind, &*error.text), (403, kind, text));
        }
    }
}
