//! Counts queries by kind, record type, response code and transport, and measures how long their responses
//! take.
//!
//! Each UDP thread has its own counters, so that counting costs one addition without contention. Readers add
//! them up. The clock is read twice for a batch of queries, which share the time.

use std::{
    array,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use super::{
    history::{History, Report},
    latest::Latest,
    lookups::Lookups,
};
use crate::protocol::{Rcode, message::kind};
use lictor_io::{
    clock,
    mutex::lock,
    telemetry::{Counter, Histogram, HistogramValue, Metric, ReadSummary, Summary, SummaryValue, nanos},
};

/// What the name of a query refers to, or why it was not looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKind {
    Service,
    /// A prepared query.
    Query,
    Node,
    /// A name that contains an address, such as `0a090005.addr.consul`.
    Address,
    /// The apex of the catalog's domain, or its name server.
    Zone,
    /// Any other name in the catalog's domains.
    Other,
    /// A reverse name that the catalog answers.
    Reverse,
    StaticZone,
    /// A name that recursors resolve.
    Recursion,
    /// A name outside all zones, whose query was refused.
    Outside,
    /// A malformed query.
    Invalid,
}

/// The code that received a query and sent its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryTransport {
    /// UDP, in batches.
    UdpBatch,
    /// UDP, packet by packet.
    UdpPlain,
    Tcp,
    /// DNS over TLS.
    Tls,
    /// DNS over HTTPS.
    Https,
}

impl QueryKind {
    pub const ALL: [QueryKind; 11] = [
        QueryKind::Service,
        QueryKind::Query,
        QueryKind::Node,
        QueryKind::Address,
        QueryKind::Zone,
        QueryKind::Other,
        QueryKind::Reverse,
        QueryKind::StaticZone,
        QueryKind::Recursion,
        QueryKind::Outside,
        QueryKind::Invalid,
    ];

    /// Returns the value of the metric label `form`.
    pub fn label(self) -> &'static str {
        match self {
            QueryKind::Service => "service",
            QueryKind::Query => "query",
            QueryKind::Node => "node",
            QueryKind::Address => "addr",
            QueryKind::Zone => "zone",
            QueryKind::Other => "other",
            QueryKind::Reverse => "ptr",
            QueryKind::StaticZone => "static",
            QueryKind::Recursion => "recursion",
            QueryKind::Outside => "outside",
            QueryKind::Invalid => "invalid",
        }
    }

    /// Returns whether the name may lead to the instances of a service.
    #[inline]
    pub(crate) fn is_of_service(self) -> bool {
        matches!(self, QueryKind::Service | QueryKind::Query)
    }

    /// Returns whether the name is in one of the catalog's domains.
    pub fn is_of_domain(self) -> bool {
        matches!(
            self,
            QueryKind::Service
                | QueryKind::Query
                | QueryKind::Node
                | QueryKind::Address
                | QueryKind::Zone
                | QueryKind::Other
        )
    }
}

impl QueryTransport {
    pub const ALL: [QueryTransport; 5] = [
        QueryTransport::UdpBatch,
        QueryTransport::UdpPlain,
        QueryTransport::Tcp,
        QueryTransport::Tls,
        QueryTransport::Https,
    ];

    /// Returns the value of the metric label `transport`.
    pub fn label(self) -> &'static str {
        match self {
            QueryTransport::UdpBatch => "udp_batch",
            QueryTransport::UdpPlain => "udp_plain",
            QueryTransport::Tcp => "tcp",
            QueryTransport::Tls => "tls",
            QueryTransport::Https => "https",
        }
    }
}

/// Record types that are counted separately. The last entry is for all other types.
const TYPES: [&str; 14] =
    ["A", "NS", "CNAME", "SOA", "PTR", "MX", "TXT", "AAAA", "SRV", "DS", "SVCB", "HTTPS", "ANY", "other"];

/// Returns the index of a record type in `TYPES`.
fn type_index(qtype: u16) -> usize {
    match qtype {
        kind::A => 0,
        kind::NS => 1,
        kind::CNAME => 2,
        kind::SOA => 3,
        kind::PTR => 4,
        kind::MX => 5,
        kind::TXT => 6,
        kind::AAAA => 7,
        kind::SRV => 8,
        kind::DS => 9,
        64 => 10,
        65 => 11,
        kind::ANY => 12,
        _ => 13,
    }
}

/// Response codes. The first seven are at the index that is their number.
const CODES: [&str; 9] =
    ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "YXDOMAIN", "BADVERS", "other"];

