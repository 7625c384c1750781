//! Answers queries for names in the catalog's zones, or defers them if the catalog of this agent is not sufficient.

use std::{net::IpAddr, sync::LazyLock};

use super::{
    AddressKind, AnswerContext, CatalogZones, Forwarding, INVALID_TOKEN, Lookup, NOT_READY, Name, Progress,
    Responder, ResponseLimits, Rights, View, WaitsFor,
    chase::NO_REPLICA,
    request::{RecursionPolicy, mark_stale},
    service_query::ServiceQuery,
};
use crate::{
    CatalogState, Datacenter,
    protocol::{
        AA, Answer, Ede, QUESTION_AT, Query, Rcode, ResponseWriter, message::kind,
        response_writer::put_refusal,
    },
    select::{Rules, first::Failover, rules::policy_in},
};
use lictor_catalog::{Catalog, FailedHosts, Secret};

/// Used if the agent has no catalog, for names that do not depend on it.
pub(super) static EMPTY_CATALOG: LazyLock<Catalog> = LazyLock::new(Catalog::default);

impl Responder {
    /// Writes NXDOMAIN for a name in the catalog's zones, whatever the catalog contains.
    pub(crate) fn put_no_such_name(
        &self,
        view: &View,
        query: &Query,
        name: &Name,
        limits: &ResponseLimits,
        out: &mut Vec<u8>,
    ) {
        let catalog = view.catalog.unwrap_or(&EMPTY_CATALOG);
        let answer =
            &plain_context(view, (catalog, false), &self.zones, (query, name), limits).no_such_name();
        let zone_at = QUESTION_AT + name.offset(self.zones.split(name).unwrap_or(0));
        ResponseWriter { query, settings: view.settings, limits, zone_at, answer }.write(out);
    }

    /// Answers a query from the catalog of `view`: that of this agent, or of the datacenter `other`.
    pub(crate) fn answer_from_catalog(
        &mut self,
        view: &View,
        other: Option<&Datacenter>,
        catalog_query: &CatalogQuery,
        lookup: &Lookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let CatalogQuery { name, depth, .. } = *catalog_query;
        if view.former.is_some()
            && let Some((view, prepared_query)) = view.for_former_name(name, lookup)
        {
            let view = &View { prepared_query: prepared_query.as_deref(), ..view };
            return self.answer_from_catalog(view, other, catalog_query, lookup, limits, out);
        }
        if let Some(trace) = &mut self.trace {
            trace.add_name(name, lookup, &self.zones.own, other.map(Datacenter::name));
        }
        let request = &CatalogLookup { view, other, catalog_query, lookup };
        if let Some(recording) = &mut self.recording {
            let CatalogQuery { name, depth, source, .. } = *catalog_query;
            recording.add_read((view, other.map(Datacenter::name)), (name, depth), lookup, source);
        }
        if let (Some(catalog), None) = (view.catalog, view.target) {
            let datacenter = (other.map_or(&*view.settings.datacenter, Datacenter::name), other.is_some());
            let rules = Rules::find(catalog, datacenter, (name, depth), lookup);
            if let Some(rules) = rules
                && rules.route.has_weights
                && let Some(progress) = self.answer_by_weights(request, catalog, rules, limits, out)
            {
                return progress;
            }
            if let Some(policy) = policy_in(catalog, name, lookup)
                && let Some(progress) = self.answer_by_policy(request, (catalog, policy, rules), limits, out)
            {
                return progress;
            }
            if let Some(rules) = rules {
                return self.answer_by_rules(request, rules, limits, out);
            }
        } else if let Some(asked) = view.catalog.zip(view.settings.part) {
            return self.answer_with_part(request, asked, limits, out);
        }
        self.answer_without_rules(request, limits, out)
    }

