//! Decides which agent answers a request: this agent, the leader, a server of another datacenter, or any server if this
//! is a client agent. If the chosen server cannot answer it after all, the request is handled again.
//!
//! A request makes at most one hop of each kind: from a client agent to a server, from there to a server of another
//! datacenter, and from there to its leader.
//!
//! A client agent has a replica of the catalog. Blocking queries wait for a change of this replica, and are only then
//! sent to a server. If the replica lacks something, they wait at the server. If no server responds, stale reads are
//! answered from the replica.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::BodyDataStream;
use tokio::time::Instant;
use tokio_stream::StreamExt;

use super::{
    agent::Pending,
    call::{Call, Stream},
    datacenter::other_datacenter,
    query,
    reply::{HttpError, Outcome, Reply},
    rights::{self, TOKEN_HEADER},
    route::{AnsweredBy, DatacenterIn, Route},
    router::Router,
};
use crate::{
    catalog::Secret,
    cluster::{ClientAgent, Consistency, Datacenter, Place, Repeat, Rules, Sender, affects_all_calls},
    rpc::{self, CallError, HttpRequest},
};

/// A request that another server may have to answer.
struct Relay {
    router: Arc<Router>,
    request: HttpRequest,
    body: Bytes,
    rules: Rules,
    start: Instant,
    /// How long the request waits for a change. `None` if it does not wait.
    wait: Option<Duration>,
    /// Whether the replica on a client agent has the requested data.
    is_in_replica: bool,
    /// Whether the token of the request is valid only in this datacenter.
    has_local_token: bool,
    /// The token of the request, if this server does not know it. It may be a new local token.
    unknown_token: Option<Secret>,
}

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
const SERVER_WAIT: Duration = Duration::from_secs(1);
/// A stale read is answered from the replica if no server has sent changes or a response for this time.
const SERVER_LOST_WAIT: Duration = Duration::from_millis(500);

/// Calls the handler of a request, or sends the request to the server that must answer it.
pub fn handle(
    router: &Arc<Router>,
    route: &'static Route,
    call: Call,
    sender: Sender,
    forwardable: impl FnOnce() -> HttpRequest,
) -> Pending<'static, Outcome> {
    let is_disabled = route.needs_acls && call.api.cluster.acls().is_none();
    if is_disabled || route.answered_by == AnsweredBy::ThisAgent {
        return rights::answer(route, call);
    }
    let cluster = call.api.cluster.clone();
    let is_client_agent = cluster.raft().is_none();
    let other_datacenter = other_datacenter(route, &call, sender);
    let is_answered_by_each = match route.answered_by {
        AnsweredBy::ThisAgent | AnsweredBy::EachAgent => true,
        AnsweredBy::EachServer => !is_client_agent,
        AnsweredBy::CurrentServer | AnsweredBy::Leader => false,
    };
    if is_answered_by_each && other_datacenter.is_none() {
        return rights::answer(route, call);
    }
    let reject = |error| -> Pending<'static, Outcome> { Box::pin(std::future::ready(Err(error))) };
    if is_client_agent && other_datacenter.is_some() && route.datacenter_in == DatacenterIn::ParameterAtServer
    {
        return reject(HttpError::failed("cross datacenter lock must be created at server agent"));
    }
    let consistency = match needed_consistency(route, &call) {
        Ok(consistency) => consistency,
        // The server reports invalid parameters.
        Err(_) if is_client_agent => Consistency::Leader,
        Err(error) => return reject(error),
    };
    // This server may not have the newest tokens yet, so the leader decides whether the token exists.
    let unknown_token = call.has_unknown_token().then(|| call.caller.token.clone());
    let consistency = if unknown_token.is_some() { consistency.not_stale() } else { consistency };
    let is_blocking = call.is_get() && call.index().is_ok_and(|index| index > 0);
    let wait = if is_blocking { call.wait().ok() } else { None };
    let is_here = other_datacenter.is_none() && cluster.place(consistency, sender) == Some(Place::Here);
    // Reads that do not wait cannot fail because of a new leader. A server that forwards a request handles failures
    // itself.
    if is_here && (sender == Sender::Server || (call.is_get() && wait.is_none())) {
        return rights::answer(route, call);
    }
    let repeat = route.rule(&call.method).map_or(Repeat::Never, |(_, repeat)| repeat);
    let relay = Relay {
        router: router.clone(),
        request: forwardable(),
        body: call.body.clone(),
        rules: Rules { consistency, sender, repeat, waits: wait.is_some() },
        start: Instant::now(),
        wait,
        is_in_replica: route.is_in_replica && other_datacenter.is_none(),
        has_local_token: call.has_local_token(),
        unknown_token,
    };
    if let (Some(datacenters), Some(name)) = (cluster.datacenters(), other_datacenter) {
        return match datacenters.get(&name) {
            Ok(datacenter) => Box::pin(relay.run_elsewhere(datacenter, call.stream)),
            Err(error) => reject(HttpError::failed(error.to_string())),
        };
    }
    if relay.may_read_copy()
        && let Some(acls) = cluster.acls()
    {
        acls.remember(&call.caller.token);
    }
    if relay.wait.is_some() && relay.waits_here() {
        let index = call.index().unwrap_or_default();
        return Box::pin(relay.run_after_change(index));
    }
    if !is_here {
        return Box::pin(relay.run(Some((route, call))));
    }
    let response = rights::answer(route, call);
    let may_be_stale = matches!(consistency, Consistency::Stale { .. });
    Box::pin(async move {
        let outcome = tokio::select! {
            biased;
            outcome = response => outcome,
            () = cluster.leader_lost(sender), if relay.wait.is_some() && !may_be_stale => {
                return Err(HttpError::no_leader());
            }
        };
        match outcome {
            // Only the leader can answer, and nothing has changed.
            Err(error) if error.is_no_leader() && repeat != Repeat::Never => {
                Box::pin(relay.run_at_leader()).await
            }
            outcome => outcome,
        }
    })
}

