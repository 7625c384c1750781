//! Completes queries with the help of recursors: those for outside names, and those whose records have host names.
//!
//! If a CNAME of a recursor leads to a name that this agent resolves elsewhere, that name is answered like a new query.
//! Its response may need recursors again. `hops` counts these steps, so that loops end.

use std::{cell::Cell, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{task::JoinSet, time};

use super::Shared;
use crate::{
    protocol::{
        Answer, Ede, HOSTS_MAX, HostRecords, Opt, Parsed, Query, Rcode, Record, message::kind,
        response_writer::put_servfail, wire,
    },
    recursor::{Age, Aliases, Failure, LookupResult, Question, encode_query},
    respond::{
        CatalogZones, Client, DeferredQuery, FORWARD_TIMEOUT, Name, Outcome, Published, Responder,
        ResponseLimits, Transport, chase::host_types, from_zone::TOO_MANY_ALIASES,
    },
    settings::Settings,
    stats::QueryKind,
    zones::Place,
};
use lictor_io::task::SpawnBoxed;

/// Maximum number of hops for one query of a client. A CNAME that needs more is SERVFAIL.
const HOPS_MAX: u8 = 8;
/// Hops that the lookup of host names counts as. Only two such lookups can be nested, because each may start many others.
const HOST_HOPS: u8 = 4;
/// Maximum size of the response for a host name behind a CNAME. Further records are not used.
const HOST_BYTES_MAX: u16 = 8192;
/// Once a response has data, the hosts that are still unresolved may take this long.
const OTHER_HOSTS_WAIT: Duration = Duration::from_millis(500);
const RECURSORS_REFUSED: Ede = Ede { code: 22, text: "no recursor could answer the query" };
const NO_RECURSOR: Ede = Ede { code: 23, text: "no recursor responds" };
const NO_TARGET: Ede = Ede { code: 0, text: "the target of a CNAME record has no usable response" };

thread_local! {
    /// Answers the targets of CNAMEs. It is reused, because its buffers and caches cost more than a response.
    static RESPONDER: Cell<Option<Box<Responder>>> = const { Cell::new(None) };
}

impl Shared {
    /// Returns a function that says who has the records of a name and type.
    pub(super) fn places(published: &Published) -> impl Fn(&[u8], u16) -> Place + Send + Sync + use<> {
        let (settings, zones) = (published.settings.clone(), published.zones.clone());
        move |name, qtype| {
            let name = Name::new(name);
            match CatalogZones::new(&settings.load()).split(&name) {
                Some(_) => Place::Own,
                None => zones.load().place_of(&name, qtype),
            }
        }
    }

    /// Writes the response for an outside name if the query need not wait. Returns whether it was written.
    pub(super) fn put_cached(
        &self,
        out: &mut Vec<u8>,
        (deferred, query): (&DeferredQuery, &Query),
        limits: &ResponseLimits,
        settings: &Settings,
    ) -> bool {
        let is_delegated = deferred.kind == QueryKind::StaticZone;
        let Some(result) = self.recursors.cached(&Question::new(query), is_delegated, &settings.recursion)
        else {
            return false;
        };
        match put_result(out, query, limits, &result) {
            None => {}
            Some(aliases) => match self.answer_target(&deferred.client, &aliases.next_query) {
                (Ok(response), is_choice) => {
                    *out = join(aliases, Ok((response, is_choice)), query, limits);
                    if deferred.is_of_host {
                        self.spread(out);
                    }
                }
                (Err(_), _) => return false,
            },
        }
        self.published.counters.cache_hits.add(1);
        true
    }

    /// Returns the response for an outside name.
    pub(super) async fn recurse(
        self: &Arc<Self>,
        client: &Client,
        query: &Query<'_>,
        settings: &Settings,
        hops: u8,
    ) -> Vec<u8> {
        let deadline = deadline(settings);
        let result = self.recursors.ask(Question::new(query), &settings.recursion).await;
        self.follow(&result, (client, query), settings, hops, deadline).await
    }

    /// Returns the response of a recursor, with the records of the name to which its CNAMEs lead.
    async fn follow(
        self: &Arc<Self>,
        result: &LookupResult,
        (client, query): (&Client, &Query<'_>),
        settings: &Settings,
        hops: u8,
        deadline: time::Instant,
    ) -> Vec<u8> {
        let (limits, mut out) = (ResponseLimits::new(settings, client, query), Vec::new());
        let Some(aliases) = put_result(&mut out, query, &limits, result) else { return out };
        let target = self.resolve(client, &aliases.next_query, settings, hops, deadline).await;
        join(aliases, target, query, &limits)
    }

    /// Returns the response with the aliases of a zone file, and with the records of the `name` to which they lead.
    pub(super) async fn follow_zone(
        self: &Arc<Self>,
        (head, name): (&[u8], &[u8]),
        (client, query): (&Client, &Query<'_>),
        settings: &Settings,
        hops: u8,
    ) -> Vec<u8> {
        let limits = ResponseLimits::new(settings, client, query);
        let Some(aliases) = Aliases::of_head(head, name, query, &limits) else {
            return servfail(query, &limits, NO_TARGET);
        };
        let target = self.resolve(client, &aliases.next_query, settings, hops, deadline(settings)).await;
        join(aliases, target, query, &limits)
    }

    /// Answers a follow-up query as if the client had sent it. Also returns whether the response is a selection of instances.
    async fn resolve(
        self: &Arc<Self>,
        client: &Client,
        packet: &[u8],
        settings: &Settings,
        hops: u8,
        deadline: time::Instant,
    ) -> Result<(Vec<u8>, bool), Ede> {
        if hops >= HOPS_MAX {
            return Err(TOO_MANY_ALIASES);
        }
        let (answered, is_choice) = self.answer_target(client, packet);
        let response = match answered {
            Ok(response) => response,
            Err(deferred) => {
                let response = self.wait_for_target(*deferred, settings, hops + 1)?;
                time::timeout_at(deadline, response).await.map_err(|_| NO_TARGET)?
            }
        };
        Ok((response, is_choice))
    }

    /// Returns the response for the target of CNAMEs, or the query for it if that must wait. Also returns whether the
    /// response is a selection of instances.
    fn answer_target(&self, client: &Client, packet: &[u8]) -> (Result<Vec<u8>, Box<DeferredQuery>>, bool) {
        let (snapshot, mut response) = (self.published.load(), Vec::new());
        let view = snapshot.view();
        let mut responder = RESPONDER.take().unwrap_or_else(|| Box::new(Responder::new(fastrand::u64(..))));
        (responder.forwarding, responder.is_for_alias) = (self.forwarding, true);
        let report = responder.respond_with_report(&view, client, packet, &mut response);
        let answered = match report.outcome {
            Outcome::Deferred(deferred) => Err(deferred),
            Outcome::Answered | Outcome::NoResponse => Ok(response),
        };
        // A client agent knows the kind of a name in another datacenter only if it has a replica of it.
        let has_instances = match report.kind {
            QueryKind::Service | QueryKind::Query => true,
            QueryKind::Other => answered.is_err(),
            _ => false,
        };
        RESPONDER.set(Some(responder));
        (answered, has_instances && !view.settings.enable_truncate)
    }

    /// Returns the future response for the target of CNAMEs, or why the query may not wait.
    fn wait_for_target(
        self: &Arc<Self>,
        deferred: DeferredQuery,
        settings: &Settings,
        hops: u8,
    ) -> Result<BoxFuture<'static, Vec<u8>>, Ede> {
        let permit = self.acquire(&deferred.waits_for, &deferred.client, settings)?;
        Ok(self.clone().respond(deferred, None, permit, hops).boxed())
    }

    /// Returns whether all unresolved hosts of a response are in zones of this agent, so that no recursor is needed.
    pub(super) fn has_only_own_hosts(&self, answer: &Answer) -> bool {
        answer.unresolved.iter().all(|host| self.recursors.is_own(&[&host.name[..], &[0]].concat()))
    }

    /// Asks recursors for the unresolved hosts of a response, all at the same time. A host that takes long
    /// does not delay a response that already has other records than CNAMEs.
    pub(super) async fn host_records(
        self: &Arc<Self>,
        answer: &Answer,
        (client, query): (&Client, &Query<'_>),
        settings: &Arc<Settings>,
        hops: u8,
    ) -> Vec<HostRecords> {
        let hosts = &answer.unresolved[..answer.unresolved.len().min(HOSTS_MAX)];
        let (mut found, mut lookups) = (vec![HostRecords::default(); hosts.len()], JoinSet::new());
        let mut deadline = time::Instant::now() + settings.recursion.total_timeout() + OTHER_HOSTS_WAIT;
        let (client, hops) =
            (Client { transport: Transport::Udp, ..*client }, hops.saturating_add(HOST_HOPS));
        let may_recurse = ResponseLimits::new(settings, &client, query).allows_recursion();
        for (at, host) in hosts.iter().enumerate() {
            let name = [&host.name[..], &[0]].concat();
            // A name in the catalog needs no recursor. It is unresolved only because the fallback may have it.
            let has_servers =
                may_recurse && !self.recursors.servers_for(&name, kind::A, &settings.recursion).is_empty();
            if !has_servers && !self.recursors.is_own(&name) {
                continue;
            }
            for qtype in host_types(query.qtype) {
                let opt = Opt { size: HOST_BYTES_MAX, dnssec_ok: false, subnet: None };
                let packet = encode_query(&name, qtype, query.cd, Some(opt));
                let lookup = self.clone().look_up_host(client, packet, settings.clone(), hops, deadline);
                lookups.spawn_boxed(async move { (at, qtype, lookup.await) });
            }
        }
        let mut has_data = answer.has_data();
        loop {
            if has_data {
                deadline = deadline.min(time::Instant::now() + OTHER_HOSTS_WAIT);
            }
            let Ok(Some(ended)) = time::timeout_at(deadline, lookups.join_next()).await else { return found };
            let (at, qtype, result) = ended.expect("lookups do not panic");
            add_result(&mut found[at], qtype, &result);
            has_data |= found[at].records.iter().any(Record::is_data);
        }
    }

    /// Returns the result of a query for a host name, with the records of the name to which its CNAMEs lead.
    async fn look_up_host(
        self: Arc<Self>,
        client: Client,
        packet: Vec<u8>,
        settings: Arc<Settings>,
        hops: u8,
        deadline: time::Instant,
    ) -> LookupResult {
        let failed = LookupResult::Failed(Failure::Refused(None));
        let Parsed::Query(query) = wire::parse(&packet) else { return failed };
        let response = if self.recursors.is_own(query.name) {
            self.resolve(&client, &packet, &settings, hops, deadline).await.unwrap_or_default().0
        } else {
            let result = self.recursors.ask(Question::new(&query), &settings.recursion).await;
            if !matches!(&result, LookupResult::Response(response, _) if response.target().is_some()) {
                return result;
            }
            self.follow(&result, (&client, &query), &settings, hops, deadline).await
        };
        let response = Question::new(&query).read_message(&response);
        response.map_or(failed, |response| LookupResult::Response(Arc::new(response), Age::New))
    }
}

/// Adds what recursors responded to one of the queries for a host.
fn add_result(found: &mut HostRecords, qtype: u16, result: &LookupResult) {
    match result {
        LookupResult::Response(response, age) => {
            found.records.extend(response.records(*age, qtype, fastrand::usize(..)));
            // Some servers deny a name that has addresses of the other family only (RFC 4074 §4.2).
            if found.rcode != Some(Rcode::NoError) {
                found.rcode = Some(if response.is_name_error() { Rcode::NxDomain } else { Rcode::NoError });
            }
        }
        LookupResult::Failed(Failure::NoResponse) => found.ede = Some(NO_RECURSOR),
        LookupResult::Failed(Failure::Refused(None)) => found.ede = Some(RECURSORS_REFUSED),
        LookupResult::Failed(Failure::Refused(Some(error))) => {
            found.ede = Some(Ede { code: error.code, text: "reported by a recursor for a host name" });
        }
    }
}

/// Writes the response of a recursor, or SERVFAIL. If the response has only CNAMEs that must be followed, they are
/// returned instead.
fn put_result(
    out: &mut Vec<u8>,
    query: &Query,
    limits: &ResponseLimits,
    result: &LookupResult,
) -> Option<Aliases> {
    match result {
        LookupResult::Response(response, age) => match Aliases::new(response, *age, query, limits) {
            Some(aliases) => return Some(aliases),
            None => response.write(out, query, limits, *age, fastrand::usize(..)),
        },
        LookupResult::Failed(Failure::NoResponse) => put_servfail(out, query, limits, NO_RECURSOR),
        LookupResult::Failed(Failure::Refused(None)) => put_servfail(out, query, limits, RECURSORS_REFUSED),
        LookupResult::Failed(Failure::Refused(Some(error))) => error.put_servfail(out, query, limits),
    }
    None
}

/// Returns the response with the CNAMEs and the result of [`Shared::resolve`] for their target.
fn join(
    aliases: Aliases,
    target: Result<(Vec<u8>, bool), Ede>,
    query: &Query,
    limits: &ResponseLimits,
) -> Vec<u8> {
    let joined = target.and_then(|(response, is_choice)| aliases.join(&response, is_choice).ok_or(NO_TARGET));
    joined.unwrap_or_else(|ede| servfail(query, limits, ede))
}

fn servfail(query: &Query, limits: &ResponseLimits, ede: Ede) -> Vec<u8> {
    let mut out = Vec::new();
    put_servfail(&mut out, query, limits, ede);
    out
}

/// Returns the time at which a query that begins now stops waiting for the target of its CNAMEs.
fn deadline(settings: &Settings) -> time::Instant {
    time::Instant::now() + settings.recursion.total_timeout() + FORWARD_TIMEOUT
}
