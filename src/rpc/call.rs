//! The RPC client: chooses a server, retries and enforces timeouts. If a server cannot be reached, the next one is
//! tried at once. A write that a server may have received is never sent again.

mod http;
mod link;
mod names;
mod replica;
mod replica_dials;
mod table;

pub use replica_dials::ReplicaDials;

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use hyper::rt::Executor;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::Status;

use super::{
    agent_tls::AgentTls,
    attribution::Attribution,
    call_error::CallError,
    codec::{decode, encode},
    connect::Connector,
    connection::{ServerConnection, Tasks},
    counters::Counters,
    dialer::Dialer,
    dispatch,
    grpc_call::{ping, streaming, unary},
    message::{
        CoordinateRequest, Description, DnsRequest, DnsResponse, Empty, FollowRequest, FollowResponse,
        NodeRequest, Pending, ProposeRequest, ProposeResponse, ServerIdentity, SignRequest, SignResponse,
        StreamList, TokenRequest, TokenResponse,
    },
    probe::{ProbeRequest, ProbeResponse},
    problem::ProblemReport,
    rows::{NodeResponse, Rows},
    sender::Sender,
    servers::{Address, Servers},
    write_event::SharedEvents,
};
use lictor_catalog::{Command, NodeCoordinate, Reply, Secret, Text};
use lictor_io::{backoff::Backoff, mutex::lock};

/// Settings of the RPC client. A server listens on the same local address.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Local address of outgoing connections, unless it is unspecified.
    pub local_address: IpAddr,
    /// Certificates of the connections. `None` if they never use TLS.
    pub tls: Option<AgentTls>,
    /// How long a call is retried if there is no leader, or while a server restarts.
    pub leader_wait: Duration,
    /// Time limit for a call that does not wait for a change.
    pub time_limit: Duration,
    /// Time without a response after which a call checks whether the server responds at all, and the shortest time limit
    /// for the response to this check. That limit grows with the measured round trip.
    pub check_wait: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            local_address: Ipv4Addr::UNSPECIFIED.into(),
            tls: None,
            leader_wait: Duration::from_secs(7),
            time_limit: Duration::from_secs(60),
            check_wait: Duration::from_millis(250),
        }
    }
}

/// An RPC client. Clones share their connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The only server to call. `None` if the client chooses a server for each call.
    target: Option<SocketAddr>,
    /// Whether calls go to the leader first, if `Servers::leader_route` allows it.
    prefers_leader: bool,
    /// See [`Client::awaiting_restart`].
    awaits_restart: bool,
}

struct Shared {
    settings: Settings,
    dialer: Arc<Dialer>,
    /// Why no server accepted the last call. `None` if one did.
    problem: ArcSwapOption<String>,
    /// Identity of this server, which each request contains.
    identity: ArcSwapOption<ServerIdentity>,
    /// See [`Client::expect_datacenter`].
    expected_datacenter: ArcSwapOption<uuid::Uuid>,
    servers: Mutex<Servers>,
    connections: Mutex<HashMap<SocketAddr, Arc<ServerConnection>>>,
    tasks: Tasks,
    counters: Arc<Counters>,
}

/// What a call does. This decides what happens if the server does not respond.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// A request with a streamed body, which may take long.
    Upload,
}

/// How long a write still waits after a failed check, as a multiple of `Settings::check_wait`. After that, its result
/// counts as unknown.
const WRITE_GRACE_FACTOR: u32 = 3;
/// Longest pause between two rounds of retries. Servers hold requests themselves while they wait for a leader.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time for which a call waits for a new connection while there are servers that were not tried yet.
const EARLY_DIAL_WAIT: Duration = Duration::from_secs(1);
/// Time for which an overloaded server may be silent before a call goes to the next one.
const OVERLOAD_WAIT: Duration = Duration::from_secs(4);
/// Time limit for each call that is meant for one particular server, such as [`Client::describe`].
const PEER_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of checks and services of one node.
const ROWS_MAX: usize = 1_000_000;

