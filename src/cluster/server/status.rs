//! The status of all servers, as operators see it.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use tokio_util::sync::CancellationToken;

use crate::{
    catalog::Autopilot,
    cluster::{
        COMPATIBLE_VERSION, Cluster, Server, ServerStatus, clock::now, leader::Health,
        server_member::server_members,
    },
    raft::{self, Leadership, ServerId},
    telemetry::Metric,
};

/// The health of all servers together. The default says that it is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HealthSummary {
    /// Whether there are servers and all of them are healthy.
    pub is_healthy: bool,
    /// Number of servers that can fail before the quorum is lost.
    pub failure_tolerance: usize,
}

/// A summary that a follower has received from the leader.
#[derive(Clone, Copy)]
pub(crate) struct ReportedHealth {
    summary: HealthSummary,
    leader: SocketAddr,
    asked: Instant,
}

/// Interval at which a follower asks the leader for the summary, and the age at which it does not count any more.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

impl HealthSummary {
    pub fn of(servers: &[ServerStatus]) -> HealthSummary {
        let voters = servers.iter().filter(|server| server.votes);
        let healthy = voters.clone().filter(|server| server.healthy).count();
        HealthSummary {
            is_healthy: !servers.is_empty() && servers.iter().all(|server| server.healthy),
            failure_tolerance: healthy.saturating_sub(voters.count() / 2 + 1),
        }
    }

    pub(crate) fn metrics(self) -> [Metric; 2] {
        let healthy = "1 if all servers are healthy. 0 if one is not, or if this server does not know it.";
        let tolerance = "Number of servers that can fail while writes remain possible.";
        [
            Metric::gauge("consul.autopilot.healthy", healthy, f64::from(u8::from(self.is_healthy))),
            Metric::gauge("consul.autopilot.failure_tolerance", tolerance, self.failure_tolerance as f64),
        ]
    }
}

impl Server {
    /// Returns the health of each server in the Raft configuration. It is empty unless this server leads.
    pub(crate) fn health(&self) -> BTreeMap<ServerId, Health> {
        let (health, now) = (self.duties.voters.health.lock().unwrap_or_else(PoisonError::into_inner), now());
        health.iter().map(|(id, health)| (*id, health.at(now))).collect()
    }
}

impl Cluster {
    /// Returns the status of all servers, voters or not. Only the leader knows their health.
    pub fn servers(&self) -> Vec<ServerStatus> {
        let Some(server) = self.server() else { return Vec::new() };
        let leader = match *server.raft.leadership().borrow() {
            Leadership::None => None,
            Leadership::Follows { node_id, .. } => Some(node_id),
            Leadership::Leads { .. } => Some(self.identity.node_id),
        };
        let health = server.health();
        let (wall_clock, now) = (chrono::Utc::now(), now());
        let members = server_members(&self.members.borrow(), &self.identity.datacenter);
        let status = |raft::Server { id, peer, votes }: raft::Server| {
            let health = health.get(&id);
            let (last_term, last_index) = health.map(|health| health.last_log).unwrap_or_default();
            let since = health.and_then(|health| {
                let age =
                    chrono::Duration::from_std(now.saturating_duration_since(health.stable_since)).ok()?;
                Some((wall_clock - age).to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true))
            });
            let gossip_status = match members.get(&peer.node_id) {
                Some(member) => member.status.to_string().into(),
                None if id == server.raft.id() => "alive".into(),
                None => "none".into(),
            };
            ServerStatus {
                gossip_status,
                id: peer.node_id,
                node: peer.name,
                address: members.get(&peer.node_id).map_or(peer.address, |member| member.address),
                version: COMPATIBLE_VERSION.into(),
                leads: leader == Some(peer.node_id),
                votes,
                healthy: health.is_some_and(|health| health.is_healthy()),
                last_contact: health.and_then(|health| health.last_contact),
                last_term,
                last_index,
                stable_since: since.unwrap_or_default().into(),
            }
        };
        server.raft.servers().into_iter().map(status).collect()
    }

    /// Sets the settings of autopilot that this server stores as the leader, unless the datacenter has some.
    pub(crate) fn configure_autopilot(&self, autopilot: Option<Autopilot>) {
        if let (Some(server), Some(autopilot)) = (self.server(), autopilot) {
            server.duties.voters.configured.get_or_init(|| autopilot);
        }
    }

    /// Returns the health of the servers as the leader sees it, also on a follower.
    pub(crate) fn health_summary(&self) -> HealthSummary {
        let Some(follower) = self.server().filter(|server| !server.raft.is_leader()) else {
            return HealthSummary::of(&self.servers());
        };
        let reported = *follower.reported_health.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |reported: &ReportedHealth| {
            Some(reported.leader) == self.leader() && now() <= reported.asked + REPORT_AGE_MAX
        };
        reported.filter(is_current).map(|reported| reported.summary).unwrap_or_default()
    }

    /// Asks the leader for the health of the servers while this server follows it, until `stop`.
    pub(crate) async fn follow_health(self: Arc<Self>, stop: CancellationToken) {
        let Some(server) = self.server() else { return stop.cancelled().await };
        let follow = async {
            loop {
                if let Some(leader) = self.leader().filter(|_| !server.raft.is_leader()) {
                    let asked = now();
                    let reported = self.rpc.describe(leader).await.ok().map(|described| {
                        let summary = HealthSummary {
                            is_healthy: described.are_servers_healthy,
                            failure_tolerance: described.failure_tolerance,
                        };
                        ReportedHealth { summary, leader, asked }
                    });
                    *server.reported_health.lock().unwrap_or_else(PoisonError::into_inner) = reported;
                }
                tokio::time::sleep(REPORT_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(follow).await;
    }
}
