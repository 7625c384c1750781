//! Turns one packet into one response: rejects invalid queries, then answers from the catalog, from static
//! zones or from reverse zones, or defers the query.

use std::{
    mem,
    net::IpAddr,
    sync::{Arc, LazyLock},
};

use super::{
    AddressKind, AnswerContext, CatalogZones, Client, DatacenterPosition, DeferredQuery, INVALID_TOKEN,
    Lookup, NOT_READY, Name, Outcome, ResponseLimits, Rights, View, WaitsFor, chase::NO_REPLICA,
    from_zone::ZoneQuery, request::RecursionPolicy, reverse::Reverse, service_query::ServiceQuery,
};
use crate::{
    CatalogState, Datacenter, QueryKind, QueryTransport, Settings,
    explain::trace::Trace,
    fast,
    protocol::{
        AA, Answer, Ede, Parsed, QUESTION_AT, Query, Rcode, ResponseWriter,
        message::{class, kind},
        response_writer::{put_header_response, put_refusal},
        wire,
    },
    select::{Rules, recording::Recording},
    stats::{QueryStats, query_log},
    transfer::query::is_wanted,
    zones::Served,
};
use lictor_catalog::{Catalog, Secret};
use lictor_io::telemetry::Counter;

/// Answers queries. Each thread has its own, because it contains a random number generator and reused
/// buffers.
pub struct Responder {
    pub(crate) random: fastrand::Rng,
    pub(crate) zones: CatalogZones,
    writer: fast::Writer,
    /// Name and tag of the queried service, in lower case.
    texts: [String; 2],
    /// Whether responses for services may be written from precomputed tables. Off only in tests that compare
    /// both ways.
    fast: bool,
    pub(crate) forwarding: Forwarding,
    /// Whether a server has found that the queried reverse name exists.
    reverse_exists: bool,
    /// Whether the last queried name exists, if it was a reverse name without a PTR record in the catalog.
    /// `None` for all other names.
    reverse_without_ptr: Option<bool>,
    /// Whether the last response is NXDOMAIN because the catalog does not have the queried name. A service without
    /// healthy instances is not missing.
    pub(crate) name_is_missing: bool,
    /// Whether responses are signed if the zone has keys. Off if the caller signs them.
    pub(crate) signs: bool,
    /// Space in the current response that its signatures need.
    pub(crate) reserved_bytes: usize,
    pub(crate) stats: Arc<QueryStats>,
    /// Whether no other thread writes to `stats`, so that counting is cheaper.
    owns_stats: bool,
    /// Whether responses are logged at debug level. Off for responses that another responder or agent logs.
    logs: bool,
    /// Receives the data of responses that must be explained.
    pub(crate) trace: Option<Box<Trace>>,
    /// Receives all selected instances, for a client that follows the name.
    pub(crate) recording: Option<Box<Recording>>,
    /// Kind of the current query.
    pub(crate) query_kind: QueryKind,
    /// Number of queries of each kind since `record_duration` was called.
    untimed: [u32; QueryKind::ALL.len()],
    /// Number of these queries that were deferred.
    untimed_deferred: u32,
}

/// Which queries are forwarded to a server if this agent cannot answer them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// None, because no server responded. Replicas are used even if they are outdated. Without a replica, the response
    /// is SERVFAIL with this extended error.
    Failed(Ede),
    /// Queries for other datacenters, because this agent is a server. While its catalog lags, also those for its own.
    OtherDatacenters,
    /// All queries for the catalog, because this is a client agent.
    All,
}

const NOT_OURS: Ede = Ede { code: 20, text: "not in a zone of this server, and no recursors are configured" };
const RECURSION_DENIED: Ede = Ede { code: 18, text: "recursion is not allowed for your address" };
const TOO_LONG: Ede = Ede { code: 0, text: "the query is too long to be forwarded" };
/// Used if the agent has no catalog, for names that do not depend on it.
static EMPTY_CATALOG: LazyLock<Catalog> = LazyLock::new(Catalog::default);

