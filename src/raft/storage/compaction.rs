//! Keeps the Raft log small on every server: starts snapshots, and removes log entries that a snapshot contains.
//!
//! Some entries before the end of the snapshot stay in the log. So a server that was away for a short time needs
//! only these, and not the whole snapshot.

use openraft::{LogId, error::Fatal};
use tokio_util::sync::CancellationToken;

use super::log::Log;
use crate::{ServerId, Types, snapshots::snapshot_store::Snapshots};

/// Decides when to start a snapshot, and which entries to remove from the log.
pub struct Compaction {
    log: Log,
    snapshots: Snapshots,
    /// A snapshot is started when the entries since the last one are larger than this, and larger than the last
    /// snapshot.
    log_bytes_max: usize,
    /// Size of the entries since the last snapshot when the last attempt to write a new one began. 0 if it succeeded.
    last_attempt_bytes: usize,
}

/// Maximum size of the entries that stay in the log although the snapshot contains them. It is also limited to the size
/// of the snapshot, because sending a smaller snapshot would be faster.
const KEPT_BYTES_MAX: u64 = 64 << 20;

impl Compaction {
    pub fn new(log: Log, snapshots: Snapshots, log_bytes_max: usize) -> Self {
        Compaction { log, snapshots, log_bytes_max, last_attempt_bytes: 0 }
    }

    /// Runs until openraft stops or `shutdown` is cancelled. Compacts the log after entries were applied.
    pub async fn run(mut self, raft: openraft::Raft<Types>, shutdown: CancellationToken) {
        let mut metrics = raft.data_metrics();
        loop {
            let (applied, snapshot, purged) = {
                let metrics = metrics.borrow_and_update();
                (metrics.last_applied, metrics.snapshot, metrics.purged)
            };
            if let Err(error) = self.compact(&raft, applied, snapshot, purged).await {
                tracing::debug!(%error, "the Raft log is no longer compacted because Raft has stopped");
                return;
            }
            match shutdown.run_until_cancelled(metrics.changed()).await {
                Some(Ok(())) => {}
                Some(Err(_)) | None => return,
            }
        }
    }

    async fn compact(
        &mut self,
        raft: &openraft::Raft<Types>,
        applied: Option<LogId<ServerId>>,
        snapshot: Option<LogId<ServerId>>,
        purged: Option<LogId<ServerId>>,
    ) -> Result<(), Fatal<ServerId>> {
        let end = |at: Option<LogId<ServerId>>| at.map_or(0, |at| at.index + 1);
        let first_kept = self.first_kept(end(snapshot));
        if first_kept > end(purged) {
            raft.trigger().purge_log(first_kept - 1).await?;
        }
        if self.is_snapshot_due(self.log.bytes_between(end(snapshot)..end(applied))) {
            raft.trigger().snapshot().await?;
        }
        Ok(())
    }

    /// Returns the index of the first entry that stays in the log, given the end of the last snapshot.
    fn first_kept(&self, snapshot_end: u64) -> u64 {
        let bytes = self.snapshots.bytes().min(KEPT_BYTES_MAX) as usize;
        self.log.start_of_range(snapshot_end, bytes).min(snapshot_end)
    }

    /// Returns whether to start a snapshot, which writes the whole catalog. Therefore the new entries must be
    /// larger than the last snapshot, and the disk must have space for a new one. It may use the
    /// reserve, which the log would otherwise fill. After a failed attempt, they
    /// must first grow by `log_bytes_max`.
    fn is_snapshot_due(&mut self, new_bytes: usize) -> bool {
        if new_bytes < self.last_attempt_bytes {
            self.last_attempt_bytes = 0;
        }
        let last = self.snapshots.bytes();
        let is_due = new_bytes > self.last_attempt_bytes.saturating_add(self.log_bytes_max)
            && new_bytes as u64 > last
            && self.snapshots.reserve_suffices_for(last + new_bytes as u64);
        if is_due {
            self.last_attempt_bytes = new_bytes;
        }
        is_due
    }
}
