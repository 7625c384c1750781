//! Answers Raft's requests from other servers.

use std::{
    net::SocketAddr,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use openraft::{
    EntryPayload, LogId, Vote,
    raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest},
};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};
use uuid::Uuid;

use super::{
    leader_check::{LeaderCheck, Origin},
    messages::{self, Envelope, Request, Response, decode, encode, padding},
    network::Network,
};
use crate::{
    ServerId, Types,
    counters::Counters,
    elections::{
        election::{Position, PreVote},
        processes::Processes,
        progress::is_of_stuck_leader,
        resignation::end_leadership,
        trial::{PROBE_BYTES, syncs_within},
    },
    freshness::Freshness,
    snapshots::{snapshot_store::Snapshots, snapshot_transfer::Receiver},
    stop_reason::StopReason,
    storage::{
        disk_space::{FreeSpace, Space},
        format::{self, StoredLogId, StoredVote},
        log::Log,
    },
};
use lictor_io::threads::Executor;
use lictor_rpc::{Pending, RaftConnection};

/// A connection that another server has opened. When a connection of the leader is dropped, this server checks whether
/// the leader is still alive.
pub struct Connection {
    responder: Responder,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// The server that has opened the connection. Its first request contains this.
    from: OnceLock<ServerId>,
    /// The snapshot that is arriving, and the time of its first part.
    snapshot: Mutex<Option<(Receiver, Instant)>>,
}

/// Answers requests of other servers. Clones share their state.
#[derive(Clone)]
pub struct Responder {
    pub network: Network,
    pub consensus: openraft::Raft<Types>,
    pub log: Log,
    pub snapshots: Snapshots,
    pub space: FreeSpace,
    pub freshness: Freshness,
    pub admission: Admission,
    pub processes: Processes,
    pub counters: Arc<Counters>,
}

/// Decides by node ID whose messages a server without data accepts. If no function is set, it accepts all.
pub type Admission = Arc<OnceLock<Box<dyn Fn(Uuid) -> bool + Send + Sync>>>;

impl Connection {
    pub fn new(responder: Responder) -> Connection {
        Connection { responder, state: Arc::default() }
    }
}

impl RaftConnection for Connection {
    fn answer(&mut self, request: Bytes) -> Pending<Result<Bytes, String>> {
        let (responder, state) = (self.responder.clone(), self.state.clone());
        Box::pin(async move { responder.answer(request, state).await })
    }

    fn is_urgent(&self, request: &[u8]) -> bool {
        decode(request).is_ok_and(|envelope: Envelope| {
            !matches!(
                envelope.request,
                Request::Append { .. } | Request::Probe { .. } | Request::Snapshot { .. }
            )
        })
    }

    fn thread_for_entries(&self, request: &[u8]) -> Option<Executor> {
        let envelope: Envelope = decode(request).ok()?;
        let reserved = &self.responder.network.executors().reserved;
        matches!(envelope.request, Request::Append { .. } | Request::Probe { .. }).then(|| reserved.clone())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let network = &self.responder.network;
        if self.state.from.get().is_some_and(|from| network.election().connection_closed(*from)) {
            network.election_changed();
        }
    }
}

impl Responder {
    /// Answers one request. An error is a text for the other server, which tries again later.
    async fn answer(self, request: Bytes, state: Arc<State>) -> Result<Bytes, String> {
        let Envelope { from, to, node_id, address, process, datacenter, is_only_voter, request } =
            decode(&request)?;
        let origin = Origin { id: from, process, address, is_only_voter };
        if to != self.network.id() {
            return Err(format!("this is the server {}, not {to}", self.network.id()));
        }
        if let (Some(own), Some(other)) = (self.network.datacenter_id(), datacenter)
            && own != other
        {
            return Err(format!("this server belongs to the datacenter with the ID {own}, not {other}"));
        }
        if self.log.last().is_none() && !self.admission.get().is_none_or(|accepts| accepts(node_id)) {
            return Err("this server has promised to create a datacenter with other servers".into());
        }
        if state.from.get().is_none() {
            if let Some(address) = address
                && let Some(other) = self.other_process(from, process, address).await
            {
                return encode(&Response::IdInUse(other));
            }
            state.from.get_or_init(|| from);
        }
        if matches!(request, Request::Snapshot { .. }) {
            // Even an empty part can complete a large snapshot.
            let workers = self.network.executors().workers.clone();
            let response = workers.run(async move { self.respond(origin, request, &state).await }).await;
            return encode(&response.map_err(|stopped| stopped.to_string())??);
        }
        encode(&self.respond(origin, request, &state).await?)
    }