/// Returns how current the catalog must be for a request.
fn needed_consistency(route: &Route, call: &Call) -> Result<Consistency, HttpError> {
    match call.is_get() || route.may_only_read {
        true => call.read_consistency().map(|read| match route.answered_by {
            AnsweredBy::Leader => read.not_stale(),
            _ => read,
        }),
        false => Ok(Consistency::Leader),
    }
}

impl Relay {
    /// Handles the request at the leader, or at any server if this is a client agent. `call` is `None` if the request
    /// was already handled once.
    async fn run(self, mut call: Option<(&'static Route, Call)>) -> Outcome {
        let cluster = &self.router.api().cluster;
        let result = tokio::select! {
            biased;
            result = cluster.handle(self.rules, |place| self.attempt(place, call.take())) => result,
            () = cluster.server_lost(SERVER_LOST_WAIT), if self.may_read_copy() => Err(CallError::TimedOut),
        };
        match result {
            Ok(outcome) => outcome,
            Err(CallError::NoLeader) if cluster.raft().is_some() => Err(HttpError::no_leader()),
            Err(error) => {
                let is_lost = affects_all_calls(&error) && self.may_read_copy();
                let error = Err(HttpError::failed(error.to_string()));
                if is_lost { self.handle_here(None, false).await.or(error) } else { error }
            }
        }
    }

    /// Waits for a change of the replica on this client agent, and then sends the request to a server. The server
    /// decides whether there is a change after `index`, because the replica may be older or newer than its catalog.
    async fn run_after_change(self, index: u64) -> Outcome {
        let cluster = &self.router.api().cluster;
        let may_read_copy = self.may_read_copy();
        while let (_, Some(wait)) = self.remaining() {
            let waited = tokio::select! {
                waited = self.handle_here(Some(wait), true) => waited,
                () = cluster.server_lost(RECONNECT_WAIT), if !may_read_copy => break,
            };
            // The server reports invalid parameters.
            let Ok(waited) = waited else { break };
            // If the index has not increased, the wait has timed out, the catalog was replaced, or this agent stops.
            let is_changed = waited.index() > Some(index);
            let relay = self.with_wait(is_changed.then(|| wait.min(SERVER_WAIT)));
            // Thousands of requests may wait here, so the state of the next step is not part of this future.
            let outcome = Box::pin(relay.run(None)).await;
            match &outcome {
                Ok(reply) if is_changed && reply.index() == Some(index) => {}
                _ => return outcome,
            }
        }
        Box::pin(self.run(None)).await
    }

    /// Whether a blocking query waits for a change of the replica on this client agent.
    fn waits_here(&self) -> bool {
        self.is_in_replica
            && (self.router.api().cluster.client().is_some_and(ClientAgent::follows_server)
                || self.may_read_copy())
    }

    /// Whether this is a read that the replica on this client agent may answer if no server responds.
    fn may_read_copy(&self) -> bool {
        let age = self.router.api().cluster.client().and_then(ClientAgent::replica_age);
        let Consistency::Stale { max_age } = self.rules.consistency else { return false };
        self.is_in_replica && age.is_some_and(|age| age <= max_age)
    }

    /// Handles the request with the replica on this client agent. See [`Call::only_waits`].
    fn handle_here(&self, wait: Option<Duration>, only_waits: bool) -> Pending<'static, Outcome> {
        self.router.handle_again(&self.with_wait(wait).request, Bytes::new(), only_waits)
    }

