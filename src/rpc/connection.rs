//! The connection to one server. All calls to the server share it. It is opened for the first call and again after it
//! breaks.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::FutureExt;
use h2::{Ping, PingPong};
use hyper::rt::Executor;
use tokio::{
    sync::{Mutex, oneshot, watch},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    connect::{ConnectError, Connector, removal},
    connection_task::run_after_callers,
    dialer::Dialer,
    grpc_call,
    joined_frames::JoinedFrames,
    round_trip::RoundTrip,
    sender::Sender,
};
use lictor_io::{mutex::lock, net, task::SpawnBoxed};

pub struct ServerConnection {
    address: SocketAddr,
    state: Mutex<State>,
    /// The last result of [`ServerConnection::ping`].
    last_pong: std::sync::Mutex<Option<CancellationToken>>,
    round_trip: Arc<std::sync::Mutex<RoundTrip>>,
    /// Number of failed checks. Reads that wait for the server are then sent to another one.
    failed_checks: watch::Sender<u64>,
    /// When a call has found that the server has announced its stop. `None` once it accepts a connection again.
    stop_noticed: std::sync::Mutex<Option<Instant>>,
    /// Since when the list of servers lacks this one.
    unlisted_since: std::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct State {
    sender: Option<Sender>,
    /// The result of the handshake that is in progress. It continues even if no call waits for it.
    handshake: Option<oneshot::Receiver<Result<Sender, ConnectError>>>,
    /// Time and error of the last failed dial.
    failed: Option<(Instant, DialError)>,
}

/// The connection could not be opened. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rpc error getting client: failed to get conn: {0}")]
pub struct DialError(String);

/// Time for which the connection to a server stays open although gossip misses that server, which may only be slow.
const UNLISTED_TIME: Duration = Duration::from_secs(60);
/// Longest time for which a call waits for a new connection.
const DIAL_WAIT: Duration = Duration::from_secs(5);
/// Time for which a server is expected back after it has announced its stop. After it, calls fail without waiting.
const RETURN_WAIT: Duration = Duration::from_secs(15);
/// Time in which a stopping server closes its port. If TLS fails later, the server is running and rejects this agent.
const CLOSE_TIME: Duration = Duration::from_millis(250);
/// Time between two pings.
pub const KEEP_ALIVE: Duration = Duration::from_secs(30);
/// The connection is closed if a ping gets no response in this time.
pub const KEEP_ALIVE_WAIT: Duration = Duration::from_secs(20);
/// Maximum number of unacknowledged bytes per stream (HTTP/2 flow control). The default of 64 KiB would slow
/// down large responses.
pub const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Maximum number of unacknowledged bytes per connection, for all streams together.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Maximum number of calls until the server has stated its limit.
const FIRST_STREAMS_MAX: usize = 100;
/// Maximum size of the headers of a response.
const HEADER_BYTES_MAX: u32 = 16 << 10;

impl ServerConnection {
    pub fn new(address: SocketAddr) -> Self {
        ServerConnection {
            address,
            state: Mutex::default(),
            last_pong: Default::default(),
            round_trip: Arc::default(),
            failed_checks: watch::Sender::new(0),
            stop_noticed: Default::default(),
            unlisted_since: Default::default(),
        }
    }

    /// Sends a ping unless one is on its way, and returns a token that is cancelled by the response.
    ///
    /// The ping outlives its callers, because a late response shows that the link is slow. It ends with the connection.
    pub fn ping(&self, ping: impl Future + Send + 'static, tasks: &Tasks) -> CancellationToken {
        let mut last_pong = lock(&self.last_pong);
        if let Some(pong) = last_pong.as_ref().filter(|pong| !pong.is_cancelled()) {
            return pong.clone();
        }
        let pong = last_pong.insert(CancellationToken::new()).clone();
        let pending = pong.clone().drop_guard();
        let round_trip = self.round_trip.clone();
        tasks.execute(async move {
            let sent = Instant::now();
            ping.await;
            lock(&round_trip).record(sent.elapsed());
            drop(pending);
        });
        pong
    }

