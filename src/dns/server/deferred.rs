//! Completes queries that need data from recursors or from a server.
//!
//! Each query runs as a task, so that the threads that receive queries never wait. The number of tasks is
//! limited, in total and for each client. Queries beyond the limit get SERVFAIL at once.

mod parts;
mod recursion;
mod tsig;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{runtime::Handle, time};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    fallback::{Fallback, fall_back},
    signing::{self, SigningQueue, TOO_MANY_SIGNATURES},
};
use crate::{
    CatalogState, Client, Counters, ForwardError, ForwardedQuery, ForwardedResponse, Forwarder, Forwarding,
    Outcome, Published, QueryKind, QueryTransport, Responder, Rights, Settings, Transport, View,
    forward::{AnswerError, ForwardHandler, NO_SERVER, PartialAnswer, forward_in_order},
    protocol::{
        Ede, Parsed, Rcode, ResponseWriter, message::kind, raw_record::records,
        response_writer::put_servfail, wire,
    },
    recursor::{LoopMarker, Recursors},
    respond::{
        CatalogZones, DeferredQuery, FORWARD_TIMEOUT, FailoverQuery, INVALID_TOKEN, NOT_READY,
        ResponseLimits, WaitsFor, outside::only_fills_gap, request::COMPLETION_TIMEOUT,
    },
    select::elsewhere::has_code,
    spread,
    stats::{QueryStats, Stopwatch, query_log},
};
use lictor_catalog::{Catalog, Secret, Text, msgpack};
use lictor_io::net::{ClientLimiter, ClientLimits, Permit, tls::Tls};

/// Runs deferred queries. Clones share their tasks and limits.
#[derive(Clone)]
pub struct DeferredQueries {
    shared: Arc<Shared>,
}

struct Shared {
    runtime: Handle,
    tasks: TaskTracker,
    stop: CancellationToken,
    published: Published,
    recursors: Recursors,
    fallback: Fallback,
    /// Limits the queries that wait for recursors.
    recursion_limiter: Arc<ClientLimiter>,
    /// Limits the queries that wait for the fallback, so that recursion works if the fallback does not respond.
    fallback_limiter: Arc<ClientLimiter>,
    forwarding: Forwarding,
    /// Sends queries to a server. `None` if this agent forwards none.
    forwarder: Option<Arc<dyn Forwarder>>,
    /// Answers the queries that have a token of their own. `None` on client agents, and without access control.
    own_handler: Option<ForwardHandler>,
    /// Limits the queries that wait for a server.
    forward_limiter: Arc<ClientLimiter>,
    signing: SigningQueue,
    /// Counters of deferred queries for each transport.
    stats: [Arc<QueryStats>; QueryTransport::ALL.len()],
}

/// Maximum number of queries that wait for a server. A server responds within milliseconds, or not at all.
const FORWARDED_MAX: ClientLimits = ClientLimits { all: 4096, per_client: 1024 };
const TOO_MANY_RECURSIVE: Ede = Ede { code: 0, text: "too many queries are waiting for recursors" };
const TOO_MANY_FOR_FALLBACK: Ede = Ede { code: 0, text: "too many queries are waiting for the fallback" };
const TOO_MANY_FORWARDED: Ede = Ede { code: 0, text: "too many queries are waiting for servers" };
const LOOP: Ede = Ede { code: 0, text: "forwarding loop: a recursor sent this query back" };