    /// Returns the same request, which starts now and waits for another time.
    fn with_wait(&self, wait: Option<Duration>) -> Relay {
        let uri = match wait {
            Some(wait) => with_wait(&self.request.uri, wait),
            None => without(&self.request.uri, &["index", "wait"]),
        };
        Relay {
            router: self.router.clone(),
            request: HttpRequest { uri, ..self.request.clone() },
            body: self.body.clone(),
            start: Instant::now(),
            wait,
            unknown_token: self.unknown_token.clone(),
            ..*self
        }
    }

    /// Handles the request again, after this server could not answer it.
    async fn run_at_leader(mut self) -> Outcome {
        self.rules.consistency = self.rules.consistency.not_stale();
        self.run(None).await
    }

    /// Sends the request to another datacenter.
    async fn run_elsewhere(mut self, datacenter: Arc<Datacenter>, stream: Option<Stream>) -> Outcome {
        self.request.datacenter = datacenter.name().clone();
        if let Some(token) = &self.unknown_token {
            self.has_local_token = self.router.api().cluster.token_resolver().is_local(token).await?;
        }
        self.remove_local_token();
        let rpc = datacenter.rpc().clone();
        let result = match (self.is_read(), self.wait) {
            (true, Some(_)) => datacenter.blocking_query(self.send(rpc, None)).await,
            (true, None) => {
                let relay = Arc::new(self);
                let attempt = |rpc| -> rpc::Pending<Result<Outcome, CallError>> {
                    let relay = relay.clone();
                    Box::pin(async move { relay.send(rpc, None).await })
                };
                datacenter.read(attempt).await
            }
            (false, _) => datacenter.write(self.send(rpc, stream)).await,
        };
        result.unwrap_or_else(|error| Err(HttpError::failed(error.to_string())))
    }

    /// Removes the token if it is valid only in this datacenter. The request is then anonymous, as in Consul.
    fn remove_local_token(&mut self) {
        if !self.has_local_token {
            return;
        }
        self.request.uri = without(&self.request.uri, &["token"]);
        self.request.headers.retain(|(name, _)| ![TOKEN_HEADER, "authorization"].contains(&&**name));
    }

    fn is_read(&self) -> bool {
        self.request.method == "GET"
    }