impl Client {
    /// Creates a client without servers. Cancelling `stop` closes its connections.
    pub fn new(settings: Settings, stop: CancellationToken) -> Self {
        let tasks = Tasks { tracker: TaskTracker::new(), stop };
        let servers = Mutex::new(Servers::new(fastrand::u64(..)));
        let (identity, connections, counters) = (ArcSwapOption::empty(), Mutex::default(), Arc::default());
        let connector = Connector { local_address: settings.local_address, tls: settings.tls.clone() };
        let problem = ArcSwapOption::empty();
        let shared = Shared {
            settings,
            dialer: Arc::new(Dialer::new(connector)),
            problem,
            identity,
            expected_datacenter: ArcSwapOption::empty(),
            servers,
            connections,
            tasks,
            counters,
        };
        Client { shared: Arc::new(shared), target: None, prefers_leader: false, awaits_restart: false }
    }

    /// Returns a client that sends each request once, to the server at this address. The requests are marked as
    /// forwarded, so that a server that is not the leader rejects them instead of forwarding them again. If a request
    /// fails, [`CallError::may_be_executed`] says whether it can be sent to another server.
    pub fn at(&self, address: SocketAddr) -> Client {
        Client {
            shared: self.shared.clone(),
            target: Some(address),
            prefers_leader: false,
            awaits_restart: false,
        }
    }

    /// Returns a client whose calls wait for a restarting server if no other one responds. The agent's own work must
    /// not use it: that is repeated anyway, and heartbeats wait for its result.
    pub fn awaiting_restart(self) -> Client {
        Client { awaits_restart: true, ..self }
    }

    /// Sets the identity of this server, so that servers of another datacenter reject its requests. A client agent and a
    /// client for another datacenter get the identity of one of their servers.
    pub fn set_identity(&self, identity: ServerIdentity) {
        self.shared.identity.store(Some(Arc::new(identity)));
    }

    /// Lets servers with any datacenter ID accept the requests again.
    pub fn clear_identity(&self) {
        self.shared.identity.store(None);
    }

    pub fn identity(&self) -> Option<Arc<ServerIdentity>> {
        self.shared.identity.load_full()
    }

    /// Sets the ID of the datacenter whose servers may send a replica. The list of servers alone does not ensure this,
    /// because gossip reports the ID of a server late.
    pub fn expect_datacenter(&self, id: Option<uuid::Uuid>) {
        self.shared.expected_datacenter.store(id.map(Arc::new));
    }

    /// Replaces the list of servers. `members` is the number of agents in the datacenter. Returns whether a server was
    /// added.
    pub fn update(&self, current: &[Address], members: usize) -> bool {
        let is_added = self.shared.servers().update(current, members);
        self.shared.dialer.redial().members = members;
        let servers = self.shared.servers();
        self.shared
            .connections()
            .retain(|address, connection| connection.follow_list(servers.contains(*address)));
        is_added
    }

    /// Makes later calls open new connections. Calls in progress finish on the old connections.
    pub fn reconnect(&self) {
        self.shared.connections().clear();
    }

    /// Lets calls wait longer for a silent server during the next `time`. A postponed handshake has the same effect.
    #[cfg(test)]
    pub(crate) fn expect_slow_servers(&self, time: Duration) {
        self.shared.dialer.redial().slow_until = Some(Instant::now() + time);
    }

    /// Returns how this client connects to servers.
    pub fn connector(&self) -> &Connector {
        &self.shared.dialer.connector
    }

    /// Returns why no server accepted the last call. `None` if one did.
    pub fn problem(&self) -> Option<Arc<String>> {
        self.shared.problem.load_full()
    }

    /// Returns the number of known servers.
    pub fn servers(&self) -> usize {
        self.shared.servers().len()
    }

