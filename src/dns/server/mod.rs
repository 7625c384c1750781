//! Binds the listeners of the DNS server, and runs them until the agent stops.

mod deferred;
mod fallback;
mod follow;
mod https;
mod listen;
mod signing;
mod tcp;
mod udp;
#[cfg(target_os = "linux")]
pub mod udp_batch;

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    num::NonZeroUsize,
    sync::Arc,
    thread,
    time::Duration,
};

use futures_util::future::BoxFuture;
use socket2::{Domain, Socket, Type};
use tokio::{runtime::Handle, task::JoinSet, time};
use tokio_util::sync::CancellationToken;

use super::{forward::Forwarder, settings::Settings};
use crate::{
    respond::{Forwarding, NOT_READY, Published},
    stats::{
        Counters, QueryTransport,
        history::{until_next_interval, wall_clock},
    },
};
use lictor_io::{
    net::{self, BoundDatagram, BoundListener, tls::Tls},
    task::SpawnBoxed,
};

pub use deferred::DeferredQueries;
pub use follow::{Dependencies, EndpointError, EndpointFinder, Endpoints, Split, Version};
pub use https::{HttpsQueries, HttpsResponse, Sources};
pub use listen::{DuplicateAddress, Listeners, covers};
pub use tcp::Limits as TcpLimits;

/// DNS server with bound sockets. Each address is served over UDP and TCP on the same port, except those for DNS over
/// TLS.
pub struct Server {
    addrs: Vec<SocketAddr>,
    tcp: Vec<BoundListener>,
    tcp_limits: tcp::Limits,
    tls_limits: tcp::Limits,
    /// UDP sockets that are served packet by packet, each by one task, with their ports.
    udp_plain: Vec<(BoundDatagram, u16)>,
    /// UDP sockets that are served in batches, each by one thread.
    udp_batch: Vec<Socket>,
    /// Inherited UDP sockets that are served in batches. Several threads share each of them.
    udp_shared: Vec<Socket>,
    /// Sockets for DNS over TLS.
    tls_sockets: Vec<BoundListener>,
    tls_addrs: Vec<SocketAddr>,
    /// Certificates of the listeners for DNS over TLS.
    tls: Option<Arc<Tls>>,
    forwarding: Forwarding,
    /// Sends queries to a server. `None` if this agent forwards none.
    forwarder: Option<Arc<dyn Forwarder>>,
}

/// Sockets that the parent process has bound, such as systemd for a `.socket` unit. They stay open when this
/// process ends.
#[derive(Default)]
pub struct InheritedSockets {
    pub udp: Vec<UdpSocket>,
    pub tcp: Vec<TcpListener>,
}

/// Settings for UDP, TCP and TLS.
#[derive(Clone, Debug)]
pub struct TransportSettings {
    /// Whether UDP packets are received and sent in batches. This works only on Linux; other systems handle
    /// single packets.
    pub udp_batch: bool,
    /// Number of threads for each address that is served in batches.
    pub udp_threads: NonZeroUsize,
    pub tcp: tcp::Limits,
    /// Limits for connections with DNS over TLS.
    pub tls: tcp::Limits,
}

/// Error if an address cannot be bound. No other address stays bound then.
#[derive(Debug, thiserror::Error)]
#[error("DNS cannot listen on {protocol} {addr}: {source}; {advice}")]
pub struct BindError {
    pub protocol: &'static str,
    pub addr: SocketAddr,
    pub source: io::Error,
    /// Keys and flags with which the operator can change the address.
    advice: &'static str,
}

const PLAIN_ADVICE: &str =
    "set another port with `ports.dns` or -dns-port, or other addresses with `lictor.dns.listen`";
const TLS_ADVICE: &str = "set another address for DNS over TLS with `lictor.dns.tls.listen`";

impl TransportSettings {
    /// Uses the configured way to serve UDP, with one thread per core, and the default limits for TCP.
    pub fn new(settings: &Settings) -> Self {
        TransportSettings {
            udp_batch: settings.udp_batch,
            udp_threads: thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
            tcp: tcp::Limits::default(),
            tls: tcp::Limits::for_tls(),
        }
    }
}