    /// Returns the token of the ping that is on its way, if there is one.
    pub fn awaited_pong(&self) -> Option<CancellationToken> {
        lock(&self.last_pong).clone().filter(|pong| !pong.is_cancelled())
    }

    pub fn round_trip(&self) -> RoundTrip {
        *lock(&self.round_trip)
    }

    /// Makes the reads that wait for this server go to another one.
    pub fn abandon_reads(&self) {
        self.failed_checks.send_modify(|count| *count += 1);
    }

    /// Records whether the list of servers has this one, and returns whether to keep the connection.
    pub fn follow_list(&self, is_listed: bool) -> bool {
        let mut since = lock(&self.unlisted_since);
        if is_listed {
            *since = None;
            return true;
        }
        // Writes still finish. Reads could wait for minutes if the server is frozen.
        self.abandon_reads();
        since.get_or_insert_with(Instant::now).elapsed() < UNLISTED_TIME
    }

    /// Returns a receiver that is notified whenever the server does not respond to a check.
    pub fn failed_checks(&self) -> watch::Receiver<u64> {
        self.failed_checks.subscribe()
    }

    /// Returns whether the server has recently announced its stop, so that it is probably restarting.
    pub fn is_expected_back(&self) -> bool {
        lock(&self.stop_noticed).is_some_and(|noticed| noticed.elapsed() < RETURN_WAIT)
    }

    /// Returns the connection if it is open.
    pub fn if_open(&self) -> Option<Sender> {
        let mut sender = self.state.try_lock().ok()?.sender.clone()?;
        (!sender.is_closed()).then_some(sender)
    }