    /// Answers a query to which no traffic rules apply, or defers it if the catalog is not sufficient.
    #[inline]
    fn answer_without_rules(
        &mut self,
        request: &CatalogLookup,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let CatalogLookup { view, other, catalog_query, lookup } = *request;
        let (query, zone_at) = (catalog_query.query, catalog_query.zone_at());
        let answers_max = request.answers_max(limits);
        let (forwards, ede) = request.forwards(self.forwarding);
        let forwarded = || {
            // Client agents forward all queries to the servers of their own datacenter.
            let other = other.filter(|_| self.forwarding == Forwarding::OtherDatacenters);
            let datacenter = other.map(|other| other.name().into());
            Progress::Deferred(WaitsFor::Catalog { datacenter, zone_at, answers_max })
        };
        let Some(catalog) = view.catalog else {
            if forwards {
                return forwarded();
            }
            if view.state == CatalogState::Incomplete {
                return Progress::Deferred(WaitsFor::CompleteCatalog { has_alternative: false });
            }
            put_refusal(out, query, limits, Rcode::ServFail, AA, Some(ede));
            return Progress::Written;
        };
        let mut context = request.context(catalog, &self.zones, self.forwarding, limits);
        // A gRPC client would give an instance with two SRV records twice its share.
        context.has_second_targets = self.recording.is_none();
        context.has_last_resort &= self.has_last_resort;
        if let Some(trace) = &mut self.trace {
            trace.add_instances(&context, lookup);
        }
        let mut prepared = None;
        if let Lookup::Query(part) = lookup {
            prepared = context.find_query(part, &mut self.texts[0]).ok();
            if !context.is_right_query(prepared.as_deref()) {
                // Only a server knows whether the query exists.
                if forwards {
                    return forwarded();
                }
                put_refusal(out, query, limits, Rcode::ServFail, AA, Some(ede));
                return Progress::Written;
            }
            if let Some(prepared) = &prepared {
                if forwards && request.needs_server(prepared, &context) {
                    return forwarded();
                }
                let is_server = self.forwarding == Forwarding::OtherDatacenters;
                if is_server && other.is_none() && request.needs_token(prepared) {
                    return Progress::Deferred(WaitsFor::QueryToken(Secret(prepared.token.clone())));
                }
            }
        }
        let stale = view.is_stale() || context.is_corrected(lookup, &mut self.texts);
        let service_query = ServiceQuery { context: &context, query, limits, zone_at, stale };
        let service = context.find_service(lookup, &mut self.texts).filter(|_| self.fast);
        let found = (service, prepared.as_deref().filter(|_| self.fast));
        let (texts, writer, random) = (&self.texts, &mut self.writer, &mut self.random);
        let Some(mut answer) = service_query.write_or_answer(lookup, found, texts, writer, random, out)
        else {
            return Progress::Written;
        };
        let name_is_missing = answer.rcode == Some(Rcode::NxDomain) && !context.has(lookup, &answer);
        context.resolve_own_hosts(&mut answer, &mut self.random);
        if forwards && other.is_none() && answer.ede == Some(NO_REPLICA) {
            return forwarded();
        }
        let is_missing = answer.rcode == Some(Rcode::NxDomain) && lookup.is_in_catalog();
        if is_missing && view.state == CatalogState::Incomplete {
            return Progress::Deferred(WaitsFor::CompleteCatalog { has_alternative: false });
        }
        if let Some(recording) = &mut self.recording {
            recording.add_answer(&answer);
        }
        if stale {
            mark_stale(&mut answer);
        }
        if let Some(hosts) = request.write_answer(answer, answers_max, limits, out) {
            return Progress::Deferred(hosts);
        }
        let failover = match (lookup, prepared) {
            _ if !is_missing || other.is_some() => None,
            (Lookup::Service { .. }, _) if view.target.is_none() && !view.settings.failover.is_empty() => {
                Some(Failover::OfSettings(None))
            }
            (_, Some(query)) if view.prepared_query.is_none() => {
                Some(Failover::OfQuery(query.into_owned().into(), view.datacenters.by_distance()))
            }
            _ => None,
        };
        match failover {
            Some(failover) => self.fail_over(request, failover, name_is_missing, limits, out),
            None => Progress::written(name_is_missing),
        }
    }
}

/// A query for a name in the catalog's zones.
pub struct CatalogQuery<'a> {
    pub query: &'a Query<'a>,
    pub name: &'a Name<'a>,
    /// Number of labels to the left of the zone.
    pub depth: usize,
    /// Address for which the nearest instances are chosen.
    pub source: Option<IpAddr>,
}

/// A query for a name in the catalog's zones, with its meaning and the catalog that answers it.
#[derive(Clone, Copy)]
pub struct CatalogLookup<'a> {
    /// Has the catalog, including its traffic rules.
    pub view: &'a View<'a>,
    /// The datacenter of that catalog, unless it is that of this agent.
    pub other: Option<&'a Datacenter>,
    pub catalog_query: &'a CatalogQuery<'a>,
    pub lookup: &'a Lookup,
}

impl CatalogQuery<'_> {
    /// Returns the position of the zone's name in the message.
    pub fn zone_at(&self) -> usize {
        QUESTION_AT + self.name.offset(self.depth)
    }
}

impl<'a> CatalogLookup<'a> {
    /// Returns the maximum number of records in the answer section.
    #[inline]
    pub(crate) fn answers_max(&self, limits: &ResponseLimits) -> usize {
        match self.view.settings.a_record_limit {
            limit @ 1.. if self.lookup.is_of_service() && self.is_for_addresses() => {
                limits.answers_max.min(limit)
            }
            _ => limits.answers_max,
        }
    }

