//! The status of all servers, as operators and other servers see it.

use std::{collections::BTreeMap, net::IpAddr, sync::atomic::Ordering, time::Duration};

use super::{
    Server,
    health::{HealthSummary, ServerStatus},
    reports::Reporter,
};
use crate::{
    leader::{Fault, Health, LostServer, lost_servers},
    node::identity::COMPATIBLE_VERSION,
    problems::Code,
    servers::member::server_members,
    staleness::{Facts, ServerFacts, Staleness, judge},
    time::clock::now,
};
use lictor_catalog::{COMMAND_VERSION, Subscribe, Text, fold_key};
use lictor_io::{
    clock,
    mutex::lock,
    pace::{RAPID, poll},
};
use lictor_raft as raft;
use lictor_raft::{Leadership, ServerId};
use lictor_rpc as rpc;

/// Longest wait for the results of the leader's next health poll.
const POLL_WAIT: Duration = Duration::from_secs(3);

impl Server {
    /// Returns the health of each server in the Raft configuration. It is empty unless this server leads.
    pub(crate) fn health(&self) -> BTreeMap<ServerId, Health> {
        let (health, now) = (lock(&self.duties.voters.health), now());
        health.iter().map(|(id, health)| (*id, health.at(now))).collect()
    }

    /// Waits until this leader knows the health of each voter that answers its heartbeats. After an election or a restart,
    /// such a server counts as silent until the next poll.
    pub async fn wait_for_health(&self) {
        let is_outdated = |id: ServerId| {
            let is_silent = self.health().get(&id).is_none_or(|health| health.fault == Some(Fault::Silent));
            is_silent && self.raft.may_be_answering(id)
        };
        let is_known = poll(RAPID, || !self.raft.servers().iter().any(|server| is_outdated(server.id)));
        let _stays_silent = tokio::time::timeout(POLL_WAIT, is_known).await;
    }

    /// Returns the servers that were removed from the Raft configuration after a failure, and are still missing.
    pub(crate) fn lost_servers(&self) -> Vec<LostServer> {
        let members = server_members(&self.server_view.get(), &self.identity.datacenter);
        lost_servers(&self.raft.catalog(), &members)
    }

    /// Returns whether the answers from the catalog of this server are stale.
    pub fn staleness(&self) -> Staleness {
        let of_leader = self.router.leader().and_then(|leader| self.duties.voters.poll.last(leader));
        let leader_holds_back_failures = if self.raft.is_leader() {
            self.duties.member_sync.holds_back_silent_hosts()
        } else {
            of_leader.is_some_and(|leader| leader.holds_back_failures)
        };
        judge(&Facts::Server(ServerFacts {
            is_complete: self.raft.is_complete(),
            follows: matches!(*self.raft.leadership().borrow(), Leadership::Follows { .. }),
            is_fresh: self.raft.fresh().load(Ordering::Acquire),
            age: self.raft.catalog_age(),
            leader_cannot_commit: self.raft.stuck_for().is_some(),
            leader_lacks_gossip: self.has_leader_without_gossip(),
            leader_holds_back_failures,
        }))
    }

    /// Sets what the next batches for replicas say about the catalog of this server.
    pub fn pass_on_staleness(&self, staleness: Staleness) {
        self.feed.set_stale_reason(staleness.reason());
    }

    /// Describes this server to another one.
    pub fn describe(&self) -> rpc::Description {
        let (stats, identity) = (self.raft.stats(), &self.identity);
        let (last_log_index, last_log_term) = stats.last;
        let summary = HealthSummary::of(&self.servers());
        rpc::Description {
            raft_id: self.raft.id(),
            node_id: identity.node_id,
            datacenter_id: self.raft.datacenter_id(),
            has_data: self.bootstrap.has_data(),
            last_log_term,
            last_log_index,
            command_version: COMMAND_VERSION,
            last_contact_millis: self.raft.last_contact().map(|contact| contact.as_millis() as u64),
            is_disk_full: self.raft.is_disk_full(),
            has_expired_certificate: self
                .rpc
                .connector()
                .tls
                .as_ref()
                .is_some_and(|tls| tls.has_expired_certificate()),
            gossip_silence_millis: self.gossip_silence.own().as_millis() as u64,
            holds_back_failures: self.duties.member_sync.holds_back_silent_hosts(),
            report: self.report(),
            are_servers_healthy: summary.is_healthy,
            failure_tolerance: summary.failure_tolerance,
            problems: lock(&self.duties.voters.reports).list(self.raft.is_leader(), now()),
        }
    }

    /// Stores the problems of a client agent or of this server. It needs no token, because that may be the problem.
    ///
    /// # Errors
    /// If the sender is not a member. That limits the number of reports.
    pub fn receive_problems(&self, report: rpc::ProblemReport) -> Result<(), rpc::Failure> {
        let rpc::ProblemReport { node, node_id, mut problems } = report;
        if node_id != self.identity.node_id {
            let members = self.members.borrow();
            let member = members.get(&fold_key(&node)).filter(|member| member.status.is_present());
            if member.and_then(|member| member.tag("id")?.parse().ok()) != Some(node_id) {
                return Err(rpc::Failure::Other("Problems: the sender is not a member".into()));
            }
            problems.iter_mut().for_each(|problem| problem.node = node.clone());
        }
        lock(&self.duties.voters.reports).put(Reporter::Agent(fold_key(&node)), problems, now());
        Ok(())
    }

    /// Stores the problem that the agent at `address` is a copy of a host. `sender` is the source of its connection.
    pub fn report_copy(&self, node: &Text, address: IpAddr, sender: IpAddr) {
        let text =
            format!("the agent at {address} is refused, because it runs on a copy of this host's disk");
        let problems = vec![rpc::Problem::with_summary(Code::HostCopied, node, text)];
        lock(&self.duties.voters.reports).put(Reporter::Copy(fold_key(node), sender), problems, now());
    }

    /// Returns the problems that agents of the datacenter have reported.
    pub(crate) fn reported_problems(&self) -> Vec<rpc::Problem> {
        lock(&self.duties.voters.reports).list(true, now())
    }

    /// Returns the status of all servers, voters or not. Only the leader knows their health.
    pub fn servers(&self) -> Vec<ServerStatus> {
        let leader = match *self.raft.leadership().borrow() {
            Leadership::None => None,
            Leadership::Follows { node_id, .. } => Some(node_id),
            Leadership::Leads { .. } => Some(self.identity.node_id),
        };
        let health = self.health();
        let (wall_clock, now) = (clock::utc(), now());
        let members = server_members(&self.server_view.get(), &self.identity.datacenter);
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
                None if id == self.raft.id() => "alive".into(),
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
                is_read_replica: !votes && members.get(&peer.node_id).is_some_and(|it| it.is_read_replica),
                healthy: health.is_some_and(|health| health.is_healthy()),
                last_contact: health.and_then(|health| health.last_contact),
                last_term,
                last_index,
                stable_since: since.unwrap_or_default().into(),
            }
        };
        self.raft.servers().into_iter().map(status).collect()
    }

    /// Returns the health of the servers as the leader sees it, also on a follower.
    pub(super) fn health_summary(&self) -> HealthSummary {
        if self.raft.is_leader() {
            return HealthSummary::of(&self.servers());
        }
        let leader = self.router.leader().and_then(|leader| self.duties.voters.poll.last(leader));
        let leader = leader.unwrap_or_default();
        HealthSummary { is_healthy: leader.are_servers_healthy, failure_tolerance: leader.failure_tolerance }
    }
}