    /// Returns the connection and opens it if necessary, within `wait`. Callers that wait for a failed dial get the
    /// same error, so that they do not dial one after another.
    pub async fn connected(
        &self,
        dialer: &Arc<Dialer>,
        wait: Duration,
        tasks: &Tasks,
    ) -> Result<Sender, DialError> {
        let connector = &dialer.connector;
        let started = Instant::now();
        let deadline = started + wait.min(DIAL_WAIT);
        let timed_out = || self.dial_error(connector, &ConnectError::Tcp(io::ErrorKind::TimedOut.into()));
        let mut state = timeout_at(deadline, self.state.lock()).await.map_err(|_| timed_out())?;
        // This handshake has ended while no call waited, so its error would be outdated.
        if let Some(result) = state.handshake.as_mut().and_then(FutureExt::now_or_never) {
            state.handshake = None;
            state.sender = result.ok().and_then(Result::ok);
        }
        if let Some(sender) = &mut state.sender
            && !sender.is_closed()
        {
            return Ok(sender.clone());
        }
        if state.sender.take().is_some_and(|mut closed| closed.is_stop_announced()) {
            *lock(&self.stop_noticed) = Some(started);
        }
        if let Some((_, error)) = state.failed.as_ref().filter(|(at, _)| *at >= started) {
            return Err(error.clone());
        }
        let dialed = match timeout_at(deadline, self.dial(&mut state, dialer, tasks)).await {
            Ok(Err(error @ (ConnectError::Tls(_) | ConnectError::Untrusted(_)))) => {
                lock(&self.stop_noticed).take_if(|noticed| started >= *noticed + CLOSE_TIME);
                Err(self.dial_error(connector, &error))
            }
            Ok(dialed) => dialed.map_err(|error| self.dial_error(connector, &error)),
            Err(_) => Err(timed_out()),
        };
        match dialed {
            Ok(sender) => {
                *lock(&self.stop_noticed) = None;
                state.sender = Some(sender.clone());
                Ok(sender)
            }
            Err(error) => {
                state.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Opens the connection, or continues to wait for the handshake that an earlier call has begun.
    async fn dial(
        &self,
        state: &mut State,
        dialer: &Arc<Dialer>,
        tasks: &Tasks,
    ) -> Result<Sender, ConnectError> {
        let caller_left = CancellationToken::new();
        let _caller_waits = caller_left.clone().drop_guard();
        let handshake = match &mut state.handshake {
            Some(handshake) => handshake,
            none => {
                let handshake = Handshake {
                    address: self.address,
                    started: Instant::now(),
                    dialer: dialer.clone(),
                    round_trip: self.round_trip.clone(),
                    tasks: tasks.clone(),
                };
                let stream = dialer.open(self.address).await?;
                none.insert(handshake.start(stream, caller_left))
            }
        };
        let result = handshake.await;
        state.handshake = None;
        result.map_err(|_| io::Error::other("this agent stops"))?
    }

    /// Returns the text of Go's error, because operators search for it.
    fn dial_error(&self, connector: &Connector, error: &ConnectError) -> DialError {
        let error = match error {
            ConnectError::Tls(reason) | ConnectError::Untrusted(reason) => return DialError(reason.clone()),
            ConnectError::Overloaded(_) => return DialError(error.to_string()),
            ConnectError::Tcp(error) => error,
        };
        let reason = match error.kind() {
            io::ErrorKind::TimedOut => "i/o timeout".into(),
            io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
            io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
            io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
            _ => error.to_string(),
        };
        DialError(format!("dial tcp {}:0->{}: {reason}", connector.local_address, self.address))
    }
}

/// What the task of a handshake needs.
struct Handshake {
    address: SocketAddr,
    started: Instant,
    dialer: Arc<Dialer>,
    round_trip: Arc<std::sync::Mutex<RoundTrip>>,
    tasks: Tasks,
}

impl Handshake {
    fn start(
        self,
        stream: net::Stream,
        caller_left: CancellationToken,
    ) -> oneshot::Receiver<Result<Sender, ConnectError>> {
        let (report, result) = oneshot::channel();
        self.tasks.clone().execute(async move {
            let result = self.run(stream).await;
            // The server closes a connection that gets no request.
            if let Some(sender) = result.as_ref().ok().filter(|_| caller_left.is_cancelled()) {
                self.tasks.execute(grpc_call::ping(sender.clone()));
            }
            let _server_is_gone = report.send(result);
        });
        result
    }

    async fn run(&self, stream: net::Stream) -> Result<Sender, ConnectError> {
        let stream = self.dialer.handshake(stream, self.address).await?;
        // TCP and TLS need one round trip each.
        lock(&self.round_trip).record(self.started.elapsed() / 2);
        let removed = removal(self.dialer.connector.tls.as_ref(), &stream);
        let mut http = h2::client::Builder::new();
        http.initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_max_send_streams(FIRST_STREAMS_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            // Late responses to cancelled calls count as errors. By default, 1,024 of them would end the connection.
            .max_local_error_reset_streams(None)
            .enable_push(false);
        let (sender, mut connection) =
            http.handshake(JoinedFrames::new(stream)).await.map_err(io::Error::other)?;
        let pings = connection.ping_pong();
        let round_trip = self.round_trip.clone();
        self.tasks.execute(async move {
            // Pending calls receive the error themselves.
            tokio::select! {
                biased;
                _ = run_after_callers(connection) => {}
                () = removed => {}
                () = ping_until_silent(pings, &round_trip) => {}
            }
        });
        Ok(Sender::new(sender, self.address))
    }
}

async fn ping_until_silent(pings: Option<PingPong>, round_trip: &std::sync::Mutex<RoundTrip>) {
    let Some(mut pings) = pings else { return std::future::pending().await };
    loop {
        sleep(KEEP_ALIVE).await;
        let sent = Instant::now();
        if timeout(KEEP_ALIVE_WAIT, pings.ping(Ping::opaque())).await.is_err() {
            return;
        }
        lock(round_trip).record(sent.elapsed());
    }
}

/// The background tasks of connections. They end when `stop` is cancelled.
#[derive(Clone)]
pub struct Tasks {
    pub tracker: TaskTracker,
    pub stop: CancellationToken,
}

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for Tasks {
    fn execute(&self, work: F) {
        let stop = self.stop.clone();
        self.tracker.spawn_boxed(async move { stop.run_until_cancelled(work).await.map(drop) });
    }
}
