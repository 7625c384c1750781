//! The RPC server: accepts connections from other agents and limits them. [`Server::run`] returns only after all tasks
//! of its connections have ended.
//!
//! The listener has a thread of its own. Connections with heartbeats and votes are served there, and so are the TLS
//! handshakes of known servers. All other connections move to the worker threads.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use hyper::body::Body as _;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    accept::{Accepted, Acceptor, Permission},
    agent_tls::AgentTls,
    connect::{Stream, removal, serve_on, socket},
    connection::{CONNECTION_WINDOW_BYTES, KEEP_ALIVE, KEEP_ALIVE_WAIT, STREAM_WINDOW_BYTES},
    connection_task::Calls,
    counters::Counters,
    dispatch, enrollment,
    joined_frames::JoinedFrames,
    link::LinkPeer,
    message::Handler,
    raft_connection, replica_connection,
};
use lictor_io::{
    net::{self, ClientLimiter, ClientLimits, Permit, http2},
    threads::{Executor, ReservedThread},
};

/// A bound socket for RPCs. [`Server::run`] starts to accept connections.
pub struct Server {
    listener: net::BoundListener,
    address: SocketAddr,
    pub(crate) acceptor: Acceptor,
}

/// Limits for connections from other agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections per client address. 0 means no limit.
    pub connections_per_address_max: usize,
    /// Time limit for the first request on a new connection.
    pub handshake_wait: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { connections_per_address_max: 100, handshake_wait: Duration::from_secs(5) }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for RPCs: {source}; choose another port with `ports.server` or -server-port"
)]
pub struct BindError {
    pub address: SocketAddr,
    pub source: io::Error,
}

/// Maximum number of connections from all addresses together. A client agent has two.
const CONNECTIONS_MAX: usize = 32_768;
/// Maximum number of connections from other servers. Further ones count as connections of clients. A server needs four
/// connections, and a few more for a moment when it restarts.
const SERVER_LIMITS: ClientLimits = ClientLimits { all: 1024, per_client: 32 };
/// Maximum number of concurrent requests per connection. It is above the number of an agent's HTTP connections, so that
/// the blocking queries that it forwards never hold up its writes.
const STREAMS_MAX: u32 = 32_768;
/// A client agent is disconnected if it reads no change of the catalog for this time.
const REPLICA_STALL_MAX: Duration = Duration::from_secs(30);
/// How long a stopping server waits for an agent to close its connection.
const STOP_WAIT: Duration = Duration::from_secs(2);
/// Further time for requests that are still running then, such as a write to a slow disk. They are cancelled after it.
const FINISH_WAIT: Duration = Duration::from_secs(3);

impl Server {
    /// Binds the address.
    ///
    /// # Errors
    /// Fails if the address is in use or not available on this host.
    pub fn bind(address: SocketAddr) -> Result<Server, BindError> {
        let bound = net::BoundListener::bind(address, false)
            .and_then(|listener| Ok((listener.local_addr()?, listener)));
        let (own, listener) = bound.map_err(|source| BindError { address, source })?;
        Ok(Server { listener, address: own, acceptor: Acceptor::default() })
    }

    /// Also accepts connections with TLS. Those without are rejected if `verify_incoming` is set.
    pub fn with_tls(mut self, tls: AgentTls) -> Server {
        self.acceptor.tls = Some(tls);
        self
    }

