//! Decides whether a follower needs a message of its own to learn of a commit.
//!
//! openraft sends such a message after each entry. While a client writes keys or creates sessions in quick succession, the
//! next entry reports the commit, too, which halves the number of messages. All other changes are reported at once, because
//! followers answer DNS queries and check tokens with their own catalog.

use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use super::entry_cost::changes_only_single_records;
use crate::Types;

/// Maximum time for which a commit waits for the next entry. After that, it is reported in a message of its own.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// What a leader has reported to one follower.
#[derive(Clone, Copy, Default)]
pub(crate) struct CommitDelay {
    /// Whether the follower knows the commit of all its entries, except of those that only write keys or create sessions.
    lacks_only_keys: bool,
    /// When openraft last wanted to send a message without entries.
    last_report: Option<Instant>,
}

impl CommitDelay {
    /// Returns whether a message without entries may wait for the next entry.
    pub(crate) fn may_wait(&mut self, now: Instant) -> bool {
        let is_busy = self.last_report.replace(now).is_some_and(|last| now - last < COMMIT_DELAY);
        is_busy && self.lacks_only_keys
    }

    /// Returns the state after the follower has accepted this message.
    pub(crate) fn after(self, request: &AppendEntriesRequest<Types>) -> CommitDelay {
        let knows_earlier = self.lacks_only_keys || request.leader_commit >= request.prev_log_id;
        CommitDelay {
            lacks_only_keys: knows_earlier && changes_only_single_records(&request.entries),
            ..self
        }
    }
}
