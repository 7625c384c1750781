//! Counters for metrics about Raft.

use std::sync::Arc;

use super::ProposeError;
use lictor_io::telemetry::{Counter, Summary};

#[derive(Default)]
pub struct Counters {
    /// Number of commands in each committed log entry.
    pub entry_commands: Summary,
    /// Time from submitting an entry until it is applied, in nanoseconds.
    pub commit: Summary,
    /// Time to write and sync one transaction of the log, in nanoseconds.
    pub sync: Arc<Summary>,
    pub snapshots: Arc<Counter>,
    refused: [Counter; ProposeError::ALL.len()],
}

impl Counters {
    /// Creates counters that use the given ones, which other parts of this module update.
    pub(super) fn new(sync: Arc<Summary>, snapshots: Arc<Counter>) -> Self {
        Counters { sync, snapshots, ..Counters::default() }
    }

    /// Returns the number of commands that were rejected with this error.
    pub fn refused(&self, error: ProposeError) -> &Counter {
        &self.refused[error as usize]
    }
}
