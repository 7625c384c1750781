//! Decides whether an instance belongs in an answer, from the catalog and from an agent's own evidence. It does no I/O.

use std::{cmp::Reverse, sync::Arc};

use crate::{
    Check, FailedHosts, HOST_SHUTDOWN, Health, Instance, NODE_MAINTENANCE, REPORTED_CHECK, SERF_HEALTH,
    SERVICE_MAINTENANCE, ServiceQuery,
};

/// The rank of an instance, and why it is not healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceHealth {
    pub answer_rank: AnswerRank,
    /// `None` for a healthy instance.
    pub reason: Option<Reason>,
    /// The check that shows the reason.
    pub check: Option<Arc<Check>>,
}

/// How willingly DNS returns an instance. The variants are sorted from the first choice to the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnswerRank {
    #[default]
    Healthy,
    Failing,
    OnFailedHost,
    /// Its host has shut down. It is never returned, but counts as an instance that is missing.
    ShutDown,
    /// The instance is in maintenance, or may be. It is never returned.
    Withdrawn,
}

/// Why an instance is not healthy. If several apply, a verdict has the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    ShutDown,
    NodeInMaintenance,
    HostFailed,
    InMaintenance,
    /// Its agent reports that by gossip, and the catalog lacks it.
    Report,
    Check,
    /// Its host has failed according to the gossip of this agent, and the catalog lacks that.
    HostFailedInGossip,
}

/// What a consumer asks of an instance.
#[derive(Clone, Copy)]
pub enum Criteria<'a> {
    AllChecks { only_passing: bool },
    Query(&'a ServiceQuery),
}

/// Judges an instance. `evidence` is what gossip shows this agent. A copy from [`FailedHosts::apply_reports`] and
/// [`FailedHosts::mark`] already contains it, and has the same rank without it.
pub fn judge(instance: &Instance, evidence: Option<&FailedHosts>, criteria: Criteria) -> InstanceHealth {
    let reported = evidence.filter(|_| criteria.uses_reports()).and_then(|hosts| hosts.as_reported(instance));
    let instance = reported.as_ref().unwrap_or(instance);
    let is_host_gone =
        criteria.uses_failed_hosts() && evidence.is_some_and(|hosts| hosts.contains(&instance.node));
    let health = if is_host_gone { Health::Critical } else { criteria.health(instance) };
    if criteria.accepts(health) {
        return InstanceHealth::default();
    }

    let failing = || instance.all_checks().filter(|check| criteria.objects_to(check));
    let critical = failing().filter(|check| check.status.health() == Health::Critical);
    let answer_rank = match critical.map(|check| rank_by(check)).max() {
        _ if instance.is_in_maintenance() => AnswerRank::Withdrawn,
        Some(answer_rank) => answer_rank,
        None if health == Health::Critical => AnswerRank::OnFailedHost,
        None => AnswerRank::Failing,
    };
    let check = failing().min_by_key(|check| (Reason::of(check), Reverse(check.status.health())));
    let reason = check.map_or(Reason::HostFailedInGossip, |check| Reason::of(check));
    InstanceHealth { answer_rank, reason: Some(reason), check: check.cloned() }
}

/// Returns the rank that a critical check causes.
fn rank_by(check: &Check) -> AnswerRank {
    match &*check.id {
        HOST_SHUTDOWN => AnswerRank::ShutDown,
        SERF_HEALTH => AnswerRank::OnFailedHost,
        _ if check.may_report_withdrawal() => AnswerRank::Withdrawn,
        _ => AnswerRank::Failing,
    }
}

impl InstanceHealth {
    pub fn is_healthy(&self) -> bool {
        self.reason.is_none()
    }

    /// Returns whether a name without a healthy instance gets this one, because this agent may be the one that is cut off.
    pub fn is_last_resort(&self) -> bool {
        self.reason == Some(Reason::HostFailedInGossip)
    }
}

impl Reason {
    fn of(check: &Check) -> Reason {
        match &*check.id {
            HOST_SHUTDOWN => Reason::ShutDown,
            NODE_MAINTENANCE => Reason::NodeInMaintenance,
            SERF_HEALTH => Reason::HostFailed,
            REPORTED_CHECK => Reason::Report,
            id if id.starts_with(SERVICE_MAINTENANCE) => Reason::InMaintenance,
            _ => Reason::Check,
        }
    }
}

impl<'a> Criteria<'a> {
    #[inline]
    pub fn uses_reports(self) -> bool {
        self.query().is_none_or(ServiceQuery::uses_reports)
    }

    #[inline]
    pub fn uses_failed_hosts(self) -> bool {
        let ignored = self.query().and_then(|query| query.ignore_checks.as_deref());
        ignored.unwrap_or_default().iter().all(|id| **id != *SERF_HEALTH)
    }

    #[inline]
    pub fn query(self) -> Option<&'a ServiceQuery> {
        match self {
            Criteria::AllChecks { .. } => None,
            Criteria::Query(query) => Some(query),
        }
    }

    /// Returns whether this health is good enough.
    #[inline]
    pub fn accepts(self, health: Health) -> bool {
        let only_passing = match self {
            Criteria::AllChecks { only_passing } => only_passing,
            Criteria::Query(query) => query.only_passing,
        };
        health <= if only_passing { Health::Passing } else { Health::Unknown }
    }

    fn health(self, instance: &Instance) -> Health {
        self.query().map_or(instance.health, |query| query.health(instance))
    }

    fn objects_to(self, check: &Check) -> bool {
        !self.accepts(check.status.health()) && self.query().is_none_or(|query| query.counts(check))
    }
}

