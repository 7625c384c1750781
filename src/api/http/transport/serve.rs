//! Accepts HTTP connections and passes their requests to the router. Connections, headers and durations are limited.
//! [`Server::run`] returns only after the tasks of all connections have ended.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use rustls::ServerConfig;
use tokio::{io::AsyncWriteExt, sync::Semaphore, task::JoinSet, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    Stream,
    capacity::{Capacity, Grant},
    connection::{Connection, Offer, rejection},
    stream::{Bound, Listener, TimedStream},
    unread_body::discard_input,
};
use crate::http::{
    agent::Pending,
    counters::Counters,
    forwarding::forward_handler::ForwardHandler,
    request::Api,
    routing::{RateLimiter, Router},
    settings::{Settings, UnixSocket},
};
use lictor_cluster::problems::Code;
use lictor_io::{
    net::{
        self, LimitReached, ReadWrite,
        tls::{self, HandshakeLog, Tls},
    },
    task::SpawnBoxed,
};

/// The bound sockets of the HTTP API. [`Server::run`] starts to accept connections.
pub struct Server {
    listeners: Vec<Bound>,
    addrs: Vec<SocketAddr>,
    https_listeners: Vec<Bound>,
    https_addrs: Vec<SocketAddr>,
    /// Certificates of the listeners for HTTPS.
    tls: Option<Arc<Tls>>,
    counters: Arc<Counters>,
    rate_limiter: Arc<RateLimiter>,
}

/// Error for an address that cannot be bound. All other sockets are closed again.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {addr} for {}: {source}; choose another port with `ports.{}` or -{protocol}-port",
    protocol.to_uppercase(), protocol.replace('-', "_")
)]
pub struct BindError {
    /// `http`, `https`, `grpc` or `grpc-tls`.
    pub protocol: &'static str,
    pub addr: SocketAddr,
    pub source: io::Error,
}

/// Error for a Unix socket that cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on unix://{} for HTTP: {source}", path.display())]
pub struct UnixError {
    pub path: PathBuf,
    pub source: io::Error,
}