impl DeferredQueries {
    /// Creates the runner of deferred queries. Cancelling `stop` ends all tasks, see
    /// [`Self::wait_for_tasks`]. `tls` is for connections to recursors.
    pub fn new(
        runtime: Handle,
        published: &Published,
        forwarding: Forwarding,
        forwarder: Option<Arc<dyn Forwarder>>,
        stop: CancellationToken,
        tls: Option<Arc<Tls>>,
    ) -> Self {
        let (tasks, counters) = (TaskTracker::new(), &published.counters);
        let fallback = Fallback::new(runtime.clone(), tasks.clone(), counters.clone(), stop.clone());
        let recursors = Recursors::new(
            runtime.clone(),
            tasks.clone(),
            counters.clone(),
            stop.clone(),
            tls,
            LoopMarker::for_recursors,
            Box::new(Shared::places(published)),
        );
        let stats = QueryTransport::ALL.map(|transport| counters.add_stats(transport));
        let own_handler = (forwarder.clone().filter(|_| published.token_catalogs.is_some()))
            .map(|forwarder| ForwardHandler::new(published.clone(), forwarder));
        let shared = Shared {
            runtime,
            tasks,
            stop,
            published: published.clone(),
            recursors,
            fallback,
            recursion_limiter: Arc::default(),
            fallback_limiter: Arc::default(),
            forwarding,
            forwarder,
            own_handler,
            forward_limiter: Arc::default(),
            signing: SigningQueue::default(),
            stats,
        };
        DeferredQueries { shared: Arc::new(shared) }
    }

    /// Returns which queries are forwarded to a server.
    pub fn forwarding(&self) -> Forwarding {
        self.shared.forwarding
    }

    /// Removes the cached responses of recursors for a name in wire form and for the names below it. Returns their number.
    pub(super) fn flush(&self, name: &[u8]) -> usize {
        self.shared.recursors.flush(name)
    }

    pub(super) fn recursors(&self) -> &Recursors {
        &self.shared.recursors
    }

    /// Completes a query. If the response is cached, or too many queries are waiting, it is written to `out`.
    /// Otherwise `out` stays empty, and `send` is called with the response later. It is not called if the
    /// agent stops before.
    pub fn run(
        &self,
        query: Box<DeferredQuery>,
        out: &mut Vec<u8>,
        send: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        self.run_with_token(query, None, out, send);
    }

    /// Does the same as [`Self::run`]. Servers answer with the rights of `token` instead of the agent's token for DNS.
    pub(super) fn run_with_token(
        &self,
        query: Box<DeferredQuery>,
        token: Option<Secret>,
        out: &mut Vec<u8>,
        send: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        if matches!(query.waits_for, WaitsFor::Tsig) {
            return drop(self.run_tsig(&query, false, out, Box::new(send)));
        }
        out.clear();
        let (stopwatch, counters) = (Stopwatch::start(), self.shared.published.counters.clone());
        let (kind, transport) = (query.kind, query.transport);
        let qtype = query.query().map_or(0, |query| query.qtype);
        let stats = &self.shared.stats[transport as usize];
        let is_counted = query.is_counted;
        let is_logged = is_counted && query_log::is_on(stats);
        let logged = is_logged.then(|| (stats.clone(), query.client.ip, query.packet.clone()));
        let lookups = query.is_use.then(|| stats.lookups.clone()).flatten();
        let used = lookups.and_then(|lookups| Some((lookups, Arc::<[u8]>::from(query.query()?.name))));
        let log = move |response: &[u8], waited| {
            if let Some((lookups, name)) = &used {
                lookups.note_response(name, qtype, response);
            }
            if let Some((stats, client, packet)) = &logged {
                query_log::log_response(stats, *client, packet, kind, response, waited);
            }
        };
        let log_later = log.clone();
        self.start(query, token, out, move |response| {
            let nanos = stopwatch.nanos();
            if is_counted {
                counters.deferred_times.record_many(1, nanos);
            }
            log_later(&response, Some(Duration::from_nanos(nanos)));
            send(response);
        });
        if is_counted && !out.is_empty() {
            self.shared.published.counters.deferred_times.record_many(1, stopwatch.nanos());
            self.shared.count(kind, transport, qtype, out);
            log(out, None);
        }
    }