    /// Returns the address of another process with the same Raft ID as the sender.
    async fn other_process(&self, from: ServerId, process: u64, address: SocketAddr) -> Option<SocketAddr> {
        let membership = self.consensus.server_metrics().borrow().membership_config.clone();
        let configured = membership.membership().get_node(&from).map(|stored| stored.peer.address);
        self.processes.other_process(&self.network, (from, process), address, configured).await
    }

    async fn respond(&self, origin: Origin, request: Request, state: &State) -> Result<Response, String> {
        let from = origin.id;
        let check = LeaderCheck { network: &self.network, consensus: &self.consensus, log: &self.log };
        match request {
            Request::Credentials(committed) => {
                check.credentials(from, committed).await.map(Response::Credentials)
            }
            Request::Ping => Ok(self.done()),
            Request::Probe { limit_millis, .. } => {
                let has_synced =
                    syncs_within(&self.log, &self.space, Duration::from_millis(limit_millis)).await;
                Ok(if has_synced {
                    Response::Probed { padding: padding(PROBE_BYTES) }
                } else {
                    Response::Refused
                })
            }
            // This server could not save its vote.
            Request::PreVote { .. } if self.log.activity().hangs() => Ok(Response::Refused),
            Request::PreVote { last, .. } => {
                let is_disk_slow = self.is_disk_slow();
                let position =
                    |log_id: LogId<ServerId>| (log_id.leader_id.term, log_id.leader_id.node_id, log_id.index);
                let last = last.map(LogId::from).map(position);
                let own: Position = self.log.last().map(position);
                Ok(match self.network.election().pre_vote(from, last, own, Instant::now()) {
                    PreVote::Granted { lease_left } => {
                        let lease_left_millis = lease_left.as_micros().div_ceil(1000) as u64;
                        Response::PreVoteGranted { lease_left_millis, is_disk_slow }
                    }
                    PreVote::Refused => Response::Refused,
                })
            }
            Request::Vote { vote, last, resigned } => {
                if let Some(resigned) = resigned {
                    end_leadership(&self.consensus, self.network.id(), resigned.into()).await?;
                }
                self.vote(vote, last).await
            }
            Request::Resigned { vote } => {
                if !self.network.election().leader_resigned((from, vote.term), Instant::now()) {
                    return Ok(Response::Refused);
                }
                self.consensus.trigger().elect().await.map_err(|error| error.to_string())?;
                Ok(self.done())
            }
            Request::TakeOver => {
                if !self.network.election().take_over(Instant::now()) {
                    return Ok(Response::Refused);
                }
                self.consensus.trigger().elect().await.map_err(|error| error.to_string())?;
                Ok(self.done())
            }
            Request::Heartbeat { vote, applied, committed, trial_millis } => {
                check.admit(origin, vote.into(), &[committed.map(LogId::from)]).await?;
                let committed = committed.map(LogId::from).filter(|entry| self.has_unapplied(*entry));
                self.heartbeat(vote.into(), applied, committed, trial_millis.map(Duration::from_millis)).await
            }
            Request::Snapshot { vote, part, is_first, is_last } => {
                check.admit(origin, vote.into(), &[]).await?;
                let mut arriving = state.snapshot.lock().await;
                // If this part fails, the next one begins an incomplete snapshot, which is rejected at its end.
                let (mut receiver, start) = match arriving.take().filter(|_| !is_first) {
                    Some(begun) => begun,
                    None => {
                        let start = Instant::now();
                        (Receiver::new(&self.snapshots).await.map_err(|error| error.to_string())?, start)
                    }
                };
                receiver.write(&part).await.map_err(|error| error.to_string())?;
                if !is_last {
                    *arriving = Some((receiver, start));
                    return Ok(self.done());
                }
                let response = self.install_snapshot(vote.into(), receiver).await?;
                self.counters.install_snapshot.record_time(start.elapsed());
                Ok(response)
            }
            Request::LogIsIncomplete { confirmed } => {
                let confirmed = LogId::from(confirmed);
                // The metrics may be outdated while openraft replaces entries for a later leader.
                let vote = self.consensus.with_raft_state(|state| *state.vote_ref()).await;
                let vote = vote.map_err(|error| error.to_string())?;
                let follows_sender = vote.committed && vote.leader_id.node_id == from;
                if !follows_sender || self.log.last() >= Some(confirmed) {
                    // The sender was replaced, and the next leader may have removed these entries.
                    return Ok(Response::Refused);
                }
                if self.network.stop(StopReason::LogIsIncomplete) {
                    tracing::error!(
                        confirmed = confirmed.index,
                        last = self.log.last().map_or(0, |last| last.index),
                        "the log of this server lacks entries that it has confirmed: its disk was replaced by an older copy"
                    );
                }
                // From now on, this server does not vote any more.
                drop(self.consensus.shutdown().await);
                Ok(self.done())
            }
            Request::Append { vote, previous, committed, entries } => {
                let first = previous.map_or(0, |previous| previous.index + 1);
                let decode = |(index, bytes): (u64, Bytes)| {
                    format::entry(index, &bytes).map_err(|fault| format!("entry {index}: {fault}"))
                };
                let bytes = entries.iter().map(Bytes::len).sum::<usize>() as u64;
                let entries = (first..).zip(entries).map(decode).collect::<Result<Vec<_>, _>>()?;
                let mut mentioned = Vec::from_iter(entries.iter().map(|entry| Some(entry.log_id)));
                mentioned.extend([previous, committed].map(|entry| entry.map(LogId::from)));
                check.admit(origin, vote.into(), &mentioned).await?;
                // A new leader may send entries again that this server has. Its own first entry has no commands;
                // without it, the leader could not even answer reads.
                let own_last = self.log.last().map_or(0, |last| last.index);
                let has_commands = entries.iter().any(|entry| {
                    entry.log_id.index > own_last && matches!(entry.payload, EntryPayload::Normal(_))
                });
                if has_commands && !self.space.reserve_suffices_for(bytes) {
                    return Err(self.space.to_string());
                }
                self.append(AppendEntriesRequest {
                    vote: vote.into(),
                    prev_log_id: previous.map(Into::into),
                    entries,
                    leader_commit: committed.map(Into::into),
                })
                .await
            }
        }
    }

