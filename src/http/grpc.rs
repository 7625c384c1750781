//! The port for gRPC over TLS, to which the proxies of a service mesh connect. lictor has no service mesh yet, so each
//! call fails with the status UNIMPLEMENTED.

use std::{
    future::ready,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hyper::{
    Request, Response,
    body::Incoming,
    header::{HeaderName, HeaderValue},
};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::serve::{BindError, bind_all};
use crate::{
    net::{
        self, ClientLimiter, ClientLimits, http2,
        tls::{self, HandshakeLog, Tls},
    },
    task::SpawnBoxed,
};

/// The bound sockets of the port. [`GrpcServer::run`] starts to accept connections.
pub struct GrpcServer {
    listeners: Vec<std::net::TcpListener>,
    tls: Arc<Tls>,
}

const LIMITS: ClientLimits = ClientLimits { all: 1024, per_client: 32 };
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection is closed after this time. Clients have no reason to keep it.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
const UNIMPLEMENTED: &str = "12";

impl GrpcServer {
    /// Binds all addresses.
    ///
    /// # Errors
    /// Returns the first error. No socket stays bound then.
    pub fn bind(addrs: &[SocketAddr], tls: Arc<Tls>) -> Result<GrpcServer, BindError> {
        let bound = bind_all(addrs, Vec::new(), "grpc-tls")?;
        Ok(GrpcServer { listeners: bound.into_iter().map(|(_, listener)| listener).collect(), tls })
    }

    /// Accepts connections until `stop` is cancelled.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the async runtime.
    pub async fn run(self, stop: CancellationToken) -> io::Result<()> {
        let (limiter, log) = (Arc::<ClientLimiter>::default(), Arc::<HandshakeLog>::default());
        let mut tasks = JoinSet::new();
        for listener in self.listeners {
            let listener = TcpListener::from_std(listener)?;
            let (limiter, log, tls, stop) = (limiter.clone(), log.clone(), self.tls.clone(), stop.clone());
            tasks.spawn_boxed(async move {
                let handle = |(stream, from): (TcpStream, SocketAddr)| {
                    let permit = limiter.acquire(Some(from.ip()), LIMITS).ok()?;
                    let (serve, stop) = (serve(stream, from.ip(), tls.clone(), log.clone()), stop.clone());
                    Some(async move {
                        let _permit = permit;
                        stop.run_until_cancelled(serve).await;
                    })
                };
                net::serve(listener, &stop, handle).await;
            });
        }
        while let Some(finished) = tasks.join_next().await {
            finished.map_err(io::Error::other)?;
        }
        stop.cancelled().await;
        Ok(())
    }
}

async fn serve(stream: TcpStream, from: IpAddr, tls: Arc<Tls>, log: Arc<HandshakeLog>) {
    let failed = |reason: &str| log.add("gRPC", Some(from), reason);
    let Some(config) = tls.current().grpc.server.clone() else {
        return failed(
            "this agent has no certificate since the last reload; set tls.grpc.cert_file and tls.grpc.key_file",
        );
    };
    let stream = match timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return failed(&tls::explain(&error)),
        Err(_) => return failed("the client did not complete the handshake in time"),
    };
    let connection =
        http2::serve(&http2::builder(|task| drop(tokio::spawn(task))), Box::new(stream), respond);
    // Errors of a connection are ignored, because a client may close it at any time.
    let _ended = timeout(CONNECTION_TIMEOUT, connection).await;
}

fn respond(_: Request<Incoming>) -> http2::Answer {
    let mut response = Response::new(Body::empty());
    for (name, value) in [
        ("content-type", "application/grpc"),
        ("grpc-status", UNIMPLEMENTED),
        ("grpc-message", "lictor has no service mesh"),
    ] {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    Box::pin(ready(Ok(response)))
}