    fn start(
        &self,
        deferred: Box<DeferredQuery>,
        token: Option<Secret>,
        out: &mut Vec<u8>,
        send: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        let shared = &self.shared;
        let settings = shared.published.settings.load();
        let Some(query) = deferred.query() else { return };
        let limits = ResponseLimits::new(&settings, &deferred.client, &query);
        if shared.recursors.is_own_query(&deferred.packet) {
            let recursor = deferred.client.ip;
            tracing::warn!(%recursor, "forwarding loop: a recursor sends queries of this agent back to it");
            return put_servfail(out, &query, &limits, LOOP);
        }
        if matches!(deferred.waits_for, WaitsFor::Recursors)
            && shared.put_cached(out, (&deferred, &query), &limits, &settings)
        {
            return;
        }
        let permit = match shared.acquire(&deferred.waits_for, &deferred.client, &settings) {
            Ok(permit) => permit,
            Err(too_many) => return put_servfail(out, &query, &limits, too_many),
        };
        let (stop, task_state) = (shared.stop.clone(), shared.clone());
        let in_progress = InProgress::new(&shared.published.counters);
        let task = async move {
            let _in_progress = in_progress;
            let response = task_state.respond(*deferred, token, permit, 0);
            if let Some(response) = stop.run_until_cancelled(response).await {
                send(response);
            }
        };
        shared.tasks.spawn_on(task.boxed(), &shared.runtime);
    }

    /// Waits until all tasks have ended.
    pub async fn wait_for_tasks(&self) {
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }
}

impl Shared {
    /// Returns a permit to wait for something, or why the client gets none.
    fn acquire(&self, waits_for: &WaitsFor, client: &Client, settings: &Settings) -> Result<Permit, Ede> {
        let recursions_max = settings.recursion.in_flight_max;
        let (limiter, limits, too_many) = match waits_for {
            // Names of the catalog need no recursor, so a silent fallback must not use up the permits for recursors.
            WaitsFor::Target { name, .. } if self.recursors.is_own(name) => {
                (&self.forward_limiter, FORWARDED_MAX, TOO_MANY_FORWARDED)
            }
            WaitsFor::Hosts { answer, .. } if self.has_only_own_hosts(answer) => {
                (&self.fallback_limiter, recursions_max, TOO_MANY_FOR_FALLBACK)
            }
            WaitsFor::Recursors
            | WaitsFor::Target { .. }
            | WaitsFor::Hosts { .. }
            | WaitsFor::FormerName { .. } => (&self.recursion_limiter, recursions_max, TOO_MANY_RECURSIVE),
            WaitsFor::Fallback { .. } => (&self.fallback_limiter, recursions_max, TOO_MANY_FOR_FALLBACK),
            WaitsFor::Signature { .. } => (&self.signing.limiter, signing::WAITING_MAX, TOO_MANY_SIGNATURES),
            WaitsFor::CompleteCatalog { .. } => (&self.forward_limiter, FORWARDED_MAX, NOT_READY),
            WaitsFor::Catalog { .. }
            | WaitsFor::QueryToken(_)
            | WaitsFor::Failover { .. }
            | WaitsFor::Parts(_)
            | WaitsFor::Tsig
            | WaitsFor::ReverseName => (&self.forward_limiter, FORWARDED_MAX, TOO_MANY_FORWARDED),
        };
        limiter.acquire(Some(client.ip), limits).map_err(|_| {
            self.published.counters.shed.add(1);
            too_many
        })
    }

