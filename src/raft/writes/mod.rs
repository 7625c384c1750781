//! Combines commands into log entries, and decides which of them the leader may write.

pub(crate) mod batch;
pub(crate) mod command_version;
pub(crate) mod commit_delay;
pub(crate) mod entry_cost;
pub(crate) mod entry_size;
pub(crate) mod failures;
pub(crate) mod propose_error;
pub(crate) mod queue;
pub(crate) mod reserve;
