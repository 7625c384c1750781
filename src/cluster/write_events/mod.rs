//! Events about destructive writes: restores, deletions, removed hosts and lost locks. The leader records and logs them, and
//! sends them to the other servers. They are only in memory, and not part of Raft.
//!
//! - `describe`: the events that a command causes
//! - `limit`, `store`: the rate of new events, and the events that a server keeps
//! - `recorder`: follows a write to its result

mod describe;
mod limit;
mod recorder;
mod store;

pub use recorder::WriteEvents;
