//! Sends messages to the other servers of the Raft configuration, for openraft and for elections.

use std::{
    collections::BTreeMap,
    io,
    mem::take,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::{
    Entry, LogId, RaftNetwork, RaftNetworkFactory, Snapshot, Vote,
    error::{Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse},
};
use tokio::{
    sync::{Notify, futures::Notified, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    divergence::Refusals,
    messages::{Envelope, Request, Response, decode, encode},
};
use crate::{
    Peer, ServerId, Types,
    elections::election::Election,
    peer::VersionedPeer,
    publish::Published,
    snapshots::snapshot_transfer::Reader,
    stop_reason::StopReason,
    storage::{format, recover::INDEX_GAP},
    writes::{
        commit_delay::{COMMIT_DELAY, CommitDelay},
        entry_cost::{INLINE_BYTES_MAX, command_bytes},
        reserve::SpaceReports,
    },
};
use lictor_io::{mutex::lock, task::spawn, threads::Executor};
use lictor_rpc::{Lane, LaneError, Pending};

/// How long openraft waits for the response to log entries before it sends them again. It calls this the heartbeat
/// interval. `election` sends our heartbeats, so this can be long, and a slow connection is no problem.
pub const APPEND_WAIT: Duration = Duration::from_secs(10);

/// Carries messages to other servers. Tests simulate it.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and returns the response. The caller sets the time limit by dropping the future.
    fn call(&self, to: &Peer, lane: Lane, request: Bytes) -> Pending<Result<Bytes, LaneError>>;
}

/// Transport of a server that is always alone, as in tests and benchmarks.
pub struct NoPeers;

impl Transport for NoPeers {
    fn call(&self, _: &Peer, _: Lane, _: Bytes) -> Pending<Result<Bytes, LaneError>> {
        Box::pin(std::future::ready(Err(LaneError::Refused)))
    }
}

/// Sends messages to other servers. Clones share their state.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

/// Where messages are encoded and sent.
pub struct Executors {
    /// For heartbeats, votes and small log entries.
    pub reserved: Executor,
    /// For large log entries and snapshots.
    pub workers: Executor,
}

/// The last entry that each server has confirmed, and the vote under which it did.
type Confirmed = BTreeMap<ServerId, (Vote<ServerId>, LogId<ServerId>)>;

struct Shared {
    id: ServerId,
    /// This server.
    peer: Peer,
    /// Random number of this process.
    process: u64,
    transport: Arc<dyn Transport>,
    executors: Executors,
    published: Published,
    election: Mutex<Election>,
    /// Wakes the task that runs elections.
    election_changed: Notify,
    /// Notified when a heartbeat or ping was answered.
    answered: Notify,
    /// The last entry that each server has confirmed to this one, and the vote under which it did.
    confirmed: Mutex<Confirmed>,
    space_reports: Mutex<SpaceReports>,
    refusals: Mutex<Refusals>,
    stop_reason: watch::Sender<Option<StopReason>>,
}

/// Sends openraft's messages to one server.
#[derive(Clone)]
pub struct PeerClient {
    network: Network,
    id: ServerId,
    peer: Peer,
    commit_delay: CommitDelay,
    /// Cancelled when the server has accepted a message, which makes the delayed reports of commits unnecessary.
    accepted: CancellationToken,
}

/// Pause before openraft sends entries again to a server that cannot be reached.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

type CallError = RPCError<ServerId, VersionedPeer, RaftError<ServerId>>;

impl Network {
    pub fn new(
        (id, peer): (ServerId, Peer),
        transport: Arc<dyn Transport>,
        published: Published,
        election: Election,
        executors: Executors,
    ) -> Network {
        Network(Arc::new(Shared {
            id,
            peer,
            process: fastrand::u64(1..),
            transport,
            executors,
            published,
            election: Mutex::new(election),
            election_changed: Notify::new(),
            answered: Notify::new(),
            confirmed: Mutex::default(),
            space_reports: Mutex::default(),
            refusals: Mutex::default(),
            stop_reason: watch::Sender::default(),
        }))
    }

    pub fn id(&self) -> ServerId {
        self.0.id
    }

    pub(crate) fn executors(&self) -> &Executors {
        &self.0.executors
    }

    /// Returns the random number of this process.
    pub fn process(&self) -> u64 {
        self.0.process
    }

    pub fn election(&self) -> MutexGuard<'_, Election> {
        lock(&self.0.election)
    }

    /// Wakes the task that runs elections, because another task has changed their state.
    pub fn election_changed(&self) {
        self.0.election_changed.notify_one();
    }

    pub async fn wait_for_election_change(&self) {
        self.0.election_changed.notified().await;
    }

    /// Records the answer to a heartbeat or ping; see [`Election::answered`].
    pub fn answered(&self, server: ServerId, lease: Option<Duration>) {
        self.election().answered(server, lease);
        self.0.answered.notify_waiters();
    }

    /// Returns a future that ends with the next answer after this call.
    pub fn next_answer(&self) -> Notified<'_> {
        self.0.answered.notified()
    }

    /// Returns the ID of this server's datacenter. `None` if it has no data yet.
    pub fn datacenter_id(&self) -> Option<Uuid> {
        self.0.published.load().as_ref().and_then(|catalog| catalog.datacenter_id())
    }

    /// Returns how often `lictor operator raft recover` has raised the index of the catalog.
    pub(crate) fn recoveries(&self) -> u64 {
        self.0.published.load().as_ref().map_or(0, |catalog| catalog.index() / INDEX_GAP)
    }

    pub(crate) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        lock(&self.0.refusals)
    }

    pub fn send<'a>(
        &'a self,
        to: ServerId,
        peer: &'a Peer,
        lane: Lane,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, LaneError>> {
        Box::pin(async move {
            let own = &self.0.peer;
            let is_only_voter = self.election().is_alone();
            let envelope = Envelope {
                from: self.0.id,
                to,
                node_id: own.node_id,
                address: Some(own.address),
                process: self.0.process,
                datacenter: self.datacenter_id(),
                is_only_voter,
                request,
            };
            let request = encode(&envelope).map_err(LaneError::Rejected)?;
            let call = self.0.transport.call(peer, lane, request);
            let response = match lane {
                // Callers on the worker threads must neither own the connection for heartbeats nor keep it locked.
                Lane::Control => {
                    let response = self.0.executors.reserved.run(call).await;
                    response.map_err(|stopped| LaneError::Broken(stopped.to_string()))??
                }
                Lane::Log | Lane::Snapshot => call.await?,
            };
            let response = decode(&response).map_err(LaneError::Broken)?;
            match &response {
                Response::IdInUse(address) => drop(self.stop(StopReason::IdInUse(*address))),
                Response::Done(receiver) => self.space_reports().add(to, receiver.space(), Instant::now()),
                _ => {}
            }
            Ok(response)
        })
    }

    pub(crate) fn space_reports(&self) -> MutexGuard<'_, SpaceReports> {
        lock(&self.0.space_reports)
    }

    /// Stores the reason why this server must stop taking part in Raft. Returns `false` if there already is one.
    pub fn stop(&self, reason: StopReason) -> bool {
        self.0.stop_reason.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(reason);
            is_first
        })
    }

    /// Returns the reason why this server had to stop taking part in Raft.
    pub fn stop_reason(&self) -> Option<StopReason> {
        *self.0.stop_reason.borrow()
    }

    /// Waits until this server must stop taking part in Raft.
    pub async fn stopped(&self) -> StopReason {
        let mut reason = self.0.stop_reason.subscribe();
        let found = reason.wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
        found.expect("the sender is in this object, and a reason was found")
    }

    /// Records that a server has confirmed an entry. A delayed message confirms an earlier one, which changes nothing.
    fn add_confirmation(&self, server: ServerId, vote: Vote<ServerId>, last: LogId<ServerId>) {
        let mut confirmed = lock(&self.0.confirmed);
        let known = confirmed.entry(server).or_insert((vote, last));
        if *known < (vote, last) {
            *known = (vote, last);
        }
    }

    /// Returns the last entry that a server has confirmed under this vote. If its log ends before, it has lost data.
    pub fn confirmed_by(&self, server: ServerId, vote: Vote<ServerId>) -> Option<LogId<ServerId>> {
        let confirmed = lock(&self.0.confirmed).get(&server).copied();
        confirmed.filter(|(under, _)| *under == vote).map(|(_, last)| last)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, id: ServerId, stored: &VersionedPeer) -> PeerClient {
        let (commit_delay, accepted) = Default::default();
        PeerClient { network: self.clone(), id, peer: stored.peer.clone(), commit_delay, accepted }
    }
}

