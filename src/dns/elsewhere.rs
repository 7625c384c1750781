//! Answers queries from the catalogs of other datacenters: if the queried name contains a datacenter, or if no instance
//! of the queried service is healthy here.

use std::{mem, sync::Arc};

use super::{
    context::AnswerContext,
    datacenters::{Datacenter, UnknownDatacenters},
    freshness::CatalogState,
    message::{AA, Ede, Rcode},
    name::{DatacenterLabels, DatacenterPosition, Lookup, Name},
    request::{FailoverQuery, ResponseLimits, View, WaitsFor},
    responder::{CatalogQuery, Forwarding, Responder},
    response_writer::put_refusal,
    settings::Settings,
};
use crate::catalog::{Query, Text};

const DATACENTERS_NOT_READY: Ede =
    Ede { code: 14, text: "this server has not reached the other datacenters yet" };

/// Where to search if no instance here is healthy.
pub struct Failover {
    /// Names of datacenters in the order in which they are searched.
    datacenters: Vec<Text>,
    /// The prepared query, which the other datacenters may not have.
    query: Option<Arc<Query>>,
}

impl Failover {
    /// Returns the failover of `lictor.dns.failover` for the name of a service. `None` if the name contains the datacenter.
    pub(super) fn of_settings(
        settings: &Settings,
        name: &Name,
        depth: usize,
        own: &DatacenterLabels,
    ) -> Option<Failover> {
        if settings.failover.is_empty() {
            return None;
        }
        let position = DatacenterPosition::find(name, depth);
        let is_plain = position.is_none_or(|position| name.label(position.label) != own.name().as_bytes());
        let datacenters = settings.failover.iter().map(|name| name.as_str().into()).collect();
        is_plain.then_some(Failover { datacenters, query: None })
    }
}

impl Responder {
    /// Answers a query for a name that may be in another datacenter.
    pub(super) fn answer_for_datacenter(
        &mut self,
        view: &View,
        position: DatacenterPosition,
        catalog_query: &CatalogQuery,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let CatalogQuery { query, name, depth, .. } = *catalog_query;
        if let Some(other) = view.datacenters.find(name.label(position.label)) {
            let lookup = other.labels.parse(name, depth);
            return self.answer_from_other(view, other, catalog_query, &lookup, limits, out);
        }
        let lookup = match view.datacenters.unknown() {
            _ if !position.is_certain => Lookup::Unknown,
            UnknownDatacenters::Missing => Lookup::UnknownDatacenter,
            UnknownDatacenters::Forwarded if self.forwarding == Forwarding::All => {
                let (zone_at, answers_max) = (catalog_query.zone_at(), limits.answers_max);
                return Some(WaitsFor::Catalog { datacenter: None, zone_at, answers_max });
            }
            // No server responds, and the replica had no such datacenter.
            UnknownDatacenters::Forwarded => Lookup::UnknownDatacenter,
            UnknownDatacenters::Possible => {
                put_refusal(out, query, limits, Rcode::ServFail, AA, Some(DATACENTERS_NOT_READY));
                return None;
            }
        };
        self.answer_from_catalog(view, None, catalog_query, &lookup, limits, out)
    }

    /// Answers a query from the replica of another datacenter.
    pub(super) fn answer_from_other(
        &mut self,
        view: &View,
        other: &Datacenter,
        catalog_query: &CatalogQuery,
        lookup: &Lookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        other.queries.add(1);
        let catalog = other.catalog.load();
        let state = match (self.forwarding, other.freshness.get()) {
            (Forwarding::Failed(_), CatalogState::Forwarded) => CatalogState::Stale,
            (_, state) => state,
        };
        let catalog = catalog.as_deref().filter(|_| view.rights.may_use_replicas());
        let view = View { catalog, state, hosts: None, failed_hosts: None, ..*view }.without_unused_catalog();
        self.answer_from_catalog(&view, Some(other), catalog_query, lookup, limits, out)
    }

    /// Searches other datacenters, because no instance here is healthy. `out` has the response that says so. It stays
    /// there if they have no healthy instance either.
    pub(super) fn fail_over(
        &mut self,
        view: &View,
        mut failover: Failover,
        catalog_query: &CatalogQuery,
        lookup: &Lookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let (zone_at, answers_max) = (catalog_query.zone_at(), limits.answers_max);
        let (otherwise, query) = (mem::take(out), failover.query.clone());
        let name_is_missing = mem::take(&mut self.name_is_missing);
        let is_client_agent = self.forwarding == Forwarding::All;
        let ask_server = Some(WaitsFor::Catalog { datacenter: None, zone_at, answers_max });
        if is_client_agent && query.is_some() {
            // Only servers know the distances to the other datacenters.
            return ask_server;
        }
        let view = &View { prepared_query: query.as_deref(), ..*view };
        // Instances in a datacenter that cannot be reached may be gone.
        let is_stale = |name: &Text| {
            view.datacenters.get(name).is_some_and(|other| other.freshness.get() == CatalogState::Stale)
        };
        failover.datacenters.sort_by_key(is_stale);
        for at in 0..failover.datacenters.len() {
            let Some(other) = view.datacenters.get(&failover.datacenters[at]) else {
                if is_client_agent {
                    return ask_server;
                }
                continue;
            };
            match self.answer_from_other(view, other, catalog_query, lookup, limits, out) {
                None if out.get(3).is_some_and(|flags| flags & 0xf == Rcode::NoError as u8) => return None,
                None => out.clear(),
                Some(WaitsFor::Catalog { datacenter: Some(_), .. }) => {
                    let datacenters = failover.datacenters.split_off(at);
                    let query = failover.query;
                    let failover = FailoverQuery {
                        datacenters,
                        query,
                        otherwise,
                        name_is_missing,
                        ..FailoverQuery::default()
                    };
                    return Some(WaitsFor::Failover { failover, zone_at, answers_max });
                }
                Some(waits_for) => return Some(waits_for),
            }
        }
        *out = otherwise;
        self.name_is_missing = name_is_missing;
        None
    }
}

impl AnswerContext<'_> {
    /// Returns where to search if no instance here is healthy. `None` if no failover is configured for this name.
    pub(super) fn failover(&self, view: &View, depth: usize, lookup: &Lookup) -> Option<Failover> {
        match lookup {
            Lookup::Service { .. } if self.target.is_none() => {
                Failover::of_settings(self.settings, self.name, depth, self.datacenter)
            }
            Lookup::Query(part) if view.prepared_query.is_none() => {
                let mut query = self.catalog.find_query(&self.text(part)).ok()?;
                if query.service.failover == Default::default() {
                    return None;
                }
                // Only this datacenter knows the node from which distances are measured.
                Arc::make_mut(&mut query).service.near = Text::default();
                let names = view.datacenters.by_distance();
                let datacenters = query.service.failover.order(names).into_iter().cloned().collect();
                Some(Failover { datacenters, query: Some(query) })
            }
            _ => None,
        }
    }
}
