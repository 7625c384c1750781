//! Resolves names outside the agent's zones with the configured recursors, and caches their responses.
//!
//! ```text
//! query ─> cache ─> in-flight query, shared by equal queries ─> hedging ─> transport ─> codec ─> aliases, foreign ─> cache
//!                                                                  └─> health
//! ```
//!
//! We do not use `NameServerPool` of hickory-resolver for three reasons. It turns responses without records
//! into errors. It returns the first recursor's error instead of trying the next one. It queries several
//! recursors at once, whereas we query the next one only after a delay.

mod aliases;
mod cache;
mod codec;
mod connections;
mod encrypted;
mod extended_error;
mod foreign;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod health;
mod hedging;
mod https;
mod inherited;
mod opaque;
mod response;
mod transport;

use std::{
    borrow::Cow,
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
    task::JoinSet,
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use cache::Cache;
use codec::Key;
use connections::Connections;
use health::{Health, HealthChange};
use hedging::{HedgedQuery, Step};
use inherited::NameServer;
use response::Response;
use transport::QueryError;

use super::settings::{DomainRecursors, Protocol, Recursion, Recursor};
use crate::{protocol::message::kind, stats::Counters, zones::Place};
use lictor_io::{
    clock::now,
    mutex::lock,
    net::{DNS_PORT, tls::Tls},
    random,
    task::SpawnBoxed,
};

pub use aliases::{Aliases, encode_query};
pub use cache::{Failure, LookupResult};
pub use codec::{LoopMarker, Question, is_from_fallback};
pub use response::Age;

/// Client for the configured recursors. Clones share their cache.
#[derive(Clone)]
pub struct Recursors {
    shared: Arc<Shared>,
}

/// Returns which servers are authoritative for a name in wire form and a record type.
pub type Places = Box<dyn Fn(&[u8], u16) -> Place + Send + Sync>;

struct Shared {
    runtime: Handle,
    tasks: TaskTracker,
    stop: CancellationToken,
    marker: LoopMarker,
    places: Places,
    counters: Arc<Counters>,
    state: Mutex<State>,
    connections: Arc<Connections>,
    /// Limits the queries that are sent at the same time. Each of them may need a socket.
    sockets: Arc<Semaphore>,
    /// Each client that waits for a result holds a clone, which counts it.
    waiting: Arc<()>,
}

struct State {
    /// Recursors for which the other fields are valid.
    recursors: Vec<Recursor>,
    forward: DomainRecursors,
    cache: Cache,
    health: Health,
    inherited: HashMap<Recursor, Arc<NameServer>, ahash::RandomState>,
    /// Queries that are waiting for recursors. Equal queries share one result.
    in_flight: HashMap<Key, watch::Receiver<Option<LookupResult>>, ahash::RandomState>,
    random: fastrand::Rng,
}

/// What this agent knows about a configured recursor.
pub struct RecursorStatus {
    pub recursor: Recursor,
    /// The domain whose names it resolves, in wire form including the root.
    pub domain: Vec<u8>,
    /// Whether it has responded since it was configured.
    pub has_responded: bool,
    /// Number of attempts without a response since its last response.
    pub failures: u32,
}

/// Size of the cache, and its use since the agent has started.
pub struct CacheStatus {
    pub entries: usize,
    pub bytes: usize,
    pub hits: u64,
    pub misses: u64,
}

/// Maximum number of name server addresses for one delegation. Further ones are ignored.
const DELEGATED_SERVERS_MAX: usize = 32;
/// Maximum number of open sockets. Further recursors count as failed.
const SOCKETS_MAX: usize = 768;
/// The next recursor is queried after the timeout divided by this number.
const HEDGE_PART: u32 = 8;

impl Recursors {
    /// Creates a client. Its tasks run in `tasks`, and end when `stop` is cancelled. `tls` has the authorities that are
    /// trusted in addition to those of the operating system. `marker` creates the EDNS option of its queries from a random
    /// number. Responses end at a CNAME whose target has other servers according to `places`.
    pub fn new(
        runtime: Handle,
        tasks: TaskTracker,
        counters: Arc<Counters>,
        stop: CancellationToken,
        tls: Option<Arc<Tls>>,
        marker: fn(u64) -> LoopMarker,
        places: Places,
    ) -> Self {
        let marker = marker(random::id().as_u64_pair().1);
        let state = State {
            recursors: Vec::new(),
            forward: DomainRecursors::default(),
            cache: Cache::default(),
            health: Health::default(),
            inherited: HashMap::default(),
            in_flight: HashMap::default(),
            random: fastrand::Rng::new(),
        };
        let (state, sockets) = (Mutex::new(state), Arc::new(Semaphore::new(SOCKETS_MAX)));
        let connections = Connections::new(runtime.clone(), tasks.clone(), stop.clone(), tls);
        let connections = Arc::new(connections);
        let shared = Shared {
            runtime,
            tasks,
            stop,
            marker,
            places,
            counters,
            state,
            connections,
            sockets,
            waiting: Arc::default(),
        };
        Recursors { shared: Arc::new(shared) }
    }

    /// Returns whether a packet is a query that this agent sent to a recursor.
    pub fn is_own_query(&self, packet: &[u8]) -> bool {
        self.shared.marker.is_in(packet)
    }

    /// Returns whether this agent has the records of a host name in wire form.
    pub fn is_own(&self, name: &[u8]) -> bool {
        (self.shared.places)(name, kind::A) == Place::Own
    }

    /// Returns the servers that are asked for a name in wire form.
    pub fn servers_for<'a>(&self, name: &[u8], qtype: u16, settings: &'a Recursion) -> Cow<'a, [Recursor]> {
        self.shared.servers_for(name, qtype, settings)
    }

    /// Returns the result of a query if it need not wait for recursors. The caller counts it as a cache hit.
    /// `is_delegated`: a zone file delegates the name.
    pub fn cached(
        &self,
        question: &Question,
        is_delegated: bool,
        settings: &Recursion,
    ) -> Option<LookupResult> {
        let key = if is_delegated { self.shared.key(question) } else { question.key() };
        self.shared.cached(&mut self.shared.state_for(settings), &key, question, settings)
    }

    /// Removes the cached results for a name in wire form and for the names below it. Returns their number.
    pub fn flush(&self, name: &[u8]) -> usize {
        lock(&self.shared.state).cache.flush(name)
    }

    /// Returns the state of each configured recursor, and that of the cache.
    pub fn status(&self, settings: &Recursion) -> (Vec<RecursorStatus>, CacheStatus) {
        let (state, counters) = (self.shared.state_for(settings), &self.shared.counters);
        let mut all = Vec::new();
        for (domain, recursors) in
            [(&[][..], &settings.recursors[..])].into_iter().chain(settings.forward.domains())
        {
            all.extend(recursors.iter().map(|recursor| {
                let (has_responded, failures) = state.health.status(recursor);
                RecursorStatus {
                    recursor: recursor.clone(),
                    domain: [domain, &[0]].concat(),
                    has_responded,
                    failures,
                }
            }));
        }
        let (hits, misses) = (counters.cache_hits.get(), counters.cache_misses.get());
        (all, CacheStatus { entries: state.cache.entries(), bytes: state.cache.bytes(), hits, misses })
    }

    /// Returns the configured recursors that count as failed, and asks each whether it is back. They may get no other query.
    pub fn probe_failed(&self, settings: &Recursion) -> Vec<Recursor> {
        let mut failed = self.shared.state_for(settings).health.failing();
        failed.retain(|failed| settings.all_recursors().any(|recursor| recursor == failed));
        failed.sort_by_key(|recursor| recursor.addr);
        for recursor in &failed {
            self.shared.clone().probe(recursor.clone(), Question::for_probe().into(), settings.timeout);
        }
        failed
    }

    /// Returns the result of a query. Equal queries at the same time are sent once.
    pub async fn ask(&self, question: Question, settings: &Recursion) -> LookupResult {
        let key = self.shared.key(&question);
        let mut result = {
            let mut state = self.shared.state_for(settings);
            if let Some(cached) = self.shared.cached(&mut state, &key, &question, settings) {
                self.shared.counters.cache_hits.add(1);
                return cached;
            }
            self.shared.counters.cache_misses.add(1);
            match state.in_flight.get(&key) {
                Some(result) => result.clone(),
                None => self.shared.start_query(&mut state, key, question, settings),
            }
        };
        let _waits = self.shared.waiting.clone();
        let result = result.wait_for(Option::is_some).await;
        result.ok().and_then(|result| result.clone()).unwrap_or(LookupResult::Failed(Failure::NoResponse))
    }
}

