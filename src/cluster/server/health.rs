//! The health of one server, and of all servers together.

use std::{net::SocketAddr, time::Duration};

use uuid::Uuid;

use lictor_catalog::Text;
use lictor_io::telemetry::Metric;

/// The status of a server in the Raft cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerStatus {
    pub id: Uuid,
    pub node: Text,
    /// The address at which it receives RPCs.
    pub address: SocketAddr,
    /// The version of Consul with which it is compatible.
    pub version: Text,
    pub leads: bool,
    /// Whether it is a voter.
    pub votes: bool,
    /// Whether it has no vote because of its setting `read_replica`.
    pub is_read_replica: bool,
    /// Its status in the gossip pool, such as `alive` or `failed`. `none` if it is not a member.
    pub gossip_status: Text,
    /// Whether it is alive, has an up-to-date log, and has free disk space.
    pub healthy: bool,
    /// Term of the last entry in its log.
    pub last_term: u64,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Time since it last heard from the leader. `None` if this is not known.
    pub last_contact: Option<Duration>,
    /// The time at which `healthy` last changed, in the format of RFC 3339.
    pub stable_since: Text,
}

/// The health of all servers together. The default says that it is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthSummary {
    /// Whether there are servers and all of them are healthy.
    pub is_healthy: bool,
    /// Number of servers that can fail before the quorum is lost.
    pub failure_tolerance: usize,
}

impl HealthSummary {
    pub fn of(servers: &[ServerStatus]) -> HealthSummary {
        let voters = servers.iter().filter(|server| server.votes);
        let healthy = voters.clone().filter(|server| server.healthy).count();
        HealthSummary {
            is_healthy: !servers.is_empty() && servers.iter().all(|server| server.healthy),
            failure_tolerance: healthy.saturating_sub(voters.count() / 2 + 1),
        }
    }

    pub(super) fn metrics(self) -> [Metric; 2] {
        let healthy = "1 if all servers are healthy. 0 if one is not, or if this server does not know it.";
        let tolerance = "Number of servers that can fail while writes remain possible.";
        [
            Metric::gauge("consul.autopilot.healthy", healthy, f64::from(u8::from(self.is_healthy))),
            Metric::gauge("consul.autopilot.failure_tolerance", tolerance, self.failure_tolerance as f64),
        ]
    }
}
