//! `/v1/health/history` and the routes below it, which Consul does not have: past changes of nodes, instances and checks.
//!
//! Each server has a history of its own. One that lacks a part of the requested time asks the others. It takes the
//! response that lacks the least, and fills its gaps from the rest.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use super::{
    merged_history::{History, merge},
    planned::selects_role,
};
use crate::http::{
    health_history::{HealthHistory, HistoryQuery},
    request::Call,
    response::{Body, HttpError, Outcome, Reply},
    routing::{FILTERED, Requirement::Objects, Route},
};
use lictor_catalog::Level;
use lictor_client::routes::{CheckList, Gap, Position, Time, TypedTime};
use lictor_cluster::requests::own_request::{OwnRequest, OwnResponse};

pub const ROUTES: &[Route] = &[
    Route::get(EVENTS_PATH, Objects, |call| Box::pin(events(call))),
    Route::get(INSTANCES_PATH, Objects, |call| Box::pin(instances(call))),
    Route::get("/v1/health/history/checks", Objects, |call| Box::pin(checks(call))),
];

const EVENTS_PATH: &str = "/v1/health/history";
const INSTANCES_PATH: &str = "/v1/health/history/instances";

/// Number of events in a response without the parameter `limit`.
const EVENTS: usize = 1000;
/// Maximum number of events in a response. A cursor leads to the older ones.
const EVENTS_MAX: usize = 5000;
/// Maximum number of services in a request for checks. More are an error.
const SERVICES_MAX: usize = 100;
/// Time limit for the response of another server, which may have fewer gaps.
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the response of the server to which a cursor belongs.
const CURSOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Without the parameter `since`, histories are compared for this many milliseconds.
const COMPARED_TIME: i64 = 30 * Time::DAY;
/// Histories may begin this many milliseconds apart, and still count as equally long.
const START_TOLERANCE: i64 = 5 * Time::SECOND;

async fn events(call: Call) -> Outcome {
    let query = read_period(&call)?;
    let limit = super::number(&call, "limit")?.unwrap_or(EVENTS).clamp(1, EVENTS_MAX);
    let cursor = call.query.get("cursor").map(parse_cursor).transpose()?;
    let own = call.api.cluster.raft().map(|raft| raft.id()).unwrap_or_default();
    let (uri, period) = (format!("{}&limit={limit}", uri(EVENTS_PATH, &query)), (query.since, query.until));
    if let Some((server, position)) = cursor.filter(|(server, _)| *server != own) {
        let uri = format!("{uri}&cursor={}", cursor_text(server, position));
        let responses = ask_servers(&call, &uri, |id| id == server, CURSOR_TIMEOUT).await;
        let lost =
            || HttpError::failed("the server with this cursor does not respond; begin without a cursor");
        return responses.into_iter().next().map(pass_on).ok_or_else(lost);
    }
    let mut list = history(&call)?.events(query, limit, cursor.map(|(_, position)| position)).await;
    if let Ok(list) = &mut list {
        list.next = list.position.map(|position| cursor_text(own, position)).unwrap_or_default();
    }
    match cursor {
        None => complete(&call, &uri, period, list, limit).await,
        Some(_) => Reply::serialized(&list.map_err(HttpError::failed)?),
    }
}

async fn instances(call: Call) -> Outcome {
    let query = HistoryQuery { tag: call.query.get("tag").map(String::from), ..read_period(&call)? };
    if query.services.is_empty() && query.node.is_none() {
        return Err(HttpError::bad("Missing ?service or ?node"));
    }
    let (uri, period) = (uri(INSTANCES_PATH, &query), (query.since, query.until));
    let mut list = history(&call)?.instances(query).await;
    let view = call.catalog();
    for owner in list.iter_mut().flat_map(|list| &mut list.instances) {
        for outage in owner.outages.iter_mut().filter(|outage| outage.status == Level::Critical) {
            outage.is_standby = selects_role(&view, &owner.node, &owner.instance, &outage.check);
        }
    }
    complete(&call, &uri, period, list, EVENTS_MAX).await
}

async fn checks(call: Call) -> Outcome {
    let query = HistoryQuery { services: call.query.copies("service"), ..read_names(&call)? };
    if query.services.len() > SERVICES_MAX {
        return Err(HttpError::bad(format!("Too many values for ?service: expected at most {SERVICES_MAX}")));
    }
    let mut checks = history(&call)?.checks(query).await.map_err(HttpError::failed)?;
    // Standby is no failure, but a role that keeps moving is worth knowing.
    let view = call.catalog();
    checks.retain(|check| {
        check.flaps > 0
            || check.status != Level::Critical
            || !selects_role(&view, &check.node, &check.instance, &check.check)
    });
    Reply::serialized(&CheckList { checks })
}

/// Returns the history of this server.
fn history(call: &Call) -> Result<Arc<dyn HealthHistory>, HttpError> {
    call.api.agent.health_history().ok_or_else(|| HttpError::failed("only servers have a history of health"))
}

/// Reads the parameters `service` and `node`.
fn read_names(call: &Call) -> Result<HistoryQuery, HttpError> {
    Ok(HistoryQuery {
        view: call.current_catalog()?,
        services: Vec::from_iter(call.query.get("service").map(String::from)),
        node: call.query.get("node").map(String::from),
        tag: None,
        since: Time(0),
        until: Time(i64::MAX),
    })
}

