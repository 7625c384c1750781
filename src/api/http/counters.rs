//! Counters of the HTTP API: responses, response times and requests rejected by a limit.

use std::{collections::HashMap, time::Duration};

use hyper::{Method, StatusCode};

use super::routing::route_table::routes;
use lictor_io::{
    net::LimitReached,
    telemetry::{Counter, Histogram, Metric, ReadSummary, Summary},
};

#[derive(Debug)]
pub struct Counters {
    /// Number of responses by method and by class of the status code.
    answers: [[Counter; CLASSES.len()]; METHODS.len()],
    refused: [Counter; Refused::ALL.len()],
    /// Durations of requests in nanoseconds, by the path of their route and by method.
    durations: HashMap<&'static str, [Summary; METHODS.len()], ahash::RandomState>,
    /// Durations of requests by method, without blocking queries.
    response_times: [Histogram; METHODS.len()],
    pub(crate) grpc: GrpcCounters,
}

/// Counters of the gRPC clients that resolve names over xDS.
#[derive(Debug, Default)]
pub(crate) struct GrpcCounters {
    pub streams_opened: Counter,
    pub streams_closed: Counter,
    pub names_added: Counter,
    pub names_removed: Counter,
    pub lookups: Counter,
    pub responses: Counter,
    pub rejections: Counter,
    pub refusals: Counter,
}

/// Methods that are counted separately. All others are counted as the last one.
pub const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "other"];
/// Classes of status codes. The first one is always 0, because hyper sends these responses by itself.
pub const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The limit by which a connection or request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    Connections,
    ConnectionsOfClient,
    BodyBytes,
    BodiesAtOnce,
    BodyWait,
    ReadRate,
    WriteRate,
}

impl Refused {
    pub const ALL: [Refused; 7] = [
        Refused::Connections,
        Refused::ConnectionsOfClient,
        Refused::BodyBytes,
        Refused::BodiesAtOnce,
        Refused::BodyWait,
        Refused::ReadRate,
        Refused::WriteRate,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Refused::Connections => "connections",
            Refused::ConnectionsOfClient => "connections_of_client",
            Refused::BodyBytes => "body_bytes",
            Refused::BodiesAtOnce => "bodies_at_once",
            Refused::BodyWait => "body_wait",
            Refused::ReadRate => "read_rate",
            Refused::WriteRate => "write_rate",
        }
    }
}

impl From<LimitReached> for Refused {
    fn from(reached: LimitReached) -> Refused {
        match reached {
            LimitReached::All => Refused::Connections,
            LimitReached::Client => Refused::ConnectionsOfClient,
        }
    }
}

impl GrpcCounters {
    fn metrics(&self) -> [Metric; 6] {
        let open = |started: &Counter, ended: &Counter| started.get().saturating_sub(ended.get()) as f64;
        let (streams, names) =
            (open(&self.streams_opened, &self.streams_closed), open(&self.names_added, &self.names_removed));
        [
            Metric::gauge("lictor.grpc.streams", "xDS streams of gRPC clients without a proxy.", streams),
            Metric::gauge(
                "lictor.grpc.names",
                "Names that gRPC clients follow, once for each client address.",
                names,
            ),
            Metric::count(
                "lictor.grpc.lookups",
                "Times that a name was resolved for gRPC clients.",
                self.lookups.get(),
            ),
            Metric::count(
                "lictor.grpc.responses",
                "Updates that were sent to gRPC clients.",
                self.responses.get(),
            ),
            Metric::count(
                "lictor.grpc.rejections",
                "Updates that gRPC clients rejected.",
                self.rejections.get(),
            ),
            Metric::count(
                "lictor.grpc.refusals",
                "Streams of gRPC clients that were ended because of a limit or an invalid request.",
                self.refusals.get(),
            ),
        ]
    }
}

impl Default for Counters {
    fn default() -> Self {
        Counters {
            answers: Default::default(),
            refused: Default::default(),
            durations: routes().map(|route| (route.path, Default::default())).collect(),
            response_times: Default::default(),
            grpc: GrpcCounters::default(),
        }
    }
}

impl Counters {
    pub fn metrics(&self, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = Vec::new();
        for (method, status, count) in self.answers().filter(|(.., count)| *count > 0) {
            let metric = Metric::count("lictor.http.answers", "HTTP responses.", count);
            metrics.push(metric.with("method", method).with("status", status));
        }
        for (path, method, summary) in self.durations() {
            let spent = read(summary);
            if spent.count > 0 {
                let help = "Duration of HTTP requests by method and route, including the wait of blocking queries, in ms.";
                let metric = Metric::time("consul.api.http", help, spent).with("method", method);
                metrics.push(metric.with("path", path.trim_start_matches('/').replace('/', "_")));
            }
        }
        for (method, times) in METHODS.into_iter().zip(&self.response_times) {
            let help = "Duration of HTTP requests, without blocking queries.";
            let metric = Metric::histogram("lictor.http.duration_seconds", help, times.read());
            metrics.push(metric.with("method", method));
        }
        for limit in Refused::ALL {
            let help = "HTTP requests and connections beyond a limit. In permissive mode they are counted but not rejected.";
            let metric = Metric::count("lictor.http.refused", help, self.refusals(limit));
            metrics.push(metric.with("limit", limit.as_str()));
        }
        metrics.extend(self.grpc.metrics());
        metrics
    }

    pub fn answered(&self, method: &Method, status: StatusCode) {
        let class = usize::from(status.as_u16() / 100).saturating_sub(1);
        self.answers[method_at(method)][class.min(CLASSES.len() - 1)].add(1);
    }

    /// Records the duration of a request that reached its handler, including the time that it waited.
    /// `is_blocking`: the client allows the response to wait for a change.
    pub fn took(&self, path: &'static str, method: &Method, is_blocking: bool, time: Duration) {
        if !is_blocking {
            self.response_times[method_at(method)].record(time);
        }
        if let Some(methods) = self.durations.get(path) {
            methods[method_at(method)].record_time(time);
        }
    }

    /// Returns the path, the method and the durations in nanoseconds for each combination of route and method.
    pub fn durations(&self) -> impl Iterator<Item = (&'static str, &'static str, &Summary)> {
        self.durations.iter().flat_map(|(path, methods)| {
            METHODS.into_iter().zip(methods).map(|(method, durations)| (*path, method, durations))
        })
    }

    pub fn refused(&self, by: Refused) {
        self.refused[by as usize].add(1);
    }

    /// Returns the method, the class and the number of responses for each combination of method and class.
    pub fn answers(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        let of = |(method, counts): (&'static str, &[Counter; CLASSES.len()])| {
            let counts: Vec<u64> = counts.iter().map(Counter::get).collect();
            CLASSES.into_iter().zip(counts).map(move |(class, count)| (method, class, count))
        };
        METHODS.into_iter().zip(&self.answers).flat_map(of)
    }

    pub fn refusals(&self, by: Refused) -> u64 {
        self.refused[by as usize].get()
    }
}

fn method_at(method: &Method) -> usize {
    METHODS.iter().position(|known| *known == method.as_str()).unwrap_or(METHODS.len() - 1)
}
