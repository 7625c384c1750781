//! Raft: replicates commands to all servers, so that each of them has the same catalog.
//!
//! Only this module uses openraft. The log is on disk, or in memory with `-dev`.
//!
//! ```text
//! propose ──> batch ──one entry for all waiting commands──> openraft ──> log ──> disk
//!                                                            │    │
//!      election_task <──> election      other servers <── network │
//!                                                                 v
//! waiters <──changed topics── published Arc<Catalog> <── state_machine ──> snapshot
//! ```
//!
//! openraft and `election_task` have a thread of their own. They pass all work that grows with the size of commands to
//! other threads, so that it cannot delay a heartbeat. `entry_cost` has the limits.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]
#![allow(clippy::result_large_err, reason = "openraft defines the errors of its traits")]

mod configuration;
mod counters;
mod elections;
pub mod encoded;
mod erasure;
mod freshness;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod health_journal;
mod messaging;
mod on_workers;
mod peer;
pub mod publish;
mod sampler;
mod snapshots;
mod state_machine;
mod stop_reason;
mod storage;
mod types;
mod writes;

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use openraft::{Config, LogId, SnapshotPolicy};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::stop_reason::StopReason;
use crate::publish::{Published, Waiters};
use elections::{election, election_task, processes};
use lictor_catalog::{Catalog, Subscribe, Subscription, Topic};
use lictor_io::{
    mutex::lock,
    supervisor::{Job, ProblemName, Supervisor},
    task::{spawn, spawn_blocking},
    threads::{Executor, ReservedThread},
};
use messaging::{answer, network};
use snapshots::snapshot_store;
use storage::{compaction, disk_space, log, open::Storage};
use writes::batch;

pub use configuration::{Change, Server};
pub use counters::Counters;
pub use elections::election::{ElectionCounts, Timing};
pub use elections::leadership::Leadership;
pub use erasure::{Erasure, ErasureHandler, ErasureKind};
pub use health_journal::{HealthBatch, HealthJournal, Interruption};
pub use messaging::answer::Connection;
pub use messaging::network::{NoPeers, Transport};
pub use peer::{Peer, ServerId};
pub use snapshots::archive::{
    ArchiveError, ArchiveForm, ArchiveHead, ArchiveSummary, ArchiveTable, archive_rows, inspect_archive,
    read_archive, read_archive_part, write_archive, write_archive_as,
};
pub use snapshots::archive_consul::{detect_consul_archive, pack_consul_snapshot, read_consul_archive};
pub use state_machine::{RecentChanges, SNAPSHOT_NOT_SAVED};
pub use storage::appends::Appends;
pub use storage::recover::Recovery;
pub use types::Types;
pub use writes::batch::Proposer;
pub use writes::failures::Stall;
pub use writes::propose_error::ProposeError;
pub use writes::queue::Backlog;

/// Settings of Raft on this server.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Identity of this server in the Raft configuration.
    pub peer: Peer,
    pub timing: Timing,
    /// The log is truncated after a snapshot. A snapshot is started when the entries since the last one are larger than
    /// this, and larger than the last snapshot.
    pub log_bytes_max: usize,
    /// Folder for the log and the snapshots. `None` keeps both in memory.
    pub folder: Option<PathBuf>,
    /// Writes are rejected while the disk has less free space than this.
    pub free_bytes_min: u64,
    /// Whether this server takes part in elections. Otherwise it has no leader, and only publishes its stored catalog.
    pub has_elections: bool,
}

/// The problem of writes that keep failing.
pub const WRITES_FAIL: ProblemName = ProblemName("writes_fail");

impl Settings {
    /// Returns the settings of a server that stores nothing on disk.
    pub fn in_memory(address: impl Into<SocketAddr>, log_bytes_max: usize) -> Self {
        Settings {
            peer: Peer { address: address.into(), ..Peer::default() },
            timing: Timing::new(1),
            log_bytes_max,
            folder: None,
            free_bytes_min: 0,
            has_elections: true,
        }
    }
}

