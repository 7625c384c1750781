//! Registers members in the catalog. [`MemberReconciler`] decides what to write; this file does the I/O.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{
    sync::{Notify, oneshot, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    mass_failure::MassFailure,
    member::Member,
    member_reconciler::{MemberReconciler, Notice, Suspicion},
    term::Term,
};
use crate::{server::poll::Poll, time::clock::now};
use lictor_catalog::{Key, Subscribe, Topic, Watcher, fold};
use lictor_gossip::{Members, PingOutcome, Pool, Status};
use lictor_io::{mutex::lock, task::SpawnBoxed};
use lictor_raft::{ProposeError, ServerId};

/// Interval at which all members are compared with the catalog, to revert changes by others.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of commands that are written at the same time. They share one log entry.
const BATCH_MAX: usize = 128;
/// Shortest time between two attempts of a server to hand its leadership over, because its gossip is cut off. It keeps
/// the servers from electing each other in turn.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(300);
/// A voter has working gossip if a member has responded to it in this time.
const SUCCESSOR_SILENCE_MAX: Duration = Duration::from_secs(3);
/// Maximum number of members besides the voters that are pinged to test the gossip of this server.
const WITNESSES_MAX: usize = 8;

/// Task that keeps the catalog consistent with the members. Clones share the same state.
#[derive(Clone)]
pub struct MemberSync(Arc<Inner>);

struct Inner {
    own: Key,
    /// The gossip pool, through which members are pinged. Without it, no member responds.
    pool: Option<Pool>,
    /// The latest descriptions of the other servers, from which a successor is chosen.
    poll: Poll,
    reconciler: Mutex<MemberReconciler>,
    /// Notified when an operator has confirmed failures, or a member must be compared again.
    has_work: Notify,
    /// When this server last tried to hand its leadership over.
    handed_over_at: Mutex<Option<Instant>>,
}

/// The members whose responses show that the gossip of this server works.
struct Witnesses {
    /// The other voters. One response suffices.
    voters: Vec<Key>,
    /// The members that are asked if no voter responds.
    others: Vec<Key>,
    /// The number of `others` that must respond.
    needed: usize,
}

/// The result of a round of pings.
#[derive(Default)]
struct Pinged {
    outcomes: BTreeMap<Key, PingOutcome>,
    /// Whether none of the checked members has responded, and too few witnesses have. A majority still follows this
    /// leader in Raft, so the fault is in its own gossip.
    is_cut_off: bool,
}

/// Whether the catalog matches the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncState {
    Done,
    Retry,
    /// The disk is full. The agent answers from the data that it has.
    DiskFull,
}

impl MemberSync {
    pub fn new(
        own: Member,
        detector: MassFailure,
        suspicion: Suspicion,
        pool: Option<Pool>,
        poll: Poll,
    ) -> MemberSync {
        let (name, reconciler) =
            (fold(&own.name).into(), MemberReconciler::new(own, detector, suspicion, fastrand::u64(..)));
        MemberSync(Arc::new(Inner {
            own: name,
            pool,
            poll,
            reconciler: Mutex::new(reconciler),
            has_work: Notify::new(),
            handed_over_at: Mutex::default(),
        }))
    }

    /// Confirms that members have failed: the one with this name, or all unconfirmed ones. Returns their
    /// number.
    pub fn confirm(&self, name: Option<&str>) -> usize {
        let confirmed = lock(&self.0.reconciler).confirm(name);
        self.0.has_work.notify_one();
        confirmed
    }

    /// Compares a member with the catalog now. `name` is in lower case.
    pub fn recheck(&self, name: Key) {
        lock(&self.0.reconciler).retry(name);
        self.0.has_work.notify_one();
    }

    /// Returns the lower-case names of members that do not respond but are not confirmed as failed.
    pub fn unconfirmed(&self) -> Vec<Key> {
        lock(&self.0.reconciler).unconfirmed()
    }

    /// Returns whether the hosts with unconfirmed failures are silent over TCP, too.
    pub(crate) fn holds_back_silent_hosts(&self) -> bool {
        lock(&self.0.reconciler).holds_back_silent_hosts()
    }

    /// Writes changes of the members to the catalog until `ended` is cancelled. `registered` is notified once this
    /// server is registered.
    pub async fn run(
        self,
        term: Term,
        members: watch::Receiver<Members>,
        registered: oneshot::Sender<()>,
        ended: CancellationToken,
    ) {
        self.run_with_interval(term, members, RECHECK_INTERVAL, registered, ended).await;
    }

