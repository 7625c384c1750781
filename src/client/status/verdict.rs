//! Turns the facts about a datacenter into its status. It does no I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    gather::{Facts, ITEMS},
    lost_primary,
    member::Member,
    names, overload,
    problem::Problem,
    servers::{self, Server},
    services::{InMaintenance, ServiceHealth},
    versions::{AgentVersions, VersionCount, VersionScope},
};
use crate::routes::{CheckHistory, FailingCheck, List, NodeSummary, ServiceSummary};
use lictor_cluster::problems::{Code, Kind};

/// The response of `/v1/agent/status`, and the output of `lictor status -format=json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Status {
    pub verdict: OverallStatus,
    /// The verdict about lictor itself, without the health checks of its users.
    pub lictor_verdict: OverallStatus,
    /// Whether the verdict fails only because of the `Reasons` of services. `lictor status -wait` ignores those.
    #[serde(rename = "OnlyNamesFail", default, skip_serializing_if = "std::ops::Not::not")]
    pub fails_only_by_names: bool,
    /// Whether the verdict fails only because of maintenance mode.
    #[serde(rename = "OnlyMaintenance", default, skip_serializing_if = "std::ops::Not::not")]
    pub fails_only_by_maintenance: bool,
    pub datacenter: String,
    /// The services, the worst first. Sidecars count as a part of their service.
    pub service_health: List<ServiceHealth>,
    /// Number of services that would be healthy without maintenance mode. They do not count as failing.
    #[serde(default)]
    pub services_in_maintenance: usize,
    /// Problems and notes. An overload comes first, and then those of the agent.
    pub problems: Vec<Problem>,
    /// Name of the leader, or its address if the token may not read the name. Empty if the agent knows of no leader.
    pub leader: String,
    /// Whether the agent reaches no other server, so that it cannot know whether they have a leader.
    #[serde(rename = "CutOff")]
    pub is_cut_off: bool,
    pub servers: Vec<Server>,
    /// The members that report the health of their instances by gossip, while there is no leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reporting_nodes: Vec<String>,
    /// Version of the agent.
    pub lictor_version: String,
    pub version_scope: VersionScope,
    pub versions: Vec<VersionCount>,
    pub instances: usize,
    /// All service names of the catalog, including those of sidecars.
    pub services: List<ServiceSummary>,
    pub nodes: List<NodeSummary>,
    pub checks: List<FailingCheck>,
    /// Since when the checks of the services fail, and which ones flap. Empty if no server knows it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<CheckHistory>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OverallStatus {
    Healthy,
    Failing,
    /// Nothing is known to fail, but a part of the state could not be read.
    #[default]
    Unknown,
}

