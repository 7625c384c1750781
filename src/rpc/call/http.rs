//! The calls that forward requests of the HTTP API.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tonic::Status;

use super::{Client, Kind, ping, streaming};
use crate::{
    body_parts,
    call_error::CallError,
    dispatch,
    leader_route::PROBE_INTERVAL,
    message::{Body, Failure, HttpRequest, HttpResponse, Pending, Pieces},
    sender::Sender,
};

impl Client {
    /// Returns a client for requests of the HTTP API that the leader must answer. While there are many, it sends them to
    /// the leader directly.
    pub fn preferring_leader(&self) -> Client {
        Client { prefers_leader: true, ..self.clone() }
    }

    /// Forwards a request of the HTTP API. If its body is a stream, the request is sent only once.
    pub async fn http(
        &self,
        request: HttpRequest,
        body: Body,
        is_read: bool,
        time_limit: Duration,
    ) -> Result<(HttpResponse, Pieces), CallError> {
        self.http_with(&|| request.clone(), body, is_read, time_limit).await
    }

    /// Forwards a request as [`Client::http`] does, but calls `request` for each attempt. So a blocking query can
    /// subtract the time that it has waited at a failed server.
    pub fn http_with<'a>(
        &'a self,
        request: &'a (dyn Fn() -> HttpRequest + Sync),
        body: Body,
        is_read: bool,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<(HttpResponse, Pieces), CallError>> {
        Box::pin(async move {
            let (bytes, mut stream) = match body {
                Body::Whole(bytes) => (bytes, None),
                Body::Stream(pieces) => (Bytes::new(), Some(pieces)),
            };
            let is_streamed = stream.is_some();
            let attempt = |sender| -> Pending<Result<(SocketAddr, HttpResponse, Pieces), Status>> {
                let request = HttpRequest { forwarded: self.target.is_some(), ..request() };
                let (stream, bytes) = (stream.take(), bytes.clone());
                let body: Pieces = match (is_streamed, stream) {
                    (false, _) => Box::pin(tokio_stream::once(Ok(bytes))),
                    (true, Some(stream)) => stream,
                    (true, None) => {
                        return Box::pin(std::future::ready(Err(Status::unknown("stream closed"))));
                    }
                };
                Box::pin(forward_http(sender, request, body, is_streamed))
            };
            let kind = match (is_streamed, is_read) {
                (true, _) => Kind::Upload,
                (false, true) => Kind::Read,
                (false, false) => Kind::Write,
            };
            let (server, response, body) = self.call(kind, time_limit, attempt).await?;
            if self.prefers_leader {
                self.learn_leader(server, response.leader);
            }
            Ok((response, body))
        })
    }

    /// Records which leader a server has named. Probes that leader in the background, if it should get the next requests.
    fn learn_leader(&self, server: SocketAddr, leader: Option<SocketAddr>) {
        let to_probe = {
            let mut servers = self.shared.servers();
            let leader = leader.filter(|leader| servers.may_add_connection(*leader));
            servers.leader_route.answered(server, leader, Instant::now().into_std())
        };
        let Some(leader) = to_probe else { return };
        let (shared, connection) = (self.shared.clone(), self.shared.connection(leader));
        self.run_in_background(async move {
            if let Ok(sender) = connection.connected(&shared.dialer, PROBE_INTERVAL, &shared.tasks).await
                && tokio::time::timeout(PROBE_INTERVAL, ping(sender)).await == Ok(true)
            {
                shared.servers().leader_route.reached(leader, Instant::now().into_std());
            }
        });
    }
}

/// Returns the server, and its response.
async fn forward_http(
    sender: Sender,
    request: HttpRequest,
    body: Pieces,
    is_streamed: bool,
) -> Result<(SocketAddr, HttpResponse, Pieces), Status> {
    let server = sender.server;
    // If the body breaks off, it is only cut short. The server notices this, because streamed bodies are archives with
    // a checksum.
    let parts = body_parts::join(request, body).map_while(Result::ok);
    let (response, pieces) =
        body_parts::split::<HttpResponse>(streaming(sender, dispatch::HTTP, parts).await?).await?;
    let response = response.ok_or_else(|| Status::data_loss("the response has no head"))?;
    if response.no_leader && !is_streamed {
        return Err(Status::from(Failure::NoLeader));
    }
    Ok((server, response, pieces))
}
