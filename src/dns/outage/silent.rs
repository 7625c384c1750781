//! Leaves the instances on silent hosts out of responses, before those hosts are declared failed.
//!
//! Hosts also fall silent from overload, so a name keeps most of its instances. A silent instance still counts as healthy
//! for everything else, so it causes no failover and no mark.

use std::{ptr, sync::Arc};

use ahash::AHashSet;

use super::Candidates;
use crate::{
    fast,
    protocol::{Answer, message::kind},
    respond::{
        AnswerContext, Lookup,
        address::{self, Addresses},
    },
    select::rules::policy_in,
};
use lictor_catalog::{Criteria, FailedHosts, Instance, ServiceEntry};

/// The instances that one response leaves out, by their addresses in memory.
#[derive(Default)]
pub struct Avoided(AHashSet<*const Instance>);

/// Highest TTL of a response that leaves an instance out. A cache would otherwise keep a brief omission for long.
const TTL_SECS_MAX: u32 = 1;

impl<'a> AnswerContext<'a> {
    /// Calls `draw` with the candidates that are not avoided, and lowers the TTL if any is. `lookup` is `None` for a
    /// prepared query.
    #[inline]
    pub(crate) fn without_silent(
        &self,
        candidates: Candidates,
        (lookup, criteria): (Option<&Lookup>, Criteria),
        wanted: &fast::Wanted,
        draw: impl FnOnce(Candidates, &fast::Wanted) -> Option<Answer>,
    ) -> Option<Answer> {
        let Some(hosts) = self.silent_hosts_for(criteria) else { return draw(candidates, wanted) };
        let service = candidates.judged;
        let silent = fast::silent_instances(service, hosts);
        let count = self.count_to_avoid(service, (hosts, silent.all()), (lookup, criteria), wanted);
        if count == 0 {
            return draw(candidates, wanted);
        }

        let wanted = fast::Wanted { ttl_secs: wanted.ttl_secs.min(TTL_SECS_MAX), ..*wanted };
        let mut answer = draw(Candidates::only(silent.copy_without(service, count)), &wanted)?;
        answer.limit_ttl(TTL_SECS_MAX);
        Some(answer)
    }

    /// Returns the length of the start of `silent` that has the instances which a name avoids.
    #[cold]
    fn count_to_avoid(
        &self,
        service: &ServiceEntry,
        (hosts, silent): (&FailedHosts, &[Arc<Instance>]),
        (lookup, criteria): (Option<&Lookup>, Criteria),
        wanted: &fast::Wanted,
    ) -> usize {
        if silent.is_empty() {
            return 0;
        }
        let counter = fast::Counter::new(service, wanted.tag, self.addresses, wanted.only_passing);
        let is_counted = |instance: &Instance| criteria.accepts(instance.health) && counter.matches(instance);
        let positions = Vec::from_iter((0..silent.len()).filter(|position| is_counted(&silent[*position])));
        let others = service.instances().map(|instance| &**instance);
        let others = others.filter(|instance| is_counted(instance) && !hosts.contains(&instance.node));
        if !self.is_replaceable(positions.iter().map(|position| &*silent[*position]), others) {
            return 0;
        }
        let avoided = self.limit(positions.len(), counter.count(service).healthy, lookup);
        positions[..avoided].last().map_or(0, |position| position + 1)
    }

    /// Makes the same choice as [`AnswerContext::without_silent`] without precomputed tables. `matching` has the instances
    /// that the queried name refers to.
    pub(crate) fn avoided<'i>(
        &self,
        matching: impl Iterator<Item = &'i Instance>,
        lookup: Option<&Lookup>,
        criteria: Criteria,
    ) -> Avoided {
        let Some(hosts) = self.silent_hosts_for(criteria) else { return Avoided::default() };
        let healthy = matching.filter(|instance| self.judge(instance, criteria).is_healthy());
        let (mut silent, others): (Vec<_>, Vec<_>) =
            healthy.partition(|instance| hosts.contains(&instance.node));
        if !self.is_replaceable(silent.iter().copied(), others.iter().copied()) {
            return Avoided::default();
        }
        silent.sort_by_cached_key(|instance| fast::avoidance_order(instance));
        silent.truncate(self.limit(silent.len(), silent.len() + others.len(), lookup));
        Avoided(silent.into_iter().map(ptr::from_ref).collect())
    }

    /// Returns whether a silent instance has a record of the queried type, and one of the other healthy instances has one, too.
    fn is_replaceable<'i>(
        &self,
        mut silent: impl Iterator<Item = &'i Instance>,
        mut others: impl Iterator<Item = &'i Instance>,
    ) -> bool {
        let has_record = |instance: &Instance| {
            let Addresses { v4, v6, host } = address::of_instance(instance, &[], self.addresses);
            host.is_some()
                || v4.is_some() && self.qtype != kind::AAAA
                || v6.is_some() && self.qtype != kind::A
        };
        silent.any(has_record) && others.any(has_record)
    }

    /// Returns how many of the `silent` instances a name leaves out. They are among its `healthy` ones.
    fn limit(&self, silent: usize, healthy: usize, lookup: Option<&Lookup>) -> usize {
        let above_minimum = || {
            let policy = policy_in(self.catalog, self.name, lookup?)?;
            let total = self.count_ranks(lookup?).iter().sum();
            Some(healthy.saturating_sub(policy.healthy_min(total)))
        };
        let spare = self.spare_instances.or_else(above_minimum).unwrap_or(healthy);
        silent.min(healthy / 2).min(spare)
    }

    #[inline]
    pub(crate) fn silent_hosts_for(&self, criteria: Criteria) -> Option<&'a FailedHosts> {
        if criteria.uses_failed_hosts() { self.silent_hosts } else { None }
    }
}

impl Avoided {
    pub fn contains(&self, instance: &Instance) -> bool {
        self.0.contains(&ptr::from_ref(instance))
    }

    pub fn limit_ttl(&self, mut answer: Answer) -> Answer {
        if !self.0.is_empty() {
            answer.limit_ttl(TTL_SECS_MAX);
        }
        answer
    }
}
