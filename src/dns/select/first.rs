//! Answers a name from the first of its sources that has a healthy instance. This serves traffic rules, `lictor.dns.failover`
//! and the failover of prepared queries.

use std::{mem, sync::Arc};

use super::{
    Rules,
    datacenters::Datacenter,
    elsewhere::has_code,
    planner::{OldReplicas, Planner, Readable},
    rules::{Source, Splits},
};
use crate::{
    outage::CatalogState,
    protocol::{AA, Ede, Rcode, ResponseWriter, response_writer::put_refusal},
    respond::{
        CatalogLookup, FailoverQuery, Forwarding, NOT_READY, Progress, Responder, ResponseLimits, Rights,
        View, WaitsFor,
    },
};
use lictor_catalog::{DnsTarget, Query, Text};

const TARGET_UNREACHABLE: Ede = Ede { code: 22, text: "no server of the datacenter of a target responds" };
/// Maximum number of targets in an explanation. Further ones are left out.
const TRACED_MAX: usize = 64;

/// What a name falls back to if it has no healthy instance.
pub enum Failover<'a> {
    OfSettings(Option<Rules<'a>>),
    /// A prepared query, and all datacenters except its own, the nearest first.
    OfQuery(Arc<Query>, &'a [Text]),
}

impl Responder {
    /// Writes the response for a name with traffic rules, or returns what it has to wait for.
    #[inline]
    pub(crate) fn answer_by_rules(
        &mut self,
        request: &CatalogLookup,
        rules: Rules,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        if self.trace.is_some() {
            return self.trace_rules(request, rules, limits, out);
        }
        let view = request.view;
        let only = self.recording.as_mut().and_then(|recording| recording.add_rules(rules));
        let splits = only.map_or_else(|| Splits::Drawn(self.random.u64(..)), Splits::One);
        let mut sources = Readable::new(
            rules.sources(splits),
            view.datacenters,
            view.rights,
            OldReplicas::of(view.settings),
        );
        if let Some(progress) = self.answer_from_first(request, &mut sources, None, limits, out) {
            return progress;
        }

        let mut unreachable = Vec::new();
        put_refusal(
            &mut unreachable,
            request.catalog_query.query,
            limits,
            Rcode::ServFail,
            AA,
            Some(TARGET_UNREACHABLE),
        );
        if sources.has_unreachable {
            out.clone_from(&unreachable);
        } else if let progress @ Progress::Deferred(_) =
            self.answer_from(request, Some(&DnsTarget::default()), None, limits, out)
        {
            return progress;
        }
        if !sources.remote.is_empty() {
            let waiting =
                FailoverQuery { otherwise: mem::take(out), unreachable, ..FailoverQuery::default() };
            return self.ask_servers(request, &sources.remote, waiting, limits);
        }
        // A name with traffic rules is never missing.
        match only {
            Some(_) => Progress::Written,
            None => self.fail_over(request, Failover::OfSettings(Some(rules)), false, limits, out),
        }
    }

    /// Searches other datacenters, because a name has no healthy instance. `out` has the response that says so. It stays
    /// there if they have none either. `name_is_missing` describes that response.
    pub(crate) fn fail_over(
        &mut self,
        request: &CatalogLookup,
        failover: Failover,
        name_is_missing: bool,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let CatalogLookup { view, catalog_query, other, .. } = *request;
        let planner = |rules| {
            Planner::new(view.settings, (catalog_query.name, catalog_query.depth), other.is_some(), rules)
        };
        let (planned, mut query) = match &failover {
            Failover::OfSettings(rules) => {
                let others = |source: &Source| source.datacenter.is_some();
                (planner(*rules).failover_of_settings().filter(others).collect(), None)
            }
            Failover::OfQuery(query, others) => {
                (planner(None).failover_of_query(query, others), Some(query.clone()))
            }
        };
        if planned.is_empty()
            && query.as_ref().is_none_or(|query| query.service.failover == Default::default())
        {
            return Progress::written(name_is_missing);
        }
        let otherwise = mem::take(out);
        if self.forwarding == Forwarding::All {
            // A server may answer from any of them. This agent needs their replicas for the time without servers.
            let others = planned.iter().filter_map(|source| view.datacenters.get(source.datacenter?));
            others.for_each(|other| other.queries.add(1));
            if query.is_some() {
                // Only servers know the distances to the other datacenters.
                return self.ask_servers(request, &planned, FailoverQuery::default(), limits);
            }
        }
        if let Some(query) = &mut query {
            // Only the datacenter of the query knows the node from which distances are measured.
            Arc::make_mut(query).service.near = Text::default();
        }

        // The client may be in the next datacenter, and only a server there knows that it needs no WAN addresses.
        let skips_replicas = view.settings.is_client_elsewhere && view.settings.wan_addresses;
        let rights = if skips_replicas { Rights::ForwardedToken } else { view.rights };
        let mut sources =
            Readable::new(planned.into_iter(), view.datacenters, rights, OldReplicas::of(view.settings));
        let view = &View { prepared_query: query.as_deref(), ..*view };
        let request = &CatalogLookup { view, other: None, ..*request };
        match self.answer_from_first(request, &mut sources, query.clone(), limits, out) {
            Some(progress) => progress,
            None if sources.remote.is_empty() => {
                *out = otherwise;
                Progress::written(name_is_missing)
            }
            None => {
                let waiting = FailoverQuery {
                    query: query.clone(),
                    otherwise,
                    name_is_missing,
                    ..FailoverQuery::default()
                };
                self.ask_servers(request, &sources.remote, waiting, limits)
            }
        }
    }

    /// Answers from the first readable source with an instance, unless servers have one in an earlier source. `None` if no
    /// readable source has any. `query` is the prepared query that those servers execute.
    #[inline]
    fn answer_from_first<'a>(
        &mut self,
        request: &CatalogLookup,
        sources: &mut Readable<'a, impl Iterator<Item = Source<'a>>>,
        query: Option<Arc<Query>>,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<Progress> {
        let found = loop {
            let Some((source, elsewhere)) = sources.next() else { break None };
            let forwarding = self.forwarding;
            if elsewhere.is_some_and(|other| other.freshness.get() == CatalogState::Forwarded) {
                // This response is for the case that its servers do not respond.
                self.forwarding = Forwarding::Failed(NOT_READY);
            }
            let progress = self.answer_from(request, source.target, elsewhere, limits, out);
            self.forwarding = forwarding;
            match progress {
                Progress::Deferred(WaitsFor::Catalog { datacenter: Some(_), .. }) if elsewhere.is_some() => {
                    sources.leave_to_server(source)
                }
                // The response of its servers lets this agent resolve the host names afterwards.
                Progress::Deferred(WaitsFor::Hosts { .. })
                    if elsewhere.is_some() && !sources.remote.is_empty() =>
                {
                    sources.leave_to_server(source);
                    break Some(progress);
                }
                progress if progress.is_deferred() || has_code(out, Rcode::NoError) => break Some(progress),
                _ => out.clear(),
            }
        };
        if matches!(self.forwarding, Forwarding::Failed(_)) {
            sources.has_unreachable |= !mem::take(&mut sources.remote).is_empty();
        }
        match found? {
            progress if sources.remote.is_empty() => return Some(progress),
            // The query can wait only for one thing, and the earlier sources come first.
            Progress::Deferred(WaitsFor::Hosts { mut answer, zone_at, .. }) => {
                answer.resolve(vec![]);
                let query = request.catalog_query.query;
                ResponseWriter { query, settings: request.view.settings, limits, zone_at, answer: &answer }
                    .write(out);
            }
            progress @ Progress::Deferred(_) => return Some(progress),
            Progress::Written | Progress::NameIsMissing => {}
        }
        let waiting = FailoverQuery { query, otherwise: mem::take(out), ..FailoverQuery::default() };
        Some(self.ask_servers(request, &sources.remote, waiting, limits))
    }

    /// Defers a query until servers have answered for these sources. `waiting` has the response if none has an instance.
    #[cold]
    fn ask_servers(
        &mut self,
        request: &CatalogLookup,
        remote: &[Source],
        waiting: FailoverQuery,
        limits: &ResponseLimits,
    ) -> Progress {
        let zone_at = request.catalog_query.zone_at();
        let answers_max = limits.answers_max;
        let targets = Vec::from_iter(remote.iter().filter_map(|source| source.target.cloned().map(Arc::new)));
        // Client agents forward all queries to the servers of their own datacenter.
        let is_client_agent = self.forwarding == Forwarding::All;
        if is_client_agent && targets.is_empty() {
            return Progress::Deferred(WaitsFor::Catalog { datacenter: None, zone_at, answers_max });
        }
        if let (Some(trace), Some(first)) = (&mut self.trace, remote.first())
            && !trace.has_answered()
        {
            trace.add_name(request.catalog_query.name, request.lookup, &self.zones.own, first.datacenter);
        }
        let recipient = |source: &Source| {
            source.datacenter.filter(|_| !is_client_agent).unwrap_or_default().to_lowercase().into()
        };
        let failover =
            FailoverQuery { datacenters: remote.iter().map(recipient).collect(), targets, ..waiting };
        Progress::Deferred(WaitsFor::Failover { failover, zone_at, answers_max })
    }

    /// Answers a query that another agent has forwarded together with its target.
    #[cold]
    pub(crate) fn answer_forwarded_target(
        &mut self,
        query: &CatalogLookup,
        target: &DnsTarget,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let other = query.view.datacenters.get(&target.datacenter).map(|other| &**other);
        other.inspect(|other| other.queries.add(1));
        match other.is_some() || *target.datacenter == *self.zones.own.name() {
            true => self.answer_from(query, Some(target), other, limits, out),
            false => self.answer_from(query, Some(&DnsTarget::default()), None, limits, out),
        }
    }

    /// Answers from one source. `elsewhere` is its datacenter, unless that is the one of the queried name.
    #[inline]
    pub(super) fn answer_from(
        &mut self,
        CatalogLookup { view, other, catalog_query, lookup }: &CatalogLookup,
        target: Option<&DnsTarget>,
        elsewhere: Option<&Datacenter>,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let view = &View { target, ..**view };
        out.clear();
        match elsewhere {
            None => self.answer_from_catalog(view, *other, catalog_query, lookup, limits, out),
            Some(elsewhere) => self.answer_from_other(view, elsewhere, catalog_query, lookup, limits, out),
        }
    }

    /// Records all targets in the trace, because the explained response may come from any of them.
    #[cold]
    fn trace_rules(
        &mut self,
        query: &CatalogLookup,
        rules: Rules,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Progress {
        let (view, mut has_instances) = (query.view, false);
        let (Some(trace), Some(catalog)) = (&mut self.trace, view.catalog) else { return Progress::Written };
        let start = trace.add_rules(catalog, rules.route);
        let mut seen = Vec::new();
        for source @ Source { target, datacenter } in rules.sources(Splits::All).take(TRACED_MAX) {
            let Some(target) = target.filter(|_| !seen.contains(&source)) else { continue };
            seen.push(source);
            let elsewhere = datacenter.map(|name| view.datacenters.get(name));
            if elsewhere.is_none_or(|known| known.is_some()) {
                let elsewhere = elsewhere.flatten().map(|other| &**other);
                elsewhere.inspect(|other| other.queries.add(1));
                let progress = self.answer_from(query, Some(target), elsewhere, limits, out);
                has_instances |= progress.is_deferred() || has_code(out, Rcode::NoError);
            }
            if let Some(trace) = &mut self.trace {
                trace.end_target(start, target, datacenter);
            }
        }
        let Some(mut trace) = self.trace.take() else { return Progress::Written };
        trace.end_rules(start);
        self.answer_from(query, Some(&DnsTarget::default()), None, limits, out);
        self.trace = Some(trace);
        if has_instances {
            Progress::Written
        } else {
            self.fail_over(query, Failover::OfSettings(Some(rules)), false, limits, out)
        }
    }
}