impl Server {
    /// Binds all addresses, or none. Port 0 means any port that is free for both UDP and TCP. Each inherited socket must
    /// have one of the addresses, which is then not bound again.
    pub fn bind(
        addrs: &[SocketAddr],
        mut inherited: InheritedSockets,
        transports: &TransportSettings,
    ) -> Result<Server, BindError> {
        let mut server = Server {
            addrs: Vec::new(),
            tcp: Vec::new(),
            tcp_limits: transports.tcp.clone(),
            tls_limits: transports.tls.clone(),
            udp_plain: Vec::new(),
            udp_batch: Vec::new(),
            udp_shared: Vec::new(),
            tls_sockets: Vec::new(),
            tls_addrs: Vec::new(),
            tls: None,
            forwarding: Forwarding::Failed(NOT_READY),
            forwarder: None,
        };
        for addr in addrs {
            let attempts = if addr.port() == 0 { PORT_ATTEMPTS } else { 1 };
            server.add(*addr, &mut inherited, transports, listen::only_v6(addr, addrs), attempts)?;
        }
        Ok(server)
    }

    /// Also binds these addresses for DNS over TLS.
    ///
    /// # Errors
    /// Returns the first error. No socket stays bound then.
    pub fn with_tls(mut self, addrs: &[SocketAddr], tls: Arc<Tls>) -> Result<Server, BindError> {
        for &addr in addrs {
            let bound = BoundListener::for_clients(addr, listen::only_v6(&addr, addrs));
            let bound = bound.and_then(|socket| Ok((socket.local_addr()?, socket)));
            let (own, socket) =
                bound.map_err(|source| BindError { protocol: "TCP", addr, source, advice: TLS_ADVICE })?;
            self.tls_addrs.push(own);
            self.tls_sockets.push(socket);
        }
        self.tls = Some(tls);
        Ok(self)
    }

    /// Forwards queries for the catalog to a server if this agent cannot answer them, because it is a client agent.
    pub fn with_forwarder(self, forwarder: Arc<dyn Forwarder>) -> Server {
        Server { forwarding: Forwarding::All, forwarder: Some(forwarder), ..self }
    }

    /// Forwards queries for other datacenters if this server has no replica of them.
    pub fn with_datacenter_forwarder(self, forwarder: Arc<dyn Forwarder>) -> Server {
        Server { forwarding: Forwarding::OtherDatacenters, forwarder: Some(forwarder), ..self }
    }

    /// Returns the bound addresses. Port 0 is replaced by the real port.
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Returns the bound addresses for DNS over TLS.
    pub fn tls_addrs(&self) -> &[SocketAddr] {
        &self.tls_addrs
    }

    /// Answers queries until `shutdown` is cancelled, and returns when all tasks and threads have ended. A
    /// thread that panics cancels `shutdown`.
    ///
    /// # Errors
    /// If a thread cannot be started, or a socket cannot be registered with the runtime.
    pub async fn run(self, published: Published, shutdown: CancellationToken) -> io::Result<()> {
        self.start(published, shutdown).1.await
    }

    /// Like [`run`](Self::run), but also returns a handler for queries over HTTPS. It shares the limits and the cache
    /// of the other transports, and works while the returned future runs.
    pub fn start(
        mut self,
        published: Published,
        shutdown: CancellationToken,
    ) -> (HttpsQueries, impl Future<Output = io::Result<()>> + Send) {
        let drained = CancellationToken::new();
        let deferred_queries = DeferredQueries::new(
            Handle::current(),
            &published,
            self.forwarding,
            self.forwarder.take(),
            drained.clone(),
            self.tls.clone(),
        );
        let https_stats = published.counters.add_stats(QueryTransport::Https);
        let https_queries = HttpsQueries::new(published.clone(), deferred_queries.clone(), https_stats);
        let serve: BoxFuture<io::Result<()>> =
            Box::pin(self.serve(published, deferred_queries, shutdown, drained));
        (https_queries, serve)
    }

