//! Applies the policy of a service to a name: how many of its sources are needed, and whether failing instances are added.
//!
//! The name's own instances are those of its target, here and in `lictor-datacenters`. While too few of them are healthy,
//! the healthy ones of each failover target are added, then the own failing ones, and then those on failed hosts.
//! The last known instances of a datacenter that does not respond are added only if the failover is not enough.

use super::{
    Rules,
    datacenters::Datacenter,
    margin::{Supply, supply},
    part::{Gathered, PartQuery},
    plan::{Group, Place, Plan},
    planner::{Access, Planner},
    rules::{Source, Splits},
};
use crate::{
    respond::{AnswerContext, Lookup},
    settings::PartKind,
};
use lictor_catalog::{AnswerRank, DnsPolicy, DnsTarget};
use lictor_io::clock;

pub struct Collector<'a> {
    pub context: &'a AnswerContext<'a>,
    pub lookup: &'a Lookup,
    pub policy: &'a DnsPolicy,
    pub rules: Option<Rules<'a>>,
    pub gathered: &'a Gathered,
    /// Whether the query may wait for other datacenters. If not, those without a replica count as unreachable.
    pub may_wait: bool,
    /// Receives the parts that are needed. The plans are incomplete unless this stays empty.
    pub missing: Vec<PartQuery>,
}

impl<'a> Collector<'a> {
    /// Returns the plans of the splits, or the only one of a name without traffic rules.
    pub fn plans(&mut self, splits: Splits) -> Vec<Plan<'a>> {
        let policy = self.policy;
        let Some(rules) = self.rules else {
            return Vec::from_iter(self.plan(None).map(|plan| plan.with_spare_instances(policy)));
        };
        let mut plans = Vec::new();
        for position in rules.order(splits) {
            let plan = self.plan(Some(position)).map(|plan| plan.with_spare_instances(policy));
            let is_last = plan.as_ref().is_none_or(|plan| plan.healthy() > 0);
            plans.extend(plan);
            if is_last && !matches!(splits, Splits::All) {
                break;
            }
        }
        plans
    }

    /// Returns the plan of a split. `None` if it needs parts.
    fn plan(&mut self, split: Option<usize>) -> Option<Plan<'a>> {
        let (own, failover) = self.planner().sources(self.policy, split);
        let has_failing = self.policy.allows_failing;
        let own = Vec::from_iter(own.into_iter().map(|source| self.group(source, has_failing)));
        let mut own: Vec<Group> = own.into_iter().collect::<Option<_>>()?;
        let outdated = Vec::from_iter(own.iter_mut().skip(1).filter_map(Group::take_outdated));
        let mut plan =
            Plan { split, own, failover: Vec::new(), supply: Supply::Enough, worst: AnswerRank::Healthy };
        plan.supply = self.supply(&plan);
        if plan.supply == Supply::Enough {
            return Some(plan);
        }
        let missing = self.missing.len();
        // All missing parts are requested together. Outdated data are used last.
        let mut groups = Vec::from_iter(failover.into_iter().map(|source| self.group(source, false)));
        groups.sort_by_key(|group| group.as_ref().is_some_and(|group| group.is_stale));
        for group in groups {
            plan.failover.push(group?);
            if self.supply(&plan) == Supply::Enough {
                self.missing.truncate(missing);
                return Some(plan);
            }
        }
        if has_failing {
            let lacks_more =
                plan.healthy() + plan.count(AnswerRank::Failing) < self.policy.healthy_min(plan.total());
            // A former replica never answers with a failed host.
            let has_failed_hosts = lacks_more && !self.context.is_former;
            plan.worst = if has_failed_hosts { AnswerRank::OnFailedHost } else { AnswerRank::Failing };
        }
        // They may all be dead, so they replace no other instance.
        plan.failover.extend(outdated);
        Some(plan)
    }

    /// Judges the healthy instances that a plan has so far. Each step of the failover has its own margin.
    fn supply(&self, plan: &Plan) -> Supply {
        let name = || {
            let Lookup::Service { tag, port, .. } = self.lookup else { return 0 };
            let texts = [tag, port].map(|part| part.as_ref().map(|part| self.context.text(part)));
            let step =
                (self.context.datacenter.name(), self.planner().is_pinned, plan.split, plan.failover.len());
            ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one((texts, step, self.context.is_only_passing()))
        };
        supply(self.policy, (plan.healthy(), plan.total()), name, clock::now)
    }

    fn planner(&self) -> Planner<'a> {
        let AnswerContext { name, zones, settings, .. } = *self.context;
        Planner::new(
            settings,
            (name, zones.split(name).unwrap_or(0)),
            !self.context.is_in_own_datacenter(),
            self.rules,
        )
    }

    /// Counts the instances of a source. `None` if the query must wait for its part.
    fn group(&mut self, source: Source<'a>, has_failing: bool) -> Option<Group<'a>> {
        let (place, is_stale) = match source.datacenter {
            None => (Place::Here, false),
            Some(name) => self.place_of(source, name, has_failing)?,
        };
        let mut group = Group { source, place, counts: [0; 4], is_stale, spare: 0 };
        let counts = match &group.place {
            Place::Part(part) => {
                let [healthy, failing, on_failed_hosts] = part.counts;
                Some([healthy, failing, on_failed_hosts, part.shut_down].map(|count| count as usize))
            }
            _ => group.context(self.context).map(|context| context.count_ranks(self.lookup)),
        };
        group.counts = counts.unwrap_or_default();
        Some(group)
    }

    /// Returns where the instances of another datacenter come from, and whether they may be outdated.
    fn place_of(&mut self, source: Source<'a>, name: &str, has_failing: bool) -> Option<(Place<'a>, bool)> {
        let (context, gathered) = (self.context, self.gathered);
        let replica_of = |other: &'a Datacenter| {
            other.catalog.load_full().map_or(Place::Unreachable, |catalog| Place::Replica(other, catalog))
        };
        let replica = match context.others.access(name, context.rights) {
            Access::Current(other) => return Some((replica_of(other), false)),
            Access::Outdated(other) => return Some((replica_of(other), true)),
            Access::Unreachable => return Some((Place::Unreachable, false)),
            Access::Missing => return Some((Place::Missing, false)),
            Access::Remote(replica) => replica.map(replica_of),
        };
        let target = source.target.cloned().unwrap_or_default();
        let query = PartQuery {
            target: DnsTarget { datacenter: name.to_lowercase().into(), ..target },
            kind: PartKind { has_rules: source.target.is_some(), has_failing },
        };
        match gathered.received.iter().find(|(known, _)| *known == query) {
            Some((_, Some(part))) => Some((Place::Part(part), part.is_stale)),
            None if self.may_wait => {
                if !self.missing.contains(&query) {
                    self.missing.push(query);
                }
                None
            }
            _ => Some((replica.filter(|_| context.settings.allow_stale).unwrap_or(Place::Unreachable), true)),
        }
    }
}

/// Returns the plans from which a response is built. A split without a healthy instance gives its share to the others.
/// So failing instances of such splits are used only if `has_all` is set, and no split has a healthy one.
pub fn used<'p, 'a>(plans: &'p [Plan<'a>], has_all: bool) -> &'p [Plan<'a>] {
    match plans.iter().position(|plan| plan.healthy() > 0) {
        Some(at) => &plans[at..=at],
        None if has_all && !plans.iter().all(Plan::is_empty) => plans,
        None => &[],
    }
}
