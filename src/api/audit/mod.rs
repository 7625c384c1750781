//! The audit log: one line of JSON for each write, each denied request and each read of the secrets of tokens.
//!
//! - `entry`: a request in progress, which becomes a line when it is dropped
//! - `line`: the fields of a line, and how secrets are kept out of them
//! - `queue`: decides which lines wait for the disk, and counts the others
//! - `log`: the file, and the loop that writes it
//!
//! Each protocol describes its own requests: `http/audit`, `grpc/audit.rs`, and `rpc/audit.rs` of the agent.

mod entry;
mod line;
mod log;
mod queue;

pub use entry::Entry;
pub use line::{AuditResult, Object, Outcome, Source};
pub use log::{AuditLog, Prepared, Settings};
