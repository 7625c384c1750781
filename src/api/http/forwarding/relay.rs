//! Serves a request at the place that `plan` has chosen. If that server cannot answer it after all, the request is
//! handled again.
//!
//! A client agent has a replica of the catalog. Blocking queries wait for a change of this replica, and are only then
//! sent to a server. If the replica lacks something, they wait at the server. If no server responds, stale reads are
//! answered from the replica.

use std::{future::ready, io, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::BodyDataStream;
use tokio::time::Instant;
use tokio_stream::StreamExt;

use super::{
    datacenter::other_datacenter,
    forward,
    plan::{Facts, Plan, Role, Way, accepts_age, plan},
    shared_reads::{Read, Received},
};
use crate::http::{
    agent::Pending,
    request::{Api, Call, Stream, new_call::call_again},
    response::{HttpError, Outcome, Reply},
    routing::{Route, rights},
};
use lictor_catalog::Text;
use lictor_cluster::{
    ClientAgent, Consistency, DatacenterError, Place, Repeat, Rules, Sender, affects_all_calls,
};
use lictor_rpc as rpc;
use lictor_rpc::{CallError, HttpRequest};

/// A request that another server may have to answer. It is smaller than its [`Call`], because thousands of requests may
/// wait at the same time.
struct Relay {
    api: Arc<Api>,
    route: &'static Route,
    request: Arc<HttpRequest>,
    body: Bytes,
    rules: Rules,
    wait: Wait,
    /// Whether the replica on a client agent has the requested data.
    is_in_replica: bool,
}

/// The time for which a request waits for a change, in all of its attempts together.
#[derive(Clone, Copy)]
struct Wait {
    start: Instant,
    /// Zero if the request does not wait.
    time: Duration,
    /// Whether `time` is shorter than the client has requested.
    is_shortened: bool,
}

/// The response to an attempt, or why there is none.
type Attempt<'a> = Pending<'a, Received>;

/// Time limit for a response after this agent has begun to stop. It is shorter than `Limits::stop_wait`.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a request with a streamed body, such as a snapshot.
const STREAM_TIMEOUT: Duration = Duration::from_secs(1800);
/// Shorter delays before a blocking query is sent are not subtracted from its wait.
const DELAY_MIN: Duration = Duration::from_secs(1);

/// A blocking query waits at its client agent until no server has sent changes for this time. Then it is forwarded.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);
/// Longest time that a request waits at a server after a change of the replica, because that server may receive the
/// change later.
const CHANGE_WAIT: Duration = Duration::from_secs(1);
/// A stale read is answered from the replica if no server has sent changes or a response for this time.
const SERVER_LOST_WAIT: Duration = Duration::from_millis(500);

/// Calls the handler of a request, or sends the request to the server that must answer it.
pub fn handle(
    route: &'static Route,
    call: Call,
    sender: Sender,
    forwardable: impl FnOnce() -> HttpRequest,
) -> Pending<'static, Outcome> {
    let is_blocking = call.is_get() && call.index().is_ok_and(|index| index > 0);
    let wait = if is_blocking { call.wait().unwrap_or_default() } else { Duration::ZERO };
    let other_datacenter = other_datacenter(route, &call, sender);
    let is_in_replica = route.is_in_replica && other_datacenter.is_none();
    let cluster = &call.api.cluster;
    let may_answer = |consistency| cluster.place(consistency, sender) == Some(Place::Here);
    let facts = Facts {
        method: &call.method,
        sender,
        consistency: call.read_consistency(),
        waits: !wait.is_zero(),
        other_datacenter,
        has_unknown_token: call.has_unknown_token(),
        has_acls: cluster.acls().is_some(),
        role: match cluster.client() {
            Some(client) => Role::ClientAgent {
                replica_age: client.replica_age(),
                follows_server: client.follows_server(),
            },
            None => Role::Server { may_answer: &may_answer },
        },
    };
    match plan(route, facts) {
        Plan::Here => rights::answer(route, call),
        Plan::Reject(error) => Box::pin(ready(Err(error))),
        Plan::Relay(way, rules) => {
            let (api, request, body) = (call.api.clone(), Arc::new(forwardable()), call.body.clone());
            let wait = Wait { start: Instant::now(), time: wait, is_shortened: false };
            Relay { api, route, request, body, rules, wait, is_in_replica }.start(way, call)
        }
    }
}