impl Responder {
    /// Returns a responder for tests and for queries that are counted elsewhere.
    pub fn new(seed: u64) -> Self {
        let stats = Arc::new(QueryStats::new(QueryTransport::UdpPlain));
        Responder::with(fastrand::Rng::with_seed(seed), stats, true)
    }

    fn with(random: fastrand::Rng, stats: Arc<QueryStats>, owns_stats: bool) -> Self {
        Responder {
            random,
            zones: CatalogZones::default(),
            writer: fast::Writer::default(),
            texts: Default::default(),
            fast: true,
            forwarding: Forwarding::Failed(NOT_READY),
            reverse_exists: false,
            reverse_without_ptr: None,
            name_is_missing: false,
            signs: true,
            reserved_bytes: 0,
            stats,
            owns_stats,
            logs: false,
            trace: None,
            recording: None,
            query_kind: QueryKind::Invalid,
            untimed: Default::default(),
            untimed_deferred: 0,
        }
    }

    /// Returns a responder for a step of a deferred query. Its responses are signed after the last step.
    pub(crate) fn unsigned() -> Self {
        Responder { signs: false, ..Responder::new(fastrand::u64(..)) }
    }

    /// Returns a responder that never uses precomputed tables. Tests compare its responses with those of
    /// others.
    pub fn without_tables(seed: u64) -> Self {
        Responder { fast: false, ..Responder::new(seed) }
    }

    /// Returns a responder that logs its responses and counts them in `stats`. `owns_stats`: no other thread
    /// writes there.
    pub(crate) fn with_stats(stats: Arc<QueryStats>, owns_stats: bool) -> Self {
        Responder { logs: true, ..Responder::with(fastrand::Rng::new(), stats, owns_stats) }
    }

    pub fn with_forwarding(self, forwarding: Forwarding) -> Self {
        Responder { forwarding, ..self }
    }

    /// Sets whether a server has found that the queried reverse name exists.
    pub(crate) fn with_reverse_exists(self, reverse_exists: bool) -> Self {
        Responder { reverse_exists, ..self }
    }

    /// Records in `trace` how the next response is built.
    pub(crate) fn with_trace(self, trace: Trace) -> Self {
        Responder { trace: Some(Box::new(trace)), ..self }
    }

    pub(crate) fn take_trace(&mut self) -> Option<Box<Trace>> {
        self.trace.take()
    }

    /// Returns the kind of the last query.
    pub(crate) fn query_kind(&self) -> QueryKind {
        self.query_kind
    }

    /// Records the time that all queries since the last call have taken together.
    pub(crate) fn record_duration(&mut self, nanos: u64) {
        let (counts, deferred) = (mem::take(&mut self.untimed), mem::take(&mut self.untimed_deferred));
        self.stats.record_duration(&counts, deferred, nanos);
    }

    /// Returns whether the last queried name exists, if it was a reverse name for which the catalog has no
    /// PTR record. Static zones and recursors may have records for it.
    pub(crate) fn reverse_without_ptr(&self) -> Option<bool> {
        self.reverse_without_ptr
    }

    /// Whether the last response came from the catalog's reverse zones.
    pub(crate) fn is_from_reverse_zone(&self) -> bool {
        self.query_kind == QueryKind::Reverse
    }

