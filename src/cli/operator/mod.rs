//! `lictor operator` and `lictor snapshot`: commands that manage the servers.

pub mod autopilot;
pub mod confirm_failed;
mod consul_folder;
pub mod external_checks;
pub mod partial_restore;
pub mod primary;
pub mod raft;
pub mod recover;
mod restore_report;
pub mod snapshot;
pub mod usage;