    pub(super) async fn run_with_interval(
        self,
        term: Term,
        members: watch::Receiver<Members>,
        every: Duration,
        registered: oneshot::Sender<()>,
        ended: CancellationToken,
    ) {
        ended.run_until_cancelled(self.follow_members(&term, members, every, registered)).await;
        // The next leader decides about failures.
        lock(&self.0.reconciler).reset();
    }

    async fn follow_members(
        &self,
        term: &Term,
        mut members: watch::Receiver<Members>,
        every: Duration,
        registered: oneshot::Sender<()>,
    ) {
        let mut registered = Some(registered);
        let mut replaced = Watcher::new(term, vec![Topic::Everything]);
        // Wakes the task if a node of a member that has left is registered again.
        let mut nodes = Watcher::new(term, vec![Topic::Nodes]);
        lock(&self.0.reconciler).take_over(&members.borrow_and_update(), &term.catalog(), now());
        let mut recheck_at = now();
        let mut pings = JoinSet::new();
        loop {
            if recheck_at <= now() {
                lock(&self.0.reconciler).recheck_all(&term.catalog(), now());
                recheck_at = now() + every;
            }
            lock(&self.0.reconciler).follow(&members.borrow_and_update(), &term.catalog(), now());
            let to_ping = lock(&self.0.reconciler).judge(&term.catalog(), now());
            if let Some(to_ping) = to_ping {
                let witnesses = self.witnesses(term, &members.borrow());
                pings.spawn_boxed(ping(self.0.pool.clone(), to_ping, witnesses));
            }
            let sync_state = self.settle(term).await;
            if sync_state != SyncState::Retry {
                // The receiver may have been dropped.
                let _ = registered.take().map(|registered| registered.send(()));
            }
            let wake = match sync_state {
                SyncState::Done => {
                    lock(&self.0.reconciler).due().map_or(recheck_at, |due| due.min(recheck_at))
                }
                SyncState::Retry | SyncState::DiskFull => now() + RETRY_PAUSE.min(every),
            };
            tokio::select! {
                () = tokio::time::sleep_until(wake.into()) => {}
                () = changed(&mut members) => {}
                pinged = pings.join_next(), if !pings.is_empty() => {
                    // Members may have recovered in the meantime.
                    lock(&self.0.reconciler).follow(&members.borrow_and_update(), &term.catalog(), now());
                    let Pinged { outcomes, is_cut_off } = pinged.and_then(Result::ok).unwrap_or_default();
                    self.pinged(&outcomes);
                    if is_cut_off {
                        self.hand_over(term);
                    }
                }
                () = self.0.has_work.notified() => {}
                _ = nodes.changed() => {}
                // The restored snapshot may lack this server.
                _ = replaced.changed() => recheck_at = now(),
            }
        }
    }

    /// Selects the witnesses. If no voter responds, this server stays the leader as long as most client agents do.
    /// Without a successor, a response from any living member suffices.
    fn witnesses(&self, term: &Term, members: &Members) -> Witnesses {
        let must_stay = self.successor(term).is_none();
        let others = members.iter().filter(|(key, member)| match must_stay {
            true => **key != self.0.own && member.status.is_present(),
            false => !member.is_server() && member.status != Status::Left,
        });
        let others = Vec::from_iter(others.map(|(key, _)| key.clone()).take(WITNESSES_MAX));
        let needed = if must_stay { 1 } else { others.len() / 2 + 1 };
        Witnesses { voters: term.other_voters(), others, needed }
    }

    /// Returns the most up-to-date voter with working gossip and free disk space. `None` if there is none, or if this
    /// server has tried to hand over within [`HANDOVER_INTERVAL`].
    fn successor(&self, term: &Term) -> Option<ServerId> {
        if lock(&self.0.handed_over_at).is_some_and(|at| now() < at + HANDOVER_INTERVAL) {
            return None;
        }
        let able = self.0.poll.all().into_iter().filter(|server| {
            let has_gossip = Duration::from_millis(server.gossip_silence_millis) < SUCCESSOR_SILENCE_MAX;
            has_gossip && !server.is_disk_full && term.is_voter(server.raft_id)
        });
        able.max_by_key(|server| server.last_log_index).map(|server| server.raft_id)
    }