    /// Writes the response to a packet to `out`, which is cleared first. It stays empty if there is no
    /// response yet.
    pub fn respond(&mut self, view: &View, client: &Client, packet: &[u8], out: &mut Vec<u8>) -> Outcome {
        let view = &view.without_unused_catalog();
        out.clear();
        self.query_kind = QueryKind::Invalid;
        self.reverse_without_ptr = None;
        self.name_is_missing = false;
        let mut qtype = 0;
        match wire::parse(packet) {
            Parsed::Ignored => {
                self.count(|stats| stats.ignored());
                return Outcome::NoResponse;
            }
            Parsed::NotImplemented => put_header_response(out, packet, packet[2] & 0x78, Rcode::NotImp, None),
            Parsed::NoQuestion => put_header_response(out, packet, 0, Rcode::Refused, None),
            Parsed::Malformed(question) => put_header_response(out, packet, 0, Rcode::FormErr, question),
            Parsed::Query(query) => {
                qtype = query.qtype;
                // Only a responder that logs has received the packet from the client itself.
                let is_tsig =
                    view.settings.transfer.is_some() && self.logs && is_wanted(packet, &query, view.settings);
                let waits_for = match &view.settings.dnssec {
                    _ if is_tsig => {
                        self.query_kind = QueryKind::Zone;
                        Some(WaitsFor::Tsig)
                    }
                    Some(keys) if query.concerns_keys() => {
                        self.answer_signed(keys, view, client, &query, out)
                    }
                    _ => self.answer_unsigned(view, client, &query, out),
                };
                match waits_for {
                    None => {}
                    Some(_) if packet.len() > DeferredQuery::PACKET_BYTES_MAX => {
                        let limits = ResponseLimits::new(view.settings, client, &query);
                        put_refusal(out, &query, &limits, Rcode::ServFail, 0, Some(TOO_LONG));
                    }
                    Some(waits_for) => {
                        self.untimed[self.query_kind as usize] += 1;
                        self.untimed_deferred += 1;
                        return Outcome::Deferred(Box::new(DeferredQuery {
                            client: *client,
                            packet: packet.into(),
                            waits_for,
                            kind: self.query_kind,
                            transport: self.stats.transport(),
                        }));
                    }
                }
            }
        }
        self.untimed[self.query_kind as usize] += 1;
        let kind = self.query_kind;
        self.count(|stats| stats.counter(kind, qtype, out));
        self.stats.count_name(kind, out);
        if self.logs && query_log::is_on(&self.stats) {
            query_log::log_response(&self.stats, client.ip, packet, kind, out, None);
        }
        Outcome::Answered
    }

    #[inline]
    fn count<'a>(&'a self, counter: impl FnOnce(&'a QueryStats) -> &'a Counter) {
        let counter = counter(&self.stats);
        if self.owns_stats { counter.add_single_writer(1) } else { counter.add(1) }
    }

    /// Writes the response to a query without signatures, or returns what it has to wait for.
    #[inline]
    pub(crate) fn answer_unsigned(
        &mut self,
        view: &View,
        client: &Client,
        query: &Query,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        self.answer(view, client, query, out).or_else(|| self.fall_back(view.settings, out))
    }

    #[inline]
    pub(crate) fn update_zones(&mut self, settings: &Settings) {
        if !self.zones.match_settings(settings) {
            self.zones = CatalogZones::new(settings);
        }
    }

    /// Returns what the query waits for if `out` has the response for a missing name, and a fallback is configured.
    fn fall_back(&self, settings: &Settings, out: &mut Vec<u8>) -> Option<WaitsFor> {
        (self.name_is_missing && !settings.fallback.is_empty())
            .then(|| WaitsFor::Fallback { otherwise: mem::take(out) })
    }