impl Instance {
    /// Returns the rank of an instance. It may be a copy with what gossip says about it.
    pub fn answer_rank(&self, only_passing: bool) -> AnswerRank {
        judge(self, None, Criteria::AllChecks { only_passing }).answer_rank
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{Catalog, Command, HealthReport, Node, Register, ReportedCause, Service};

    /// The columns are the checks in the catalog, the evidence, the criteria, the rank and the reason. A check is
    /// critical unless it names a status.
    const CASES: &str = "
        up=passing                          | -              | -          | Healthy
        up=warning                          | -              | -          | Healthy
        up=warning                          | -              | passing    | Failing Check up
        disk=warning up                     | -              | passing    | Failing Check up
        up serfHealth                       | -              | -          | OnFailedHost HostFailed
        serfHealth _service_maintenance:web | -              | -          | Withdrawn HostFailed
        up _service_maintenance:web         | -              | -          | Withdrawn InMaintenance
        _node_maintenance                   | passes         | -          | Withdrawn NodeInMaintenance
        _service_maintenance:_host_shutdown | passes gone    | -          | ShutDown ShutDown
        _reported_by_gossip:fails:web       | -              | -          | Failing Check _reported_by_gossip:fails:web
        _reported_by_gossip:out:web         | -              | -          | Withdrawn Check _reported_by_gossip:out:web
        up=passing                          | gone           | -          | OnFailedHost HostFailedInGossip
        up=warning                          | gone           | passing    | OnFailedHost Check up
        up                                  | gone           | -          | Failing Check up
        up                                  | passes         | -          | Healthy
        up                                  | passes gone    | -          | OnFailedHost HostFailedInGossip
        serfHealth                          | passes         | -          | OnFailedHost HostFailed
        serfHealth up                       | passes alive   | -          | Healthy
        _service_maintenance:_host_shutdown | passes alive   | -          | Healthy
        _service_maintenance:_host_shutdown | passes moved   | -          | ShutDown ShutDown
        _service_maintenance:_host_shutdown | fails alive    | -          | ShutDown ShutDown
        _service_maintenance:_host_shutdown | alive          | -          | ShutDown ShutDown
        _service_maintenance:web            | passes alive   | -          | Withdrawn InMaintenance
        _node_maintenance                   | passes alive   | -          | Withdrawn NodeInMaintenance
        up=passing                          | warns          | passing    | Failing Report
        up=passing                          | fails gone     | -          | Withdrawn Report
        up=passing                          | fails by-check | -          | Failing Report
        serfHealth                          | gone           | serfHealth | Healthy
        serfHealth                          | fails          | serfHealth | Withdrawn Report
        up _reported_by_gossip:out:web      | fails          | up         | Healthy
        up                                  | gone           | up         | OnFailedHost HostFailedInGossip";
    const NODE: Uuid = Uuid::from_u128(1);

    fn catalog(checks: &str) -> Catalog {
        let check = |word: &str| {
            let (id, status) = word.split_once('=').unwrap_or((word, "critical"));
            Check { id: id.into(), status: status.into(), ..Check::default() }
        };
        let register = Register {
            node: Node { id: Some(NODE), name: "oak".into(), address: "10.0.0.1".into(), ..Node::default() },
            service: Some(Service { id: "web".into(), name: "web".into(), ..Service::default() }),
            checks: checks.split(' ').map(check).collect(),
            ..Register::default()
        };
        let mut catalog = Catalog::default();
        catalog.apply(Command::Register(register.into())).0.unwrap();
        catalog
    }

    fn evidence(words: &str) -> FailedHosts {
        let healths = [("passes", Health::Passing), ("warns", Health::Warning), ("fails", Health::Critical)];
        let reported = healths.into_iter().filter(|(word, _)| words.contains(word));
        let mut report = HealthReport::new(NODE, reported.map(|(_, health)| ("web", health)), false);
        if words.contains("by-check") {
            report.add_cause("web", ReportedCause::Check);
        }
        for (word, address) in [("alive", [10, 0, 0, 1]), ("moved", [10, 0, 0, 2])] {
            if words.contains(word) {
                report = report.with_host_alive_at(Some(std::net::Ipv4Addr::from(address).into()));
            }
        }
        FailedHosts::new(
            words.contains("gone").then(|| ("oak".into(), None)),
            [("oak".into(), Arc::new(report))],
        )
    }

    #[test]
    fn catalog_and_evidence_give_one_rank_with_its_reason() {
        for case in CASES.trim().lines() {
            let [checks, gossip, asked, expected] = Vec::from_iter(case.split('|').map(str::trim))[..] else {
                panic!("{case}")
            };
            let catalog = catalog(checks);
            let service = catalog.service("web").unwrap();
            let hosts = evidence(gossip);
            let query =
                ServiceQuery { ignore_checks: Some([asked.into()].into()), ..ServiceQuery::default() };
            let criteria = match asked {
                "-" | "passing" => Criteria::AllChecks { only_passing: asked == "passing" },
                _ => Criteria::Query(&query),
            };

            let verdict = judge(service.instances().next().unwrap(), Some(&hosts), criteria);
            let mut found = vec![format!("{:?}", verdict.answer_rank)];
            found.extend(verdict.reason.map(|reason| format!("{reason:?}")));
            found.extend(
                verdict
                    .check
                    .iter()
                    .filter(|_| verdict.reason == Some(Reason::Check))
                    .map(|check| check.id.to_string()),
            );
            assert_eq!(found.join(" "), expected, "{case}");

            if criteria.query().is_none() {
                let reported = hosts.apply_reports(service).unwrap_or_else(|| (**service).clone());
                let copy = hosts.mark(&reported).unwrap_or(reported);
                assert_eq!(
                    judge(copy.instances().next().unwrap(), None, criteria),
                    verdict,
                    "the copy in {case}"
                );
            }
        }
    }
}
