//! Turns one packet into one response: rejects invalid queries, passes the others to `from_catalog` or `outside`, and
//! counts the responses.

use std::{mem, net::IpAddr, sync::Arc};

use super::{
    Attempt, CatalogLookup, CatalogQuery, CatalogZones, Client, DatacenterPosition, DeferredQuery, Lookup,
    NOT_READY, Name, Outcome, Progress, Report, ResponseLimits, View, WaitsFor,
};
use crate::{
    QueryKind, QueryTransport, Settings,
    explain::trace::Trace,
    fast,
    protocol::{
        AA, Ede, Parsed, Query, Rcode,
        message::{class, kind},
        response_writer::{put_header_response, put_refusal},
        wire,
    },
    select::{
        part::{Gathered, Part},
        recording::Recording,
    },
    spread,
    stats::{QueryStats, query_log},
    transfer::query::is_wanted,
};
use lictor_catalog::FailedHosts;
use lictor_io::telemetry::Counter;

/// Answers queries. Each thread has its own, because it contains a random number generator and reused
/// buffers.
pub struct Responder {
    pub(crate) random: fastrand::Rng,
    pub(crate) zones: CatalogZones,
    pub(super) writer: fast::Writer,
    /// Name and tag of the queried service, in lower case.
    pub(crate) texts: [String; 2],
    /// Whether responses for services may be written from precomputed tables. Off only in tests that compare
    /// both ways.
    pub(super) fast: bool,
    pub(crate) forwarding: Forwarding,
    /// Whether the last resort may answer. It is off while the failover is tried first.
    pub(crate) has_last_resort: bool,
    /// The port at which the queries arrive. 0 unless they come from a listener.
    port: u16,
    /// Whether a server has found that the queried reverse name exists.
    pub(super) reverse_exists: bool,
    /// Whether the queries are for the targets of aliases. Unlike those of clients, they may go to a `HostStub` recursor.
    pub(crate) is_for_alias: bool,
    /// Whether responses are signed if the zone has keys. Off if the caller signs them.
    pub(crate) signs: bool,
    /// Space in the current response that its signatures need.
    pub(crate) reserved_bytes: usize,
    pub(crate) stats: Arc<QueryStats>,
    /// Whether no other thread writes to `stats`, so that counting is cheaper.
    owns_stats: bool,
    /// Whether responses are logged at debug level. Off for responses that another responder or agent logs.
    logs: bool,
    /// Whether the queries count as uses of their services. Off for explanations, and for queries that another agent has received.
    pub(crate) notes_uses: bool,
    /// Receives the data of responses that must be explained.
    pub(crate) trace: Option<Box<Trace>>,
    /// Receives all selected instances, for a client that follows the name.
    pub(crate) recording: Option<Box<Recording>>,
    /// What other datacenters have sent for the next query.
    pub(crate) gathered: Gathered,
    /// The result of a query whose settings ask for a part.
    pub(crate) part: Option<Box<Part>>,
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

const TOO_LONG: Ede = Ede { code: 0, text: "the query is too long to be forwarded" };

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
            has_last_resort: true,
            port: 0,
            reverse_exists: false,
            is_for_alias: false,
            signs: true,
            reserved_bytes: 0,
            stats,
            owns_stats,
            logs: false,
            notes_uses: false,
            trace: None,
            recording: None,
            gathered: Gathered::default(),
            part: None,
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
        Responder { logs: true, notes_uses: true, ..Responder::with(fastrand::Rng::new(), stats, owns_stats) }
    }

    pub fn with_forwarding(self, forwarding: Forwarding) -> Self {
        Responder { forwarding, ..self }
    }

    pub(crate) fn at_port(self, port: u16) -> Self {
        Responder { port, ..self }
    }

    /// Sets whether a server has found that the queried reverse name exists.
    pub(crate) fn with_reverse_exists(self, reverse_exists: bool) -> Self {
        Responder { reverse_exists, ..self }
    }

    /// Records in `trace` how the next response is built.
    pub(crate) fn with_trace(self, trace: Trace) -> Self {
        Responder { trace: Some(Box::new(trace)), ..self }
    }

    pub(crate) fn with_gathered(self, gathered: Gathered) -> Self {
        Responder { gathered, ..self }
    }

    pub(crate) fn take_trace(&mut self) -> Option<Box<Trace>> {
        self.trace.take()
    }

    /// Records the time that all queries since the last call have taken together.
    pub(crate) fn record_duration(&mut self, nanos: u64) {
        let (counts, deferred) = (mem::take(&mut self.untimed), mem::take(&mut self.untimed_deferred));
        self.stats.record_duration(&counts, deferred, nanos);
    }

    /// Writes the response to a packet to `out`, which is cleared first. It stays empty if there is no
    /// response yet.
    #[inline]
    pub fn respond(&mut self, view: &View, client: &Client, packet: &[u8], out: &mut Vec<u8>) -> Outcome {
        self.respond_with_report(view, client, packet, out).outcome
    }

    /// Works like [`Responder::respond`], and also returns what is known about the query.
    pub(crate) fn respond_with_report(
        &mut self,
        view: &View,
        client: &Client,
        packet: &[u8],
        out: &mut Vec<u8>,
    ) -> Report {
        let view = &view.without_unused_catalog();
        out.clear();
        let mut report = Report {
            outcome: Outcome::Answered,
            kind: QueryKind::Invalid,
            name_is_missing: false,
            reverse_without_ptr: None,
        };
        let mut qtype = 0;
        match wire::parse(packet) {
            Parsed::Ignored => {
                self.count(|stats| stats.ignored());
                return Report { outcome: Outcome::NoResponse, ..report };
            }
            Parsed::NotImplemented => put_header_response(out, packet, packet[2] & 0x78, Rcode::NotImp, None),
            Parsed::NoQuestion => put_header_response(out, packet, 0, Rcode::Refused, None),
            Parsed::Malformed(question) => put_header_response(out, packet, 0, Rcode::FormErr, question),
            Parsed::Query(query) => {
                qtype = query.qtype;
                // Only a responder that logs has received the packet from the client itself.
                let is_tsig =
                    view.settings.transfer.is_some() && self.logs && is_wanted(packet, &query, view.settings);
                let attempt = match &view.settings.dnssec {
                    _ if is_tsig => Attempt::new(QueryKind::Zone, Progress::Deferred(WaitsFor::Tsig)),
                    Some(keys) if query.concerns_keys() => {
                        self.answer_signed(keys, view, client, &query, out)
                    }
                    _ => self.answer_unsigned(view, client, &query, out),
                };
                report.kind = attempt.kind;
                report.reverse_without_ptr = attempt.reverse_without_ptr;
                let is_of_host = view.settings.host.is_own_resolver(client.ip, self.port);
                let is_use = self.notes_uses && attempt.kind.is_of_service();
                match attempt.progress {
                    Progress::Written if is_of_host => spread::apply(view, &self.zones, out),
                    Progress::Written => {}
                    Progress::NameIsMissing => report.name_is_missing = true,
                    Progress::Deferred(_) if packet.len() > DeferredQuery::PACKET_BYTES_MAX => {
                        let limits = ResponseLimits::new(view.settings, client, &query);
                        put_refusal(out, &query, &limits, Rcode::ServFail, 0, Some(TOO_LONG));
                    }
                    Progress::Deferred(waits_for) => {
                        self.untimed[report.kind as usize] += 1;
                        self.untimed_deferred += 1;
                        let deferred = Box::new(DeferredQuery {
                            client: *client,
                            packet: packet.into(),
                            waits_for,
                            kind: report.kind,
                            transport: self.stats.transport(),
                            joins_families: false,
                            is_of_host,
                            // The kind of a name in an unknown datacenter is known only to a server.
                            is_use: is_use || self.notes_uses && report.kind == QueryKind::Other,
                            is_counted: true,
                        });
                        return Report { outcome: Outcome::Deferred(deferred), ..report };
                    }
                }
                if is_use && let Some(lookups) = &self.stats.lookups {
                    lookups.note_response(query.name, qtype, out);
                }
            }
        }
        let kind = report.kind;
        self.untimed[kind as usize] += 1;
        self.count(|stats| stats.counter(kind, qtype, out));
        self.stats.count_name(kind, out);
        if self.logs && query_log::is_on(&self.stats) {
            query_log::log_response(&self.stats, client.ip, packet, kind, out, None);
        }
        report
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
    ) -> Attempt {
        let mut attempt = self.answer(view, client, query, out);
        if attempt.progress.name_is_missing() && !view.settings.fallback.is_empty() {
            attempt.progress = Progress::Deferred(WaitsFor::Fallback { otherwise: mem::take(out) });
        }
        attempt
    }

    #[inline]
    pub(crate) fn update_zones(&mut self, settings: &Settings) {
        if !self.zones.match_settings(settings) {
            self.zones = CatalogZones::new(settings);
        }
    }

    /// Writes the response to a query, or returns what it has to wait for.
    fn answer(&mut self, view: &View, client: &Client, query: &Query, out: &mut Vec<u8>) -> Attempt {
        let settings = view.settings;
        self.update_zones(settings);
        let mut limits = ResponseLimits::new(settings, client, query);
        limits.bytes_max -= self.reserved_bytes;
        let refuse = |out: &mut Vec<u8>, kind, rcode, flags| {
            put_refusal(out, query, &limits, rcode, flags, None);
            Attempt::new(kind, Progress::Written)
        };
        if query.edns.is_some_and(|edns| edns.version != 0) {
            return refuse(out, QueryKind::Invalid, Rcode::BadVers, 0);
        }
        let name = Name::new(query.name);
        let is_ours =
            |depth: &usize| !limits.is_for_parent(query) || settings.authority.zone_depth(&name, *depth) > 0;
        let Some(depth) = self.zones.split(&name).filter(is_ours) else {
            return self.answer_outside(view, query, &name, &limits, out);
        };
        if !matches!(query.qclass, class::IN | class::ANY) {
            return refuse(out, QueryKind::Other, Rcode::Refused, 0);
        }
        if kind::TRANSFERS.contains(&query.qtype) {
            return refuse(out, QueryKind::Other, Rcode::NotImp, AA);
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
            return Attempt::of_lookup(
                &lookup,
                self.answer_forwarded_target(&query, target, &mut limits, out),
            );
        }
        if view.evidence().is_some_and(FailedHosts::sees_majority)
            && matches!(lookup, Lookup::Service { .. } | Lookup::Query(_))
        {
            let query = CatalogLookup { view, other: None, catalog_query: &catalog_query, lookup: &lookup };
            return Attempt::of_lookup(&lookup, self.answer_with_failover_first(&query, &mut limits, out));
        }
        Attempt::of_lookup(
            &lookup,
            self.answer_from_catalog(view, None, &catalog_query, &lookup, &mut limits, out),
        )
    }
}

/// Returns the address for which the nearest instances are chosen: the client subnet of the query (RFC 7871),
/// or the client.
fn source(client: &Client, query: &Query) -> Option<IpAddr> {
    let subnet = query.edns.and_then(|edns| edns.subnet);
    subnet.and_then(|subnet| subnet.ip()).or(Some(client.ip.to_canonical()))
}