    /// Writes the response to a query, or returns what it has to wait for.
    fn answer(&mut self, view: &View, client: &Client, query: &Query, out: &mut Vec<u8>) -> Option<WaitsFor> {
        let settings = view.settings;
        self.update_zones(settings);
        let mut limits = ResponseLimits::new(settings, client, query);
        limits.bytes_max -= self.reserved_bytes;
        let refuse = |out: &mut Vec<u8>, rcode, flags, ede| {
            put_refusal(out, query, &limits, rcode, flags, ede);
            None
        };
        if query.edns.is_some_and(|edns| edns.version != 0) {
            return refuse(out, Rcode::BadVers, 0, None);
        }
        let name = Name::new(query.name);
        let is_ours =
            |depth: &usize| !limits.is_for_parent(query) || settings.authority.zone_depth(&name, *depth) > 0;
        let Some(depth) = self.zones.split(&name).filter(is_ours) else {
            return self.answer_outside(view, query, &name, &limits, out);
        };
        self.query_kind = QueryKind::Other;
        if !matches!(query.qclass, class::IN | class::ANY) {
            return refuse(out, Rcode::Refused, 0, None);
        }
        if kind::TRANSFERS.contains(&query.qtype) {
            return refuse(out, Rcode::NotImp, AA, None);
        }
        let catalog_query = CatalogQuery { query, name: &name, depth, source: source(client, query) };
        let lookup = self.zones.own.parse(&name, depth);
        if lookup == Lookup::Unknown
            && let Some(position) = DatacenterPosition::find(&name, depth)
        {
            return self.answer_for_datacenter(view, position, &catalog_query, &mut limits, out);
        }
        if let (Some(target), Lookup::Service { .. }) = (view.target, &lookup) {
            let query = CatalogLookup { view, other: None, catalog_query: &catalog_query, lookup: &lookup };
            return self.answer_forwarded_target(&query, target, &mut limits, out);
        }
        self.answer_from_catalog(view, None, &catalog_query, &lookup, &mut limits, out)
    }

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
    ) -> Option<WaitsFor> {
        let CatalogQuery { name, depth, .. } = *catalog_query;
        if view.former.is_some()
            && let Some((view, prepared_query)) = view.for_former_name(name, lookup)
        {
            let view = &View { prepared_query: prepared_query.as_deref(), ..view };
            return self.answer_from_catalog(view, other, catalog_query, lookup, limits, out);
        }
        self.query_kind = query_kind(lookup);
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
            if let Some(rules) = Rules::find(catalog, datacenter, (name, depth), lookup) {
                return self.answer_by_rules(request, rules, limits, out);
            }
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
    ) -> Option<WaitsFor> {
        let CatalogLookup { view, other, catalog_query, lookup } = *request;
        let (query, zone_at) = (catalog_query.query, catalog_query.zone_at());
        let answers_max = request.answers_max(limits);
        let (forwards, ede) = request.forwards(self.forwarding);
        let forwarded = || {
            // Client agents forward all queries to the servers of their own datacenter.
            let other = other.filter(|_| self.forwarding == Forwarding::OtherDatacenters);
            let datacenter = other.map(|other| other.name().into());
            Some(WaitsFor::Catalog { datacenter, zone_at, answers_max })
        };
        let Some(catalog) = view.catalog else {
            if forwards {
                return forwarded();
            }
            if view.state == CatalogState::Incomplete {
                return Some(WaitsFor::CompleteCatalog { has_alternative: false });
            }
            put_refusal(out, query, limits, Rcode::ServFail, AA, Some(ede));
            return None;
        };
        let mut context = request.context(catalog, &self.zones, self.forwarding, limits);
        // A gRPC client would give an instance with two SRV records twice its share.
        context.has_second_targets = self.recording.is_none();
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
                return None;
            }
            if let Some(prepared) = &prepared {
                if forwards && request.needs_server(prepared, &context) {
                    return forwarded();
                }
                let is_server = self.forwarding == Forwarding::OtherDatacenters;
                if is_server && other.is_none() && request.needs_token(prepared) {
                    return Some(WaitsFor::QueryToken(Secret(prepared.token.clone())));
                }
            }
        }
        let service_query =
            ServiceQuery { context: &context, query, limits, zone_at, stale: view.is_stale() };
        let service = context.find_service(lookup, &mut self.texts).filter(|_| self.fast);
        let found = (service, prepared.as_deref().filter(|_| self.fast));
        let (texts, writer, random) = (&self.texts, &mut self.writer, &mut self.random);
        let mut answer = service_query.write_or_answer(lookup, found, texts, writer, random, out)?;
        self.name_is_missing = answer.rcode == Some(Rcode::NxDomain) && !context.has(lookup, &answer);
        context.resolve_own_hosts(&mut answer, &mut self.random);
        if forwards && other.is_none() && answer.ede == Some(NO_REPLICA) {
            return forwarded();
        }
        let is_missing = answer.rcode == Some(Rcode::NxDomain) && lookup.is_in_catalog();
        if is_missing && view.state == CatalogState::Incomplete {
            return Some(WaitsFor::CompleteCatalog { has_alternative: false });
        }
        if let Some(recording) = &mut self.recording {
            recording.add_answer(&answer);
        }
        if let Some(hosts) = request.write_answer(answer, answers_max, limits, out) {
            return Some(hosts);
        }
        if !is_missing || other.is_some() {
            return None;
        }
        let failover = context.failover(view, catalog_query.depth, lookup)?;
        self.fail_over(view, failover, catalog_query, lookup, limits, out)
    }

    /// Answers a query for a name outside the catalog's zones. PTR records of registered addresses come
    /// first, then static zones, then reverse zones. Queries for all other names go to the recursors.
    fn answer_outside(
        &mut self,
        view: &View,
        query: &Query,
        name: &Name,
        limits: &ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let settings = view.settings;
        let forwards = self.forwarding == Forwarding::All
            || (self.forwarding == Forwarding::OtherDatacenters && view.state == CatalogState::Forwarded);
        self.query_kind = QueryKind::Outside;
        let is_in = matches!(query.qclass, class::IN | class::ANY);
        let is_apex = |zone: &Served| zone.as_ref().is_some_and(|zone| zone.depth_of(name) == 0);
        let served = view.zones.find(name, query.qtype).filter(|zone| {
            is_in && self.zones.split(name).is_none() && !(limits.is_for_parent(query) && is_apex(zone))
        });
        let reverse = Reverse::parse(name, &settings.reverse).filter(|_| is_in);
        let former = view.former.and_then(|_| view.for_former_address(reverse?.address()?));
        let view = former.as_ref().unwrap_or(view);
        // All other reverse names go to the recursors, whatever the catalog contains.
        let needs_catalog =
            reverse.is_some_and(|reverse| reverse.is_address() || reverse.zone.is_some() || served.is_some());
        let is_incomplete = needs_catalog && view.state == CatalogState::Incomplete;
        let has_alternative = served.is_some() || reverse.is_some_and(|reverse| reverse.zone.is_none());
        if needs_catalog && view.catalog.is_none() {
            self.query_kind = QueryKind::Reverse;
            if forwards {
                return Some(WaitsFor::ReverseName);
            }
            if is_incomplete {
                return Some(WaitsFor::CompleteCatalog { has_alternative });
            }
            put_refusal(out, query, limits, Rcode::ServFail, 0, Some(NOT_READY));
            return None;
        }
        let catalog = view.catalog.or_else(|| forwards.then_some(&*EMPTY_CATALOG));
        let context = catalog
            .map(|catalog| plain_context(view, (catalog, forwards), &self.zones, (query, name), limits));
        let known = reverse.as_ref().zip(context.as_ref());
        let ptr = known.and_then(|(reverse, context)| context.ptr(reverse));
        let exists =
            self.reverse_exists || known.is_some_and(|(reverse, context)| context.reverse_exists(reverse));
        if is_incomplete && !forwards && ptr.is_none() && !exists {
            self.query_kind = QueryKind::Reverse;
            return Some(WaitsFor::CompleteCatalog { has_alternative });
        }
        self.reverse_without_ptr = (reverse.is_some() && ptr.is_none()).then_some(exists);
        if let (Some(zone), None) = (served, &ptr) {
            self.query_kind = QueryKind::StaticZone;
            let zone_query = ZoneQuery { view, query, name, limits, context, exists };
            return zone_query.write_response(zone.as_deref(), &mut self.random, out);
        }
        // The name of a registered address outside the configured networks is a zone of its own.
        let zone = reverse
            .and_then(|reverse| reverse.zone.or((exists && reverse.is_address()).then_some(0)))
            .filter(|label| *label > 0 || !limits.is_for_parent(query));
        let Some((label, context)) = zone.zip(context) else {
            let waits_for = forward_or_refuse(settings, query, limits, out);
            if waits_for.is_some() {
                self.query_kind = QueryKind::Recursion;
            }
            return waits_for;
        };
        self.query_kind = QueryKind::Reverse;
        if kind::TRANSFERS.contains(&query.qtype) {
            put_refusal(out, query, limits, Rcode::NotImp, AA, None);
            return None;
        }
        let mut answer = ptr.unwrap_or_else(|| context.reverse_zone_answer(label == 0, exists));
        view.mark_stale(&mut answer);
        let zone_at = QUESTION_AT + name.offset(label);
        ResponseWriter { query, settings, limits, zone_at, answer: &answer }.write(out);
        None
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
    fn answers_max(&self, limits: &ResponseLimits) -> usize {
        let is_for_addresses = || matches!(self.catalog_query.query.qtype, kind::A | kind::AAAA | kind::ANY);
        match self.view.settings.a_record_limit {
            limit @ 1.. if self.lookup.is_of_service() && is_for_addresses() => limits.answers_max.min(limit),
            _ => limits.answers_max,
        }
    }

    /// Returns the data from which the response is built.
    #[inline]
    fn context(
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
    /// and older ones send no network coordinates.
    fn needs_server(&self, prepared: &lictor_catalog::Query, context: &AnswerContext) -> bool {
        let is_by_distance = !prepared.service.near.is_empty() && self.view.prepared_query.is_none();
        let lacks_coordinates = is_by_distance && !context.knows_distances(prepared);
        self.view.state == CatalogState::Current && (self.needs_token(prepared) || lacks_coordinates)
    }

    /// Writes the response with this answer, unless the recursors must first resolve host names in it.
    #[inline]
    fn write_answer(
        &self,
        mut answer: Answer,
        answers_max: usize,
        limits: &mut ResponseLimits,
        out: &mut Vec<u8>,
    ) -> Option<WaitsFor> {
        let (query, zone_at) = (self.catalog_query.query, self.catalog_query.zone_at());
        self.view.mark_stale(&mut answer);
        answer.truncate(answers_max, |_| true);
        let for_subnet = matches!(self.lookup, Lookup::Query(_)) && answer.rcode.is_none();
        if limits.recursion == RecursionPolicy::Allowed && !answer.unresolved.is_empty() {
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
fn plain_context<'a>(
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
        failed_hosts: view.failed_hosts.filter(|_| view.is_stale()),
        rights: view.rights,
        source: None,
        zone_bytes: query.name.len(),
        items_max: limits.items_max(),
    }
}

fn query_kind(lookup: &Lookup) -> QueryKind {
    match lookup {
        Lookup::Service { .. } | Lookup::Connect(_) | Lookup::Virtual(_) => QueryKind::Service,
        Lookup::Query(_) => QueryKind::Query,
        Lookup::Node(_) => QueryKind::Node,
        Lookup::Address(_) => QueryKind::Address,
        Lookup::Apex | Lookup::NameServer => QueryKind::Zone,
        Lookup::Parent | Lookup::Unknown | Lookup::UnknownDatacenter => QueryKind::Other,
    }
}

/// Returns the address for which the nearest instances are chosen: the client subnet of the query (RFC 7871),
/// or the client.
fn source(client: &Client, query: &Query) -> Option<IpAddr> {
    let subnet = query.edns.and_then(|edns| edns.subnet);
    subnet.and_then(|subnet| subnet.ip()).or(Some(client.ip.to_canonical()))
}

/// Defers a query for a name outside our zones if the client may use recursion. Otherwise writes a REFUSED
/// response.
fn forward_or_refuse(
    settings: &Settings,
    query: &Query,
    limits: &ResponseLimits,
    out: &mut Vec<u8>,
) -> Option<WaitsFor> {
    let ede = match limits.recursion {
        RecursionPolicy::Allowed if settings.recursion.recursors_for(query.name).is_empty() => Some(NOT_OURS),
        RecursionPolicy::Allowed if query.is_whole() && !kind::NEVER_FORWARDED.contains(&query.qtype) => {
            return Some(WaitsFor::Recursors);
        }
        RecursionPolicy::Allowed => None,
        RecursionPolicy::Denied => Some(RECURSION_DENIED),
        RecursionPolicy::NoRecursors => Some(NOT_OURS),
    };
    put_refusal(out, query, limits, Rcode::Refused, 0, ede);
    None
}