/// Maximum number of rejected connections that receive an error response at the same time. Others are closed without
/// one.
const REJECTIONS_MAX: usize = 64;
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    /// Binds all addresses, except those for which `inherited` contains a socket, for example from systemd. If one
    /// fails, none stays bound.
    pub fn bind(addrs: &[SocketAddr], inherited: Vec<std::net::TcpListener>) -> Result<Server, BindError> {
        let (counters, rate_limiter) = Default::default();
        let mut server = Server {
            listeners: Vec::new(),
            addrs: Vec::new(),
            https_listeners: Vec::new(),
            https_addrs: Vec::new(),
            tls: None,
            counters,
            rate_limiter,
        };
        for (own, listener) in bind_all(addrs, inherited, "http")? {
            server.addrs.push(own);
            server.listeners.push(Bound::Tcp(listener));
        }
        Ok(server)
    }

    /// Also binds these addresses for HTTPS, except those for which `inherited` contains a socket.
    ///
    /// # Errors
    /// Returns the first error. No socket stays bound then.
    pub fn with_https(
        mut self,
        addrs: &[SocketAddr],
        inherited: Vec<std::net::TcpListener>,
        tls: Arc<Tls>,
    ) -> Result<Server, BindError> {
        for (own, listener) in bind_all(addrs, inherited, "https")? {
            self.https_addrs.push(own);
            self.https_listeners.push(Bound::Tcp(listener));
        }
        self.tls = Some(tls);
        Ok(self)
    }

    /// Also binds these Unix sockets.
    ///
    /// # Errors
    /// Returns the first error. No socket stays bound then.
    pub fn with_unix_sockets(mut self, sockets: &[UnixSocket]) -> Result<Server, UnixError> {
        for socket in sockets {
            let bound = Bound::unix(socket);
            let bound = bound.map_err(|source| UnixError { path: socket.path.clone(), source });
            self.listeners.push(bound?);
        }
        Ok(self)
    }

    /// Returns the counters. They stay valid after the server has stopped.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    pub(crate) fn rate_limiter(&self) -> &Arc<RateLimiter> {
        &self.rate_limiter
    }

    /// Returns a handler for requests that other agents forward. It shares the rate limits and counters of this server.
    pub fn forward_handler(&self, api: Arc<Api>) -> ForwardHandler {
        ForwardHandler::new(api, self.counters.clone(), self.rate_limiter.clone())
    }

    /// Returns the bound addresses. Port 0 is replaced by the port that was assigned.
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Returns the bound addresses for HTTPS.
    pub fn https_addrs(&self) -> &[SocketAddr] {
        &self.https_addrs
    }

    /// Accepts connections until `Api::stop` is cancelled. Blocking queries then respond at once, and other requests
    /// have `Limits::stop_wait` to finish.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the async runtime.
    pub fn run(self, api: Arc<Api>) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let (settings, shutdown) = (api.settings.clone(), api.stop.clone());
            let problem = api.cluster.supervisor().job(Code::HttpLimitReached);
            let new_capacity =
                |divisor| Arc::new(Capacity::new(divisor, self.counters.clone(), problem.clone()));
            let shared = new_capacity(1);
            let router = Arc::new(Router::new(api, self.counters.clone(), self.rate_limiter.clone()));
            let mut tasks = JoinSet::new();
            let handshake_log = Arc::<HandshakeLog>::default();
            let is_automatic = self.tls.iter().any(|tls| tls.current().settings().auto_encrypt.is_for_https);
            let offer = if is_automatic { Offer::ApiWithToken } else { Offer::ApiAndDns };
            let plain = self.listeners.into_iter().map(|listener| (listener, None, Offer::Api));
            let https = self.https_listeners.into_iter().map(|listener| (listener, self.tls.clone(), offer));
            for (listener, tls, offer) in plain.chain(https) {
                let task = ListenerTask {
                    router: router.clone(),
                    offer,
                    // Strangers must not take the connections of this host's programs.
                    capacity: if offer == Offer::ApiWithToken { new_capacity(4) } else { shared.clone() },
                    settings: settings.clone(),
                    tls,
                    handshake_log: handshake_log.clone(),
                    shutdown: shutdown.clone(),
                };
                tasks.spawn_boxed(task.serve(Listener::new(listener)?));
            }
            while let Some(finished) = tasks.join_next().await {
                finished.expect("listener tasks do not panic");
            }
            shutdown.cancelled().await; // without listeners, the loop above ends at once
            Ok(())
        })
    }
}

/// Binds all addresses, except those for which `inherited` contains a socket. Returns each listener with its address,
/// in which port 0 is replaced by the assigned one.
///
/// # Errors
/// Returns the first error. No socket stays bound then.
pub fn bind_all(
    addrs: &[SocketAddr],
    mut inherited: Vec<std::net::TcpListener>,
    protocol: &'static str,
) -> Result<Vec<(SocketAddr, net::BoundListener)>, BindError> {
    // `::` alone also accepts IPv4, as in Consul. Together with 0.0.0.0 it must not.
    let only_v6 = addrs.iter().any(|addr| addr.ip() == Ipv4Addr::UNSPECIFIED);
    let bind = |addr: &SocketAddr| {
        let has_address = |socket: &std::net::TcpListener| socket.local_addr().is_ok_and(|own| own == *addr);
        let ready = match inherited.iter().position(has_address) {
            Some(at) => Ok(inherited.swap_remove(at).into()),
            None => net::BoundListener::for_clients(*addr, only_v6),
        };
        let bound = ready.and_then(|listener| Ok((listener.local_addr()?, listener)));
        bound.map_err(|source| BindError { protocol, addr: *addr, source })
    };
    addrs.iter().map(bind).collect()
}

/// Accepts the connections of one listener.
struct ListenerTask {
    router: Arc<Router>,
    offer: Offer,
    capacity: Arc<Capacity>,
    settings: Arc<ArcSwap<Settings>>,
    /// Certificates, if this listener uses TLS.
    tls: Option<Arc<Tls>>,
    handshake_log: Arc<HandshakeLog>,
    shutdown: CancellationToken,
}

