//! `/v1/health/history` and the routes below it, which Consul does not have: past changes of nodes, instances and checks.
//!
//! Each server has a history of its own. One that lacks a part of the requested time asks the others, and returns the
//! response that lacks the least.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use hyper::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::timeout;

use super::latest_history::LatestHistory;
use crate::http::{
    health_history::{CheckList, EventList, Gap, HealthHistory, HistoryQuery, Position, Time},
    request::Call,
    response::{Body, HttpError, Outcome, Reply},
    routing::{FILTERED, Requirement::Objects, Route},
};
use lictor_cluster::own_request::{OwnRequest, OwnResponse};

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

/// The part of a response that says what the history lacks. A server of 0.1.0 sends no gaps, so its response is invalid.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Coverage {
    since: Time,
    gaps: Vec<Gap>,
}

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
    let mut list = history(&call).events(query, limit, cursor.map(|(_, position)| position)).await;
    if let Ok(list) = &mut list {
        list.next = list.position.map(|position| cursor_text(own, position)).unwrap_or_default();
    }
    let coverage =
        |list: &EventList| Coverage { since: list.since, gaps: list.gaps.clone().unwrap_or_default() };
    if cursor.is_none()
        && let Some(better) = find_better(&call, &uri, period, list.as_ref().ok().map(coverage)).await
    {
        return Ok(better);
    }
    Reply::serialized(&list.map_err(HttpError::failed)?)
}

async fn instances(call: Call) -> Outcome {
    let query = read_period(&call)?;
    if query.services.is_empty() && query.node.is_none() {
        return Err(HttpError::bad("Missing ?service or ?node"));
    }
    let (uri, period) = (uri(INSTANCES_PATH, &query), (query.since, query.until));
    let list = history(&call).instances(query).await;
    let own = list.as_ref().ok().map(|list| Coverage { since: list.since, gaps: list.gaps.clone() });
    match find_better(&call, &uri, period, own).await {
        Some(better) => Ok(better),
        None => Reply::serialized(&list.map_err(HttpError::failed)?),
    }
}

async fn checks(call: Call) -> Outcome {
    let query = HistoryQuery { services: call.query.copies("service"), ..read_names(&call)? };
    if query.services.len() > SERVICES_MAX {
        return Err(HttpError::bad(format!("Too many values for ?service: expected at most {SERVICES_MAX}")));
    }
    Reply::serialized(&CheckList { checks: history(&call).checks(query).await.map_err(HttpError::failed)? })
}

/// Returns the history of this server.
fn history(call: &Call) -> Arc<dyn HealthHistory> {
    call.api.agent.health_history().unwrap_or_else(|| Arc::new(LatestHistory(call.api.agent.history())))
}

/// Reads the parameters `service` and `node`.
fn read_names(call: &Call) -> Result<HistoryQuery, HttpError> {
    Ok(HistoryQuery {
        view: call.current_catalog()?,
        services: Vec::from_iter(call.query.get("service").map(String::from)),
        node: call.query.get("node").map(String::from),
        since: Time(0),
        until: Time(i64::MAX),
    })
}

/// Also reads the parameters `since` and `until`.
fn read_period(call: &Call) -> Result<HistoryQuery, HttpError> {
    let (all, now) = (read_names(call)?, Time::now());
    let read = |name: &str| {
        let invalid = |expected| HttpError::bad(format!("Invalid value for ?{name}: {expected}"));
        call.query.get(name).map(|text| Time::parse(text, now).map_err(invalid)).transpose()
    };
    let since = read("since")?.map_or(all.since, |(first, _)| first);
    let until = read("until")?.map_or(all.until, |(_, last)| last);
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
        ("since", Some(query.since.to_string())),
        ("until", until),
    ];
    let encode = |(name, value): (&str, Option<String>)| {
        Some(format!("&{name}={}", utf8_percent_encode(&value?, NON_ALPHANUMERIC)))
    };
    format!("{path}?stale&local{}", pairs.into_iter().filter_map(encode).collect::<String>())
}

/// Returns the response of another server that lacks less of the period. `own` is `None` if this history is unreadable.
async fn find_better(call: &Call, uri: &str, period: (Time, Time), own: Option<Coverage>) -> Option<Reply> {
    let until = period.1.min(Time::now()).0;
    let since = if period.0 == Time(0) { until - COMPARED_TIME } else { period.0.0 };
    // Each gap counts, however short it is.
    let missing = |coverage: &Coverage| {
        let overlap = |gap: &Gap| (gap.until.0.min(until) - gap.from.0.max(since)).max(0) + START_TOLERANCE;
        let start = if coverage.since.0 > since { coverage.since.0 - since + START_TOLERANCE } else { 0 };
        start + coverage.gaps.iter().map(overlap).sum::<i64>()
    };
    let own = own.as_ref().map_or(i64::MAX, missing);
    if own == 0 {
        return None;
    }
    let rate = |response: OwnResponse| {
        let lacking = missing(&serde_json::from_slice(&response.body).ok()?);
        (lacking <= own - START_TOLERANCE).then_some((lacking, response))
    };
    let responses = ask_servers(call, uri, |_| true, SERVER_TIMEOUT).await;
    responses.into_iter().filter_map(rate).min_by_key(|(lacking, _)| *lacking).map(|(_, best)| pass_on(best))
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
