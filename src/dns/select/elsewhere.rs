//! Answers queries from the catalogs of other datacenters: if the queried name contains a datacenter, or if no instance
//! of the queried service is healthy here.

use std::{mem, sync::Arc};

use super::datacenters::{Datacenter, UnknownDatacenters};
use crate::{
    QueryKind,
    outage::CatalogState,
    protocol::{AA, Ede, Parsed, Rcode, ResponseWriter, response_writer::put_refusal, wire},
    respond::{
        AnswerContext, Attempt, CatalogLookup, CatalogQuery, CatalogZones, DatacenterLabels,
        DatacenterPosition, FailoverQuery, Forwarding, Lookup, Name, NamePart, Progress, Responder,
        ResponseLimits, View, WaitsFor,
    },
    settings::Settings,
};
use lictor_catalog::{Query, Text};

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
    pub(crate) fn of_settings(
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

    /// Returns the failover of a prepared query. `others` has all datacenters except that of the query, the nearest first.
    fn of_query(mut query: Arc<Query>, others: &[Text]) -> Option<Failover> {
        if query.service.failover == Default::default() {
            return None;
        }
        // Only the datacenter of the query knows the node from which distances are measured.
        Arc::make_mut(&mut query).service.near = Text::default();
        let datacenters = query.service.failover.order(others).into_iter().cloned().collect();
        Some(Failover { datacenters, query: Some(query) })
    }
}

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
        match Failover::of_query(query, &others) {
            Some(failover) => self.fail_over(request, failover, name_is_missing, limits, out),
            None => Progress::written(name_is_missing),
        }
    }

    /// Searches other datacenters, because no instance here is healthy. `out` has the response that says so. It stays
    /// there if they have no healthy instance either. `name_is_missing` describes that response.
    pub(crate) fn fail_over(
        &mut self,
        &CatalogLookup { view, catalog_query, lookup, .. }: &CatalogLookup,
        mut failover: Failover,
        name_is_missing: bool,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let (zone_at, answers_max) = (catalog_query.zone_at(), limits.answers_max);
        let (mut otherwise, query) = (mem::take(out), failover.query.clone());
        let is_client_agent = self.forwarding == Forwarding::All;
        let ask_server = Progress::Deferred(WaitsFor::Catalog { datacenter: None, zone_at, answers_max });
        if is_client_agent {
            // A server may answer from any of them. This agent needs their replicas for the time without servers.
            let others = failover.datacenters.iter().filter_map(|name| view.datacenters.get(name));
            others.for_each(|other| other.queries.add(1));
        }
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
        // A prepared query of another datacenter may fail over to this one.
        let own = self.zones.own.name();
        let own_at = failover.datacenters.iter().position(|name| query.is_some() && **name == *own);
        // The client may be in the next datacenter, and only a server there knows that it needs no WAN addresses.
        let skips_replicas = view.settings.is_client_elsewhere && view.settings.wan_addresses;
        for at in 0..failover.datacenters.len() {
            let name = &failover.datacenters[at];
            let progress = match view.datacenters.get(name) {
                _ if own_at == Some(at) => {
                    self.answer_from_catalog(view, None, catalog_query, lookup, limits, out)
                }
                Some(_) if skips_replicas => Progress::Deferred(WaitsFor::Catalog {
                    datacenter: Some(name.clone()),
                    zone_at,
                    answers_max,
                }),
                Some(other) => self.answer_from_other(view, other, catalog_query, lookup, limits, out),
                None if is_client_agent => return ask_server,
                None => continue,
            };
            match progress {
                Progress::Written if has_code(out, Rcode::NoError) => return Progress::Written,
                Progress::Written | Progress::NameIsMissing => out.clear(),
                Progress::Deferred(WaitsFor::Catalog { datacenter: Some(_), .. }) => {
                    let mut datacenters = failover.datacenters.split_off(at);
                    if let Some(own_at) = own_at.and_then(|own_at| own_at.checked_sub(at)) {
                        datacenters.remove(own_at);
                        if let Some(response) = self.response_from_own(view, catalog_query, lookup, limits) {
                            datacenters.truncate(own_at);
                            otherwise = response;
                        }
                    }
                    let query = failover.query;
                    let failover = FailoverQuery {
                        datacenters,
                        query,
                        otherwise,
                        name_is_missing,
                        ..FailoverQuery::default()
                    };
                    return Progress::Deferred(WaitsFor::Failover { failover, zone_at, answers_max });
                }
                Progress::Deferred(_) => return progress,
            }
        }
        *out = otherwise;
        Progress::written(name_is_missing)
    }

    /// Returns the response from this datacenter, if it has a healthy instance. Recursors are not asked for host names,
    /// because the query must wait for the datacenters before this one.
    fn response_from_own(
        &mut self,
        view: &View,
        catalog_query: &CatalogQuery,
        lookup: &Lookup,
        limits: &mut ResponseLimits,
    ) -> Option<Vec<u8>> {
        let mut response = Vec::new();
        if let Progress::Deferred(WaitsFor::Hosts { mut answer, zone_at, .. }) =
            self.answer_from_catalog(view, None, catalog_query, lookup, limits, &mut response)
        {
            answer.resolve(vec![]);
            let (query, settings) = (catalog_query.query, view.settings);
            ResponseWriter { query, settings, limits, zone_at, answer: &answer }.write(&mut response);
        }
        has_code(&response, Rcode::NoError).then_some(response)
    }
}

impl AnswerContext<'_> {
    /// Returns where to search if no instance here is healthy. `None` if no failover is configured for this name.
    pub(crate) fn failover(&self, view: &View, depth: usize, lookup: &Lookup) -> Option<Failover> {
        match lookup {
            Lookup::Service { .. } if self.target.is_none() => {
                Failover::of_settings(self.settings, self.name, depth, self.datacenter)
            }
            Lookup::Query(part) if view.prepared_query.is_none() => Failover::of_query(
                self.catalog.find_query(&self.text(part)).ok()?,
                view.datacenters.by_distance(),
            ),
            _ => None,
        }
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