impl ListenerTask {
    async fn serve(self, listener: Listener) {
        let rejections = Arc::new(Semaphore::new(REJECTIONS_MAX));
        let handle = |(stream, from): (Stream, Option<IpAddr>)| -> Option<Pending<'static, ()>> {
            let settings = self.settings.load();
            let tls = self.server_config().inspect_err(|error| {
                self.handshake_log.add("HTTPS", from, &error.to_string());
            });
            let tls = tls.ok()?;
            match self.capacity.acquire(from, &settings) {
                Ok(Grant { permit, beyond }) => {
                    let mut limits = settings.limits.clone();
                    if beyond.is_some() {
                        // An idle client must not keep a connection of the reserve.
                        limits.request_wait = limits.request_wait.min(limits.handshake_wait);
                    }
                    let connection = Connection {
                        router: self.router.clone(),
                        offer: self.offer,
                        from,
                        has_certificate: false,
                        limits,
                        capacity: self.capacity.clone(),
                        beyond,
                        shutdown: self.shutdown.clone(),
                    };
                    let stream = TimedStream::new(stream, settings.limits.send_wait);
                    let log = self.handshake_log.clone();
                    // Separate futures, because that of a TLS connection needs much more memory.
                    Some(match tls {
                        Some(tls) => Box::pin(async move {
                            let _permit = permit;
                            serve_tls(stream, tls, connection, &log).await;
                        }),
                        None => Box::pin(async move {
                            let _permit = permit;
                            connection.serve_http1(Box::new(stream)).await;
                        }),
                    })
                }
                Err(reached) => {
                    let permit = rejections.clone().try_acquire_owned().ok()?;
                    Some(Box::pin(async move {
                        let _permit = permit;
                        let _sent_or_not = timeout(REJECTION_TIMEOUT, reject(stream, tls, reached)).await;
                    }))
                }
            }
        };
        net::serve(listener, &self.shutdown, handle).await;
    }

    /// Returns the current TLS configuration, or `None` if this listener does not use TLS.
    ///
    /// # Errors
    /// Fails if the listener has no certificate.
    fn server_config(&self) -> Result<Option<Arc<ServerConfig>>, NoCertificate> {
        let Some(tls) = &self.tls else { return Ok(None) };
        let missing =
            if self.offer == Offer::ApiWithToken { NoCertificate::NotSigned } else { NoCertificate::Removed };
        tls.current().https.server.clone().map(Some).ok_or(missing)
    }
}

#[derive(Debug, thiserror::Error)]
enum NoCertificate {
    #[error(
        "this agent has no certificate since the last reload; set tls.https.cert_file and tls.https.key_file"
    )]
    Removed,
    #[error("no server has signed the certificate of this agent yet")]
    NotSigned,
}

/// Performs the handshake, and serves the protocol that the client has chosen.
async fn serve_tls(
    stream: TimedStream,
    tls: Arc<ServerConfig>,
    mut connection: Connection,
    log: &HandshakeLog,
) {
    let handshake = timeout(connection.limits.handshake_wait, TlsAcceptor::from(tls).accept(stream));
    let accepted = tokio::select! {
        accepted = handshake => accepted,
        () = connection.shutdown.cancelled() => return,
    };
    connection.has_certificate =
        matches!(&accepted, Ok(Ok(stream)) if stream.get_ref().1.peer_certificates().is_some());
    match accepted {
        Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
            connection.serve_http2(Box::new(stream)).await;
        }
        Ok(Ok(stream)) => connection.serve_http1(Box::new(stream)).await,
        Ok(Err(error)) => log.add("HTTPS", connection.from, &tls::explain(&error)),
        Err(_) => log.add("HTTPS", connection.from, "the client did not complete the handshake in time"),
    }
}

/// Sends an error response and waits until the client closes the connection. An earlier close could reset the
/// connection before the client has read the response.
async fn reject(stream: Stream, tls: Option<Arc<ServerConfig>>, reached: LimitReached) -> io::Result<()> {
    let stream = TimedStream::new(stream, REJECTION_TIMEOUT);
    let Some(tls) = tls else { return send_rejection(stream, reached).await };
    // The response is in HTTP/1.1.
    let mut tls = ServerConfig::clone(&tls);
    tls.alpn_protocols.retain(|protocol| protocol == b"http/1.1");
    send_rejection(TlsAcceptor::from(Arc::new(tls)).accept(stream).await?, reached).await
}

async fn send_rejection(mut stream: impl ReadWrite, reached: LimitReached) -> io::Result<()> {
    let (status, text) = rejection(reached);
    let length = text.len();
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}"
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    discard_input(&mut stream).await;
    Ok(())
}
