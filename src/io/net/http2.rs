//! The server side of HTTP/2 connections. The HTTP API, RPCs and gRPC use the same types of stream, body and executor,
//! so that hyper and h2 are compiled once.

use std::{convert::Infallible, sync::Arc};

use futures_util::future::BoxFuture;
use hyper::{
    Request, Response,
    body::Incoming,
    rt::Executor,
    server::conn::http2::{Builder, Connection},
    service::Service,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tonic::body::Body;

use super::AnyStream;

/// The response to a request that is being handled.
pub type Answer = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Starts the task of each request.
#[derive(Clone)]
pub struct Spawner(Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>);

/// Answers the requests of a connection.
pub struct Responder(Box<dyn Fn(Request<Incoming>) -> Answer + Send>);

/// Returns the default settings of a connection whose tasks `spawn` starts.
pub fn builder(spawn: impl Fn(BoxFuture<'static, ()>) + Send + Sync + 'static) -> Builder<Spawner> {
    let mut builder = Builder::new(Spawner(Arc::new(spawn)));
    builder.timer(TokioTimer::new());
    builder
}

/// Returns a future that serves a connection.
pub fn serve(
    builder: &Builder<Spawner>,
    stream: AnyStream,
    respond: impl Fn(Request<Incoming>) -> Answer + Send + 'static,
) -> Connection<TokioIo<AnyStream>, Responder, Spawner> {
    builder.serve_connection(TokioIo::new(stream), Responder(Box::new(respond)))
}

impl<T: Future<Output = ()> + Send + 'static> Executor<T> for Spawner {
    fn execute(&self, task: T) {
        (self.0)(Box::pin(task));
    }
}

impl Service<Request<Incoming>> for Responder {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: Request<Incoming>) -> Answer {
        (self.0)(request)
    }
}