/// Returns the index of a response's code in `CODES`.
fn code_index(kind: QueryKind, response: &[u8]) -> usize {
    match response.get(3).map_or(0, |flags| usize::from(flags & 0xf)) {
        // The header of a BADVERS response has code 0. It is the only such response to an invalid query.
        0 if kind == QueryKind::Invalid => 7,
        code if code <= Rcode::YxDomain as usize => code,
        _ => 8,
    }
}

/// Returns the name of a record type, such as `SRV` or `TYPE99` (RFC 3597).
pub fn type_name(qtype: u16) -> String {
    match TYPES[type_index(qtype)] {
        "other" => format!("TYPE{qtype}"),
        name => name.into(),
    }
}

/// Returns the name of the response code in a complete response.
pub fn code_name(kind: QueryKind, response: &[u8]) -> &'static str {
    CODES[code_index(kind, response)]
}

const COUNTERS: usize = QueryKind::ALL.len() * TYPES.len() * CODES.len();

/// Counters of one UDP thread, or of all TCP connections.
pub struct QueryStats {
    transport: QueryTransport,
    counters: Box<[Counter; COUNTERS]>,
    /// Packets that get no response.
    ignored: Counter,
    /// Signatures that were not cached.
    signatures: Counter,
    /// Responses that were truncated or delayed, because the budget for new signatures was spent.
    signing_limited: Counter,
    /// Time that responses took, in nanoseconds, for each kind of query.
    durations: [Summary; QueryKind::ALL.len()],
    /// Time from receiving queries until their responses were ready, without deferred queries.
    response_times: Histogram,
    /// Receives the queried names. `None` if these counters are not part of the totals.
    history: Option<Arc<History<{ CODES.len() }>>>,
    /// Receives the queries. `None` if these counters are not part of the totals.
    latest: Option<Arc<Latest>>,
    /// Receives the names of services. `None` if these counters are not part of the totals.
    pub(crate) lookups: Option<Arc<Lookups>>,
}

impl QueryStats {
    pub fn new(transport: QueryTransport) -> Self {
        QueryStats {
            transport,
            counters: Box::new(array::from_fn(|_| Counter::default())),
            ignored: Counter::default(),
            signatures: Counter::default(),
            signing_limited: Counter::default(),
            durations: Default::default(),
            response_times: Histogram::default(),
            history: None,
            latest: None,
            lookups: None,
        }
    }

    pub fn transport(&self) -> QueryTransport {
        self.transport
    }

    /// Returns the counter for a query and its response.
    #[inline]
    pub fn counter(&self, kind: QueryKind, qtype: u16, response: &[u8]) -> &Counter {
        let at = (kind as usize * TYPES.len() + type_index(qtype)) * CODES.len() + code_index(kind, response);
        &self.counters[at]
    }

    /// Adds the name of a query to the history.
    #[inline]
    pub fn count_name(&self, kind: QueryKind, response: &[u8]) {
        if let Some(history) = self.history.as_ref().filter(|_| kind != QueryKind::Invalid) {
            history.count_name(response);
        }
    }

    /// Returns the list of the latest queries while it records them.
    #[inline]
    pub(crate) fn latest_if_on(&self) -> Option<&Latest> {
        self.latest.as_deref().filter(|latest| latest.is_on())
    }

    pub fn ignored(&self) -> &Counter {
        &self.ignored
    }

    /// Counts the new signatures of a response. `None` means that the budget allowed none.
    pub fn count_signing(&self, created: Option<u32>) {
        match created {
            Some(0) => {}
            Some(created) => self.signatures.add(created.into()),
            None => self.signing_limited.add(1),
        }
    }

    /// Records the time that a batch of queries took. `counts` has the number of queries of each kind, including
    /// `deferred` ones.
    pub fn record_duration(&self, counts: &[u32; QueryKind::ALL.len()], deferred: u32, nanos: u64) {
        let total: u64 = counts.iter().map(|count| u64::from(*count)).sum();
        // The responses of a batch are sent together, so each client waits for the whole batch.
        self.response_times.record_many(total.saturating_sub(deferred.into()), nanos);
        for (summary, count) in self.durations.iter().zip(counts).filter(|(_, count)| **count > 0) {
            let count = u64::from(*count);
            let part = u128::from(nanos) * u128::from(count) / u128::from(total);
            summary.record_many(count, u64::try_from(part).unwrap_or(u64::MAX));
        }
    }
}

/// Measures how long a batch of queries takes.
#[derive(Clone, Copy)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    pub fn start() -> Self {
        Stopwatch(clock::now())
    }

    pub fn nanos(&self) -> u64 {
        nanos(clock::now().saturating_duration_since(self.0))
    }
}

