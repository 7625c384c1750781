//! Finds the responses that are stale although the catalog is current, because gossip knows failures that it lacks.
//!
//! Only the names of the affected services are marked, because such a fault of one host can last for days.

use crate::{
    fast,
    respond::{AnswerContext, Lookup},
    select::Rules,
};
use lictor_catalog::{FailedHosts, ServiceEntry, fold};

impl AnswerContext<'_> {
    /// Returns whether gossip changes an instance of a service from which a name is answered. `texts` is a buffer.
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
                .steps()
                .any(|(target, datacenter)| datacenter.is_none() && is_name_changed(&target.service)),
            (Lookup::Query(part), _) => self.find_query(part, &mut texts[0]).is_ok_and(|query| {
                let service = self.catalog.service_by(query.service.access(), &fold(&query.service.service));
                service.is_some_and(|service| is_changed(service))
            }),
            (Lookup::Apex | Lookup::NameServer, _) => is_name_changed("consul"),
            _ => self.find_service(lookup, texts).is_some_and(is_changed),
        }
    }
}
