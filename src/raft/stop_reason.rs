//! Reasons why this server must not take part in Raft any more.

use std::net::SocketAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    #[error("the log lacks entries that this server has confirmed")]
    LogIsIncomplete,
    #[error(
        "the log has diverged from that of the leader at {0}, because a disk was replaced by an older copy"
    )]
    LogHasDiverged(SocketAddr),
    #[error(
        "the server at {0} runs with the same data: this data directory is a copy. Delete the copy and start again, \
         and this server gets its data from the others"
    )]
    IdInUse(SocketAddr),
}