/// Counters of an agent's DNS server.
#[derive(Default)]
pub struct Counters {
    all_stats: Mutex<Vec<Arc<QueryStats>>>,
    history: Arc<History<{ CODES.len() }>>,
    pub(crate) latest: Arc<Latest>,
    lookups: Arc<Lookups>,
    /// Queries for recursors that were answered from the cache.
    pub cache_hits: Counter,
    /// Queries for recursors that were not in the cache.
    pub cache_misses: Counter,
    /// Queries that got SERVFAIL because too many others were waiting for recursors or servers.
    pub shed: Counter,
    pub(crate) deferred_started: Counter,
    pub(crate) deferred_ended: Counter,
    /// Time from receiving a deferred query until its response was ready.
    pub(crate) deferred_times: Histogram,
    /// TCP connections that were closed at once because of a connection limit.
    pub turned_away: Counter,
}

/// Number of queries with the same properties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryCount {
    pub kind: QueryKind,
    pub record_type: &'static str,
    pub rcode: &'static str,
    pub transport: QueryTransport,
    pub count: u64,
}

impl Counters {
    /// Returns all metrics of DNS. `node` is the name of this agent's node.
    pub fn metrics(&self, node: &str, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = vec![
            Metric::time(
                "consul.dns.domain_query",
                "Duration of DNS queries for names in the catalog, in ms.",
                self.durations(QueryKind::is_of_domain, read),
            )
            .with("node", node),
            Metric::time(
                "consul.dns.ptr_query",
                "Duration of reverse DNS queries (PTR), in ms.",
                self.durations(|kind| kind == QueryKind::Reverse, read),
            )
            .with("node", node),
            Metric::count(
                "lictor.dns.silent",
                "Packets that are not DNS queries and get no response.",
                self.ignored_packets(),
            ),
            Metric::count(
                "lictor.dns.turned_away",
                "TCP connections that were rejected because of a limit.",
                self.turned_away.get(),
            ),
            Metric::count(
                "lictor.dns.recursion_hits",
                "Queries answered from the cache of recursors' responses.",
                self.cache_hits.get(),
            ),
            Metric::count(
                "lictor.dns.recursion_misses",
                "Queries forwarded to recursors.",
                self.cache_misses.get(),
            ),
            Metric::gauge(
                "lictor.dns.recursion_waiting",
                "Queries that wait for a recursor or another agent.",
                self.waiting() as f64,
            ),
            Metric::count(
                "lictor.dns.shed",
                "Queries refused because too many were waiting.",
                self.shed.get(),
            ),
            Metric::count(
                "lictor.dns.signatures",
                "DNSSEC signatures that were created, because they were not cached.",
                self.all_stats().iter().map(|stats| stats.signatures.get()).sum(),
            ),
            Metric::count(
                "lictor.dns.signing_limited",
                "Responses that were truncated or delayed, because new signatures took too much time.",
                self.all_stats().iter().map(|stats| stats.signing_limited.get()).sum(),
            ),
        ];
        let own =
            self.all_stats().iter().map(|stats| stats.response_times.read()).reduce(HistogramValue::and);
        for (source, times) in [("agent", own.unwrap_or_default()), ("forwarded", self.deferred_times.read())]
        {
            let help =
                "Time to answer a DNS query: from the data of this agent, or with recursors or servers.";
            let metric = Metric::histogram("lictor.dns.duration_seconds", help, times);
            metrics.push(metric.with("source", source));
        }
        for QueryCount { kind, record_type, rcode, transport, count } in self.query_counts() {
            let metric = Metric::count("lictor.dns.queries", "DNS queries that were answered.", count);
            let metric = metric.with("form", kind.label()).with("type", record_type);
            metrics.push(metric.with("rcode", rcode).with("transport", transport.label()));
        }
        metrics
    }

    /// Returns new counters, which are included in the totals from now on.
    pub(crate) fn add_stats(&self, transport: QueryTransport) -> Arc<QueryStats> {
        let (history, latest) = (Some(self.history.clone()), Some(self.latest.clone()));
        let lookups = Some(self.lookups.clone());
        let stats = Arc::new(QueryStats { history, latest, lookups, ..QueryStats::new(transport) });
        lock(&self.all_stats).push(stats.clone());
        stats
    }

    pub fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    fn all_stats(&self) -> Vec<Arc<QueryStats>> {
        lock(&self.all_stats).clone()
    }

    /// Returns the number of queries for each combination of properties that has occurred.
    pub fn query_counts(&self) -> Vec<QueryCount> {
        let (all_stats, mut counts) = (self.all_stats(), Vec::new());
        for transport in QueryTransport::ALL {
            let stats: Vec<_> = all_stats.iter().filter(|stats| stats.transport == transport).collect();
            for at in 0..COUNTERS {
                let count = stats.iter().map(|stats| stats.counters[at].get()).sum();
                if count > 0 {
                    let (rest, rcode) = (at / CODES.len(), CODES[at % CODES.len()]);
                    let (kind, record_type) = (QueryKind::ALL[rest / TYPES.len()], TYPES[rest % TYPES.len()]);
                    counts.push(QueryCount { kind, record_type, rcode, transport, count });
                }
            }
        }
        counts
    }