    async fn serve(
        self,
        published: Published,
        deferred_queries: DeferredQueries,
        shutdown: CancellationToken,
        drained: CancellationToken,
    ) -> io::Result<()> {
        let ends_queries = drained.clone().drop_guard();
        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(advance_history(published.counters.clone(), shutdown.clone()));
        let tcp = tcp::ListenerTask {
            port: 0,
            limits: self.tcp_limits,
            limiter: Arc::default(),
            published: published.clone(),
            deferred_queries: deferred_queries.clone(),
            stats: published.counters.add_stats(QueryTransport::Tcp),
            tls: None,
            handshake_log: Arc::default(),
        };
        for socket in self.tcp {
            let task = tcp::ListenerTask { port: socket.local_addr()?.port(), ..tcp.clone() };
            tasks.spawn_boxed(task.serve(socket.start()?, shutdown.clone(), drained.clone()));
        }
        let tls = tcp::ListenerTask {
            limits: self.tls_limits,
            // Clients without TLS cannot use the permits of those with it.
            limiter: Arc::default(),
            stats: published.counters.add_stats(QueryTransport::Tls),
            tls: self.tls,
            ..tcp
        };
        for socket in self.tls_sockets {
            tasks.spawn_boxed(tls.clone().serve(socket.start()?, shutdown.clone(), drained.clone()));
        }
        for (socket, port) in self.udp_plain {
            tasks.spawn_boxed(udp::serve(
                socket.start()?,
                port,
                published.clone(),
                deferred_queries.clone(),
                shutdown.clone(),
            ));
        }
        #[cfg(target_os = "linux")]
        let threads = {
            let (own, shared) = (self.udp_batch, self.udp_shared);
            udp_batch::Threads::start(own, shared, &published, &deferred_queries, &shutdown)?
        };
        let stop = async {
            shutdown.cancelled().await;
            #[cfg(target_os = "linux")]
            drop(threads);
            let _is_late = time::timeout(DRAIN_TIME, finish_queries(&published.counters)).await;
            drop(ends_queries);
        };
        tokio::join!(tasks.join_all(), stop);
        deferred_queries.wait_for_tasks().await;
        Ok(())
    }

    /// Binds TCP first, because only one process can have the port. Another agent of the same user could bind
    /// the UDP port, too (`SO_REUSEPORT`), and would receive some of the queries.
    fn add(
        &mut self,
        requested: SocketAddr,
        inherited: &mut InheritedSockets,
        transports: &TransportSettings,
        only_v6: bool,
        attempts: u32,
    ) -> Result<(), BindError> {
        let bind_error = |protocol, addr, source| BindError { protocol, addr, source, advice: PLAIN_ADVICE };
        let tcp = match inherited.take_tcp(requested) {
            Some(listener) => Ok(listener),
            None => BoundListener::for_clients(requested, only_v6),
        };
        let tcp = tcp.map_err(|error| bind_error("TCP", requested, error))?;
        let addr = tcp.local_addr().map_err(|error| bind_error("TCP", requested, error))?;
        match self.add_udp(addr, inherited.take_udp(addr), transports, only_v6) {
            Ok(()) => {
                self.addrs.push(addr);
                self.tcp.push(tcp);
                Ok(())
            }
            // The port is free for TCP but not for UDP. It stays bound during the next attempt, so that
            // another port is chosen.
            Err(_) if attempts > 1 => self.add(requested, inherited, transports, only_v6, attempts - 1),
            Err(error) => Err(bind_error("UDP", addr, error)),
        }
    }

    /// Adds a UDP socket for each thread that serves an address, or none.
    fn add_udp(
        &mut self,
        addr: SocketAddr,
        inherited: Vec<Socket>,
        transports: &TransportSettings,
        only_v6: bool,
    ) -> io::Result<()> {
        let has_threads = transports.udp_batch && !lictor_io::is_simulated();
        let threads = if has_threads { transports.udp_threads.get() } else { 1 };
        let batch = cfg!(target_os = "linux") && has_threads && !addr.ip().is_unspecified();
        let bind = || bind_udp(addr, only_v6, threads > 1, batch);
        match (inherited.first(), batch) {
            (Some(_), true) => self.udp_shared.extend(share(&inherited, addr, threads)?),
            (Some(_), false) => self.udp_plain.extend(
                share(&inherited, addr, threads)?.into_iter().map(|socket| (socket.into(), addr.port())),
            ),
            (None, true) => {
                self.udp_batch.extend((0..threads).map(|_| bind()).collect::<io::Result<Vec<_>>>()?)
            }
            (None, false) => {
                let sockets = (0..threads).map(|_| Ok((BoundDatagram::new(addr, bind)?, addr.port())));
                self.udp_plain.extend(sockets.collect::<io::Result<Vec<_>>>()?);
            }
        }
        Ok(())
    }
}

