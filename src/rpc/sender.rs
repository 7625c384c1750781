//! Sends the requests of gRPC calls over an HTTP/2 connection. The caller's task does all of the work. With hyper, each
//! call would pass through two further tasks, and wake another thread.

use std::{
    error::Error,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use h2::{RecvStream, SendStream, client::SendRequest};
use hyper::{
    Request, Response,
    body::{Body as _, Frame},
};
use tonic::body::Body;

use super::message::{Pending, ServerIdentity};

/// Sends requests over a connection.
#[derive(Clone)]
pub struct Sender {
    http: SendRequest<Bytes>,
    pub server: SocketAddr,
    /// Identity of this server, which is added to each request.
    identity: Option<Arc<ServerIdentity>>,
}

/// The connection was closed before the request was sent.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
pub struct NotSent;

/// The body of a response.
pub struct Received {
    stream: RecvStream,
    /// Sends the rest of the request, if the server has responded before its end.
    upload: Option<Pending<Result<(), tonic::Status>>>,
}

type SendError = Box<dyn Error + Send + Sync>;

impl Sender {
    pub fn new(http: SendRequest<Bytes>, server: SocketAddr) -> Sender {
        Sender { http, server, identity: None }
    }

    pub fn with_identity(self, identity: Option<Arc<ServerIdentity>>) -> Sender {
        Sender { identity, ..self }
    }

    /// Returns whether the connection has ended, or the server accepts no more requests on it.
    pub fn is_closed(&mut self) -> bool {
        matches!(self.http.poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Err(_)))
    }

    /// Returns whether the server has closed the connection gracefully, as it does before a restart.
    pub fn is_stop_announced(&mut self) -> bool {
        let state = self.http.poll_ready(&mut Context::from_waker(Waker::noop()));
        matches!(state, Poll::Ready(Err(error)) if is_announced_stop(&error))
    }
}

/// Returns whether an error is a server's GOAWAY without a fault. Only the requests that the server will not process
/// get that error (RFC 9113 §6.8).
fn is_announced_stop(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
}

impl tower_service::Service<Request<Body>> for Sender {
    type Response = Response<Received>;
    type Error = SendError;
    type Future = Pending<Result<Response<Received>, SendError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), SendError>> {
        self.http.poll_ready(cx).map_err(|_| NotSent.into())
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(identity) = &self.identity {
            request.headers_mut().insert(ServerIdentity::HEADER, identity.to_header());
        }
        let (head, body) = request.into_parts();
        let opened = self.http.send_request(Request::from_parts(head, ()), false);
        Box::pin(async move {
            let (response, stream) = opened.map_err(|_| NotSent)?;
            let mut response = pin!(response);
            let mut upload: Pending<_> = Box::pin(send_body(body, stream));
            let (response, upload) = tokio::select! {
                biased;
                sent = &mut upload => (sent.map(|()| response)?.await, None),
                response = &mut response => (response, Some(upload)),
            };
            if response.as_ref().is_err_and(is_announced_stop) {
                return Err(NotSent.into());
            }
            Ok(response?.map(|stream| Received { stream, upload }))
        })
    }
}

/// Sends a body as fast as the server reads it. If the stream breaks, its response has the reason.
async fn send_body(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), tonic::Status> {
    // h2 has no capacity until it has written the head. The first part does not wait, so that both are written together.
    let mut is_first = true;
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let Ok(data) = frame?.into_data() else { continue };
        if !std::mem::take(&mut is_first) {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                let Some(Ok(_)) = poll_fn(|cx| stream.poll_capacity(cx)).await else { return Ok(()) };
            }
        }
        if stream.send_data(data, false).is_err() {
            return Ok(());
        }
    }
    let _is_broken = stream.send_data(Bytes::new(), true);
    Ok(())
}

impl hyper::body::Body for Received {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(Poll::Ready(sent)) = self.upload.as_mut().map(|upload| upload.as_mut().poll(cx)) {
            self.upload = None;
            sent.map_err(|_| h2::Reason::CANCEL)?;
        }
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            return self.stream.poll_trailers(cx).map(|it| it.transpose().map(|it| it.map(Frame::trailers)));
        };
        self.stream.flow_control().release_capacity(data.len())?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}