    #[inline]
    pub(crate) fn is_for_addresses(&self) -> bool {
        matches!(self.catalog_query.query.qtype, kind::A | kind::AAAA | kind::ANY)
    }

    /// Returns the data from which the response is built.
    #[inline]
    pub(crate) fn context(
        &self,
        catalog: &'a Catalog,
        zones: &'a CatalogZones,
        forwarding: Forwarding,
        limits: &ResponseLimits,
    ) -> AnswerContext<'a> {
        let (view, &CatalogQuery { query, name, depth, source }) = (self.view, self.catalog_query);
        let is_replica = self.other.is_some() || forwarding != Forwarding::OtherDatacenters;
        AnswerContext {
            hosts: view.hosts.unwrap_or(catalog),
            datacenter: self.other.map_or(&zones.own, |other| &other.labels),
            addresses: view.settings.address_kind(self.other.is_some()),
            prepared_query: view.prepared_query,
            target: view.target,
            source,
            zone_bytes: query.name.len() - name.offset(depth),
            ..plain_context(view, (catalog, is_replica), zones, (query, name), limits)
        }
    }

    /// Returns whether a prepared query must run with the rights of its own token.
    fn needs_token(&self, prepared: &lictor_catalog::Query) -> bool {
        !prepared.token.is_empty() && self.view.has_other_rights_than_queries()
    }

    /// Returns whether a current replica leaves a prepared query to a server. Only servers know the rights of its token,
    /// and the replica may lack the network coordinates.
    fn needs_server(&self, prepared: &lictor_catalog::Query, context: &AnswerContext) -> bool {
        let is_by_distance = !prepared.service.near.is_empty() && self.view.prepared_query.is_none();
        let lacks_coordinates = is_by_distance && !context.knows_distances(prepared);
        self.view.state == CatalogState::Current && (self.needs_token(prepared) || lacks_coordinates)
    }

    /// Writes the response with this answer, unless the recursors must first resolve host names in it.
    #[inline]
    pub(crate) fn write_answer(
        &self,
        mut answer: Answer,
        answers_max: usize,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let (query, zone_at) = (self.catalog_query.query, self.catalog_query.zone_at());
        answer.truncate(answers_max, |_| true);
        if self.is_for_addresses() && answer.items.len() == answers_max && !answer.starts_with_host {
            answer.unresolved.clear();
        }
        let for_subnet = matches!(self.lookup, Lookup::Query(_)) && answer.rcode.is_none();
        if !answer.unresolved.is_empty()
            && (limits.recursion == RecursionPolicy::Allowed || self.view.settings.has_fallback_for_hosts())
        {
            return Some(WaitsFor::Hosts { answer, zone_at, answers_max, for_subnet });
        }
        answer.resolve(vec![]);
        if for_subnet {
            limits.scope_to_subnet();
        }
        ResponseWriter { query, settings: self.view.settings, limits, zone_at, answer: &answer }.write(out);
        None
    }

    /// Returns whether a query is forwarded if this agent cannot answer it, and otherwise the extended error.
    #[inline]
    fn forwards(&self, forwarding: Forwarding) -> (bool, Ede) {
        let (rights, state, is_remote) = (self.view.rights, self.view.state, self.other.is_some());
        match forwarding {
            Forwarding::Failed(ede) => (false, ede),
            Forwarding::OtherDatacenters if state == CatalogState::Forwarded => (true, NOT_READY),
            // Without a valid token, a server has no catalog for DNS.
            Forwarding::OtherDatacenters if rights == Rights::OwnToken => (is_remote, INVALID_TOKEN),
            Forwarding::OtherDatacenters => (is_remote, NOT_READY),
            Forwarding::All => (true, NOT_READY),
        }
    }
}

/// Returns the context of a query whose name selects no datacenter, prepared query or target.
#[inline]
pub(super) fn plain_context<'a>(
    view: &View<'a>,
    (catalog, is_replica): (&'a Catalog, bool),
    zones: &'a CatalogZones,
    (query, name): (&Query, &'a Name<'a>),
    limits: &ResponseLimits,
) -> AnswerContext<'a> {
    AnswerContext {
        catalog,
        hosts: catalog,
        is_without_catalog: view.catalog.is_none(),
        settings: view.settings,
        name,
        qtype: query.qtype,
        zones,
        datacenter: &zones.own,
        addresses: AddressKind::Lan,
        others: view.datacenters,
        static_zones: view.zones,
        prepared_query: None,
        target: None,
        has_second_targets: true,
        is_replica,
        is_former: view.is_former(),
        has_last_resort: !view.is_former(),
        failed_hosts: view.evidence(),
        silent_hosts: view.failed_hosts.and_then(FailedHosts::silent),
        spare_instances: None,
        rights: view.rights,
        source: None,
        zone_bytes: query.name.len(),
        items_max: limits.items_max(),
    }
}