/// Handle to Raft on this server. Clones share the same state.
#[derive(Clone)]
pub struct Raft {
    proposals: Arc<batch::Proposals>,
    published: Published,
    waiters: Arc<Waiters>,
    recent_changes: RecentChanges,
    consensus: openraft::Raft<Types>,
    log: log::Log,
    snapshots: snapshot_store::Snapshots,
    space: disk_space::FreeSpace,
    network: network::Network,
    freshness: freshness::Freshness,
    leadership: watch::Receiver<Leadership>,
    /// Locked during each write, and during a transfer of the leadership.
    writes: Arc<tokio::sync::Mutex<()>>,
    /// Locked during each change of the Raft configuration.
    changes: Arc<tokio::sync::Mutex<()>>,
    admission: answer::Admission,
    /// Replaces the command version of the Raft configuration, unless it is 0.
    fixed_command_version: Arc<AtomicU32>,
    processes: processes::Processes,
    counters: Arc<Counters>,
    sampler: Arc<Mutex<sampler::Sampler>>,
    supervisor: Supervisor,
    /// Receives the results of the commands of this leader, and of the requests to another one.
    failed_writes: Job,
    must_rejoin: bool,
    peer: Peer,
}

/// Raft values for metrics and for `/v1/agent/self`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Size of the log when encoded.
    pub log_bytes: usize,
    pub term: u64,
    /// Log index of the last applied entry.
    pub applied_index: u64,
    /// Log index and term of the last entry in the log.
    pub last: (u64, u64),
    /// Log index and term of the last entry in the newest snapshot.
    pub snapshot: (u64, u64),
}

/// State of this server in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub address: SocketAddr,
    pub leads: bool,
    /// Term of the last applied log entry.
    pub last_term: u64,
    pub applied_index: u64,
    /// Index of the last entry in the log.
    pub last_index: u64,
}

/// Maximum time until this server is the leader and has applied its log. It depends only on the disk.
const START_TIMEOUT: Duration = Duration::from_secs(60);

