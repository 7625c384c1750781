//! Answers queries for names that contain another datacenter.

use std::sync::Arc;

use super::{
    datacenters::{Datacenter, UnknownDatacenters},
    first::Failover,
};
use crate::{
    QueryKind,
    outage::CatalogState,
    protocol::{AA, Ede, Parsed, Rcode, response_writer::put_refusal, wire},
    respond::{
        Attempt, CatalogLookup, CatalogQuery, CatalogZones, DatacenterLabels, DatacenterPosition, Forwarding,
        Lookup, Name, NamePart, Progress, Responder, ResponseLimits, View, WaitsFor,
    },
    settings::Settings,
};
use lictor_catalog::Text;

const DATACENTERS_NOT_READY: Ede =
    Ede { code: 14, text: "this server has not reached the other datacenters yet" };

impl Responder {
    /// Answers a query for a name that may be in another datacenter.
    pub(crate) fn answer_for_datacenter(
        &mut self,
        view: &View,
        position: DatacenterPosition,
        catalog_query: &CatalogQuery,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Attempt {
        let CatalogQuery { query, name, depth, .. } = *catalog_query;
        if view.prepared_query.is_some() {
            // This is the failover of a prepared query. The name contains the datacenter that has the query.
            let labels = DatacenterLabels::new(&String::from_utf8_lossy(name.label(position.label)));
            if let lookup @ Lookup::Query(_) = labels.parse(name, depth) {
                let progress = self.answer_from_catalog(view, None, catalog_query, &lookup, limits, out);
                return Attempt::of_lookup(&lookup, progress);
            }
        }
        if let Some(other) = view.datacenters.find(name.label(position.label)) {
            other.queries.add(1);
            let lookup = other.labels.parse(name, depth);
            let mut progress = self.answer_from_other(view, other, catalog_query, &lookup, limits, out);
            if let Lookup::Query(part) = &lookup
                && !progress.is_deferred()
                && has_code(out, Rcode::NxDomain)
            {
                let request = &CatalogLookup { view, other: Some(other), catalog_query, lookup: &lookup };
                progress =
                    self.fail_over_from_other(request, other, part, progress.name_is_missing(), limits, out);
            }
            return Attempt::of_lookup(&lookup, progress);
        }
        let lookup = match view.datacenters.unknown() {
            _ if !position.is_certain => Lookup::Unknown,
            UnknownDatacenters::Missing => Lookup::UnknownDatacenter,
            UnknownDatacenters::Forwarded if self.forwarding == Forwarding::All => {
                let (zone_at, answers_max) = (catalog_query.zone_at(), limits.answers_max);
                let waits_for = WaitsFor::Catalog { datacenter: None, zone_at, answers_max };
                return Attempt::new(QueryKind::Other, Progress::Deferred(waits_for));
            }
            // No server responds, and the replica had no such datacenter.
            UnknownDatacenters::Forwarded => Lookup::UnknownDatacenter,
            UnknownDatacenters::Possible => {
                put_refusal(out, query, limits, Rcode::ServFail, AA, Some(DATACENTERS_NOT_READY));
                return Attempt::new(QueryKind::Other, Progress::Written);
            }
        };
        Attempt::of_lookup(&lookup, self.answer_from_catalog(view, None, catalog_query, &lookup, limits, out))
    }

    /// Answers a query from the replica of another datacenter.
    pub(crate) fn answer_from_other(
        &mut self,
        view: &View,
        other: &Datacenter,
        catalog_query: &CatalogQuery,
        lookup: &Lookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let catalog = other.catalog.load();
        let state = match (self.forwarding, other.freshness.get()) {
            (Forwarding::Failed(_), CatalogState::Forwarded) => CatalogState::Stale,
            (_, state) => state,
        };
        let catalog = catalog.as_deref().filter(|_| view.rights.may_use_replicas());
        let view = View { catalog, state, hosts: None, failed_hosts: None, ..*view }.without_unused_catalog();
        self.answer_from_catalog(&view, Some(other), catalog_query, lookup, limits, out)
    }

    /// Runs the failover of a prepared query of the datacenter `other`, whose replica has no healthy instance for it.
    #[cold]
    fn fail_over_from_other(
        &mut self,
        request: &CatalogLookup,
        other: &Datacenter,
        part: &NamePart,
        name_is_missing: bool,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let CatalogLookup { view, catalog_query, .. } = *request;
        let mut name = String::new();
        catalog_query.name.write_text(part, &mut name);
        let found = other.catalog.load().as_deref().and_then(|catalog| catalog.find_query(&name).ok());
        let Some(mut query) = found else { return Progress::written(name_is_missing) };
        let is_reachable = !matches!(self.forwarding, Forwarding::Failed(_))
            && other.freshness.get() == CatalogState::Current;
        // Only its servers know which datacenters are nearest to it. An explanation lists what this agent knows.
        if query.service.failover.nearest > 0 && is_reachable && self.trace.is_none() {
            out.clear();
            let datacenter = (self.forwarding == Forwarding::OtherDatacenters).then(|| other.name().into());
            let (zone_at, answers_max) = (catalog_query.zone_at(), limits.answers_max);
            return Progress::Deferred(WaitsFor::Catalog { datacenter, zone_at, answers_max });
        }
        // A replica does not have the token, so the rights for DNS apply.
        Arc::make_mut(&mut query).token = Text::default();
        let rest = view.datacenters.by_distance().iter().filter(|it| ***it != *other.name()).cloned();
        let others: Vec<Text> = [self.zones.own.name().into()].into_iter().chain(rest).collect();
        self.fail_over(request, Failover::OfQuery(query, &others), name_is_missing, limits, out)
    }
}

/// Returns whether a packet asks for a prepared query of the datacenter in `settings`.
pub(crate) fn is_for_prepared_query(packet: &[u8], settings: &Settings) -> bool {
    let Parsed::Query(query) = wire::parse(packet) else { return false };
    let (zones, name) = (CatalogZones::new(settings), Name::new(query.name));
    zones.split(&name).is_some_and(|depth| matches!(zones.own.parse(&name, depth), Lookup::Query(_)))
}

/// Returns whether a message is a response with this code.
pub(crate) fn has_code(message: &[u8], code: Rcode) -> bool {
    message.get(3).is_some_and(|flags| flags & 0xf == code as u8)
}