impl Relay {
    fn start(self, way: Way, call: Call) -> Pending<'static, Outcome> {
        if self.may_read_copy()
            && let Some(acls) = self.api.cluster.acls()
        {
            acls.remember(&call.caller.token);
        }
        match way {
            Way::HereFirst => {
                let response = rights::answer(self.route, call);
                self.run_here_first(response)
            }
            Way::ToServer => {
                // A client agent needs the call only for a streamed body.
                let is_needed = self.api.cluster.server().is_some() || call.stream.is_some();
                let call = is_needed.then(|| Box::new(call));
                Box::pin(async move { self.run(self.wait, call).await })
            }
            Way::AfterChange => self.run_after_change(call.index().unwrap_or_default()),
            Way::ToDatacenter(name) => Box::pin(self.run_elsewhere(name, Box::new(call))),
        }
    }

    /// Waits for the response of this server. If it has stopped leading, the request is handled again.
    fn run_here_first(mut self, response: Pending<'static, Outcome>) -> Pending<'static, Outcome> {
        // An `async fn` would keep two copies of the relay in its future.
        Box::pin(async move {
            let outcome = tokio::select! {
                biased;
                outcome = response => outcome,
                () = self.api.cluster.leader_lost(self.rules.sender), if self.waits_at_leader() => {
                    return Err(HttpError::no_leader());
                }
            };
            match outcome {
                // Only the leader can answer, and nothing has changed.
                Err(error) if error.is_no_leader() && self.rules.repeat != Repeat::Never => {}
                outcome => return outcome,
            }
            self.rules.consistency = self.rules.consistency.not_stale();
            self.run(self.wait, None).await
        })
    }

    /// Handles the request at the leader, or at any server if this is a client agent. Without `call`, a handler
    /// gets a new one.
    fn run(&self, wait: Wait, mut call: Option<Box<Call>>) -> Pending<'_, Outcome> {
        let cluster = &self.api.cluster;
        Box::pin(async move {
            let result = tokio::select! {
                biased;
                result = cluster.handle(self.rules, |place| self.attempt(place, wait, call.take())) => result,
                () = cluster.server_lost(SERVER_LOST_WAIT), if self.may_read_copy() => Err(CallError::TimedOut),
                () = cluster.leader_lost(self.rules.sender), if self.waits_at_leader() => Err(CallError::NoLeader),
            };
            match result {
                Ok(outcome) => outcome,
                Err(CallError::NoLeader) if cluster.server().is_some() => Err(HttpError::no_leader()),
                Err(error) => {
                    let is_lost = affects_all_calls(&error) && self.may_read_copy();
                    let error = Err(error.into());
                    if is_lost {
                        self.handle_here(Some(Duration::ZERO), false).await.or(error)
                    } else {
                        error
                    }
                }
            }
        })
    }

    /// Waits for a change of the replica on this client agent, and then sends the request to a server. The server
    /// decides whether there is a change after `index`, because the replica may be older or newer than its catalog.
    fn run_after_change(self, index: u64) -> Pending<'static, Outcome> {
        let may_read_copy = self.may_read_copy();
        Box::pin(async move {
            loop {
                let left = self.wait.left(Instant::now());
                if left.is_zero() {
                    break;
                }
                let waited = tokio::select! {
                    waited = self.handle_here(Some(left), true) => waited,
                    () = self.api.cluster.server_lost(RECONNECT_WAIT), if !may_read_copy => break,
                };
                // The server reports invalid parameters.
                let Ok(new_index) = waited.map(|reply| reply.index()) else { break };
                // If the index has not increased, the wait has timed out, the catalog was replaced, or this agent stops.
                let is_changed = new_index > Some(index);
                let time = if is_changed { left.min(CHANGE_WAIT) } else { Duration::ZERO };
                match self.run(Wait::shortened(time), None).await {
                    Ok(reply) if is_changed && reply.index() == Some(index) => {}
                    outcome => return outcome,
                }
            }
            self.run(self.wait, None).await
        })
    }

    /// Sends the request to another datacenter.
    async fn run_elsewhere(mut self, name: Text, call: Box<Call>) -> Outcome {
        let cluster = self.api.cluster.clone();
        let datacenters = cluster.datacenters().ok_or(DatacenterError::Unknown);
        let datacenter = datacenters.and_then(|datacenters| datacenters.get(&name));
        let is_primary = name == cluster.token_resolver().primary_datacenter();
        let with_name = |mut error: HttpError| {
            error.text += &format!(" ({}datacenter {name})", if is_primary { "primary " } else { "" });
            error
        };
        let datacenter = datacenter.map_err(|error| match error {
            // The client has chosen this name, and may compare the whole text with Consul's.
            DatacenterError::Unknown if !is_primary => HttpError::failed(error.to_string()),
            _ => with_name(HttpError::failed(error.to_string())),
        })?;
        Arc::make_mut(&mut self.request).datacenter = datacenter.name().clone();
        // A token that this server does not know may be a new local token.
        let is_local = match call.has_unknown_token() {
            true => Box::pin(cluster.token_resolver().is_local(&call.caller.token)).await?,
            false => call.has_local_token(),
        };
        if is_local {
            // The request is then anonymous, as in Consul.
            forward::remove_token(Arc::make_mut(&mut self.request));
        }
        let (rpc, stream) = (datacenter.rpc().clone(), { call }.stream);
        let result = match (self.is_read(), self.rules.waits) {
            (true, true) => datacenter.blocking_query(self.send(rpc, self.wait, None)).await,
            (true, false) => {
                let relay = Arc::new(self);
                let attempt = |rpc| -> Attempt<'static> {
                    let relay = relay.clone();
                    Box::pin(async move { relay.send(rpc, relay.wait, None).await })
                };
                datacenter.read(attempt).await
            }
            (false, _) => datacenter.write(self.send(rpc, self.wait, stream)).await,
        };
        result.unwrap_or_else(|error| {
            let is_rejection = error.is_refusal() || error.kind().is_forbidden();
            Err(if is_rejection { error.into() } else { with_name(error.into()) })
        })
    }

    /// Whether this is a read that the replica on this client agent may answer if no server responds.
    fn may_read_copy(&self) -> bool {
        let age = self.api.cluster.client().and_then(ClientAgent::replica_age);
        self.is_in_replica && accepts_age(self.rules.consistency, age)
    }

    /// Returns the client with which this client agent sends the request. Writes that may be repeated always go through
    /// its own server, because only a server repeats them at the next leader.
    fn client_for_any_server(&self) -> rpc::Client {
        let rpc = self.api.cluster.rpc();
        match !self.is_stale() && (self.is_read() || self.rules.repeat == Repeat::IfNotExecuted) {
            true => rpc.preferring_leader(),
            false => rpc.clone(),
        }
    }

    /// Whether this is a blocking query that needs a leader. It ends if there is none, because it could miss changes.
    fn waits_at_leader(&self) -> bool {
        self.rules.waits && !self.is_stale()
    }

    fn is_stale(&self) -> bool {
        matches!(self.rules.consistency, Consistency::Stale { .. })
    }

    fn is_read(&self) -> bool {
        self.request.method == "GET"
    }

    /// Calls the handler once more. See [`Call::wait_left`] and [`Call::only_waits`].
    fn handle_here(&self, wait_left: Option<Duration>, only_waits: bool) -> Pending<'static, Outcome> {
        match call_again(&self.api, self.route, &self.request) {
            Ok(call) => {
                rights::answer(self.route, Call { body: self.body.clone(), wait_left, only_waits, ..call })
            }
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn attempt(&self, place: Place, wait: Wait, call: Option<Box<Call>>) -> Attempt<'_> {
        let rpc = match place {
            Place::Leader { address, .. } => self.api.cluster.rpc().at(address),
            // A long wait stays with this agent's own server, which notices a frozen leader much sooner.
            Place::AnyServer if wait.time > CHANGE_WAIT => self.api.cluster.rpc().clone(),
            // This includes blocking queries that one change has woken, so that they share a call.
            Place::AnyServer if self.is_read() && !self.route.is_shuffled => {
                return self.send_shared(wait);
            }
            Place::AnyServer => self.client_for_any_server(),
            Place::Here => {
                let wait_left = wait.replacement(Instant::now());
                let response = match call {
                    Some(call) => rights::answer(self.route, Call { wait_left, ..*call }),
                    None => self.handle_here(wait_left, false),
                };
                return Box::pin(async move {
                    match response.await {
                        Err(error) if error.is_no_leader() => Err(CallError::NoLeader),
                        outcome => Ok(outcome),
                    }
                });
            }
        };
        self.send(rpc, wait, call.and_then(|call| call.stream))
    }

    /// Sends a read to any server, or shares the call of an identical one.
    fn send_shared(&self, wait: Wait) -> Attempt<'_> {
        let (request, rpc) = (self.request.clone(), self.api.cluster.rpc());
        let read = Read { request, wait: wait.replacement(Instant::now()), is_stale: self.is_stale() };
        let send = move || self.send(self.client_for_any_server(), wait, None);
        Box::pin(self.api.shared_reads.read(read, rpc.time_limit(), &rpc.counters().shared_reads, send))
    }

    /// Sends the request to a server. `stream` is its body if that is streamed.
    fn send(&self, rpc: rpc::Client, wait: Wait, stream: Option<Stream>) -> Attempt<'_> {
        if let Some(stream) = stream {
            let pieces = BodyDataStream::new(stream.into_body()).map(|piece| piece.map_err(io::Error::other));
            return self.exchange(rpc, wait, rpc::Body::Stream(Box::pin(pieces)), STREAM_TIMEOUT);
        }
        let (body, left) = (|| rpc::Body::Whole(self.body.clone()), wait.left(Instant::now()));
        if left.is_zero() {
            let is_stopping = self.is_read() && self.api.stop.is_cancelled();
            let time_limit = if is_stopping { STOP_TIMEOUT } else { rpc.time_limit() };
            return self.exchange(rpc, wait, body(), time_limit);
        }
        // The server extends the wait by up to a sixteenth.
        let response = self.exchange(rpc.clone(), wait, body(), left + left / 16 + rpc.leader_wait());
        Box::pin(async move {
            tokio::select! {
                biased;
                response = response => match response {
                    Err(CallError::TimedOut) => {}
                    response => return response,
                },
                () = self.api.stop.cancelled() => {}
            }
            // The time is over, or this agent stops. The query is sent again without waiting, so that the client
            // receives the current data.
            self.exchange(rpc, Wait::shortened(Duration::ZERO), body(), STOP_TIMEOUT).await
        })
    }

    /// Makes one call. If that tries several servers, each gets only what is left of the wait.
    fn exchange(&self, rpc: rpc::Client, wait: Wait, body: rpc::Body, time_limit: Duration) -> Attempt<'_> {
        let rpc = rpc.awaiting_restart();
        Box::pin(async move {
            let request = || forward::with_wait(&self.request, wait.replacement(Instant::now()));
            Ok(Reply::received(rpc.http_with(&request, body, self.is_read(), time_limit).await?))
        })
    }
}

