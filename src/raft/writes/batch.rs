//! Combines all waiting commands into one log entry.
//!
//! Only one entry is written at a time. Meanwhile the next commands are collected. This allows about six
//! times as many writes as one entry for each command.

use std::{sync::Mutex, time::Duration};

use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{
    propose_error::REPLY_TIMEOUT,
    queue::{Backlog, Proposal, Queue},
    reserve::may_use_reserve,
};
use crate::{Leadership, ProposeError, Raft, storage::disk_space::Space};
use lictor_catalog::{Command, Reply, Subscribe};
use lictor_io::mutex::lock;
use lictor_rpc::Actor;

/// The queue that callers share with the [`Writer`].
#[derive(Default)]
pub struct Proposals {
    queue: Mutex<Queue>,
    arrived: Notify,
}

/// Pause after a failed attempt to make a server with more disk space the leader.
const TRANSFER_PAUSE: Duration = Duration::from_secs(2);
/// Interval at which a leader without commands checks its disk space, so that it is replaced before the next write.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The origin of a command.
#[derive(Clone, Copy)]
pub enum Proposer<'a> {
    /// An agent, for its own work.
    Agent,
    /// A client of the API. Its command counts towards the limits of its host.
    Client(&'a Actor),
    /// The leader of this term. The command is rejected once that leadership has ended.
    Leader { term: u64 },
}

impl Raft {
    /// Returns when this server has last had more writes than it could commit.
    pub fn last_backlog(&self) -> Option<Backlog> {
        lock(&self.proposals.queue).last_backlog()
    }

    /// Replicates a command, and returns its result when it has been applied.
    ///
    /// # Errors
    /// If the command was not confirmed; see [`ProposeError`].
    pub async fn propose(&self, command: Command, proposer: Proposer<'_>) -> Result<Reply, ProposeError> {
        let result = self.proposals.send(command, proposer).await;
        if let Err(error) = result {
            self.counters.refused(error).add(1);
        }
        match &result {
            Ok(_) => self.failed_writes.succeeded(),
            Err(error @ (ProposeError::Late | ProposeError::Unknown | ProposeError::Overloaded)) => {
                self.failed_writes.attempted(String::new, Some(error.to_string()));
            }
            // A missing leader and full disks are problems of their own.
            Err(_) => {}
        }
        result
    }
}

impl Proposals {
    async fn send(&self, command: Command, proposer: Proposer<'_>) -> Result<Reply, ProposeError> {
        let (term, actor) = match proposer {
            Proposer::Agent => (None, None),
            Proposer::Client(actor) => (None, Some(actor)),
            Proposer::Leader { term } => (Some(term), None),
        };
        let (reply, result) = oneshot::channel();
        let now = Instant::now();
        let proposal = Proposal::new(command, term, actor, reply, now);
        lock(&self.queue).push(proposal)?;
        self.arrived.notify_one();
        match timeout_at(now + REPLY_TIMEOUT, result).await {
            Ok(answer) => answer.unwrap_or(Err(ProposeError::Unknown)),
            Err(_) => Err(ProposeError::Late),
        }
    }

    /// Waits for the commands of the next entry. If this future is dropped, no command is lost.
    async fn wait_for_batch(&self) -> Vec<Proposal> {
        loop {
            let batch = lock(&self.queue).next_batch(Instant::now());
            if !batch.is_empty() {
                return batch;
            }
            let rest_until = lock(&self.queue).rest_until();
            match rest_until {
                Some(until) => drop(timeout_at(until, self.arrived.notified()).await),
                None => self.arrived.notified().await,
            }
        }
    }

    fn close(&self) {
        let waiting = lock(&self.queue).close();
        reject(waiting, ProposeError::Stopped);
    }
}

/// Writes batches of commands while this server leads.
pub struct Writer {
    raft: Raft,
    leadership: watch::Receiver<Leadership>,
    /// Free space of this server at the last check.
    own_space: Space,
    /// The term, and the space of this server and of a majority, when the other servers were last asked for theirs.
    asked: Option<(u64, Space, Space)>,
    /// Earliest time of the next attempt to transfer the leadership because the disk is full.
    next_transfer: Instant,
}

impl Writer {
    pub fn new(raft: Raft) -> Writer {
        let leadership = raft.leadership();
        Writer { raft, leadership, own_space: Space::Enough, asked: None, next_transfer: Instant::now() }
    }

    /// Writes batches until `shutdown` is cancelled. Then it rejects all waiting commands, and stops openraft.
    pub async fn run(mut self, shutdown: CancellationToken) {
        loop {
            let next = timeout(SPACE_INTERVAL, self.raft.proposals.wait_for_batch());
            let batch = match shutdown.run_until_cancelled(next).await {
                Some(Ok(batch)) => batch,
                Some(Err(_idle)) => Vec::new(),
                None => break,
            };
            let space = shutdown.run_until_cancelled(self.usable_space()).await;
            let Some(space) = space.filter(|_| !shutdown.is_cancelled()) else {
                reject(batch, ProposeError::Stopped);
                break;
            };
            let fits = |proposal: &Proposal| match space {
                Space::Enough => true,
                Space::Reserve => may_use_reserve(&proposal.command, &self.raft.catalog()),
                Space::Exhausted => false,
            };
            let (batch, rejected): (Vec<_>, Vec<_>) = batch.into_iter().partition(fits);
            if space == Space::Exhausted && !rejected.is_empty() {
                self.raft.reserve_is_exhausted();
            }
            reject(rejected, ProposeError::DiskFull);
            if !batch.is_empty() {
                self.write(batch).await;
            }
        }
        self.raft.proposals.close();
        if let Err(error) = self.raft.consensus.shutdown().await {
            tracing::error!(%error, "Raft did not stop cleanly");
        }
        self.raft.log.close().await;
    }

