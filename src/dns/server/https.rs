//! Answers the queries that the HTTP server receives over HTTPS (RFC 8484), and explains responses for its API.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};

use super::{deferred::DeferredQueries, follow::EndpointFinder};
use crate::{
    explain::{ExplainedQuery, Explanation, Viewpoint, explain, subject, trace::Subject},
    forward::NO_SERVER,
    outage::CatalogState,
    protocol::{Parsed, RESPONSE_BLOCK_BYTES, padding, wire},
    recursor::{CacheStatus, Question, RecursorStatus},
    respond::{
        CatalogZones, Client, Forwarding, Name, Outcome, Published, Responder, Rights, Transport, View,
        name::DatacenterPosition,
    },
    select::part::Gathered,
    settings::Settings,
    stats::{
        QueryStats, Stopwatch,
        history::{NameReader, Report, wall_clock},
        latest::Listed,
    },
    zones::StaticZoneStatus,
};
use lictor_catalog::{self as catalog, Secret, ServiceName, Text};
use lictor_io::{clock, mutex::lock, task::spawn_blocking};

/// Answers DNS messages from the body of a request, with the limits and rules of the other transports.
pub struct HttpsQueries {
    published: Published,
    deferred_queries: DeferredQueries,
    stats: Arc<QueryStats>,
    /// Responders that are not in use. Creating one costs more than a response.
    responders: Mutex<Vec<Responder>>,
    /// Permits for explanations. Their number is limited, because each may read 100,000 instances.
    explanations: Arc<Semaphore>,
}

/// Response to a query over HTTPS.
#[derive(Debug, PartialEq)]
pub struct HttpsResponse {
    pub message: Vec<u8>,
    /// Time for which the response may be cached, according to its TTLs. 0 if it must not be cached.
    pub cache_secs: u32,
}

/// The current state of everything besides the catalog from which responses come.
pub struct Sources {
    pub settings: Arc<Settings>,
    pub zones: Vec<StaticZoneStatus>,
    pub recursors: Vec<RecursorStatus>,
    pub cache: CacheStatus,
}

/// Result of the first attempt to answer a query.
enum Attempt {
    NoResponse,
    /// The response was written.
    Answered,
    /// The response comes later, within this time.
    Deferred(oneshot::Receiver<Vec<u8>>, Duration),
}

/// Why a query is answered.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Client,
    /// An operator or a server examines a name. That counts neither as a query nor as a use of the service.
    Explanation,
}

/// Maximum number of unused responders. Further ones are dropped.
const RESPONDERS_MAX: usize = 16;
/// Maximum number of explanations at the same time. Further ones wait.
const EXPLANATIONS_MAX: usize = 1;
/// Maximum number of times that a query is answered for one explanation. It is repeated if the catalog has changed
/// meanwhile. After the last time, the explanation may not match the response.
const ATTEMPTS_MAX: usize = 4;
/// Additional time for a deferred query, whose task has its own timeouts.
const DEFERRED_MARGIN: Duration = Duration::from_secs(2);

impl HttpsQueries {
    pub(super) fn new(
        published: Published,
        deferred_queries: DeferredQueries,
        stats: Arc<QueryStats>,
    ) -> Self {
        HttpsQueries {
            published,
            deferred_queries,
            stats,
            responders: Mutex::default(),
            explanations: Arc::new(Semaphore::new(EXPLANATIONS_MAX)),
        }
    }

    /// Answers a DNS message of a client. Returns `None` if it is not a query. The response is empty if the agent stops
    /// or the time limit passes before there is one.
    pub fn answer<'a>(&'a self, message: &'a [u8], client: IpAddr) -> BoxFuture<'a, Option<HttpsResponse>> {
        Box::pin(async move {
            // The size of the response is limited as over TCP.
            let client = Client { transport: Transport::Tcp, ip: client.to_canonical() };
            let mut response = self.respond(message, &client).await?;
            let cache_secs = match wire::parse(message) {
                Parsed::Query(query) => Question::new(&query).cache_secs(&response),
                _ => 0,
            };
            if !response.is_empty() && padding::is_requested(message) {
                padding::pad(&mut response, RESPONSE_BLOCK_BYTES);
            }
            Some(HttpsResponse { message: response, cache_secs })
        })
    }

    /// Returns what the name in a query refers to. `None` if this agent cannot parse the name.
    pub fn subject(&self, query: &ExplainedQuery) -> Option<Subject> {
        let snapshot = self.published.load();
        subject(&snapshot.view(), self.deferred_queries.forwarding(), query)
    }

