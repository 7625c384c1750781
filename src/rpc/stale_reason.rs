//! Why the answers from a catalog are stale, as servers send it to replicas.

use serde::{Deserialize, Serialize};

/// The names of the variants are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleReason {
    Starting,
    NoLeader,
    LeaderCannotCommit,
    LeaderWithoutGossip,
    FailuresHeldBack,
    FailuresNotWritten,
    ReportsNotWritten,
    NoServer,
    /// It also stands for the reasons of later versions.
    #[serde(other)]
    Lags,
}

impl StaleReason {
    /// Returns whether the catalog may lack any change. Otherwise it only lacks some health that gossip shows.
    pub fn may_lack_writes(self) -> bool {
        use StaleReason::{FailuresHeldBack, FailuresNotWritten, ReportsNotWritten};
        !matches!(self, FailuresHeldBack | FailuresNotWritten | ReportsNotWritten)
    }

    /// Returns the cause in words that can follow "because", and what an operator can do.
    pub fn text(self) -> &'static str {
        match self {
            StaleReason::Starting => {
                "a server has not caught up with a leader since its start; check that the servers have a leader, and test their port 8300"
            }
            StaleReason::NoLeader => {
                "a server has no leader; start the missing servers, and test port 8300 between the servers"
            }
            StaleReason::LeaderCannotCommit => {
                "the leader cannot commit writes; look at the disks of the servers, and at the network between them"
            }
            StaleReason::LeaderWithoutGossip => {
                "the gossip of the leader reaches no member; if other hosts are running, open port 8301 of the servers for TCP and UDP"
            }
            StaleReason::FailuresHeldBack => {
                "the leader holds back the failures of many hosts that do not respond; see `lictor operator confirm-failed -list`"
            }
            StaleReason::FailuresNotWritten => {
                "a new leader has not recorded yet which hosts have failed; this ends within 25 s"
            }
            StaleReason::ReportsNotWritten => {
                "hosts have not written the changes of health from an outage yet; this ends within 10 s"
            }
            StaleReason::NoServer => {
                "no server sends changes; check that the servers have a leader, and test their port 8300"
            }
            StaleReason::Lags => "a server lags behind the leader; look at its disk and its network",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::msgpack;

    #[test]
    fn reason_of_a_later_version_is_read_as_a_lag() {
        let read = |name: &str| msgpack::decode::<StaleReason>(&msgpack::encode(&name).unwrap()).unwrap();
        assert_eq!(read("FailuresHeldBack"), StaleReason::FailuresHeldBack);
        assert_eq!(read("SomethingNew"), StaleReason::Lags);
    }
}
