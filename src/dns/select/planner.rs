//! Applies the policy of a service to a name: which datacenters its instances come from, and whether failing ones are added.
//!
//! The name's own instances are those of its target, here and in `lictor-datacenters`. While too few of them are healthy,
//! the healthy ones of each failover target are added, then the own failing ones, and then those on failed hosts.
//! The last known instances of a datacenter that does not respond are added only if the failover is not enough.

use super::{
    Rules,
    datacenters::UnknownDatacenters,
    margin::{Supply, supply},
    part::{Gathered, PartQuery},
    plan::{Group, Place, Plan, Source},
};
use crate::{
    fast,
    outage::CatalogState,
    respond::{AnswerContext, DatacenterPosition, Lookup},
    settings::PartKind,
};
use lictor_catalog::{DnsPolicy, DnsTarget, Standing};
use lictor_io::clock;

pub struct Planner<'a> {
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

/// Which splits of a name get a plan.
#[derive(Clone, Copy)]
pub enum Splits {
    /// They are drawn with this seed until one has a healthy instance.
    Drawn(u64),
    One(usize),
    All,
}

impl<'a> Planner<'a> {
    /// Returns the plans of the splits, or the only one of a name without traffic rules.
    pub fn plans(&mut self, splits: Splits) -> Vec<Plan<'a>> {
        let Some(rules) = self.rules else { return Vec::from_iter(self.plan(None)) };
        let mut order = Vec::from_iter((0..rules.route.splits.len()).map(|position| (0.0, position)));
        match splits {
            Splits::Drawn(seed) => {
                let mut random = fastrand::Rng::with_seed(seed);
                for (key, position) in &mut order {
                    *key = fast::sort_key(rules.route.splits[*position].weight, &mut random);
                }
                order.sort_by(|(a, _), (b, _)| f64::total_cmp(a, b));
            }
            Splits::One(only) => order.retain(|(_, position)| *position == only),
            Splits::All => {}
        }
        let mut plans = Vec::new();
        for (_, position) in order {
            let plan = self.plan(Some(position));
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
        let (own, failover) = self.sources(split);
        let has_failing = self.policy.allows_failing;
        let own = Vec::from_iter(own.into_iter().map(|source| self.group(source, has_failing)));
        let mut own: Vec<Group> = own.into_iter().collect::<Option<_>>()?;
        let outdated = Vec::from_iter(own.iter_mut().skip(1).filter_map(Group::take_outdated));
        let mut plan =
            Plan { split, own, failover: Vec::new(), supply: Supply::Enough, worst: Standing::Healthy };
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
                plan.healthy() + plan.count(Standing::Failing) < self.policy.healthy_min(plan.total());
            // A former replica never answers with a failed host.
            let has_failed_hosts = lacks_more && !self.context.is_former;
            plan.worst = if has_failed_hosts { Standing::OnFailedHost } else { Standing::Failing };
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
            let step = (self.context.datacenter.name(), self.is_pinned(), plan.split, plan.failover.len());
            ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one((texts, step, self.context.is_only_passing()))
        };
        supply(self.policy, (plan.healthy(), plan.total()), name, clock::now)
    }

    /// Returns the sources of a name's own instances, and those of its failover.
    fn sources(&self, split: Option<usize>) -> (Vec<Source<'a>>, Vec<Source<'a>>) {
        let steps = self.rules.zip(split).into_iter().flat_map(|(rules, split)| rules.steps_of(split));
        let mut steps = steps.map(|(target, datacenter)| Source { target: Some(target), datacenter });
        let first = steps.next().unwrap_or(Source { target: None, datacenter: None });
        let (mut own, mut failover) = (vec![first], Vec::from_iter(steps));
        let (context, policy) = (self.context, self.policy);
        let has_others = !policy.datacenters.is_empty() || !context.settings.failover.is_empty();
        if has_others && !self.is_pinned() {
            let source = |name: &'a str| {
                let is_other = !name.eq_ignore_ascii_case(context.datacenter.name());
                Source { datacenter: is_other.then_some(name), ..first }
            };
            own.extend(policy.datacenters.iter().map(|name| source(name)));
            if self.rules.is_none_or(|rules| !rules.route.names_datacenter) {
                failover.extend(context.settings.failover.iter().map(|name| source(name)));
            }
        }
        if own.len() + failover.len() > 1 {
            let mut seen = Vec::new();
            let mut is_new = |source: &Source<'a>| {
                let key = (source.target.map(|target| (&target.service, &target.subset)), source.datacenter);
                let is_new = !seen.contains(&key);
                seen.push(key);
                is_new
            };
            own.retain(&mut is_new);
            failover.retain(&mut is_new);
        }
        (own, failover)
    }

    /// Returns whether the name contains a datacenter, so that all instances must be there.
    fn is_pinned(&self) -> bool {
        let AnswerContext { name, zones, .. } = *self.context;
        let position = zones.split(name).and_then(|depth| DatacenterPosition::find(name, depth));
        let is_named =
            position.is_some_and(|position| name.label(position.label) == zones.own.name().as_bytes());
        is_named || !self.context.is_in_own_datacenter()
    }

    /// Counts the instances of a source. `None` if the query must wait for its part.
    fn group(&mut self, source: Source<'a>, has_failing: bool) -> Option<Group<'a>> {
        let (place, is_stale) = match source.datacenter {
            None => (Place::Here, false),
            Some(name) => self.place_of(source, name, has_failing)?,
        };
        let mut group = Group { source, place, counts: [0; 4], is_stale };
        let counts = match &group.place {
            Place::Part(part) => {
                let [healthy, failing, on_failed_hosts] = part.counts;
                Some([healthy, failing, on_failed_hosts, part.shut_down].map(|count| count as usize))
            }
            _ => group.context(self.context).map(|context| context.count_standings(self.lookup)),
        };
        group.counts = counts.unwrap_or_default();
        Some(group)
    }

    /// Returns where the instances of another datacenter come from, and whether they may be outdated.
    fn place_of(&mut self, source: Source<'a>, name: &str, has_failing: bool) -> Option<(Place<'a>, bool)> {
        let (context, gathered) = (self.context, self.gathered);
        let other = context.others.get(name).map(|other| &**other);
        match (other, context.others.unknown()) {
            (None, UnknownDatacenters::Missing) => return Some((Place::Missing, false)),
            (None, UnknownDatacenters::Possible) => return Some((Place::Unreachable, false)),
            (None, UnknownDatacenters::Forwarded) => {}
            // The number of queries decides whether this agent gets a replica.
            (Some(other), _) => other.queries.add(1),
        }
        let usable = other.filter(|_| context.rights.may_use_replicas());
        let replica = usable.and_then(|other| Some(Place::Replica(other, other.catalog.load_full()?)));
        let state = other.map(|other| other.freshness.get());
        if replica.is_some() && state != Some(CatalogState::Forwarded) {
            return replica.map(|replica| (replica, state != Some(CatalogState::Current)));
        }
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
