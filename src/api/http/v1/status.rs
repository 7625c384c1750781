//! `/v1/agent/status`, which Consul does not have: what fails in a datacenter, and the verdict.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use url::form_urlencoded;

use super::{agent, operator, overview};
use crate::http::{
    forwarding::{forward::into_parts, relay},
    request::{Call, new_call::call_again},
    response::{HttpError, Outcome, Reply},
    routing::{Enterprise, FILTERED, Requirement::Nothing, Route, blocked, rights},
    status::{Fetched, GatherError, Source, Status, gather},
};
use lictor_cluster::{
    Sender,
    own_request::{OwnRequest, RequestError, Routes},
};
use lictor_rpc::{ErrorKind, HttpRequest, HttpResponse, Pending, Pieces};

/// The route checks no right itself, because each route that it reads checks the token of the caller.
pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/status", Nothing, |call| Box::pin(status(call))).rejects(Enterprise::None)];

/// The groups with the routes that [`gather`] reads from this agent.
const OF_AGENT: &[&[Route]] = &[agent::ROUTES, agent::member::ROUTES, operator::problems::AGENT_ROUTES];
/// The groups with the routes that [`gather`] reads from the servers.
const OF_DATACENTER: &[&[Route]] = &[
    operator::problems::ROUTES,
    operator::status::ROUTES,
    overview::ROUTES,
    overview::health_history::ROUTES,
];

/// Sends requests to the routes of this agent as if the caller had sent them.
struct CallerRoutes {
    call: Call,
    /// The requested datacenter, unless it is that of this agent.
    other_datacenter: Option<String>,
    /// Whether any response has lacked objects that the caller may not read.
    is_filtered: AtomicBool,
}

async fn status(call: Call) -> Outcome {
    let requested = call.query.get("dc").filter(|name| !name.eq_ignore_ascii_case(call.api.datacenter()));
    let other_datacenter = requested.map(String::from);
    let routes = CallerRoutes { call, other_datacenter, is_filtered: AtomicBool::new(false) };
    let mut facts = gather(&routes).await.map_err(http_error)?;
    if routes.other_datacenter.is_some() {
        facts.forget_own_datacenter();
    }
    let reply = Reply::serialized(&Status::judge(facts))?;
    Ok(if routes.is_filtered.into_inner() { reply.with_static(FILTERED, "true") } else { reply })
}

fn http_error(error: GatherError<RequestError>) -> HttpError {
    match error {
        GatherError::NoDatacenter { expected, found } => {
            let text =
                format!("The datacenter does not exist yet: {found} of {expected} servers have joined");
            HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text)
        }
        GatherError::Unreadable(cause) => {
            let mut error = HttpError::new(cause.status, cause.text);
            error.kind = cause.kind;
            error
        }
    }
}

impl CallerRoutes {
    fn uri(&self, path: &str, parameters: &[(&str, &str)]) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(parameters).extend_pairs(self.other_datacenter.iter().map(|name| ("dc", name)));
        format!("{path}?{}", query.finish())
    }

    /// Starts a request, unless the configuration blocks its route.
    fn start(&self, head: HttpRequest) -> Result<Pending<Outcome>, HttpError> {
        let path = head.uri.split('?').next().unwrap_or_default();
        let find =
            |groups: &[&'static [Route]]| groups.iter().copied().flatten().find(|route| route.path == path);
        let of_agent = find(OF_AGENT);
        let route = of_agent.or(find(OF_DATACENTER)).expect("the groups have each route of the status");
        blocked::may_ask(&self.call.api.settings.load(), route.path, "")?;
        let call = Call { caller: self.call.caller.clone(), ..call_again(&self.call.api, route, &head)? };
        Ok(match of_agent {
            Some(_) => rights::answer(route, call),
            None => relay::handle(route, call, Sender::Client, || head),
        })
    }
}

impl Routes for CallerRoutes {
    fn answer(&self, head: HttpRequest, _: Bytes) -> Pending<Result<(HttpResponse, Pieces), RequestError>> {
        let work = self.start(head);
        Box::pin(async move { Ok(into_parts(work?.await?.into_response(false).await)) })
    }
}

impl Source for CallerRoutes {
    type Error = RequestError;

    async fn get<T: DeserializeOwned>(
        &self,
        path: &'static str,
        parameters: &[(&'static str, &str)],
        time_limit: Duration,
    ) -> Result<Fetched<T>, RequestError> {
        let failed = |text| RequestError::new(ErrorKind::Other, text);
        let request = OwnRequest::new(self.uri(path, parameters), &self.call.caller.token);
        let response = timeout(time_limit, Box::pin(request.send_here(self))).await;
        let response =
            response.map_err(|_| failed(format!("no response within {} s", time_limit.as_secs())))??;
        let is_filtered = response.header(FILTERED).is_some();
        self.is_filtered.fetch_or(is_filtered, Relaxed);
        let value = serde_json::from_slice(&response.body)
            .map_err(|error| failed(format!("invalid response of {path}: {error}")))?;
        Ok(Fetched { value, is_filtered })
    }

    fn is_unsupported(error: &RequestError) -> bool {
        error.status == StatusCode::NOT_FOUND
    }
}
