//! Combines all waiting commands into one log entry.
//!
//! Only one entry is written at a time. Meanwhile the next commands are collected. This allows about six
//! times as many writes as one entry for each command.

use std::time::Duration;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{Counters, Leadership, Raft, log};
use crate::catalog::{Command, Reply};

/// Reason why a command was not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader, or another server is the leader. Nothing was written; try again.
    #[error("No cluster leader")]
    NoLeader,
    /// Too many commands are waiting. Nothing was written; try again later.
    #[error("rate limit exceeded for operation that can only be performed by the leader, try again later")]
    Overloaded,
    /// The disk has too little free space. Nothing was written; try again when there is more.
    #[error("the disk of the data directory is almost full; writes are rejected until space is available")]
    DiskFull,
    /// Another server has an older version of lictor and does not understand the command. Nothing was written.
    #[error("a server with an older version of lictor does not support this yet: upgrade all servers")]
    Unsupported,
    /// The result is unknown, and the write may still happen. Repeat only idempotent commands.
    #[error("leadership lost while committing log")]
    Unknown,
    /// The disk or the other servers are slow, and the write may still happen. Repeat only idempotent commands.
    #[error("the write was not confirmed within {REPLY_TIMEOUT:?}; it may still happen")]
    Late,
    /// This server is stopping. Nothing was written.
    #[error("No cluster leader")]
    Stopped,
}

impl ProposeError {
    pub const ALL: [ProposeError; 7] = [
        ProposeError::NoLeader,
        ProposeError::Overloaded,
        ProposeError::DiskFull,
        ProposeError::Unsupported,
        ProposeError::Unknown,
        ProposeError::Late,
        ProposeError::Stopped,
    ];

    /// Returns the name of the error in metrics.
    pub fn label(self) -> &'static str {
        match self {
            ProposeError::NoLeader => "no_leader",
            ProposeError::Overloaded => "overloaded",
            ProposeError::DiskFull => "disk_full",
            ProposeError::Unsupported => "unsupported",
            ProposeError::Unknown => "unknown",
            ProposeError::Late => "late",
            ProposeError::Stopped => "stopped",
        }
    }
}

pub struct Proposal {
    command: Command,
    /// The command is valid only in this term. `None` if it is valid under any leader.
    term: Option<u64>,
    bytes: usize,
    reply: oneshot::Sender<Result<Reply, ProposeError>>,
}

/// Maximum number of commands in a log entry. Further ones wait for the next entry.
const BATCH_MAX: usize = 512;
/// A log entry of this size accepts no more commands, because entries are always sent to other servers as a
/// whole.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Pause between two attempts to find a server with more disk space.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10);

/// How long a caller waits for its command. After that it gets [`ProposeError::Late`].
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn propose(
    proposals: &mpsc::Sender<Proposal>,
    command: Command,
    term: Option<u64>,
    counters: &Counters,
) -> Result<Reply, ProposeError> {
    let result = send(proposals, command, term).await;
    if let Err(error) = result {
        counters.refused(error).add(1);
    }
    result
}

async fn send(
    proposals: &mpsc::Sender<Proposal>,
    command: Command,
    term: Option<u64>,
) -> Result<Reply, ProposeError> {
    let (reply, result) = oneshot::channel();
    let bytes = log::bytes_of(&command);
    proposals.try_send(Proposal { command, term, bytes, reply }).map_err(|error| match error {
        mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
        mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
    })?;
    match tokio::time::timeout(REPLY_TIMEOUT, result).await {
        Ok(answer) => answer.unwrap_or(Err(ProposeError::Unknown)),
        Err(_) => Err(ProposeError::Late),
    }
}

/// Writes batches of commands while this server leads.
pub struct Writer {
    raft: Raft,
    leadership: watch::Receiver<Leadership>,
    is_disk_full: bool,
    /// Earliest time of the next attempt to transfer the leadership because the disk is full.
    next_transfer: Instant,
}

impl Writer {
    pub fn new(raft: Raft) -> Writer {
        let leadership = raft.leadership();
        Writer { raft, leadership, is_disk_full: false, next_transfer: Instant::now() }
    }

    /// Writes batches until `shutdown` is cancelled. Then it rejects all waiting commands, and stops openraft.
    pub async fn run(mut self, mut proposals: mpsc::Receiver<Proposal>, shutdown: CancellationToken) {
        while let Some(Some(batch)) = shutdown.run_until_cancelled(next_batch(&mut proposals)).await {
            if shutdown.is_cancelled() {
                reject(batch, ProposeError::Stopped);
                break;
            }
            self.check_disk_space();
            if !self.is_disk_full {
                self.write(batch).await;
            } else if self.has_transferred_leadership().await {
                reject(batch, ProposeError::NoLeader);
            } else {
                reject(batch, ProposeError::DiskFull);
            }
        }
        proposals.close();
        while let Some(proposal) = proposals.recv().await {
            send_reply(proposal.reply, Err(ProposeError::Stopped));
        }
        if let Err(error) = self.raft.consensus.shutdown().await {
            tracing::error!(%error, "Raft did not stop cleanly");
        }
        self.raft.log.close().await;
    }

    fn check_disk_space(&mut self) {
        let was_full = std::mem::replace(&mut self.is_disk_full, self.raft.space.is_insufficient_for(0));
        if self.is_disk_full && !was_full {
            tracing::error!("{}; writes are rejected until there is more space", self.raft.space);
        } else if was_full && !self.is_disk_full {
            tracing::info!("the disk has enough free space again; writes are accepted");
        }
    }

    /// Lets another server lead, because this one rejects writes. Returns whether another one leads now.
    async fn has_transferred_leadership(&mut self) -> bool {
        if !self.raft.is_leader() {
            return true;
        }
        let voters = self.raft.peers().len();
        if voters < 2 || Instant::now() < self.next_transfer {
            return false;
        }
        self.next_transfer = Instant::now() + TRANSFER_PAUSE;
        if 2 * self.raft.voters_with_disk_space().await.len() <= voters {
            // The next leader could not write either.
            return false;
        }
        let result = self.raft.transfer_leadership(None).await;
        match &result {
            Ok(()) => tracing::info!("another server leads now, because the disk of this one is almost full"),
            Err(error) => tracing::warn!(error, "no other server can lead instead of this one"),
        }
        result.is_ok()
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
        let (commands, callers): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|proposal| (proposal.command, proposal.reply)).unzip();
        let written = tokio::select! {
            written = self.raft.consensus.client_write(commands) => Some(written),
            _ = self.leadership.changed() => None,
        };
        match written {
            Some(Ok(written)) => {
                self.raft.counters.commit.record_time(start.elapsed());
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

fn reject(batch: Vec<Proposal>, error: ProposeError) {
    batch.into_iter().for_each(|proposal| send_reply(proposal.reply, Err(error)));
}

/// Waits for a command, and returns it with all others that fit into one entry. Returns `None` if there are
/// no callers left. If this future is dropped, no command is lost.
async fn next_batch(proposals: &mut mpsc::Receiver<Proposal>) -> Option<Vec<Proposal>> {
    let first = proposals.recv().await?;
    let mut bytes = first.bytes;
    let mut batch = vec![first];
    while batch.len() < BATCH_MAX
        && bytes < BATCH_BYTES_MAX
        && let Ok(next) = proposals.try_recv()
    {
        bytes += next.bytes;
        batch.push(next);
    }
    Some(batch)
}

/// Sends the result to a caller. It is ignored if the caller no longer waits.
fn send_reply(caller: oneshot::Sender<Result<Reply, ProposeError>>, reply: Result<Reply, ProposeError>) {
    drop(caller.send(reply));
}
