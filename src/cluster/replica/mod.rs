//! Replicas of a catalog. Client agents have one of their own datacenter, and servers have some of other datacenters.
//! They answer DNS queries from them.
//!
//! ```text
//! server: Raft ─ changed rows ─> feed ═══ one stream for each follower ═══> follower ─> published replica ─> dns
//!                                                                           └─> file
//! ```
//!
//! - `feed`: sends changes to all followers, each change encoded only once
//! - `pace`, `next_step`: decide how often changes are sent, and what each follower gets
//! - `transfers`: limits how many followers receive a complete copy at once
//! - `coordinates`: adds the network coordinates of nodes, if a prepared query needs them
//! - `follower`: receives them, and publishes the replica
//! - `choice`: decides which server a follower uses
//! - `file`: stores the replica, so that an agent can answer queries when it starts without a server
//! - `retention`: keeps the former replica for a while if the servers lose their data
//! - `source`: catalogs whose changes are sent, possibly only the part that a token may read
//! - `permitted_catalogs`, `permitted_source`: the parts of the catalog that tokens may read
//! - `selection`: decides of which other datacenters a server has a replica

mod choice;
mod coordinates;
mod feed;
mod file;
mod follower;
mod next_step;
mod pace;
pub(super) mod permitted_catalogs;
pub(super) mod permitted_source;
mod retention;
mod selection;
mod source;
mod transfers;

pub use feed::Feed;
pub use follower::{Replica, ReplicaState, Settings as ReplicaSettings};
pub use retention::RETENTION_TIME;
pub use selection::{Action, Observed, Selection};
pub use source::Source;

#[cfg(test)]
mod tests;