impl Shared {
    fn servers_for<'a>(&self, name: &[u8], qtype: u16, settings: &'a Recursion) -> Cow<'a, [Recursor]> {
        particular_servers(name, (self.places)(name, qtype), settings)
            .unwrap_or(Cow::Borrowed(&settings.recursors))
    }

    /// Returns the cache key of a question. That of a delegated name also has its name servers, so that a change of the
    /// zone file takes effect at once.
    fn key(&self, question: &Question) -> Key {
        let mut key = question.key().into_vec();
        if let Place::Delegated(addresses) = (self.places)(&question.name, question.qtype) {
            for address in addresses.iter().take(DELEGATED_SERVERS_MAX) {
                key.extend_from_slice(address.to_string().as_bytes());
                key.push(0);
            }
        }
        key.into()
    }

    /// Returns the state for the configured recursors. It is reset if they have changed.
    fn state_for(&self, settings: &Recursion) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        if !state.is_for(settings) {
            let all: Vec<&Recursor> = settings.all_recursors().collect();
            state.recursors = settings.recursors.clone();
            state.health = Health::default();
            state.cache = Cache::default();
            state.inherited.clear();
            state.in_flight.clear();
            self.connections.retain(&all);
        }
        // After a reload, equal domains are compared by their address again.
        state.forward.clone_from(&settings.forward);
        state
    }

    /// Returns a cached result. If the recursors are known to be down, an expired response is returned at once, and a
    /// query in the background finds out whether they respond again (RFC 8767 §5).
    fn cached(
        self: &Arc<Self>,
        state: &mut State,
        key: &Key,
        question: &Question,
        settings: &Recursion,
    ) -> Option<LookupResult> {
        let now = now();
        if let Some(cached) = state.cache.get(key, now) {
            return Some(cached);
        }
        let stale = state.cache.stale(key, now)?;
        let recursors = &*self.servers_for(&question.name, question.qtype, settings);
        if !state.health.are_down(recursors, now) {
            return None;
        }
        if !state.in_flight.contains_key(key) && state.health.take_refresh(recursors, now) {
            self.counters.cache_misses.add(1);
            self.start_query(state, key.clone(), question.clone(), settings);
        }
        Some(stale)
    }

    /// Starts a task that sends the query, and returns its future result.
    fn start_query(
        self: &Arc<Self>,
        state: &mut State,
        key: Key,
        question: Question,
        settings: &Recursion,
    ) -> watch::Receiver<Option<LookupResult>> {
        let (sender, receiver) = watch::channel(None);
        state.in_flight.insert(key.clone(), receiver.clone());
        let recursors = &*self.servers_for(&question.name, question.qtype, settings);
        let inherited =
            Vec::from_iter(recursors.iter().filter_map(|recursor| self.inherited(state, recursor)));
        let configured = if inherited.is_empty() { recursors } else { &[] };
        let plan = state.health.plan(configured, settings.strategy, &mut state.random, now());
        let (shared, settings, question) = (self.clone(), settings.clone(), Arc::new(question));
        if let Some(recursor) = plan.probe {
            self.clone().probe(recursor, question.clone(), settings.timeout);
        }
        let task = async move {
            let hedged = HedgedQuery::new(plan.order, settings.timeout / HEDGE_PART, now());
            let query = match inherited.is_empty() {
                true => shared.run_query(hedged, &question, &settings).left_future(),
                false => shared.ask_inherited(&inherited, &question, &settings).right_future(),
            };
            let Some(outcome) = shared.stop.run_until_cancelled(query).await else { return };
            let outcome = outcome.and_then(|response| {
                let response = shared.without_foreign_records(response, &question, &settings);
                response.ok_or(Failure::Refused(None))
            });
            let result = shared.finish_query(key, outcome, &settings);
            sender.send_replace(Some(result));
        };
        self.tasks.spawn_on(task.boxed(), &self.runtime);
        receiver
    }

    /// Cuts a response at a CNAME whose target is in a zone of this agent, or has other recursors. Removes all
    /// other records of such names. Returns `None` if that is not possible.
    fn without_foreign_records(
        &self,
        response: Response,
        question: &Question,
        settings: &Recursion,
    ) -> Option<Response> {
        let asked = self.servers_for(&question.name, question.qtype, settings);
        let is_elsewhere = |target: &[u8], is_open: bool| {
            let place = (self.places)(target, question.qtype);
            if place == Place::Own {
                return true;
            }
            // The servers of a domain may resolve outside names differently on purpose. So `recursors` are asked only
            // if these servers have not followed the CNAME.
            let general =
                (is_open && settings.resolves(target)).then_some(Cow::Borrowed(&settings.recursors[..]));
            particular_servers(target, place, settings).or(general).is_some_and(|servers| servers != asked)
        };
        aliases::cut(&response, question, &is_elsewhere)
            .or_else(|| foreign::remove(response, question, &|owner| is_elsewhere(owner, false)))
    }

    /// Queries recursors until one of them has a usable response, all have failed, or the time is up.
    async fn run_query(
        &self,
        mut hedged: HedgedQuery,
        question: &Arc<Question>,
        settings: &Recursion,
    ) -> Result<Response, Failure> {
        let (mut queries, mut reported) = (JoinSet::new(), None);
        let deadline = time::Instant::now() + settings.total_timeout();
        loop {
            let next_at = match hedged.step(now()) {
                Step::Query(recursor) => {
                    let Ok(permit) = self.sockets.clone().try_acquire_owned() else {
                        hedged.record_failure(&recursor, false, now());
                        continue;
                    };
                    let (question, marker, timeout) = (question.clone(), self.marker, settings.timeout);
                    let connections = self.connections.clone();
                    queries.spawn_boxed(async move {
                        let _permit = permit;
                        let outcome =
                            transport::ask(&connections, &recursor, &question, Some(&marker), timeout);
                        let outcome = outcome.await;
                        (recursor, outcome)
                    });
                    continue;
                }
                Step::Wait(until) => until.map_or(deadline, |until| deadline.min(until.into())),
                Step::Failed { has_response: true } => return Err(Failure::Refused(reported)),
                Step::Failed { has_response: false } => return Err(Failure::NoResponse),
            };
            tokio::select! {
                Some(ended) = queries.join_next() => {
                    let (recursor, outcome) = ended.expect("queries to recursors do not panic");
                    match self.record_outcome(&recursor, outcome) {
                        Ok(response) => {
                            hedged.slower_than(&recursor).for_each(|slower| self.record_failure(slower));
                            return Ok(response);
                        }
                        Err(QueryError::NoResponse) => hedged.record_failure(&recursor, false, now()),
                        Err(QueryError::Unusable(error)) => {
                            reported = reported.or(error);
                            hedged.record_failure(&recursor, true, now());
                        }
                    }
                }
                () = time::sleep_until(next_at) => {
                    if time::Instant::now() >= deadline {
                        return Err(Failure::NoResponse);
                    }
                }
            }
        }
    }

    /// Sends a query to a failed recursor to find out whether it responds again. The response is not used.
    fn probe(self: Arc<Self>, recursor: Recursor, question: Arc<Question>, timeout: Duration) {
        let Ok(permit) = self.sockets.clone().try_acquire_owned() else { return };
        let shared = self.clone();
        let probe = async move {
            let _permit = permit;
            // An inherited server may drop queries with EDNS.
            let marker = (!matches!(recursor.protocol, Protocol::Inherited { .. })).then_some(&shared.marker);
            let query = transport::ask(&shared.connections, &recursor, &question, marker, timeout);
            if let Some(outcome) = shared.stop.run_until_cancelled(query).await {
                let _response = shared.record_outcome(&recursor, outcome);
            }
        };
        self.tasks.spawn_on(probe.boxed(), &self.runtime);
    }

    /// Updates the health of a recursor, and returns the outcome unchanged.
    fn record_outcome(
        &self,
        recursor: &Recursor,
        outcome: Result<Response, QueryError>,
    ) -> Result<Response, QueryError> {
        match outcome {
            // A recursor that refuses one query may still answer others.
            Ok(_) | Err(QueryError::Unusable(_)) => self.record_response(recursor),
            Err(QueryError::NoResponse) => self.record_failure(recursor),
        }
        outcome
    }

    fn record_response(&self, recursor: &Recursor) {
        if lock(&self.state).health.record_response(recursor) == Some(HealthChange::Recovered) {
            tracing::info!(address = %recursor, "the {} responds again", self.marker.receiver());
        }
    }

    fn record_failure(&self, recursor: &Recursor) {
        if lock(&self.state).health.record_failure(recursor, now()) == Some(HealthChange::Failing) {
            let kind = self.marker.receiver();
            tracing::warn!(address = %recursor, "the {kind} does not respond; others are queried first");
        }
    }

    /// Caches the result of a query, and removes it from the queries in flight.
    fn finish_query(
        &self,
        key: Key,
        outcome: Result<Response, Failure>,
        settings: &Recursion,
    ) -> LookupResult {
        let (mut state, bytes_max) = (lock(&self.state), settings.cache_bytes_max);
        // If the recursors were changed in the meantime, the result must not be cached.
        let is_current = state.is_for(settings);
        if is_current {
            state.in_flight.remove(&key);
        }
        match outcome {
            Ok(mut response) => {
                response.limit_negative_ttl(settings.negative_ttl_secs_max());
                let response = Arc::new(response);
                if is_current {
                    state.cache.put(key, response.clone(), now(), bytes_max);
                }
                LookupResult::Response(response, Age::New)
            }
            Err(failure) if is_current => state.cache.fail(key, failure, now(), bytes_max),
            Err(failure) => LookupResult::Failed(failure),
        }
    }
}

/// Returns the servers of a forwarded domain, or else those of a delegation in a zone file.
fn particular_servers<'a>(name: &[u8], place: Place, settings: &'a Recursion) -> Option<Cow<'a, [Recursor]>> {
    match (settings.forward.find(name), place) {
        (Some((_, recursors)), _) => Some(Cow::Borrowed(recursors)),
        (None, Place::Delegated(addresses)) if !addresses.is_empty() => {
            let used = addresses.into_iter().take(DELEGATED_SERVERS_MAX);
            Some(used.map(|ip| SocketAddr::new(ip, DNS_PORT).into()).collect())
        }
        _ => None,
    }
}

impl State {
    fn is_for(&self, settings: &Recursion) -> bool {
        self.recursors == settings.recursors && self.forward == settings.forward
    }
}