    fn done(&self) -> Response {
        let space = self.space.level();
        Response::Done(messages::Receiver {
            last: self.log.last().map(Into::into),
            lease_millis: self.network.election().timing().lease.as_millis() as u64,
            is_disk_full: space != Space::Enough,
            has_reserve: space == Space::Reserve,
            process: self.network.process(),
            ..messages::Receiver::default()
        })
    }

    fn is_disk_slow(&self) -> bool {
        self.log.activity().is_slower_than(self.network.election().timing().slow_write())
    }

    /// Waits for a response of openraft, which does nothing else during a write. Returns `None` if the disk is still
    /// writing after `wait`. openraft then handles the request later.
    async fn unless_disk_is_busy<T>(&self, wait: Duration, response: impl Future<Output = T>) -> Option<T> {
        let mut response = pin!(response);
        match timeout(wait, &mut response).await {
            Ok(response) => Some(response),
            Err(_) if self.log.activity().writing_for().is_some() => None,
            Err(_) => Some(response.await),
        }
    }

    /// Returns whether the log certainly has an entry that is not applied yet. The leader reports each commit only once
    /// beside its heartbeats, and a crash can lose that report.
    fn has_unapplied(&self, entry: LogId<ServerId>) -> bool {
        self.log.last().is_some_and(|last| last.leader_id == entry.leader_id && last.index >= entry.index)
            && self.consensus.data_metrics().borrow().last_applied < Some(entry)
    }

