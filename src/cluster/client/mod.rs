//! State and tasks of a client agent.

pub(super) mod followed_nodes;
pub(super) mod node_cache;
pub(super) mod own_coordinate;
pub(super) mod replica_reads;