    /// Waits for the missing data, and returns the response. `hops` is 0 for the query of a client, see [`recursion`].
    async fn respond(
        self: Arc<Self>,
        deferred: DeferredQuery,
        token: Option<Secret>,
        permit: Permit,
        hops: u8,
    ) -> Vec<u8> {
        let mut permit = Some(permit);
        let mut settings = self.published.settings.load_full();
        let DeferredQuery {
            client,
            packet,
            mut waits_for,
            kind,
            transport,
            joins_families,
            is_of_host,
            is_counted,
            ..
        } = deferred;
        if joins_families {
            Arc::make_mut(&mut settings).joins_families = true;
        }
        let Parsed::Query(query) = wire::parse(&packet) else { return Vec::new() };
        let mut response = loop {
            // Each step returns the complete response as `Err`, or what the next step must do.
            let next = match waits_for {
                WaitsFor::CompleteCatalog { has_alternative } => {
                    self.answer_when_complete(&client, &packet, has_alternative, &settings).await
                }
                WaitsFor::Catalog { datacenter, zone_at, answers_max } => {
                    self.ask_server(
                        &client,
                        &packet,
                        (datacenter, token.as_ref()),
                        (zone_at, answers_max),
                        &settings,
                    )
                    .await
                }
                WaitsFor::Signature { unsigned } => Err(unsigned),
                WaitsFor::QueryToken(token) => {
                    self.answer_with_token(&client, &packet, token, &settings).await
                }
                WaitsFor::Failover { failover, zone_at, answers_max } => {
                    self.fail_over(&client, &packet, failover, (zone_at, answers_max), &settings).await
                }
                WaitsFor::Parts(gathered) => {
                    self.answer_with_parts(&client, &packet, *gathered, &settings).await
                }
                // `run` completes these queries without a task.
                WaitsFor::Tsig => Err(servfail(&client, &packet, &settings, NOT_READY)),
                WaitsFor::ReverseName => {
                    self.ask_for_reverse_name(&client, &packet, token.as_ref(), &settings).await
                }
                WaitsFor::Recursors => Err(self.recurse(&client, &query, &settings, hops).await),
                WaitsFor::Target { head, name } => {
                    // The query for the target gets its own permit.
                    permit = None;
                    Err(self.follow_zone((&head, &name), (&client, &query), &settings, hops).await)
                }
                WaitsFor::FormerName { otherwise } => {
                    let former = self.recurse(&client, &query, &settings, hops).await;
                    let has_name = records(&former).iter().any(|(.., record)| record.kind == kind::PTR);
                    Err(if has_name { former } else { otherwise })
                }
                WaitsFor::Fallback { otherwise } => {
                    let limits = ResponseLimits::new(&settings, &client, &query);
                    Err(self.fallback.respond(&packet, &query, &limits, otherwise, &settings).await)
                }
                WaitsFor::Hosts { mut answer, zone_at, answers_max, for_subnet } => {
                    let found = self.host_records(&answer, (&client, &query), &settings, hops).await;
                    answer.resolve(found);
                    answer.truncate(answers_max, |_| true);
                    let mut limits = ResponseLimits::new(&settings, &client, &query);
                    if for_subnet && answer.rcode.is_none() {
                        limits.scope_to_subnet();
                    }
                    let (settings, mut response) = (&settings, Vec::new());
                    ResponseWriter { query: &query, settings, limits: &limits, zone_at, answer: &answer }
                        .write(&mut response);
                    Err(response)
                }
            };
            match next {
                Ok(next) => waits_for = next,
                Err(response) => break response,
            }
            // The fallback may take seconds. Queries for servers must not wait for it.
            if matches!(waits_for, WaitsFor::Fallback { .. }) {
                match self.acquire(&waits_for, &client, &settings) {
                    Ok(next) => permit = Some(next),
                    Err(too_many) => break servfail(&client, &packet, &settings, too_many),
                }
            }
        };
        drop(permit);
        if is_of_host {
            self.spread(&mut response);
        }
        let stats = &self.stats[transport as usize];
        self.signing.sign(&client, &query, &settings, &self.published, stats, &mut response).await;
        if hops == 0 && is_counted {
            self.count(kind, transport, query.qtype, &response);
        }
        response
    }

    fn spread(&self, response: &mut Vec<u8>) {
        let snapshot = self.published.load();
        let view = snapshot.view();
        spread::apply(&view, &CatalogZones::new(view.settings), response);
    }