    /// Returns the space that commands may use. If a majority has more than this server, another one becomes the leader.
    /// A server that does not lead returns [`Space::Enough`], so that callers try the leader.
    async fn usable_space(&mut self) -> Space {
        let own = self.check_own_space();
        let Leadership::Leads { term } = *self.leadership.borrow() else { return Space::Enough };
        let mut majority = self.space_of_majority();
        if own.min(majority) == Space::Enough {
            self.asked = None;
        } else if self.asked != Some((term, own, majority)) {
            // The last reports may be outdated, and a new leader has none. This asks for new ones.
            self.raft.voters_with_disk_space().await;
            majority = self.space_of_majority();
            self.asked = Some((term, own, majority));
            if majority < own {
                tracing::error!(
                    "most servers have too little disk space; writes are rejected until there is more"
                );
            }
        }
        if majority > own && Instant::now() >= self.next_transfer && self.has_transferred_leadership().await {
            return Space::Enough;
        }
        if own == Space::Exhausted { own } else { majority }
    }

    fn space_of_majority(&self) -> Space {
        let others =
            self.raft.servers().into_iter().filter(|server| server.votes && server.id != self.raft.id());
        let others: Vec<_> = others.map(|server| server.id).collect();
        self.raft.network.space_reports().of_majority(self.own_space, &others, Instant::now())
    }

    /// Returns the free space of this server, and logs if it has changed.
    fn check_own_space(&mut self) -> Space {
        let space = self.raft.space.level();
        if std::mem::replace(&mut self.own_space, space) != space {
            match space {
                Space::Enough => tracing::info!("the disk has enough free space again; writes are accepted"),
                Space::Reserve => tracing::error!(
                    "{}; unless most servers have enough, writes are rejected until there is more space, except changes of health and removals",
                    self.raft.space
                ),
                Space::Exhausted => tracing::error!(
                    "{}; the reserve is used up, and on this server all writes are rejected until there is more space",
                    self.raft.space
                ),
            }
        }
        space
    }

    /// Lets another server lead, because this one has too little space. Returns whether another one leads now.
    async fn has_transferred_leadership(&mut self) -> bool {
        let result = self.raft.transfer_leadership(None).await;
        match &result {
            Ok(()) => tracing::info!("another server leads now, because the disk of this one is almost full"),
            Err(error) => tracing::warn!(error, "no other server can lead instead of this one"),
        }
        if result.is_err() {
            self.next_transfer = Instant::now() + TRANSFER_PAUSE;
        }
        !self.raft.is_leader()
    }

    /// Writes a batch as one log entry, and sends the results to the callers. If the leadership ends in the meantime,
    /// the result is unknown.
    async fn write(&mut self, batch: Vec<Proposal>) {
        let writes = self.raft.writes.clone();
        let _write = writes.lock().await;
        let Leadership::Leads { term } = *self.leadership.borrow_and_update() else {
            return reject(batch, ProposeError::NoLeader);
        };
        let (batch, outdated): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|proposal| proposal.term.is_none_or(|valid| valid == term));
        reject(outdated, ProposeError::NoLeader);
        let version = self.raft.command_version();
        let (batch, unsupported): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|proposal| proposal.command.version() <= version);
        reject(unsupported, ProposeError::Unsupported);
        if batch.is_empty() {
            return;
        }
        let start = Instant::now();
        let bytes = batch.iter().map(|proposal| proposal.bytes).sum();
        let (commands, callers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|proposal| (proposal.command, proposal.reply)).unzip();
        let written = tokio::select! {
            written = self.raft.consensus.client_write(commands) => Some(written),
            _ = self.leadership.changed() => None,
        };
        match written {
            Some(Ok(written)) => {
                let time = start.elapsed();
                lock(&self.raft.proposals.queue).committed(bytes, time, Instant::now());
                self.raft.counters.commit.record_time(time);
                self.raft.counters.entry_commands.record(callers.len() as u64);
                for (caller, reply) in callers.into_iter().zip(written.data) {
                    send_reply(caller, Ok(reply));
                }
            }
            // The next leader may have the entry and commit it.
            Some(Err(_)) | None => {
                callers.into_iter().for_each(|caller| send_reply(caller, Err(ProposeError::Unknown)));
            }
        }
    }
}

impl Drop for Writer {
    /// Closes the queue even if the task is cancelled.
    fn drop(&mut self) {
        self.raft.proposals.close();
    }
}

fn reject(batch: Vec<Proposal>, error: ProposeError) {
    batch.into_iter().for_each(|proposal| send_reply(proposal.reply, Err(error)));
}

/// Sends the result to a caller. It is ignored if the caller no longer waits.
fn send_reply(caller: oneshot::Sender<Result<Reply, ProposeError>>, reply: Result<Reply, ProposeError>) {
    drop(caller.send(reply));
}