impl PeerClient {
    async fn call(&self, lane: Lane, request: Request) -> Result<Response, CallError> {
        let response = self.network.send(self.id, &self.peer, lane, request).await;
        response.map_err(|error| {
            if error == LaneError::Refused {
                self.network.election().server_refused(self.id, Instant::now());
            }
            Unreachable::new(&error).into()
        })
    }
}

fn unexpected(response: &Response) -> CallError {
    let text = format!("received an unexpected response about Raft: {response:?}");
    NetworkError::new(&io::Error::other(text)).into()
}

impl RaftNetwork<Types> for PeerClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<ServerId>, CallError> {
        let confirmed = self.network.confirmed_by(self.id, request.vote);
        let reports_only_commit =
            request.entries.is_empty() && confirmed.is_some() && confirmed == request.prev_log_id;
        if reports_only_commit && self.commit_delay.may_wait(Instant::now()) {
            drop(spawn(self.clone().report_commit_later(request)));
            // This only repeats what the server has confirmed before.
            return Ok(AppendEntriesResponse::Success);
        }
        // If the message fails, it is unknown what the server has received.
        let if_accepted = take(&mut self.commit_delay).after(&request);
        let response = if command_bytes(&request.entries, INLINE_BYTES_MAX) <= INLINE_BYTES_MAX {
            self.send_entries(Lane::Log, request).await?
        } else {
            let (client, workers) = (self.clone(), &self.network.0.executors.workers);
            let sent = workers.run(async move { client.send_entries(Lane::Snapshot, request).await }).await;
            sent.map_err(|stopped| Unreachable::new(&stopped))??
        };
        if matches!(response, AppendEntriesResponse::Success) {
            self.commit_delay = if_accepted;
            take(&mut self.accepted).cancel();
        }
        Ok(response)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<ServerId>,
        _: RPCOption,
    ) -> Result<VoteResponse<ServerId>, CallError> {
        let resigned = self.network.election().predecessor(request.vote.leader_id.term);
        let request = Request::Vote {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            resigned: resigned.map(|(leader, term)| Vote::new_committed(term, leader).into()),
        };
        match self.call(Lane::Control, request).await? {
            Response::Voted { vote, last, is_granted } => {
                Ok(VoteResponse::new(Vote::from(vote), last.map(Into::into), is_granted))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<ServerId>,
        snapshot: Snapshot<Types>,
        cancelled: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<ServerId>, StreamingError<Types, Fatal<ServerId>>> {
        let sent = self.network.0.executors.workers.run(self.clone().send_snapshot(vote, snapshot));
        tokio::select! {
            closed = cancelled => Err(closed.into()),
            sent = sent => sent.map_err(|stopped| Unreachable::new(&stopped))?,
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_PAUSE))
    }
}

/// Size of the parts in which a snapshot is sent.
const SNAPSHOT_PART_BYTES: usize = 256 << 10;
/// Time limit for the response to one part. The last one includes the time to install the snapshot.
const SNAPSHOT_PART_WAIT: Duration = Duration::from_secs(300);

impl PeerClient {
    /// Sends a message without entries after `COMMIT_DELAY`, unless the server accepts a later one first.
    async fn report_commit_later(self, request: AppendEntriesRequest<Types>) {
        if timeout(COMMIT_DELAY, self.accepted.cancelled()).await.is_err() {
            // openraft does not repeat such a message either. Heartbeats notice a later leader.
            drop(timeout(APPEND_WAIT, self.send_entries(Lane::Log, request)).await);
        }
    }

    async fn send_entries(
        &self,
        lane: Lane,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<ServerId>, CallError> {
        let AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit: committed } = request;
        if !self.network.election().may_replicate() {
            return Err(unreachable("no majority of the servers responds to this one".into()).into());
        }
        if entries.iter().any(|entry| entry.log_id.leader_id > vote.leader_id) {
            // openraft has read the log after a later leader has replaced these entries.
            return Err(unreachable("another server leads".into()).into());
        }
        let last = entries.last().map(|entry| entry.log_id).or(previous);
        let encode = |entry: &Entry<Types>| format::entry_bytes(entry).map(Bytes::from);
        let encoded: Result<Vec<Bytes>, _> = entries.iter().map(encode).collect();
        let request = Request::Append {
            vote: vote.into(),
            previous: previous.map(Into::into),
            committed: committed.map(Into::into),
            entries: encoded.map_err(|error| NetworkError::new(&error))?,
        };
        match self.call(lane, request).await? {
            Response::Done(_) => {
                if let Some(last) = last {
                    self.network.add_confirmation(self.id, vote, last);
                }
                Ok(AppendEntriesResponse::Success)
            }
            Response::HigherVote(vote) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            Response::Conflict => {
                if self.network.confirmed_by(self.id, vote) < previous {
                    return Ok(AppendEntriesResponse::Conflict);
                }
                // openraft panics if a server has lost entries that it had confirmed. The next heartbeat reports the
                // loss.
                Err(unreachable("the server has lost a part of its log".into()).into())
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn send_snapshot(
        self,
        vote: Vote<ServerId>,
        snapshot: Snapshot<Types>,
    ) -> Result<SnapshotResponse<ServerId>, StreamingError<Types, Fatal<ServerId>>> {
        let mut reader = Reader::new(snapshot).await.map_err(|error| Unreachable::new(&error))?;
        let mut is_first = true;
        while let Some(part) =
            reader.next(SNAPSHOT_PART_BYTES).await.map_err(|error| Unreachable::new(&error))?
        {
            let request =
                Request::Snapshot { vote: vote.into(), part: part.into(), is_first, is_last: false };
            if let Some(higher) = self.send_part(request).await? {
                return Ok(higher);
            }
            is_first = false;
        }
        let end = Request::Snapshot { vote: vote.into(), part: Bytes::new(), is_first, is_last: true };
        let higher = self.send_part(end).await?;
        Ok(higher.unwrap_or(SnapshotResponse { vote }))
    }

    /// Sends a part of a snapshot. Returns a response for openraft if the receiver follows a later leader.
    async fn send_part(&self, request: Request) -> Result<Option<SnapshotResponse<ServerId>>, Unreachable> {
        let sent = self.network.send(self.id, &self.peer, Lane::Snapshot, request);
        match timeout(SNAPSHOT_PART_WAIT, sent).await {
            Ok(Ok(Response::Done(_))) => Ok(None),
            Ok(Ok(Response::HigherVote(vote))) => Ok(Some(SnapshotResponse { vote: vote.into() })),
            Ok(Ok(other)) => {
                Err(unreachable(format!("received an unexpected response to a snapshot: {other:?}")))
            }
            Ok(Err(error)) => Err(Unreachable::new(&error)),
            Err(_) => {
                Err(unreachable(format!("no response to a part of a snapshot in {SNAPSHOT_PART_WAIT:?}")))
            }
        }
    }
}

fn unreachable(text: String) -> Unreachable {
    Unreachable::new(&io::Error::other(text))
}