    /// Answers a heartbeat, also during a slow write. Otherwise slow disks would look like a lost leader or majority.
    async fn heartbeat(
        &self,
        vote: Vote<ServerId>,
        applied: Option<u64>,
        committed: Option<LogId<ServerId>>,
        trial: Option<Duration>,
    ) -> Result<Response, String> {
        let wait = self.network.election().timing().heartbeat_answer_wait();
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id: committed, entries: vec![], leader_commit: committed };
        // Heartbeats must not accumulate in the queue of openraft while the disk hangs.
        let accepted = match self.log.activity().writing_for() > Some(wait) {
            true => None,
            false => self.unless_disk_is_busy(wait, self.append(heartbeat)).await,
        };
        let mut response = accepted.unwrap_or_else(|| Ok(self.postpone_heartbeat(vote)))?;
        if matches!(response, Response::HigherVote(_)) {
            return Ok(response);
        }
        if let Some(applied) = applied {
            let own = self.consensus.data_metrics().borrow().last_applied.map_or(0, |applied| applied.index);
            self.freshness.heartbeat(applied, own, Instant::now());
        }
        self.freshness.set_stuck(trial.is_some_and(is_of_stuck_leader), Instant::now());
        let standby = &mut self.network.election().standby;
        let has_passed_trial = standby.heartbeat(trial);
        if let Response::Done(receiver) = &mut response {
            receiver.has_passed_trial = has_passed_trial;
            receiver.doubts_leader = standby.take_doubt();
        }
        if trial.is_some() {
            self.network.election_changed();
        }
        Ok(response)
    }

    /// Handles a heartbeat that openraft cannot accept now. It shows that the leader is alive, but renews no lease.
    fn postpone_heartbeat(&self, vote: Vote<ServerId>) -> Response {
        let own = self.consensus.server_metrics().borrow().vote;
        if own > vote {
            return Response::HigherVote(own.into());
        }
        let leader = (vote.leader_id.node_id, vote.leader_id.term);
        self.network.election().heartbeat_postponed(leader, Instant::now());
        self.network.election_changed();
        Response::Refused
    }

    /// Passes entries or a heartbeat to openraft. If it accepts them, the leader is alive.
    async fn append(&self, request: AppendEntriesRequest<Types>) -> Result<Response, String> {
        let appended = self.consensus.append_entries(request).await.map_err(|error| error.to_string())?;
        if !matches!(appended, AppendEntriesResponse::HigherVote(_))
            && self.network.election().leader_heard(Instant::now())
        {
            self.network.election_changed();
        }
        Ok(match appended {
            AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => self.done(),
            AppendEntriesResponse::Conflict => Response::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Response::HigherVote(vote.into()),
        })
    }

    async fn install_snapshot(&self, vote: Vote<ServerId>, received: Receiver) -> Result<Response, String> {
        let start = Instant::now();
        let snapshot = received.finish().await.map_err(|error| error.to_string())?;
        let installed = self.consensus.install_full_snapshot(vote, snapshot).await;
        let SnapshotResponse { vote: current } = installed.map_err(|error| error.to_string())?;
        if current > vote {
            return Ok(Response::HigherVote(current.into()));
        }
        self.counters.record_restore(start.elapsed());
        Ok(self.done())
    }

    async fn vote(&self, vote: StoredVote, last: Option<StoredLogId>) -> Result<Response, String> {
        if !self.network.election().vote_requested(Instant::now()) {
            let own: Vote<ServerId> = self.consensus.server_metrics().borrow().vote;
            return Ok(Response::Voted {
                vote: own.into(),
                last: self.log.last().map(Into::into),
                is_granted: false,
            });
        }
        let candidate = vote.candidate;
        let request = VoteRequest::new(vote.into(), last.map(Into::into));
        let wait = self.network.election().timing().election_wait();
        let Some(response) = self.unless_disk_is_busy(wait, self.consensus.vote(request)).await else {
            // The candidate asks again, see `slow_election`.
            self.network.election().voted(candidate, Instant::now());
            self.network.election_changed();
            return Ok(Response::Refused);
        };
        let response = response.map_err(|error| error.to_string())?;
        if response.vote_granted {
            self.network.election().voted(candidate, Instant::now());
            self.network.election_changed();
        }
        Ok(Response::Voted {
            vote: response.vote.into(),
            last: response.last_log_id.map(Into::into),
            is_granted: response.vote_granted,
        })
    }
}