impl Wait {
    /// Returns a wait that starts now, and replaces the one that the client has requested.
    fn shortened(time: Duration) -> Wait {
        Wait { start: Instant::now(), time, is_shortened: true }
    }

    /// Returns how long an attempt may wait that starts `now`.
    fn left(&self, now: Instant) -> Duration {
        let delay = now - self.start;
        if delay < DELAY_MIN { self.time } else { self.time.saturating_sub(delay) }
    }

    /// Returns the wait of an attempt that starts `now`, or `None` if the parameters of the client apply.
    fn replacement(&self, now: Instant) -> Option<Duration> {
        Some(self.left(now)).filter(|left| self.is_shortened || *left != self.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_attempts_get_what_is_left_of_the_wait() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        let table = [
            // The wait, whether it is shortened, the delay of the attempt; the wait that replaces that of the client.
            (5000, false, 999, None),
            (5000, false, 3000, Some(2000)),
            (5000, false, 6000, Some(0)),
            (0, false, 6000, None),
            (1000, true, 0, Some(1000)),
            (0, true, 0, Some(0)),
        ];
        for (time, is_shortened, delay, expected) in table {
            let wait = Wait { start, time: millis(time), is_shortened };
            assert_eq!(wait.replacement(start + millis(delay)), expected.map(millis), "{time} after {delay}");
        }
    }
}