    /// Returns the bound address. Port 0 is replaced by the port that was assigned.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.acceptor.counters
    }

    /// Accepts connections until `shutdown` is cancelled. Requests then have five seconds to finish.
    ///
    /// # Errors
    /// Fails if the thread of the listener cannot be started, or the socket cannot be registered with it.
    pub fn run(
        self,
        handler: Arc<dyn Handler>,
        limits: Arc<ArcSwap<Limits>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(async move {
            let thread = ReservedThread::start("rpc")?;
            let listen = self.listen(handler, limits, shutdown, Executor::current());
            thread.executor().run(listen).await.map_err(io::Error::other)?
        })
    }

    async fn listen(
        self,
        handler: Arc<dyn Handler>,
        limits: Arc<ArcSwap<Limits>>,
        shutdown: CancellationToken,
        workers: Executor,
    ) -> io::Result<()> {
        let listener = self.listener.start()?;
        let tasks = TaskTracker::new();
        let acceptor = Arc::new(self.acceptor);
        let (limiter, server_limiter) = (Arc::<ClientLimiter>::default(), Arc::<ClientLimiter>::default());
        let handle = |(mut stream, from): (net::Stream, SocketAddr)| {
            let limits = limits.load();
            // As in Consul, 0 means no limit.
            let per_client = Some(limits.connections_per_address_max).filter(|max| *max > 0);
            let client_limits =
                ClientLimits { all: CONNECTIONS_MAX, per_client: per_client.unwrap_or(CONNECTIONS_MAX) };
            let is_server = handler.is_server(from.ip().to_canonical());
            let reserved =
                is_server.then(|| server_limiter.acquire(Some(from.ip()), SERVER_LIMITS).ok()).flatten();
            let permit = reserved.or_else(|| limiter.acquire(Some(from.ip()), client_limits).ok());
            let Some(permit) = permit else {
                acceptor.counters.turned_away.add(1);
                return None;
            };
            acceptor.counters.accepted.add(1);
            let connection = Connection {
                acceptor: acceptor.clone(),
                handler: handler.for_peer(from.ip().to_canonical()).unwrap_or_else(|| handler.clone()),
                counters: acceptor.counters.clone(),
                tasks: tasks.clone(),
                handshake_wait: limits.handshake_wait,
                shutdown: shutdown.clone(),
                reserved: Executor::current(),
                workers: workers.clone(),
                _permit: permit,
            };
            let executor = if is_server { connection.reserved.clone() } else { workers.clone() };
            stream.move_to(&executor).ok()?;
            Some(async move {
                let _has_stopped = executor.run(connection.serve(stream, from.ip(), is_server)).await;
            })
        };
        net::serve(listener, &shutdown, handle).await;
        tasks.close();
        tasks.wait().await;
        Ok(())
    }
}

/// Returns once a reload of the settings has disabled connections without TLS.
async fn rejects_plain(tls: Option<AgentTls>) {
    match tls {
        Some(tls) => tls.rejects_plain().await,
        None => std::future::pending().await,
    }
}

fn log_end(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "a connection of another agent ended");
    }
}

struct Connection {
    acceptor: Arc<Acceptor>,
    handler: Arc<dyn Handler>,
    counters: Arc<Counters>,
    tasks: TaskTracker,
    handshake_wait: Duration,
    shutdown: CancellationToken,
    /// The thread of the listener.
    reserved: Executor,
    workers: Executor,
    _permit: Permit,
}

impl Connection {
    /// Serves the connection until the client closes it, this server stops, or no request arrives in `handshake_wait`.
    async fn serve(mut self, stream: net::Stream, from: IpAddr, is_server: bool) {
        if stream.set_nodelay().is_err() {
            return; // the client has closed the connection
        }
        let (deadline, shutdown) = (Instant::now() + self.handshake_wait, self.shutdown.clone());
        let accepted =
            shutdown.run_until_cancelled(self.acceptor.accept(stream, from, is_server, deadline)).await;
        let Some(Some(accepted)) = accepted else { return };
        let tls = self.acceptor.tls.clone().filter(|_| accepted.is_plain());
        let removed = removal(self.acceptor.tls.as_ref(), &accepted.stream);
        let stop = shutdown.child_token();
        self.shutdown = stop.clone();
        let mut serving = pin!(self.serve_accepted(accepted, from, deadline));
        tokio::select! {
            biased;
            () = &mut serving => return,
            () = rejects_plain(tls) => stop.cancel(),
            () = removed => stop.cancel(),
        }
        serving.await;
    }