impl Status {
    pub fn judge(facts: Facts) -> Status {
        let Facts { overview, folded, history, pool, .. } = facts;

        // Describe the servers.
        let is_cut_off = servers::is_cut_off(&pool.members, facts.leader.as_deref());
        let servers = servers::list(&pool.members, facts.voters.as_deref());
        let address = facts.leader.unwrap_or_default();
        let leader = servers.iter().find(|server| server.address == address);
        let leader = leader.map_or(address, |server| server.node.clone());
        let reporting =
            pool.members.iter().filter(|member| leader.is_empty() && !member.tag("lictor_health").is_empty());
        let reporting_nodes = reporting.map(|member| member.name.clone()).collect();

        // Merge the problems. Both lists can have those of this agent.
        let versions = AgentVersions::new(facts.version, &overview.datacenter, &pool, &facts.wan_members);
        let mut further = facts.server_problems;
        further.retain(|problem| !facts.agent_problems.iter().any(|own| own.is_same(problem)));
        let mut problems =
            [facts.agent_problems, further, Vec::from_iter(versions.problem()), versions.notes()].concat();
        lost_primary::remove_consequences(&mut problems);
        overload::name_cause(&mut problems);
        problems.extend(names::notes(&facts.name_outages));
        let sees_no_node = overview.nodes.total == 0 && pool.members.is_empty();
        if sees_no_node && !problems.iter().any(|problem| problem.is(Kind::Unknown)) {
            let text = "the state of the hosts is not known: the token may not read any node";
            problems.push(Problem::new(Code::Unknown, text));
        }

        // Describe the services.
        let in_maintenance = InMaintenance::new(&history);
        let List { total, failing, matching, items } = folded.services;
        let items =
            items.iter().map(|service| ServiceHealth::new(service, &history, &in_maintenance)).collect();
        let mut service_health = List { total, failing, matching, items };
        let planned = folded.maintenance.map_or(0, |maintenance| maintenance.count_planned());
        let formerly_planned =
            names::mark_down(&mut service_health, &facts.name_outages, facts.limit.max(ITEMS));
        let names_fail = facts.name_outages.iter().any(|outage| !outage.is_old);

        // Decide. A failed agent is a fault of lictor, although the catalog shows it as a check.
        let has_failed_agent =
            overview.nodes.failing > 0 && has_failed_member(&pool.members, &overview.checks);
        let lictor_fails = leader.is_empty()
            || has_failed_agent
            || servers.iter().any(|server| !server.is_alive)
            || problems.iter().any(|problem| {
                problem.is_fault()
                    && !problem.is(Kind::TooFewHealthy)
                    && !problem.is(Kind::RoleHolders)
                    && problem.code != Code::NotificationFailed.row().name
            });
        let has_fault = lictor_fails || problems.iter().any(Problem::is_fault);
        let anything_fails = has_fault || overview.checks.failing > 0;
        let has_failure = has_fault || names_fail || folded.checks.failing > 0;
        let is_incomplete = problems.iter().any(|problem| problem.is(Kind::Unknown));
        let otherwise = if is_incomplete { OverallStatus::Unknown } else { OverallStatus::Healthy };

        Status {
            verdict: if anything_fails || names_fail { OverallStatus::Failing } else { otherwise },
            lictor_verdict: if lictor_fails { OverallStatus::Failing } else { otherwise },
            fails_only_by_names: names_fail && !anything_fails,
            fails_only_by_maintenance: anything_fails && !has_failure && !is_incomplete,
            datacenter: overview.datacenter,
            service_health,
            services_in_maintenance: planned.saturating_sub(formerly_planned),
            problems,
            leader,
            is_cut_off,
            servers,
            reporting_nodes,
            lictor_version: versions.own().into(),
            version_scope: versions.scope(),
            versions: versions.counts(),
            instances: overview.instances,
            services: overview.services,
            nodes: overview.nodes,
            checks: failures_first(overview.checks, folded.checks.items),
            history,
        }
    }

    /// Returns the number of services that fail or are in maintenance mode.
    pub fn unhealthy_services(&self) -> usize {
        self.service_health.failing + self.services_in_maintenance
    }

    /// Returns whether each server is known to vote, unless it is a read replica.
    pub fn has_all_votes(&self) -> bool {
        self.servers.iter().all(|server| server.is_read_replica || server.is_voter == Some(true))
    }

    /// Returns whether the leader is among the servers. It is not if the token may not read their nodes.
    pub fn lists_leader(&self) -> bool {
        self.servers.iter().any(|server| server.node == self.leader)
    }
}

/// Puts the checks that maintenance mode does not explain first, so that the limit of the list does not hide them.
fn failures_first(all: List<FailingCheck>, mut failures: Vec<FailingCheck>) -> List<FailingCheck> {
    let length = all.items.len();
    let id_of = |check: &FailingCheck| (check.node.clone(), check.id.clone());
    let listed = BTreeSet::from_iter(failures.iter().map(id_of));
    failures.extend(all.items.into_iter().filter(|check| !listed.contains(&id_of(check))));
    failures.truncate(length);
    List { items: failures, ..all }
}

/// Returns whether an agent has failed. Gossip has no members of another datacenter, so its checks decide. If some of them
/// are not listed, one may be that of an agent.
fn has_failed_member(members: &[Member], checks: &List<FailingCheck>) -> bool {
    if members.is_empty() {
        return checks.failing > checks.items.len()
            || checks.items.iter().any(|check| check.id == "serfHealth");
    }
    // Maintenance mode makes an absence a planned one.
    let is_planned = |member: &Member| {
        checks
            .items
            .iter()
            .any(|check| check.id == lictor_catalog::NODE_MAINTENANCE && check.node == member.name)
    };
    members.iter().any(|member| member.status() == "failed" && !is_planned(member))
}
