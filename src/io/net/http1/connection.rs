//! A connection to a server, on which requests are sent one after the other.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1::{Builder, SendRequest},
};
use hyper_util::rt::TokioIo;

use crate::{net::AnyStream, task};

/// The body of any request. The default is empty.
pub type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

/// The client side of a connection. It is closed when this value and the last response are dropped.
pub struct Connection(SendRequest<RequestBody>);

/// Reason why no response arrived on a connection that was idle.
#[derive(Debug)]
pub enum ReuseError {
    /// The connection was closed before the request was sent, so it is safe to send it on another one.
    Unsent(Box<Request<RequestBody>>),
    /// The server may have processed the request.
    Hyper(hyper::Error),
}

/// A new connection, and the future that reads and writes its stream. Requests proceed only while that future is polled.
type Opened = (Connection, BoxFuture<'static, ()>);

impl Connection {
    /// Starts a task that speaks HTTP/1.1 on a stream.
    pub fn open(stream: AnyStream) -> BoxFuture<'static, Result<Connection, hyper::Error>> {
        Box::pin(async {
            let (connection, driver) = handshake(Builder::new(), stream).await?;
            task::spawn(driver);
            Ok(connection)
        })
    }

    /// Sends the first request, and returns the response once its headers have arrived. The caller limits the time.
    pub fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, hyper::Error>> {
        self.0.send_request(request).boxed()
    }

    /// Sends a further request, although the server may have closed the connection since the last response.
    pub fn reuse(
        &mut self,
        request: Request<RequestBody>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, ReuseError>> {
        Box::pin(async {
            if self.0.ready().await.is_err() {
                return Err(ReuseError::Unsent(Box::new(request)));
            }
            self.0.try_send_request(request).await.map_err(|mut error| match error.take_message() {
                Some(request) => ReuseError::Unsent(Box::new(request)),
                None => ReuseError::Hyper(error.into_error()),
            })
        })
    }
}

/// Prepares a stream for requests, with the one copy of hyper's client that all crates share.
pub(super) fn handshake(
    settings: Builder,
    stream: AnyStream,
) -> BoxFuture<'static, Result<Opened, hyper::Error>> {
    Box::pin(async move {
        let (sender, driver) = settings.handshake(TokioIo::new(stream)).await?;
        // An error of the stream also reaches the request or the body that waits for it.
        Ok((Connection(sender), driver.map(drop).boxed()))
    })
}