    /// Returns whether a known server has this address.
    pub fn is_server(&self, address: IpAddr) -> bool {
        self.shared.servers().has_host(address)
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    /// Returns how long a call is retried if there is no leader.
    pub fn leader_wait(&self) -> Duration {
        self.shared.settings.leader_wait
    }

    /// Returns the time limit for a call that does not wait for a change.
    pub fn time_limit(&self) -> Duration {
        self.shared.settings.time_limit
    }

    /// Waits until all connections are closed.
    pub async fn stopped(&self) {
        self.shared.tasks.tracker.close();
        self.shared.tasks.tracker.wait().await;
    }

    /// Proposes a command to Raft and returns the result of applying it. `attribution` states which requests of clients have
    /// caused the command.
    pub fn propose<'a>(
        &'a self,
        command: &'a Command,
        token: &'a Secret,
        attribution: Attribution,
    ) -> BoxFuture<'a, Result<Reply, CallError>> {
        Box::pin(async move {
            let request = ProposeRequest {
                command: Some(command.clone()),
                forwarded: self.target.is_some(),
                token: token.clone(),
                is_from_server: false,
                attribution,
            };
            let response: ProposeResponse =
                self.unary(dispatch::PROPOSE, Kind::Write, self.time_limit(), &request).await?;
            response.reply.ok_or_else(|| CallError::Refused("the server sent an empty response".into()))
        })
    }

    /// Returns the catalog's rows of a node. Returns `None` if their digest is `known`.
    pub fn node<'a>(
        &'a self,
        node: &'a Text,
        known: &'a Bytes,
        token: Secret,
    ) -> BoxFuture<'a, Result<Option<Rows>, CallError>> {
        Box::pin(async move {
            let request =
                NodeRequest { node: node.clone(), known: known.clone(), token, wants_sessions: false };
            self.call(Kind::Read, self.time_limit(), move |sender| Box::pin(rows(sender, request.clone())))
                .await
        })
    }

    /// Returns the IDs of the checks on which the sessions of a node depend. `None` if no server names them.
    pub fn session_checks(&self, node: Text, token: Secret) -> BoxFuture<'_, Option<Vec<Text>>> {
        Box::pin(async move {
            let request = NodeRequest { node, token, wants_sessions: true, ..NodeRequest::default() };
            let limit = self.time_limit();
            self.call(Kind::Read, limit, move |sender| Box::pin(session_checks(sender, request.clone())))
                .await
                .ok()?
        })
    }

    /// Forwards a DNS query.
    pub fn dns<'a>(
        &'a self,
        request: &'a DnsRequest,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<DnsResponse, CallError>> {
        Box::pin(async move { self.unary(dispatch::DNS, Kind::Read, time_limit, request).await })
    }

    /// Sends the network coordinate of a node to a server.
    pub fn coordinate<'a>(
        &'a self,
        coordinate: &'a NodeCoordinate,
        token: &'a Secret,
    ) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async move {
            let request = CoordinateRequest { coordinate: Some(coordinate.clone()), token: token.clone() };
            let Empty {} = self.unary(dispatch::COORDINATE, Kind::Read, self.time_limit(), &request).await?;
            Ok(())
        })
    }

    /// Sends the problems of this client agent to a server. Their end also goes to each server with an open connection,
    /// because an earlier report may have gone there.
    pub fn problems<'a>(&'a self, report: &'a ProblemReport) -> BoxFuture<'a, Result<(), CallError>> {
        Box::pin(async move {
            if report.problems.is_empty() {
                let open = Vec::from_iter(self.shared.connections().values().filter_map(|it| it.if_open()));
                for sender in open {
                    let call =
                        unary(sender.with_identity(self.identity()), dispatch::PROBLEMS, encode(report)?);
                    self.run_in_background(timeout(PEER_WAIT, call).map(drop));
                }
            }
            let Empty {} = self.unary(dispatch::PROBLEMS, Kind::Read, self.time_limit(), report).await?;
            Ok(())
        })
    }

    /// Asks a server what the owner of a secret may do.
    pub fn token<'a>(
        &'a self,
        request: &'a TokenRequest,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<TokenResponse, CallError>> {
        Box::pin(async move {
            let request = TokenRequest { forwarded: self.target.is_some(), ..request.clone() };
            self.unary(dispatch::TOKEN, Kind::Read, time_limit, &request).await
        })
    }

    /// Requests a certificate. The request may be sent to several servers, because signing stores nothing.
    pub fn sign<'a>(&'a self, request: &'a SignRequest) -> BoxFuture<'a, Result<SignResponse, CallError>> {
        Box::pin(async move {
            let request = SignRequest { forwarded: self.target.is_some(), ..request.clone() };
            self.unary(dispatch::SIGN, Kind::Read, self.time_limit(), &request).await
        })
    }

    /// Runs a task until this agent stops. [`Client::stopped`] waits for it.
    pub fn run_in_background(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.tasks.execute(task);
    }

    /// Asks the server at this address for its identity and state.
    pub fn describe(&self, address: SocketAddr) -> BoxFuture<'_, Result<Description, CallError>> {
        Box::pin(
            async move { self.at(address).unary(dispatch::DESCRIBE, Kind::Read, PEER_WAIT, &Empty {}).await },
        )
    }

    /// Asks the server at this address for the proxies that have a stream to it. `version` is that of its last list.
    pub fn proxy_streams(
        &self,
        address: SocketAddr,
        version: uuid::Uuid,
    ) -> BoxFuture<'_, Result<StreamList, CallError>> {
        Box::pin(async move {
            self.at(address)
                .unary(dispatch::STREAMS, Kind::Read, PEER_WAIT, &StreamList { version, proxies: None })
                .await
        })
    }

    /// Sends events to the server at this address, or asks for its events. This may be repeated.
    pub fn share_events(
        &self,
        address: SocketAddr,
        request: SharedEvents,
    ) -> BoxFuture<'_, Result<SharedEvents, CallError>> {
        Box::pin(
            async move { self.at(address).unary(dispatch::EVENTS, Kind::Read, PEER_WAIT, &request).await },
        )
    }

    /// Asks the server at this address to repeat a probe.
    pub fn probe<'a>(
        &'a self,
        address: SocketAddr,
        request: &'a ProbeRequest,
        time_limit: Duration,
    ) -> BoxFuture<'a, Result<ProbeResponse, CallError>> {
        Box::pin(
            async move { self.at(address).unary(dispatch::PROBE, Kind::Read, time_limit, request).await },
        )
    }

    /// Asks the server at this address to take part in a new datacenter that this server creates.
    pub fn follow<'a>(
        &'a self,
        address: SocketAddr,
        request: &'a FollowRequest,
    ) -> BoxFuture<'a, Result<FollowResponse, CallError>> {
        Box::pin(
            async move { self.at(address).unary(dispatch::FOLLOW, Kind::Read, PEER_WAIT, request).await },
        )
    }

    async fn unary<A: DeserializeOwned>(
        &self,
        path: &'static str,
        kind: Kind,
        time_limit: Duration,
        request: &(impl Serialize + Sync),
    ) -> Result<A, CallError> {
        let request = encode(request)?;
        Ok(decode(&self.unary_encoded(path, kind, time_limit, request).await?)?)
    }

    /// Makes a call with one message in each direction. All such methods share this code.
    fn unary_encoded(
        &self,
        path: &'static str,
        kind: Kind,
        time_limit: Duration,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(self.call(kind, time_limit, move |sender| Box::pin(unary(sender, path, request.clone()))))
    }

    async fn call<T>(
        &self,
        kind: Kind,
        time_limit: Duration,
        attempt: impl FnMut(Sender) -> Pending<Result<T, Status>>,
    ) -> Result<T, CallError> {
        self.shared.counters.calls.add(1);
        let mut current_server = None;
        let result = timeout(time_limit, self.attempts(kind, time_limit, attempt, &mut current_server)).await;
        let result = result.unwrap_or_else(|_| {
            current_server.inspect(|address| self.server_failed(*address));
            Err(CallError::TimedOut)
        });
        self.shared.counters.failed.add(result.is_err().into());
        self.shared.report(result.as_ref().err());
        result
    }

    async fn attempts<T>(
        &self,
        kind: Kind,
        time_limit: Duration,
        mut attempt: impl FnMut(Sender) -> Pending<Result<T, Status>>,
        current_server: &mut Option<SocketAddr>,
    ) -> Result<T, CallError> {
        let leader_wait = self.shared.settings.leader_wait;
        let (started, mut round, mut pause) = (Instant::now(), 0, Duration::ZERO);
        let (mut tried, mut last) = (Vec::new(), CallError::NoServers);
        // The pings to the servers that this round has left as silent.
        let mut awaited_pongs: Vec<CancellationToken> = Vec::new();
        // Whether this round has missed a server that is restarting or overloaded.
        let mut expects_return = false;
        // When a stopping server has first ended this call. A blocking query may have waited for long before that.
        let mut interrupted: Option<Instant> = None;
        loop {
            let now = Instant::now();
            let Some((address, connection)) = self.pick(&tried) else {
                let was_only_slow = awaited_pongs.drain(..).any(|pong| pong.is_cancelled());
                let may_recover = std::mem::take(&mut expects_return)
                    || was_only_slow
                    || matches!(last, CallError::NoLeader | CallError::NotSent | CallError::Broken(_));
                let gives_up = self.target.is_some() || tried.is_empty() || !may_recover;
                if gives_up || now - interrupted.unwrap_or(started) >= leader_wait {
                    return Err(last);
                }
                tried.clear();
                pause = pause_after(round, pause, leader_wait);
                round += 1;
                *current_server = None;
                sleep(pause).await;
                continue;
            };
            *current_server = Some(address);
            let left = time_limit.saturating_sub(now - started);
            let (dial_wait, check_wait) = self.waits(left, tried.len(), now);
            let error = match connection.connected(&self.shared.dialer, dial_wait, &self.shared.tasks).await {
                Err(error) => {
                    expects_return |= self.awaits_restart && connection.is_expected_back();
                    expects_return |= self.shared.dialer.redial().is_postponed(address, now);
                    error.into()
                }
                Ok(mut sender) => {
                    let response = attempt(sender.clone().with_identity(self.identity()));
                    match self.response(kind, check_wait, left, &connection, &sender, response).await {
                        Ok(result) => return Ok(result),
                        // The body of an upload can be sent only once.
                        Err(error @ CallError::Denied(_)) if kind == Kind::Upload => return Err(error),
                        Err(error @ (CallError::NoLeader | CallError::NotSent | CallError::Denied(_))) => {
                            error
                        }
                        Err(error @ CallError::Broken(_)) if kind == Kind::Read => {
                            if sender.is_stop_announced() {
                                interrupted.get_or_insert_with(Instant::now);
                            }
                            awaited_pongs.extend(connection.awaited_pong());
                            error
                        }
                        Err(error @ CallError::Broken(_)) => {
                            self.server_failed(address);
                            return Err(error);
                        }
                        Err(error) => return Err(error),
                    }
                }
            };
            self.server_failed(address);
            // If one server responds, the datacenter may soon have a leader.
            if !matches!((&last, &error), (CallError::NoLeader, CallError::Dial(_))) {
                last = error;
            }
            tried.push(address);
        }
    }

    /// Returns the time limits for the dial and for the checks of an attempt. Its call has the time `left`.
    pub(crate) fn waits(&self, left: Duration, servers_tried: usize, now: Instant) -> (Duration, Duration) {
        // The remaining time is divided equally between this dial, the servers not yet tried and the request.
        let servers = self.target.map_or(self.servers(), |_| 1);
        let shares = servers.saturating_sub(servers_tried) + 1;
        let share = left / shares as u32;
        let dial_wait = if shares > 2 { share.min(EARLY_DIAL_WAIT) } else { share };
        let check_wait = self.shared.settings.check_wait;
        // A call with little time, such as a DNS query, must still reach a second server.
        if left > OVERLOAD_WAIT && self.shared.dialer.redial().is_overloaded(now) {
            return (dial_wait.max(OVERLOAD_WAIT), check_wait.max(OVERLOAD_WAIT / 2));
        }
        (dial_wait, check_wait)
    }

    /// Waits for the response to a call that has the time `left`. A read fails as soon as any call finds the server
    /// silent, so that it can be repeated at another one.
    async fn response<T>(
        &self,
        kind: Kind,
        check_wait: Duration,
        left: Duration,
        connection: &ServerConnection,
        sender: &Sender,
        response: Pending<Result<T, Status>>,
    ) -> Result<T, CallError> {
        if self.target.is_some() || kind == Kind::Upload || self.servers() < 2 {
            return Ok(response.await?);
        }
        let mut failed_checks = connection.failed_checks();
        tokio::select! {
            biased;
            response = response => Ok(response?),
            _ = failed_checks.changed(), if kind == Kind::Read => Err(no_response()),
            () = self.until_silent(kind, check_wait, left, connection, sender) => Err(no_response()),
        }
    }

    /// Checks at growing intervals whether a server responds at all, because it may be frozen or unreachable. Returns once
    /// the call must give up. Later calls then go to another server.
    async fn until_silent(
        &self,
        kind: Kind,
        check_wait: Duration,
        left: Duration,
        connection: &ServerConnection,
        sender: &Sender,
    ) {
        let mut pause = check_wait;
        loop {
            sleep(pause).await;
            pause *= 2;
            // A call with little time, such as a DNS query, must still reach a second server.
            let time_limit = connection.round_trip().time_limit().min(left / 3).max(check_wait);
            let pong = connection.ping(ping(sender.clone()), &self.shared.tasks);
            if timeout(time_limit, pong.cancelled()).await.is_ok() {
                continue;
            }
            connection.abandon_reads();
            self.server_failed(sender.server);
            // A write cannot be repeated, and the link may have become slow since it was measured.
            if kind == Kind::Read || timeout(WRITE_GRACE_FACTOR * check_wait, pong.cancelled()).await.is_err()
            {
                return;
            }
        }
    }

    /// Returns the next server to call, except those in `tried`.
    fn pick(&self, tried: &[SocketAddr]) -> Option<(SocketAddr, Arc<ServerConnection>)> {
        let address = match self.target {
            Some(target) => Some(target).filter(|target| !tried.contains(target)),
            None => self.leader_except(tried).or_else(|| self.server_except(tried)),
        }?;
        Some((address, self.shared.connection(address)))
    }

    /// Returns the leader if it gets this call directly, and was not tried yet.
    fn leader_except(&self, tried: &[SocketAddr]) -> Option<SocketAddr> {
        let leader = || self.shared.servers().leader_route.leader(Instant::now().into_std());
        self.prefers_leader.then(leader)?.filter(|leader| !tried.contains(leader))
    }
}