    /// Ends the intervals of the history that have passed. `now` is the time since 1970.
    pub(crate) fn advance_history(&self, now: Duration) {
        self.history.advance(now, self.totals_by_code());
    }

    /// Returns the queries of the last hour. `now` is the time since 1970.
    pub(crate) fn history(&self, now: Duration) -> Report {
        self.advance_history(now);
        self.history.report(self.totals_by_code(), CODES)
    }

    /// Returns the number of responses for each entry of `CODES`.
    fn totals_by_code(&self) -> [u64; CODES.len()] {
        let mut totals = [0; CODES.len()];
        for stats in self.all_stats() {
            stats
                .counters
                .iter()
                .enumerate()
                .for_each(|(at, counter)| totals[at % CODES.len()] += counter.get());
        }
        totals
    }

    /// Returns the number of packets that got no response.
    pub fn ignored_packets(&self) -> u64 {
        self.all_stats().iter().map(|stats| stats.ignored.get()).sum()
    }

    /// Returns the time in nanoseconds that responses to the selected kinds of queries took. `read` reads one
    /// summary.
    pub fn durations(
        &self,
        is_selected: fn(QueryKind) -> bool,
        read: fn(&Summary) -> SummaryValue,
    ) -> SummaryValue {
        let all_stats = self.all_stats();
        let summaries = all_stats.iter().flat_map(|stats| QueryKind::ALL.iter().zip(&stats.durations));
        let selected = summaries.filter(|(kind, _)| is_selected(**kind)).map(|(_, summary)| summary);
        Summary::combine(&selected.collect::<Vec<_>>(), read)
    }

    /// Returns the number of queries that are waiting for recursors or servers.
    pub fn waiting(&self) -> u64 {
        let ended = self.deferred_ended.get();
        self.deferred_started.get().saturating_sub(ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_counts_are_totals_of_all_stats() {
        let counters = Counters::default();
        let (one, two, tcp) = (
            counters.add_stats(QueryTransport::UdpBatch),
            counters.add_stats(QueryTransport::UdpBatch),
            counters.add_stats(QueryTransport::Tcp),
        );
        let no_such_name = [0, 0, 0, 0x83];
        one.counter(QueryKind::Service, kind::SRV, &[0; 12]).add_single_writer(2);
        two.counter(QueryKind::Service, kind::SRV, &[0; 12]).add(1);
        tcp.counter(QueryKind::Other, 4711, &no_such_name).add(1);
        tcp.counter(QueryKind::Invalid, 0, &[0; 12]).add(1);
        let row = |kind, record_type, rcode, transport, count| QueryCount {
            kind,
            record_type,
            rcode,
            transport,
            count,
        };
        assert_eq!(
            counters.query_counts(),
            [
                row(QueryKind::Service, "SRV", "NOERROR", QueryTransport::UdpBatch, 3),
                row(QueryKind::Other, "other", "NXDOMAIN", QueryTransport::Tcp, 1),
                row(QueryKind::Invalid, "other", "BADVERS", QueryTransport::Tcp, 1),
            ]
        );
    }

    #[test]
    fn every_kind_and_type_has_its_own_index() {
        assert!(QueryKind::ALL.iter().enumerate().all(|(at, kind)| *kind as usize == at));
        let types = [1, 2, 5, 6, 12, 15, 16, 28, 33, 43, 64, 65, 255, 99];
        assert!(types.iter().enumerate().all(|(at, qtype)| type_index(*qtype) == at));
    }

    #[test]
    fn queries_of_a_batch_share_its_duration() {
        let counters = Counters::default();
        let mut counts = [0; QueryKind::ALL.len()];
        (counts[QueryKind::Service as usize], counts[QueryKind::Reverse as usize]) = (3, 1);
        counters.add_stats(QueryTransport::UdpBatch).record_duration(&counts, 1, 1000);
        counters.add_stats(QueryTransport::UdpPlain).record_duration(&counts, 0, 2000);
        let of_domain = counters.durations(QueryKind::is_of_domain, Summary::read);
        assert_eq!((of_domain.count, of_domain.sum, of_domain.min, of_domain.max), (6, 2250.0, 250.0, 500.0));
        assert_eq!(counters.durations(|kind| kind == QueryKind::Reverse, Summary::take).sum, 750.0);
    }
}