impl Raft {
    /// Opens the log and the snapshots, and publishes the catalog of the last snapshot, which may be outdated. A server
    /// without data then waits for [`Raft::initialize`], or for the entries of a leader.
    ///
    /// When `shutdown` is cancelled, the returned task rejects all waiting commands, stops openraft, and
    /// ends.
    ///
    /// # Errors
    /// If the settings are invalid, or the log or the snapshots cannot be read or are damaged.
    pub fn open(
        settings: Settings,
        transport: Arc<dyn Transport>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<(Raft, JoinHandle<()>), String>> {
        Box::pin(async move {
            let storage = match settings.folder.clone() {
                None => Storage::in_memory(),
                Some(folder) => {
                    let open = move || Storage::open(folder, settings.free_bytes_min);
                    let opened = spawn_blocking(open).await;
                    opened.unwrap_or_else(|error| Err(error.to_string()))?
                }
            };
            Self::open_with(settings, storage, transport, shutdown).await
        })
    }

    async fn open_with(
        settings: Settings,
        storage: Storage,
        transport: Arc<dyn Transport>,
        shutdown: CancellationToken,
    ) -> Result<(Raft, JoinHandle<()>), String> {
        let Settings { peer, timing, log_bytes_max, has_elections, .. } = settings;
        let (published, waiters) = (Published::default(), Arc::new(Waiters::default()));
        let start = Instant::now();
        let state_machine = storage.state_machine(published.clone(), waiters.clone()).await?;
        let must_rejoin = storage.must_rejoin();
        let Storage { log, snapshots, space, folder } = storage;
        let snapshots_written = state_machine.snapshots_written().clone();
        let (changes, supervisor) = (state_machine.changes().clone(), state_machine.supervisor.clone());
        let (syncs, appends) = (log.syncs().unwrap_or_default(), log.appends().unwrap_or_default());
        let counters = Arc::new(Counters::new(syncs, snapshots_written, appends));
        if state_machine.applied().is_some() {
            counters.record_restore(start.elapsed());
        }
        // `Config::validate` is not called, because it expects heartbeats by openraft.
        let config = Arc::new(Config {
            cluster_name: "lictor".into(),
            heartbeat_interval: network::APPEND_WAIT.as_millis() as u64,
            election_timeout_min: timing.election_wait().as_millis() as u64,
            // After a heartbeat, openraft refuses to vote for another server for this time.
            election_timeout_max: timing.lease.as_millis() as u64 + 1,
            enable_elect: false,
            enable_heartbeat: false,
            // `compaction` decides by the size of the log, because the sizes of entries differ very much.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Config::default()
        });
        let election = election::Election::new(log.id(), timing, fastrand::u64(..), Instant::now());
        let thread = ReservedThread::start("raft");
        let thread = thread.map_err(|error| format!("cannot start the thread for Raft: {error}"))?;
        let (reserved, workers) = (thread.executor().clone(), Executor::current());
        let executors = network::Executors { reserved: reserved.clone(), workers: workers.clone() };
        let own = (log.id(), peer.clone());
        let network = network::Network::new(own, transport, published.clone(), election, executors);
        let state_machine = on_workers::OnWorkers::new(state_machine, workers);
        let applying = state_machine.busy.clone();
        let sampler = sampler::Sampler::new(thread.busy_time(), applying, log.indexes(), Instant::now());
        // The tasks of openraft run where it is created.
        let create = openraft::Raft::new(log.id(), config, network.clone(), log.clone(), state_machine);
        let consensus = reserved.run(create).await.map_err(|stopped| stopped.to_string())?;
        let consensus = consensus.map_err(|error| error.to_string())?;
        let (sender, leadership) = watch::channel(Leadership::None);
        let elections = election_task::ElectionTask {
            network: network.clone(),
            consensus: consensus.clone(),
            log: log.clone(),
            space: space.clone(),
            leadership: sender,
            freshness: freshness::Freshness::default(),
            counters: counters.clone(),
        };
        let freshness = elections.freshness.clone();
        let compaction = compaction::Compaction::new(log.clone(), snapshots.clone(), log_bytes_max);
        let compaction = compaction.run(consensus.clone(), shutdown.clone());
        let raft = Raft {
            proposals: Arc::default(),
            published,
            waiters,
            recent_changes: changes,
            consensus,
            log,
            snapshots,
            space,
            network,
            freshness,
            leadership,
            writes: Arc::default(),
            changes: Arc::default(),
            admission: Arc::default(),
            fixed_command_version: Arc::default(),
            processes: processes::Processes::default(),
            counters,
            sampler: Arc::new(Mutex::new(sampler)),
            failed_writes: supervisor.job(WRITES_FAIL),
            supervisor,
            must_rejoin,
            peer,
        };
        let (writer, own) = (batch::Writer::new(raft.clone()), raft.clone());
        let task = spawn(async move {
            let stop = shutdown.clone();
            let elections = reserved.run(async move {
                if has_elections { elections.run(stop).await } else { stop.cancelled().await }
            });
            // Compaction wakes after each message of openraft, which costs little only on the same thread.
            let compaction = reserved.run(compaction);
            let _have_stopped = tokio::join!(elections, compaction, writer.run(shutdown));
            drop(thread);
            match own.network.stop_reason().filter(|_| folder.is_dir()) {
                Some(StopReason::LogIsIncomplete) => Storage::move_aside(&folder),
                Some(StopReason::LogHasDiverged(_)) => Storage::prepare_rejoin(&folder),
                Some(StopReason::IdInUse(_)) | None => {}
            }
        });
        Ok((raft, task))
    }

    /// Creates a new datacenter with this server if there is none, and waits until this server leads. For tests and
    /// benchmarks.
    ///
    /// # Errors
    /// If this server does not become the leader in time.
    pub async fn lead(&self) -> Result<(), String> {
        if !self.has_data() {
            self.initialize([(self.id(), self.peer.clone())].into()).await?;
        }
        let mut leadership = self.leadership();
        let leads = timeout(START_TIMEOUT, leadership.wait_for(|leadership| leadership.leads())).await;
        match leads {
            Ok(Ok(_)) => Ok(()),
            _ => Err(self
                .failure()
                .unwrap_or_else(|| format!("this server does not lead after {START_TIMEOUT:?}"))),
        }
    }

    /// Sets which servers may send this one votes and entries while it has no data, by their node ID.
    pub fn accept_only(&self, accepts: impl Fn(Uuid) -> bool + Send + Sync + 'static) {
        // Only the first call counts; there is only one.
        let _is_first = self.admission.set(Box::new(accepts)).is_ok();
    }

    /// Returns the ID of the datacenter. `None` if this server does not know it yet.
    pub fn datacenter_id(&self) -> Option<Uuid> {
        self.network.datacenter_id()
    }

    /// Returns an object that answers the messages of one connection from another server.
    pub fn answer_connection(&self) -> Connection {
        Connection::new(answer::Responder {
            network: self.network.clone(),
            consensus: self.consensus.clone(),
            log: self.log.clone(),
            snapshots: self.snapshots.clone(),
            space: self.space.clone(),
            freshness: self.freshness.clone(),
            admission: self.admission.clone(),
            processes: self.processes.clone(),
            counters: self.counters.clone(),
        })
    }

    /// Returns the current leader. The receiver is notified of each change after this call.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        let mut leadership = self.leadership.clone();
        // Otherwise its first `changed` would return at once, and loops that wait for a change would not pause.
        leadership.mark_unchanged();
        leadership
    }