impl Shared {
    /// Stores whether a server accepted a call, for [`Client::problem`].
    fn report(&self, error: Option<&CallError>) {
        let is_unsent = |error: &&CallError| {
            matches!(error, CallError::NoServers | CallError::Dial(_) | CallError::Denied(_))
        };
        let problem = error.filter(is_unsent).map(|error| Arc::new(error.to_string()));
        if problem.is_some() || self.problem.load().is_some() {
            self.problem.store(problem);
        }
    }

    fn connection(&self, address: SocketAddr) -> Arc<ServerConnection> {
        self.connections().entry(address).or_insert_with(|| Arc::new(ServerConnection::new(address))).clone()
    }

    fn servers(&self) -> MutexGuard<'_, Servers> {
        lock(&self.servers)
    }

    fn connections(&self) -> MutexGuard<'_, HashMap<SocketAddr, Arc<ServerConnection>>> {
        lock(&self.connections)
    }
}

/// Returns the pause before the next round of retries: a random time between the last pause and a limit that doubles
/// with each round, up to [`PAUSE_MAX`].
fn pause_after(round: u32, last: Duration, leader_wait: Duration) -> Duration {
    let most = Backoff::doubling(leader_wait / 16, PAUSE_MAX).pause(round).max(last);
    last + (most - last).mul_f64(fastrand::f64())
}

fn no_response() -> CallError {
    CallError::Broken("the server does not respond".into())
}

async fn rows(sender: Sender, request: NodeRequest) -> Result<Option<Rows>, Status> {
    let request = tokio_stream::once(encode(&request)?);
    let mut parts = streaming(sender, dispatch::NODE, request).await?;
    let mut rows = Rows::default();
    let mut count = 0;
    while let Some(part) = parts.message().await? {
        let part: NodeResponse = decode(&part)?;
        if part.same {
            return Ok(None);
        }
        count += part.checks.len() + part.services.len();
        if count > ROWS_MAX {
            return Err(Status::out_of_range(format!(
                "the node has more than {ROWS_MAX} checks and services"
            )));
        }
        part.add_to(&mut rows);
    }
    Ok(Some(rows))
}

async fn session_checks(sender: Sender, request: NodeRequest) -> Result<Option<Vec<Text>>, Status> {
    let mut parts = streaming(sender, dispatch::NODE, tokio_stream::once(encode(&request)?)).await?;
    let Some(part) = parts.message().await? else { return Ok(None) };
    let response: NodeResponse = decode(&part)?;
    Ok(response.session_checks)
}