    async fn attempt(
        &self,
        place: Place,
        call: Option<(&'static Route, Call)>,
    ) -> Result<Outcome, CallError> {
        let rpc = self.router.api().cluster.rpc();
        let rpc = match place {
            Place::Here => {
                let request = HttpRequest { uri: self.remaining().0, ..self.request.clone() };
                let outcome = match call {
                    Some((route, call)) => rights::answer(route, call).await,
                    None => self.router.handle_again(&request, self.body.clone(), false).await,
                };
                return match outcome {
                    Err(error) if error.is_no_leader() => Err(CallError::NoLeader),
                    outcome => Ok(outcome),
                };
            }
            Place::Leader { address, .. } => rpc.at(address),
            Place::AnyServer => rpc.clone(),
        };
        self.send(rpc, call.and_then(|(_, call)| call.stream)).await
    }

    /// Sends the request to a server. `stream` is its body if that is streamed.
    async fn send(&self, rpc: rpc::Client, stream: Option<Stream>) -> Result<Outcome, CallError> {
        let (uri, wait) = self.remaining();
        let (request, is_read) = (HttpRequest { uri, ..self.request.clone() }, self.is_read());
        if let Some(stream) = stream {
            let pieces = BodyDataStream::new(stream.into_body());
            let body = rpc::Body::Stream(Box::pin(pieces.map(|piece| piece.map_err(io::Error::other))));
            return Ok(Reply::received(rpc.http(request, body, is_read, STREAM_TIMEOUT).await?));
        }
        let body = || rpc::Body::Whole(self.body.clone());
        let Some(wait) = wait else {
            let is_stopping = is_read && self.router.api().stop.is_cancelled();
            let time_limit = if is_stopping { STOP_TIMEOUT } else { rpc.time_limit() };
            return Ok(Reply::received(rpc.http(request, body(), is_read, time_limit).await?));
        };
        // The server extends the wait by up to a sixteenth.
        let time_limit = wait + wait / 16 + rpc.leader_wait();
        tokio::select! {
            biased;
            response = rpc.http(request.clone(), body(), is_read, time_limit) => match response {
                // A server has failed during the wait, and the next one has waited again.
                Err(CallError::TimedOut) => {}
                response => return Ok(Reply::received(response?)),
            },
            () = self.router.api().stop.cancelled() => {}
        }
        // The time is over, or this agent stops. The query is sent again without waiting, so that the client receives
        // the current data.
        let request = HttpRequest { uri: without(&request.uri, &["index", "wait"]), ..request };
        Ok(Reply::received(rpc.http(request, body(), is_read, STOP_TIMEOUT).await?))
    }

    /// Returns path and query for the next attempt, and how long it may wait for a change. Time that has passed already
    /// is subtracted.
    fn remaining(&self) -> (String, Option<Duration>) {
        let (uri, delay) = (&self.request.uri, self.start.elapsed());
        match self.wait {
            Some(wait) if delay >= DELAY_MIN => match wait.saturating_sub(delay) {
                Duration::ZERO => (without(uri, &["index", "wait"]), None),
                rest => (with_wait(uri, rest), Some(rest)),
            },
            wait => (uri.clone(), wait),
        }
    }
}

/// Sets the wait of a blocking query in its path and query.
fn with_wait(uri: &str, wait: Duration) -> String {
    format!("{}&wait={}ms", without(uri, &["wait"]), wait.as_millis().max(1))
}

/// Removes these parameters from path and query.
fn without(uri: &str, parameters: &[&str]) -> String {
    let Some((path, query)) = uri.split_once('?') else { return uri.into() };
    let name = |pair: &str| query::decode(pair.split('=').next().unwrap_or_default()).unwrap_or_default();
    let is_kept = |pair: &&str| !parameters.contains(&name(pair).as_str());
    let rest: Vec<&str> = query.split('&').filter(is_kept).collect();
    if rest.is_empty() { path.into() } else { format!("{path}?{}", rest.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_can_be_removed() {
        let table = [
            ("/v1/kv/a", "/v1/kv/a"),
            ("/v1/kv/a?index=3", "/v1/kv/a"),
            ("/v1/kv/a?raw&index=3&dc=x&%77ait=5m", "/v1/kv/a?raw&dc=x"),
            ("/v1/kv/index=1?wait=0&indexes", "/v1/kv/index=1?indexes"),
        ];
        for (original, expected) in table {
            assert_eq!(without(original, &["index", "wait"]), expected);
        }
    }
}