impl InheritedSockets {
    /// Binds the addresses that have no socket yet. It skips those that cannot be bound.
    pub fn bind_missing(&mut self, addrs: &[SocketAddr], transports: &TransportSettings) {
        let threads = if transports.udp_batch { transports.udp_threads.get() } else { 1 };
        for &addr in addrs {
            let only_v6 = listen::only_v6(&addr, addrs);
            let tcp = self.take_tcp(addr).or_else(|| BoundListener::for_clients(addr, only_v6).ok());
            let Some(tcp) = tcp.and_then(BoundListener::into_system) else { continue };
            self.tcp.push(tcp);
            let mut udp = self.take_udp(addr);
            if udp.is_empty() {
                udp.extend((0..threads).filter_map(|_| bind_udp(addr, only_v6, threads > 1, false).ok()));
            }
            // After an error, the queue has its default size.
            udp.iter().for_each(|socket| drop(socket.set_recv_buffer_size(KEPT_QUEUE_BYTES)));
            self.udp.extend(udp.into_iter().map(UdpSocket::from));
        }
    }

    fn take_tcp(&mut self, addr: SocketAddr) -> Option<BoundListener> {
        let has_addr = |socket: &TcpListener| socket.local_addr().is_ok_and(|own| own == addr);
        let at = self.tcp.iter().position(has_addr)?;
        Some(self.tcp.swap_remove(at).into())
    }

    fn take_udp(&mut self, addr: SocketAddr) -> Vec<Socket> {
        let has_addr = |socket: &mut UdpSocket| socket.local_addr().is_ok_and(|own| own == addr);
        self.udp.extract_if(.., has_addr).map(Socket::from).collect()
    }
}

/// Longest time for which a stopping agent waits for recursors and servers. The remaining queries get no response.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// Time in which a client that has just connected sends its query, and in which a completed response is sent.
const DRAIN_STEP: Duration = Duration::from_millis(20);

/// Waits until the queries that were read have their responses.
async fn finish_queries(counters: &Counters) {
    time::sleep(DRAIN_STEP).await;
    while counters.deferred_ended.get() < counters.deferred_started.get() {
        time::sleep(DRAIN_STEP).await;
    }
    time::sleep(DRAIN_STEP).await;
}

/// Starts each interval of the history of queries, until `shutdown` is cancelled.
async fn advance_history(counters: Arc<Counters>, shutdown: CancellationToken) {
    while !shutdown.is_cancelled() {
        let now = wall_clock();
        counters.advance_history(now);
        shutdown.run_until_cancelled(time::sleep(until_next_interval(now))).await;
    }
}

/// Number of attempts to find a port that is free for both TCP and UDP.
const PORT_ATTEMPTS: u32 = 16;
/// Size of the queue of a UDP socket that outlasts a restart of the agent. The kernel limits it to `net.core.rmem_max`.
const KEPT_QUEUE_BYTES: usize = 4 << 20;

#[expect(
    clippy::disallowed_methods,
    reason = "a simulation has no batches, and `BoundDatagram` does not call this"
)]
fn bind_udp(addr: SocketAddr, only_v6: bool, shared: bool, batch: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    if addr.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    #[cfg(unix)]
    socket.set_reuse_port(shared)?;
    socket.set_nonblocking(!batch)?;
    if addr.ip().is_unspecified() {
        udp::request_local_addresses(&socket, addr)?;
    }
    net::bind_even_if_absent(&socket, addr)?;
    Ok(socket)
}

/// Returns one of the inherited sockets for each thread. They may lack `SO_REUSEPORT`, so no further one can be bound.
/// Each needs a thread, because the kernel gives each a share of the packets.
fn share(sockets: &[Socket], addr: SocketAddr, threads: usize) -> io::Result<Vec<Socket>> {
    for socket in sockets {
        socket.set_nonblocking(true)?;
        if addr.ip().is_unspecified() {
            udp::request_local_addresses(socket, addr)?;
        }
    }
    sockets.iter().cycle().take(threads.max(sockets.len())).map(Socket::try_clone).collect()
}
