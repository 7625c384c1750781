//! The way of a command into the log.

pub(crate) mod batch;
pub(crate) mod command_version;
pub(crate) mod commit_delay;
pub(crate) mod entry_cost;
pub(crate) mod propose_error;
pub(crate) mod reserve;