    /// Answers a query again when the catalog is complete. If it is not complete in time, the response is SERVFAIL,
    /// because the queried name may exist.
    async fn answer_when_complete(
        &self,
        client: &Client,
        packet: &[u8],
        has_alternative: bool,
        settings: &Settings,
    ) -> Result<WaitsFor, Vec<u8>> {
        let complete = self.published.freshness.complete();
        let is_complete = time::timeout(COMPLETION_TIMEOUT, complete).await.is_ok();
        let (snapshot, empty) = (self.published.load(), Catalog::default());
        let view = View { settings, ..snapshot.view() };
        if !is_complete && !has_alternative {
            return Err(servfail(client, packet, view.settings, NOT_READY));
        }
        let catalog = view.catalog.or(has_alternative.then_some(&empty));
        let state = if is_complete { view.state } else { CatalogState::Stale };
        respond_again(&View { catalog, state, ..view }, client, packet, self.forwarding)
    }

    /// Answers a query with the rights of the token of a prepared query.
    async fn answer_with_token(
        &self,
        client: &Client,
        packet: &[u8],
        token: Secret,
        settings: &Settings,
    ) -> Result<WaitsFor, Vec<u8>> {
        let found = match &self.published.token_catalogs {
            Some(catalogs) => time::timeout(FORWARD_TIMEOUT, catalogs.find(token)).await,
            None => Ok(Ok(None)),
        };
        let snapshot = self.published.load();
        let view = View { settings, ..snapshot.view() };
        let catalog = match found {
            Ok(Ok(Some(catalog))) => catalog,
            Ok(Err(error)) => {
                tracing::debug!(error, "the token of a prepared query cannot be used");
                return Err(servfail(client, packet, view.settings, INVALID_TOKEN));
            }
            Ok(Ok(None)) | Err(_) => return Err(servfail(client, packet, view.settings, NOT_READY)),
        };
        let Some(hosts) = view.catalog else {
            return Err(servfail(client, packet, view.settings, INVALID_TOKEN));
        };
        let (catalog, hosts) = (Some(&*catalog), Some(hosts));
        let view = View { catalog, hosts, rights: Rights::PreparedQuery, ..view };
        respond_again(&view, client, packet, self.forwarding)
    }