    /// Lets a server with working gossip lead, because this one cannot know which members live.
    pub(crate) fn hand_over(&self, term: &Term) {
        let Some(successor) = self.successor(term) else { return };
        *lock(&self.0.handed_over_at) = Some(now());
        tracing::warn!(
            "the gossip of this server reaches no other server, so it lets another one lead; check port 8301"
        );
        term.hand_over(successor);
    }

    fn pinged(&self, outcomes: &BTreeMap<Key, PingOutcome>) {
        let notices = lock(&self.0.reconciler).pinged(outcomes, now());
        for notice in notices {
            match notice {
                Notice::Unconfirmed { members, first } => tracing::warn!(
                    members,
                    first = &*first,
                    "many members failed at once, or failed members still respond over TCP: their health checks keep their status until the failures are confirmed; check the network of this server"
                ),
                Notice::Confirmed { members, first } => tracing::warn!(
                    members,
                    first = &*first,
                    "confirmed failures of members that were unconfirmed"
                ),
            }
        }
    }

    /// Writes all differences, in batches.
    async fn settle(&self, term: &Term) -> SyncState {
        let (mut sync_state, mut without_space) = (SyncState::Done, Vec::new());
        while sync_state == SyncState::Done {
            let batch = lock(&self.0.reconciler).next_commands(&term.catalog(), now(), BATCH_MAX);
            if batch.is_empty() {
                break;
            }
            let mut writes = JoinSet::new();
            for (key, command) in batch {
                let term = term.clone();
                writes.spawn_boxed(async move { (key, term.propose(command).await) });
            }
            for (key, written) in writes.join_all().await {
                match written {
                    Ok(Ok(_)) => tracing::debug!(member = &*key, "updated a member in the catalog"),
                    Ok(Err(rejection)) => {
                        tracing::error!(member = &*key, %rejection, "the catalog rejected the update of a member");
                        if key == self.0.own {
                            sync_state = SyncState::Retry;
                            lock(&self.0.reconciler).retry(key);
                        } else {
                            lock(&self.0.reconciler).skip(&key);
                        }
                    }
                    // Other members go first, because changes of health may use the reserve of the disk.
                    Err(ProposeError::DiskFull) => {
                        lock(&self.0.reconciler).skip(&key);
                        without_space.push(key);
                    }
                    Err(error) => {
                        // The next leader compares all members.
                        if error != ProposeError::NoLeader {
                            tracing::warn!(member = &*key, %error, "failed to update a member in the catalog, will retry");
                        }
                        sync_state = SyncState::Retry;
                        lock(&self.0.reconciler).retry(key);
                    }
                }
            }
        }
        if sync_state == SyncState::Done && !without_space.is_empty() {
            sync_state = SyncState::DiskFull;
        }
        without_space.into_iter().for_each(|key| lock(&self.0.reconciler).retry(key));
        sync_state
    }
}

/// Pings members and witnesses over TCP. If this server is cut off, all members count as responding.
async fn ping(pool: Option<Pool>, members: Vec<Key>, witnesses: Witnesses) -> Pinged {
    let Some(pool) = pool else { return Pinged::default() };
    let Witnesses { voters, others, needed } = witnesses;
    let of_members = join_all(members.iter().map(|key| pool.ping(key.clone())));
    let (outcomes, reaches_voter) = tokio::join!(of_members, reaches(&pool, &voters, 1));
    let is_cut_off = !voters.is_empty()
        && !reaches_voter
        && !outcomes.contains(&PingOutcome::Responds)
        && !reaches(&pool, &others, needed).await;
    let outcomes =
        outcomes.into_iter().map(|outcome| if is_cut_off { PingOutcome::Responds } else { outcome });
    Pinged { outcomes: members.into_iter().zip(outcomes).collect(), is_cut_off }
}

/// Pings members at once, and returns as soon as `needed` of them have responded. Returns false if fewer do.
async fn reaches(pool: &Pool, members: &[Key], needed: usize) -> bool {
    let pings: FuturesUnordered<_> = members.iter().map(|key| pool.ping(key.clone())).collect();
    pings.filter(|outcome| std::future::ready(outcome.responds())).take(needed).count().await == needed
}

/// Waits until the members change. Never returns if gossip has ended.
async fn changed(members: &mut watch::Receiver<Members>) {
    if members.changed().await.is_err() {
        std::future::pending().await
    }
}