    async fn serve_accepted(self, accepted: Accepted, from: IpAddr, deadline: Instant) {
        let (Accepted { stream, first_byte, permission }, shutdown) = (accepted, self.shutdown.clone());
        let is_raft = first_byte == raft_connection::OPENING[0];
        if first_byte == enrollment::OPENING[0] {
            let serve = async {
                let sender = match self.acceptor.check_enrollment(&stream, from) {
                    Ok(sender) => sender,
                    Err(reason) => {
                        self.acceptor.reject(stream, from, deadline, reason).await;
                        return Ok(());
                    }
                };
                let handler = self.handler.clone();
                serve_on(&self.workers, stream, |stream| enrollment::serve(stream, handler, sender, deadline))
                    .await
            };
            return log_end(shutdown.run_until_cancelled(serve).await.unwrap_or(Ok(())));
        }
        if !is_raft && first_byte != replica_connection::OPENING[0] {
            let workers = self.workers.clone();
            let serve = |stream| async move {
                self.serve_http(stream, permission, deadline).await;
                Ok(())
            };
            return log_end(serve_on(&workers, stream, serve).await);
        }
        let serve = async {
            if let Err(reason) = permission.check(is_raft) {
                self.acceptor.reject(stream, from, deadline, reason).await;
                return Ok(());
            }
            if is_raft {
                socket(&stream).close_if_peer_dies()?;
                let Connection { handler, reserved, workers, .. } = &self;
                return raft_connection::serve(stream, handler.clone(), deadline, reserved, workers).await;
            }
            socket(&stream).close_if_peer_stalls(REPLICA_STALL_MAX)?;
            let handler = self.handler.clone();
            let serve = |stream| async move {
                replica_connection::serve(stream, handler, &permission, deadline).await
            };
            serve_on(&self.workers, stream, serve).await
        };
        log_end(shutdown.run_until_cancelled(serve).await.unwrap_or(Ok(())));
    }

    /// Serves requests over HTTP/2. If the caller has no permission at all, they are rejected until `deadline`.
    async fn serve_http(self, stream: Stream, permission: Permission, deadline: Instant) {
        let has_request = Arc::new(AtomicBool::new(false));
        let mut calls = Calls::default();
        let mut http = http2::builder(calls.adder());
        http.keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_WAIT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_streams(STREAMS_MAX)
            // All clients of an agent share the connection. By default, it ends if 21 of them cancel a request at once.
            .max_pending_accept_reset_streams(STREAMS_MAX as usize)
            .auto_date_header(false);
        let peer =
            self.acceptor.server_key(&stream).map(|key| LinkPeer { key, closing: self.shutdown.clone() });
        let is_rejected = matches!(permission, Permission::Nothing(_));
        let (handler, counters, request_flag) = (self.handler, self.counters, has_request.clone());
        let answer = move |request| -> http2::Answer {
            request_flag.store(true, Ordering::Relaxed);
            counters.requests.add(1);
            let answer = dispatch::answer(handler.clone(), &permission, peer.as_ref(), request, &self.tasks);
            let counters = counters.clone();
            Box::pin(async move {
                let response = answer.await;
                // A response without a body carries an error in its headers.
                counters.not_done.add(response.body().is_end_stream().into());
                Ok(response)
            })
        };
        let mut connection = pin!(http2::serve(&http, Box::new(JoinedFrames::new(stream)), answer));
        let mut handshake = pin!(sleep_until(deadline));
        let mut handshake_pending = true;
        let finished = loop {
            tokio::select! {
                biased;
                () = calls.serve(connection.as_mut()) => break true,
                () = self.shutdown.cancelled() => break false,
                () = handshake.as_mut(), if handshake_pending => {
                    handshake_pending = false;
                    if !has_request.load(Ordering::Relaxed) {
                        break true;
                    }
                    if is_rejected {
                        break false;
                    }
                }
            }
        };
        if !finished {
            connection.as_mut().graceful_shutdown();
            if timeout(STOP_WAIT, calls.serve(connection.as_mut())).await.is_err() && calls.are_running() {
                let _ = timeout(FINISH_WAIT, calls.serve(connection)).await;
            }
        }
    }
}