    /// Forwards a query to a server of `datacenter`, or of this one if it is `None`. `zone_at` and `answers_max` are
    /// those of [`WaitsFor::Catalog`].
    async fn ask_server(
        &self,
        client: &Client,
        packet: &[u8],
        (datacenter, token): (Option<Text>, Option<&Secret>),
        (zone_at, answers_max): (usize, usize),
        settings: &Settings,
    ) -> Result<WaitsFor, Vec<u8>> {
        let is_own = datacenter.is_none();
        match self.forward(client, packet, (datacenter, token), settings).await {
            Ok(response) if response.name_is_missing => fall_back(response.reply.into(), true, settings),
            Ok(response) => complete(response, (zone_at, answers_max))
                .unwrap_or_else(|| Err(servfail(client, packet, settings, NO_SERVER))),
            // The replica does not help if the token of this agent or of the prepared query is invalid.
            Err(error @ ForwardError::Forbidden(_)) => {
                tracing::debug!(%error, "a server rejects the token of a DNS query");
                Err(servfail(client, packet, settings, error.ede()))
            }
            Err(error) if settings.allow_stale && (!is_own || self.has_catalog()) => {
                match self.answer_from_replica(client, packet, settings, &error) {
                    // The name may exist for this token, although the agent's token may not read it.
                    Err(response) if token.is_some() && has_code(&response, Rcode::NxDomain) => {
                        Err(servfail(client, packet, settings, error.ede()))
                    }
                    other => other,
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot forward a DNS query to a server");
                Err(servfail(client, packet, settings, error.ede()))
            }
        }
    }

    /// Forwards a query to other datacenters, because no instance here is healthy.
    async fn fail_over(
        &self,
        client: &Client,
        packet: &[u8],
        failover: FailoverQuery,
        position: (usize, usize),
        settings: &Settings,
    ) -> Result<WaitsFor, Vec<u8>> {
        let found = async {
            let query = forwarded_query(client, packet, settings).ok()?;
            let response = forward_in_order(&**self.forwarder.as_ref()?, &failover, &query).await?;
            complete(response, position)
        };
        let found = time::timeout(FORWARD_TIMEOUT, found).await.unwrap_or_default();
        found.unwrap_or_else(|| fall_back(failover.otherwise, failover.name_is_missing, settings))
    }

    /// Forwards a query for a reverse name to a server of this datacenter.
    async fn ask_for_reverse_name(
        &self,
        client: &Client,
        packet: &[u8],
        token: Option<&Secret>,
        settings: &Settings,
    ) -> Result<WaitsFor, Vec<u8>> {
        match self.forward(client, packet, (None, token), settings).await {
            Ok(response) if !response.reply.is_empty() && !response.unsure => {
                let Parsed::Query(query) = wire::parse(packet) else { return Err(response.reply.into()) };
                let limits = ResponseLimits::new(settings, client, &query);
                match only_fills_gap(&self.published.load().view(), &query, &limits) {
                    true => Ok(WaitsFor::FormerName { otherwise: response.reply.into() }),
                    false => Err(response.reply.into()),
                }
            }
            Ok(response) => self.resolve_reverse(client, packet, settings, response),
            Err(error) if settings.allow_stale && self.has_catalog() => {
                self.answer_from_replica(client, packet, settings, &error)
            }
            // Recursors can answer even if no server does.
            Err(_) if has_recursors(packet, settings) => {
                self.resolve_reverse(client, packet, settings, ForwardedResponse::default())
            }
            Err(error) => {
                tracing::debug!(%error, "cannot forward a DNS query to a server");
                Err(servfail(client, packet, settings, error.ede()))
            }
        }
    }

    fn has_catalog(&self) -> bool {
        self.published.catalog.load().is_some()
    }

    /// Answers a query from a replica on this agent, although the replica should not be used or lacks data. Without a
    /// replica, the response is SERVFAIL because of `error`.
    fn answer_from_replica(
        &self,
        client: &Client,
        packet: &[u8],
        settings: &Settings,
        error: &ForwardError,
    ) -> Result<WaitsFor, Vec<u8>> {
        tracing::debug!(%error, "no server answers a DNS query: using the replica on this agent, if there is one");
        let snapshot = self.published.load();
        let view = View { settings, state: CatalogState::Stale, ..snapshot.view() };
        respond_again(&view, client, packet, Forwarding::Failed(error.ede()))
    }

    async fn forward(
        &self,
        client: &Client,
        packet: &[u8],
        (datacenter, token): (Option<Text>, Option<&Secret>),
        settings: &Settings,
    ) -> Result<ForwardedResponse, ForwardError> {
        let failed = |text: &str| ForwardError::Failed(text.into());
        let forwarder =
            self.forwarder.as_ref().ok_or_else(|| failed("this agent does not forward queries"))?;
        let query = forwarded_query(client, packet, settings).map_err(|error| failed(&error))?;
        let query =
            ForwardedQuery { datacenter: datacenter.unwrap_or_default(), token: token.cloned(), ..query };
        let asked = async {
            let Some(handler) = self.own_handler.as_ref().filter(|_| token.is_some()) else {
                return forwarder.ask(query).await;
            };
            let rejection = match handler.answer(query.clone()).await {
                Ok(Some(response)) => return Ok(response),
                Err(AnswerError::InvalidToken(reason)) => Some(ForwardError::Forbidden(reason)),
                Ok(None) | Err(AnswerError::InvalidQuery(_)) => None,
            };
            // Only the leader may know a token that was just created.
            forwarder.ask(query).await.map_err(|error| rejection.unwrap_or(error))
        };
        let result = time::timeout(FORWARD_TIMEOUT, asked).await;
        result.unwrap_or_else(|_| Err(failed("no server responded in time")))
    }

    /// Answers a query for a reverse name for which no server has a PTR record: from static zones, by
    /// recursors, or with the server's negative response.
    fn resolve_reverse(
        &self,
        client: &Client,
        packet: &[u8],
        settings: &Settings,
        server: ForwardedResponse,
    ) -> Result<WaitsFor, Vec<u8>> {
        let (catalog, zones) = (Catalog::default(), self.published.zones.load());
        let view = View::new(Some(&catalog), settings, &zones, CatalogState::Current);
        let mut responder = Responder::unsigned().with_reverse_exists(server.name_exists);
        let mut response = Vec::new();
        let report = responder.respond_with_report(&view, client, packet, &mut response);
        match report.outcome {
            Outcome::Deferred(deferred) => Ok(deferred.waits_for),
            _ if report.kind != QueryKind::Reverse => Err(response),
            // Only a server knows whether the name exists.
            _ if server.reply.is_empty() => Err(servfail(client, packet, settings, NO_SERVER)),
            _ => Err(server.reply.into()),
        }
    }

    fn count(&self, kind: QueryKind, transport: QueryTransport, qtype: u16, response: &[u8]) {
        let stats = &self.stats[transport as usize];
        stats.counter(kind, qtype, response).add(1);
        stats.count_name(kind, response);
    }
}

/// Answers a deferred query from another view. Returns what it waits for next, or its response as the error.
fn respond_again(view: &View, client: &Client, packet: &[u8], mode: Forwarding) -> Result<WaitsFor, Vec<u8>> {
    let mut response = Vec::new();
    match Responder::unsigned().with_forwarding(mode).respond(view, client, packet, &mut response) {
        Outcome::Deferred(deferred) => Ok(deferred.waits_for),
        _ => Err(response),
    }
}

fn forwarded_query(client: &Client, packet: &[u8], settings: &Settings) -> Result<ForwardedQuery, String> {
    let settings = msgpack::encode(settings)?;
    Ok(ForwardedQuery {
        packet: Bytes::copy_from_slice(packet),
        tcp: client.transport == Transport::Tcp,
        from: Some(client.ip),
        settings: settings.into(),
        ..ForwardedQuery::default()
    })
}

/// Returns what follows from the response of a server, as [`Shared::respond`] needs it. `None` if it is malformed.
fn complete(
    response: ForwardedResponse,
    (zone_at, answers_max): (usize, usize),
) -> Option<Result<WaitsFor, Vec<u8>>> {
    if !response.reply.is_empty() {
        return Some(Err(response.reply.into()));
    }
    let Some(PartialAnswer { answer, for_subnet }) = PartialAnswer::decode(&response.left) else {
        tracing::debug!("cannot decode the response of a server to a forwarded DNS query");
        return None;
    };
    Some(Ok(WaitsFor::Hosts { answer, zone_at, answers_max, for_subnet }))
}

/// Counts a deferred query as waiting until it is dropped.
struct InProgress(Arc<Counters>);

impl InProgress {
    fn new(counters: &Arc<Counters>) -> Self {
        counters.deferred_started.add(1);
        InProgress(counters.clone())
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.deferred_ended.add(1);
    }
}

/// Returns whether recursors are configured for the name in a query.
fn has_recursors(packet: &[u8], settings: &Settings) -> bool {
    matches!(wire::parse(packet), Parsed::Query(query) if settings.recursion.resolves(query.name))
}

/// Returns a SERVFAIL response to a packet that contains a query.
fn servfail(client: &Client, packet: &[u8], settings: &Settings, ede: Ede) -> Vec<u8> {
    let mut response = Vec::new();
    if let Parsed::Query(query) = wire::parse(packet) {
        put_servfail(&mut response, &query, &ResponseLimits::new(settings, client, &query), ede);
    }
    response
}
