//! Applies what gossip shows this agent to the instances of a name.
//!
//! [`judge`] decides about one instance. Most responses are drawn from copies of whole services instead, which contain the
//! same evidence and are cached. So they cost as much as responses without evidence.

use std::ops::Deref;

use crate::{
    fast,
    respond::{AnswerContext, Lookup},
    select::{Rules, rules::Splits},
};
use lictor_catalog::{Criteria, FailedHosts, Instance, InstanceHealth, ServiceEntry, fold, judge};

/// The instances of a name.
#[derive(Clone, Copy)]
pub struct Candidates<'s> {
    /// Has the health that follows from all evidence.
    pub judged: &'s ServiceEntry,
    /// Disregards the hosts that have failed in gossip. `None` if that changes nothing, or if the last resort is off.
    last_resort: Option<&'s ServiceEntry>,
}

/// A service of the catalog, with the health and the weights that its agents report.
pub struct Reported<'s> {
    original: &'s ServiceEntry,
    copy: Option<fast::Marked>,
}

impl AnswerContext<'_> {
    /// Returns what the name of a service asks of its instances.
    #[inline]
    pub(crate) fn criteria(&self) -> Criteria<'static> {
        Criteria::AllChecks { only_passing: self.is_only_passing() }
    }

    pub(crate) fn judge(&self, instance: &Instance, criteria: Criteria) -> InstanceHealth {
        judge(instance, self.failed_hosts, criteria)
    }

    /// Keeps the healthy instances, or the last resort if there are none. Returns whether any was removed.
    pub(crate) fn keep_answered(
        &self,
        instances: &mut Vec<impl Deref<Target = Instance>>,
        criteria: Criteria,
    ) -> bool {
        let count = instances.len();
        let needs_last_resort = self.needs_last_resort(instances.iter().map(Deref::deref), criteria);
        let is_answered =
            if needs_last_resort { InstanceHealth::is_last_resort } else { InstanceHealth::is_healthy };
        instances.retain(|instance| is_answered(&self.judge(instance, criteria)));
        instances.len() < count
    }

    /// Returns whether a name with these instances gets the last resort.
    pub(crate) fn needs_last_resort<'i>(
        &self,
        mut instances: impl Iterator<Item = &'i Instance>,
        criteria: Criteria,
    ) -> bool {
        self.has_last_resort && !instances.any(|instance| self.judge(instance, criteria).is_healthy())
    }

    /// Calls `read` with the instances that a prepared query or the target selects, at the port in `lookup`.
    #[inline]
    pub(crate) fn with_candidates<T>(
        &self,
        service: &ServiceEntry,
        lookup: Option<&Lookup>,
        criteria: Criteria,
        read: impl FnOnce(Candidates) -> T,
    ) -> T {
        let service = &*self.reported(service, criteria);
        let selection = match criteria.query() {
            Some(query) => (!query.selects_all()).then_some(fast::Selection::Query(query)),
            None => self.target.filter(|target| !target.filter.is_empty()).map(fast::Selection::Target),
        };
        let subset = selection.map(|selection| fast::subset(service, selection));
        let service = subset.as_deref().unwrap_or(service);
        let service = lookup.map_or(service, |lookup| fast::at_port(service, self.name, lookup));
        let hosts = self.failed_hosts.filter(|_| criteria.uses_failed_hosts());
        let marked = hosts.map(|hosts| fast::mark_failed(service, hosts));
        read(match marked.as_ref().and_then(fast::Marked::service) {
            Some(judged) => Candidates { judged, last_resort: self.has_last_resort.then_some(service) },
            None => Candidates::only(service),
        })
    }

    /// Returns a service as responses use it. Each response for a service begins here.
    #[inline]
    pub(crate) fn reported<'s>(&self, original: &'s ServiceEntry, criteria: Criteria) -> Reported<'s> {
        fast::note_use(original);
        let hosts = self.failed_hosts.filter(|hosts| hosts.has_reports() && criteria.uses_reports());
        Reported { original, copy: hosts.map(|hosts| fast::apply_reports(original, hosts)) }
    }

    /// Returns whether the evidence changes an instance of a service from which a name is answered. With a current catalog,
    /// only these names are marked as stale, because the fault of one host can last for days. `texts` is a buffer.
    #[inline]
    pub(crate) fn is_corrected(&self, lookup: &Lookup, texts: &mut [String; 2]) -> bool {
        self.failed_hosts.is_some_and(|hosts| self.is_changed_by(hosts, lookup, texts))
    }

    #[cold]
    fn is_changed_by(&self, hosts: &FailedHosts, lookup: &Lookup, texts: &mut [String; 2]) -> bool {
        let is_changed = |service: &ServiceEntry| {
            fast::mark_failed(service, hosts).service().is_some()
                || fast::apply_reports(service, hosts).service().is_some()
        };
        let is_name_changed =
            |name: &str| self.catalog.service(name).is_some_and(|service| is_changed(service));
        let rules = self.zones.split(self.name).and_then(|depth| {
            Rules::find(self.catalog, (self.datacenter.name(), false), (self.name, depth), lookup)
        });
        match (lookup, rules) {
            // The response may come from one target because another one has lost its instances.
            (_, Some(rules)) => rules
                .sources(Splits::All)
                .filter_map(|source| source.target.filter(|_| source.datacenter.is_none()))
                .any(|target| is_name_changed(&target.service)),
            (Lookup::Query(part), _) => self.find_query(part, &mut texts[0]).is_ok_and(|query| {
                let service = self.catalog.service_by(query.service.access(), &fold(&query.service.service));
                service.is_some_and(|service| is_changed(service))
            }),
            (Lookup::Apex | Lookup::NameServer, _) => is_name_changed("consul"),
            _ => self.find_service(lookup, texts).is_some_and(is_changed),
        }
    }
}

impl<'s> Candidates<'s> {
    #[inline]
    pub fn only(judged: &'s ServiceEntry) -> Self {
        Candidates { judged, last_resort: None }
    }

    /// Calls `draw` with the judged instances, and again with the last resort if none is healthy.
    #[inline]
    pub fn draw(mut self, mut draw: impl FnMut(&'s ServiceEntry) -> fast::Outcome<'s>) -> fast::Outcome<'s> {
        loop {
            match (draw(self.judged), self.last_resort) {
                (fast::Outcome::NoneHealthy { .. }, Some(all)) => self = Candidates::only(all),
                (outcome, _) => return outcome,
            }
        }
    }
}

impl Deref for Reported<'_> {
    type Target = ServiceEntry;

    #[inline]
    fn deref(&self) -> &ServiceEntry {
        self.copy.as_ref().and_then(fast::Marked::service).unwrap_or(self.original)
    }
}