    /// Explains the response to an SRV query of this agent itself. Returns `None` if the name is too long.
    pub fn examine(&self, name: &ServiceName, reader: catalog::View) -> BoxFuture<'_, Option<Explanation>> {
        let name = name.in_domain(&self.published.settings.load().domain);
        Box::pin(async move {
            let mut query = ExplainedQuery::new(&name, "SRV", [127, 0, 0, 1].into()).ok()?;
            query.response = self.respond_for(&query.packet, &query.client, None, Purpose::Explanation).await;
            Some(self.explain(None, query, || reader.clone()).await)
        })
    }

    /// Returns the queries of the last hour over all transports, and a reader for their names.
    pub fn history(&self) -> (Report, NameReader) {
        (self.published.counters.history(wall_clock()), self.name_reader())
    }

    /// Returns the latest queries over all transports, and a reader for their names. Queries are recorded only for some
    /// time after this call.
    pub fn latest_queries(&self) -> (Listed, NameReader) {
        (self.published.counters.latest.read(clock::now(), clock::utc()), self.name_reader())
    }

    fn name_reader(&self) -> NameReader {
        let Published { settings, datacenters, catalog, .. } = &self.published;
        let zones = CatalogZones::new(&settings.load());
        NameReader { zones, datacenters: datacenters.load_full(), catalog: catalog.load_full() }
    }

    /// Returns the recursors that count as failed, and asks each whether it is back.
    pub fn probe_failed_recursors(&self) -> Vec<crate::Recursor> {
        self.deferred_queries.recursors().probe_failed(&self.published.settings.load().recursion)
    }

    /// Describes which of the addresses in a response the programs of this host would use.
    pub fn spread_note(&self, response: &[u8]) -> Option<&'static str> {
        crate::spread::note(&self.published.load().view(), response)
    }

    pub fn sources(&self) -> Sources {
        let settings = self.published.settings.load_full();
        let (recursors, cache) = self.deferred_queries.recursors().status(&settings.recursion);
        Sources { settings, zones: self.published.zones.load().status(), recursors, cache }
    }

    /// Removes the cached responses of recursors for a name in wire form and for the names below it. Returns their number.
    pub fn flush(&self, name: &[u8]) -> usize {
        self.deferred_queries.flush(name)
    }

    /// Returns the source of endpoints for clients that follow names. It shares the limits of all queries.
    pub fn endpoint_finder(&self) -> EndpointFinder {
        EndpointFinder::new(self.published.clone(), self.deferred_queries.clone())
    }

    /// Returns the services with fewer healthy instances than their `lictor-min-healthy`, each with the numbers in words.
    pub fn too_few_healthy(&self) -> BoxFuture<'_, Vec<(Text, String)>> {
        Box::pin(self.deferred_queries.too_few_healthy())
    }

    /// Returns what a server needs to explain a response of this agent for a service.
    pub fn viewpoint(&self, service: &str) -> Viewpoint {
        Viewpoint::new(&self.published.settings.load(), service)
    }

    /// Answers a query, unless it has a response already, and explains the response. `reader` returns the current
    /// catalog as the reader of the explanation may read it.
    /// `viewpoint` is set if another agent has sent the response.
    pub async fn explain(
        &self,
        viewpoint: Option<Viewpoint>,
        query: ExplainedQuery,
        reader: impl Fn() -> catalog::View,
    ) -> Explanation {
        let (query, mut attempts_left) = (Arc::new(query), ATTEMPTS_MAX);
        loop {
            let before = self.published.catalog.load_full();
            let response = match &query.response {
                Some(response) => response.clone(),
                None => self
                    .respond_for(&query.packet, &query.client, None, Purpose::Explanation)
                    .await
                    .unwrap_or_default(),
            };
            let after = self.published.catalog.load_full();
            // If the catalog has changed since, its instances may not match the response.
            let is_same = before.as_ref().map(Arc::as_ptr) == after.as_ref().map(Arc::as_ptr);
            attempts_left -= 1;
            if !is_same && attempts_left > 0 {
                continue;
            }
            let (published, forwarding) = (self.published.clone(), self.deferred_queries.forwarding());
            let (gathered, _) = self.deferred_queries.examine(&query).await;
            let (query, reader) = (query.clone(), reader());
            let permit = self.explanations.clone().acquire_owned().await;
            let explained = spawn_blocking(move || {
                // If the client has gone, the work continues, so it must keep the permit.
                let _permit = permit;
                let snapshot = published.load();
                let view = View { catalog: after.as_deref(), ..snapshot.view() };
                let settings = viewpoint.map(|viewpoint| viewpoint.apply(view.settings));
                let view = View { settings: settings.as_ref().unwrap_or(view.settings), ..view };
                explain_response(&view, (forwarding, gathered), &reader, &query, &response)
            });
            return explained.await.expect("explanations do not panic");
        }
    }

    /// Returns the response to a message. `None` if it is not a query. The response is empty if the agent stops or the
    /// time limit passes before there is one.
    pub async fn respond(&self, message: &[u8], client: &Client) -> Option<Vec<u8>> {
        self.respond_for(message, client, None, Purpose::Client).await
    }

    /// Does the same as [`HttpsQueries::respond`] with the rights of a token. If the token `is_local`, names of other
    /// datacenters are answered with the agent's token for DNS.
    pub async fn respond_with_token(
        &self,
        message: &[u8],
        client: &Client,
        token: Secret,
        is_local: bool,
    ) -> Option<Vec<u8>> {
        let is_invalid_there = is_local && self.is_for_other_datacenter(message);
        self.respond_for(message, client, (!is_invalid_there).then_some(token), Purpose::Client).await
    }

    fn is_for_other_datacenter(&self, message: &[u8]) -> bool {
        let Parsed::Query(query) = wire::parse(message) else { return false };
        let (name, zones) = (Name::new(query.name), CatalogZones::new(&self.published.settings.load()));
        let position = zones.split(&name).and_then(|depth| DatacenterPosition::find(&name, depth));
        position.is_some_and(|it| self.published.datacenters.load().find(name.label(it.label)).is_some())
    }

    async fn respond_for(
        &self,
        message: &[u8],
        client: &Client,
        token: Option<Secret>,
        purpose: Purpose,
    ) -> Option<Vec<u8>> {
        let mut response = Vec::new();
        match self.answer_now(message, client, token, purpose, &mut response) {
            Attempt::NoResponse => return None,
            Attempt::Answered => {}
            Attempt::Deferred(deferred, limit) => {
                response = timeout(limit, deferred).await.ok().and_then(Result::ok).unwrap_or_default();
            }
        }
        Some(response)
    }

    /// Writes the response to `out`, unless the query must wait for recursors or a server.
    fn answer_now(
        &self,
        message: &[u8],
        client: &Client,
        token: Option<Secret>,
        purpose: Purpose,
        out: &mut Vec<u8>,
    ) -> Attempt {
        let stopwatch = Stopwatch::start();
        let is_counted = purpose == Purpose::Client;
        let responder = if is_counted {
            let unused = lock(&self.responders).pop();
            unused.unwrap_or_else(|| Responder::with_stats(self.stats.clone(), false))
        } else {
            Responder::new(fastrand::u64(..))
        };
        let snapshot = self.published.load();
        let (view, forwarding) = match token {
            None => (snapshot.view(), self.deferred_queries.forwarding()),
            // The catalogs of this agent are for another token, so it acts as a client agent without a replica.
            Some(_) => {
                let (state, rights) = (CatalogState::Forwarded, Rights::ForwardedToken);
                (View { catalog: None, state, rights, ..snapshot.view() }, Forwarding::All)
            }
        };
        let mut responder = responder.with_forwarding(forwarding);
        let attempt = match responder.respond(&view, client, message, out) {
            Outcome::NoResponse => Attempt::NoResponse,
            Outcome::Answered => Attempt::Answered,
            Outcome::Deferred(mut deferred) => {
                deferred.is_counted = is_counted;
                let time_limit = deferred.total_timeout(&view.settings.recursion) + DEFERRED_MARGIN;
                let (sender, receiver) = oneshot::channel();
                let send = move |response| drop(sender.send(response));
                self.deferred_queries.run_with_token(deferred, token, out, send);
                if out.is_empty() { Attempt::Deferred(receiver, time_limit) } else { Attempt::Answered }
            }
        };
        responder.record_duration(stopwatch.nanos());
        let mut responders = lock(&self.responders);
        if is_counted && responders.len() < RESPONDERS_MAX {
            responders.push(responder);
        }
        attempt
    }
}

fn explain_response(
    view: &View,
    (forwarding, gathered): (Forwarding, Gathered),
    reader: &catalog::View,
    query: &ExplainedQuery,
    response: &[u8],
) -> Explanation {
    let explanation = explain(view, (forwarding, gathered), reader, query, response);
    let has_answered =
        |explanation: &Explanation| explanation.instances.iter().any(|instance| instance.answered);
    // A client agent runs the failover of a prepared query itself only if no server responds.
    let lacks_failover =
        forwarding == Forwarding::All && !explanation.query.is_empty() && !has_answered(&explanation);
    if explanation.has_reasons && !lacks_failover || !explanation.response.is_stale() {
        return explanation;
    }
    // No server has responded, so the response comes from the replica.
    let view = View { state: CatalogState::Stale, ..*view };
    let of_replica =
        explain(&view, (Forwarding::Failed(NO_SERVER), Gathered::default()), reader, query, response);
    if explanation.has_reasons && !has_answered(&of_replica) { explanation } else { of_replica }
}
