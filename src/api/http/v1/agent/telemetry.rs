//! `/v1/agent/metrics` and `/v1/agent/monitor`: metrics and log of the agent.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep_until};
use tracing::Level;

use crate::http::{
    agent::ByteStream,
    request::Call,
    response::{Body, HttpError, Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;

/// Interval at which the rights of clients that receive a stream are checked again.
const RIGHTS_INTERVAL: Duration = Duration::from_secs(60);

pub const ROUTES: &[Route] = &[
    Route::get("/v1/agent/metrics", ReadOwn(Resource::Agent), |call| Box::pin(metrics(call)))
        .rejects(Enterprise::None),
    Route::get("/v1/agent/metrics/stream", ReadOwn(Resource::Agent), |call| Box::pin(stream(call)))
        .rejects(Enterprise::None),
    Route::get("/v1/agent/monitor", ReadOwn(Resource::Agent), |call| Box::pin(monitor(call)))
        .rejects(Enterprise::None),
];

/// The content type of Prometheus' text format.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const NO_PROMETHEUS: &str = "Prometheus is not enabled since its retention time is not positive";
const TOO_MANY: &str = "Too many clients follow the log of this agent, try again later";

async fn metrics(call: Call) -> Outcome {
    let agent = call.api.agent.clone();
    if call.query.get("format") != Some("prometheus") && !call.wants_openmetrics {
        return Ok(Reply::new(StatusCode::OK, Body::Json(agent.metrics().await)));
    }
    Ok(match agent.prometheus(call.catalog()).await {
        Some(text) => Reply::new(StatusCode::OK, Body::Text(text)).with("content-type", PROMETHEUS),
        None => Reply::empty().with("x-consul-reason", NO_PROMETHEUS),
    })
}

async fn stream(call: Call) -> Outcome {
    let metrics = call.api.agent.metrics_stream();
    Ok(live(call, metrics, "application/json"))
}

async fn monitor(call: Call) -> Outcome {
    let word = call.query.get("loglevel").unwrap_or("info");
    let level = match word.to_ascii_lowercase().as_str() {
        "trace" => Level::TRACE,
        "debug" => Level::DEBUG,
        "info" => Level::INFO,
        "warn" => Level::WARN,
        "err" | "error" => Level::ERROR,
        _ => return Err(HttpError::bad(format!("Unknown log level: {word}"))),
    };
    let log = call.api.agent.log_stream(level, call.query.has("logjson"));
    let log = log.ok_or_else(|| HttpError::new(StatusCode::TOO_MANY_REQUESTS, TOO_MANY))?;
    Ok(live(call, log, "text/plain; charset=utf-8"))
}

fn live(call: Call, live: ByteStream, kind: &'static str) -> Reply {
    let live = live.until(call.api.stop.clone());
    let live = match call.authorization {
        Some(_) => end_without_right(live, call, Instant::now() + RIGHTS_INTERVAL),
        None => live,
    };
    Reply::new(StatusCode::OK, Body::Stream(live, kind))
}

/// Ends a stream when its client has lost the right to it. `check_at` is the time of the next check.
fn end_without_right(live: ByteStream, mut call: Call, mut check_at: Instant) -> ByteStream {
    ByteStream::new(async move {
        let mut next = live.0;
        let (part, rest) = loop {
            tokio::select! {
                biased;
                () = sleep_until(check_at) => {
                    call.renew_authorization().await.ok()?;
                    check_at = Instant::now() + RIGHTS_INTERVAL;
                }
                next = &mut next => break next?,
            }
        };
        Some((part, end_without_right(rest, call, check_at)))
    })
}