    /// Returns whether this server leads, and no other server can have confirmed a write yet. Its catalog then
    /// contains all confirmed writes.
    pub fn may_read(&self) -> bool {
        let now = Instant::now();
        let mut election = self.network.election();
        let may_read = election.may_read(now);
        if may_read && election.renew_early(now) {
            drop(election);
            self.network.election_changed();
        }
        may_read
    }

    /// Asks the other servers whether this one still leads. After that, its catalog contains all writes that were
    /// confirmed before the call.
    ///
    /// # Errors
    /// If this server does not lead, or no majority confirms it in time.
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        let start = Instant::now();
        let mut leadership = self.leadership();
        let deadline = start + self.network.election().timing().lost;
        loop {
            let answered = self.network.next_answer();
            {
                let mut election = self.network.election();
                if election.leads_in().is_none() {
                    return Err(ProposeError::NoLeader);
                }
                if election.confirmed_at(Instant::now()).is_some_and(|confirmed| confirmed >= start) {
                    return Ok(());
                }
                election.confirm_soon(start);
            }
            self.network.election_changed();
            tokio::select! {
                () = answered => {}
                changed = leadership.changed() => if changed.is_err() {
                    // This server is stopping.
                    return Err(ProposeError::NoLeader);
                },
                () = sleep_until(deadline) => return Err(ProposeError::NoLeader),
            }
        }
    }

    /// Returns the other servers that answer the heartbeats of this leader.
    pub fn answering(&self) -> Vec<ServerId> {
        self.network.election().answering(Instant::now())
    }

    /// Returns whether a voter answers the heartbeats of this leader, or has not had the time to answer the first one.
    pub fn may_be_answering(&self, voter: ServerId) -> bool {
        let election = self.network.election();
        election.time_since_answer(voter, Instant::now()).is_some_and(|time| time < election.timing().lost)
    }

    /// Returns the time since the last message of the leader. It is 0 on the leader itself, and `None` if there was no
    /// leader since the start.
    pub fn last_contact(&self) -> Option<Duration> {
        let election = self.network.election();
        if election.leads_in().is_some() {
            Some(Duration::ZERO)
        } else {
            election.last_contact(Instant::now())
        }
    }

    /// Returns the age of the catalog, which contains all writes that were confirmed earlier. It is 0 on the leader,
    /// and `None` if the catalog has never been complete since the start.
    pub fn catalog_age(&self) -> Option<Duration> {
        let (election, now) = (self.network.election(), Instant::now());
        if election.may_read(now) {
            return Some(Duration::ZERO);
        }
        self.freshness.confirmed_at().max(election.last_led(now)).map(|confirmed| now - confirmed)
    }

    /// Returns a flag that is set while the published catalog contains all writes that were confirmed before this
    /// server found its leader.
    pub fn fresh(&self) -> &Arc<AtomicBool> {
        self.freshness.flag()
    }

    /// Returns whether the published catalog has contained all writes that were confirmed before the start. Before, it
    /// may lack records that have existed for a long time.
    pub fn is_complete(&self) -> bool {
        self.freshness.is_complete()
    }

    /// Waits until Raft fails permanently, and returns the reason. The process should then exit.
    pub async fn failed(&self) -> String {
        // `metrics()` would wake this task after every message. These metrics change rarely, and end with openraft.
        let mut metrics = self.consensus.server_metrics();
        tokio::select! {
            biased; // an incomplete log also stops openraft
            reason = self.network.stopped() => {
                // This server must not vote any more.
                drop(self.consensus.shutdown().await);
                return reason.to_string();
            }
            () = async { while metrics.changed().await.is_ok() {} } => {}
        }
        let reason = self.consensus.metrics().borrow().running_state.as_ref().err().map(ToString::to_string);
        self.failure().or(reason).unwrap_or_else(|| "Raft has stopped".into())
    }

    /// Returns the reason if writing the log has failed.
    fn failure(&self) -> Option<String> {
        self.log.failure().and_then(|failure| failure.borrow().clone())
    }

    /// Returns whether this server accepts no commands from the leader, because not even the reserve of its disk is left.
    pub fn is_disk_exhausted(&self) -> bool {
        self.space.level() == disk_space::Space::Exhausted
    }

    /// Returns the catalog after the last applied entry.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// Returns the supervisor that reports failed writes of commands and of snapshots.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Returns the rows that were changed last.
    pub fn recent_changes(&self) -> &RecentChanges {
        &self.recent_changes
    }

    /// Returns the readers that wait for changes to the catalog.
    pub fn waiters(&self) -> &Arc<Waiters> {
        &self.waiters
    }

    /// Returns the address of the leader. `None` if there is none, or if Raft has stopped.
    pub fn leader(&self) -> Option<SocketAddr> {
        match *self.leadership.borrow() {
            Leadership::None => None,
            Leadership::Follows { address, .. } => Some(address),
            Leadership::Leads { .. } => Some(self.peer.address),
        }
    }

    /// Returns the addresses of all voters.
    pub fn peers(&self) -> Vec<SocketAddr> {
        let voters = self.servers().into_iter().filter(|server| server.votes);
        voters.map(|server| server.peer.address).collect()
    }

    /// Returns the address of another server with the same data, if Raft has stopped because of that one.
    pub fn duplicate_server(&self) -> Option<SocketAddr> {
        if let Some(StopReason::IdInUse(address)) = self.network.stop_reason() { Some(address) } else { None }
    }

    /// Returns whether Raft has stopped in order to start again with the data of the leader.
    pub fn has_diverged(&self) -> bool {
        matches!(self.network.stop_reason(), Some(StopReason::LogHasDiverged(_)))
    }

    /// Returns whether this server has given up a diverged log. Its datacenter exists, so it must not create one.
    pub fn must_rejoin(&self) -> bool {
        self.must_rejoin
    }

    /// Returns the address of a leader that this server keeps refusing, because their logs have diverged.
    pub fn refused_leader(&self) -> Option<SocketAddr> {
        self.network.refusals().lasting(Instant::now())
    }

    /// Returns the ID of this server in Raft.
    pub fn id(&self) -> ServerId {
        self.log.id()
    }

    /// Returns whether the disk has less free space than `free_bytes_min`.
    pub fn is_disk_full(&self) -> bool {
        self.space.is_insufficient_for(0)
    }

    pub fn timing(&self) -> Timing {
        *self.network.election().timing()
    }

    pub fn is_leader(&self) -> bool {
        self.leadership.borrow().leads()
    }

    pub fn status(&self) -> Status {
        let metrics = self.consensus.metrics().borrow().clone();
        let last = metrics.last_applied.unwrap_or_default();
        Status {
            address: self.peer.address,
            leads: self.is_leader(),
            last_term: last.leader_id.term,
            applied_index: last.index,
            last_index: metrics.last_log_index.unwrap_or(0).max(last.index),
        }
    }

    pub fn stats(&self) -> Stats {
        let metrics = self.consensus.metrics().borrow().clone();
        let position = |at: Option<LogId<u64>>| at.map_or((0, 0), |at| (at.index, at.leader_id.term));
        Stats {
            log_bytes: self.log.bytes(),
            term: metrics.current_term,
            applied_index: position(metrics.last_applied).0,
            last: position(self.log.last().max(metrics.last_applied)),
            snapshot: position(metrics.snapshot),
        }
    }

    /// Returns the counters for metrics.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    pub fn election_counts(&self) -> ElectionCounts {
        self.network.election().counts()
    }

    /// Updates the saturation in [`Raft::counters`] and the times for [`Raft::oldest_entry_age`]. Call it every few seconds.
    pub fn sample(&self) {
        lock(&self.sampler).sample(&self.counters, self.log.indexes(), Instant::now());
    }

    /// Returns the time for which the first entry of the log has existed at least. It is at most the time since the start.
    pub fn oldest_entry_age(&self) -> Duration {
        lock(&self.sampler).age(self.log.indexes().start, Instant::now())
    }
}

impl Subscribe for Raft {
    fn catalog(&self) -> Arc<Catalog> {
        self.published.load_full().unwrap_or_default()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        let wait = self.waiters.register(topics);
        Box::pin(async move { wait.changed().await })
    }
}

#[cfg(test)]
mod tests;