/// Also reads the parameters `since` and `until`.
fn read_period(call: &Call) -> Result<HistoryQuery, HttpError> {
    let (all, now) = (read_names(call)?, Time::now());
    let read = |name: &str| {
        let invalid = |expected| HttpError::bad(format!("Invalid value for ?{name}: {expected}"));
        call.query.get(name).map(|text| TypedTime::parse(text, now.0).map_err(invalid)).transpose()
    };
    let since = read("since")?.map_or(all.since, |typed| Time(typed.first));
    let until = read("until")?.map_or(all.until, |typed| Time(typed.after(since.0).last));
    if until < since {
        return Err(HttpError::bad("Invalid value for ?until: it is before ?since"));
    }
    Ok(HistoryQuery { since, until, ..all })
}

/// A cursor has the Raft ID of a server, and a position in its history.
fn cursor_text(server: u64, (file, offset): Position) -> String {
    format!("{server}-{file}-{offset}")
}

fn parse_cursor(text: &str) -> Result<(u64, Position), HttpError> {
    let parse = || {
        let (server, position) = text.split_once('-')?;
        let (file, offset) = position.split_once('-')?;
        Some((server.parse().ok()?, (file.parse().ok()?, offset.parse().ok()?)))
    };
    parse().ok_or_else(|| HttpError::bad("Invalid value for ?cursor: expected Next of an earlier response"))
}

/// Returns the URI with which another server answers the same query from its own history.
fn uri(path: &str, query: &HistoryQuery) -> String {
    let until = (query.until.0 != i64::MAX).then(|| query.until.to_string());
    let pairs = [
        ("service", query.services.first().cloned()),
        ("node", query.node.clone()),
        ("tag", query.tag.clone()),
        ("since", Some(query.since.to_string())),
        ("until", until),
    ];
    let encode = |(name, value): (&str, Option<String>)| {
        Some(format!("&{name}={}", utf8_percent_encode(&value?, NON_ALPHANUMERIC)))
    };
    format!("{path}?stale&local{}", pairs.into_iter().filter_map(encode).collect::<String>())
}

/// Responds with what all servers know about a period, if this one lacks a part of it.
async fn complete<H: History>(
    call: &Call,
    uri: &str,
    period: (Time, Time),
    own: Result<H, String>,
    limit: usize,
) -> Outcome {
    let until = period.1.min(Time::now()).0;
    let since = if period.0 == Time(0) { until - COMPARED_TIME } else { period.0.0 };
    // Each gap counts, however short it is.
    let missing = |history: &H| {
        let (start, gaps) = history.coverage();
        let overlap = |gap: &Gap| (gap.until.0.min(until) - gap.from.0.max(since)).max(0) + START_TOLERANCE;
        let start = if start.0 > since { start.0 - since + START_TOLERANCE } else { 0 };
        start + gaps.iter().map(overlap).sum::<i64>()
    };
    let own_missing = own.as_ref().map_or(i64::MAX, missing);
    let responses = ask_servers(call, uri, |_| own_missing > 0, SERVER_TIMEOUT).await;

    let others = responses.iter().filter_map(|response| serde_json::from_slice::<H>(&response.body).ok());
    let mut all = Vec::from_iter(others.map(|other| (missing(&other), other)));
    let error = own.map(|own| all.push((own_missing - START_TOLERANCE, own))).err();
    all.sort_by_key(|(lacking, _)| *lacking);
    let merged = all.into_iter().map(|(_, history)| history).reduce(|base, other| merge(base, other, limit));
    let reply = Reply::serialized(&merged.ok_or_else(|| HttpError::failed(error.unwrap_or_default()))?)?;
    if let Some(caller) =
        call.authorization.as_ref().filter(|_| responses.iter().any(|other| other.header(FILTERED).is_some()))
    {
        caller.mark_as_filtered();
    }
    Ok(reply)
}

/// Sends a request with the caller's token to some of the other servers, unless the call has the parameter `local`.
async fn ask_servers(
    call: &Call,
    uri: &str,
    is_asked: impl Fn(u64) -> bool,
    time_limit: Duration,
) -> Vec<OwnResponse> {
    let cluster = &call.api.cluster;
    let Some(raft) = cluster.raft().filter(|_| !call.query.has("local")) else { return Vec::new() };
    let mut requests = Vec::new();
    for server in raft.servers().into_iter().filter(|server| server.id != raft.id() && is_asked(server.id)) {
        let (request, client) =
            (OwnRequest::new(uri.into(), &call.caller.token), cluster.rpc().at(server.peer.address));
        requests.push(async move { timeout(time_limit, request.send_to(&client)).await.ok()?.ok() });
    }
    join_all(requests).await.into_iter().flatten().collect()
}

fn pass_on(response: OwnResponse) -> Reply {
    let is_filtered = response.header(FILTERED).is_some();
    let reply = Reply::new(StatusCode::OK, Body::Json(response.body));
    if is_filtered { reply.with_static(FILTERED, "true") } else { reply }
}
