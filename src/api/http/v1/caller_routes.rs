//! Lets a handler send requests to other routes, with the rights of its caller.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use url::form_urlencoded;

use super::{acl, agent, discovery, operator, overview};
use crate::http::{
    forwarding::{forward::into_parts, relay},
    request::{Call, new_call::call_again},
    response::{HttpError, Outcome},
    routing::{FILTERED, Route, blocked, rights},
};
use lictor_client::status::{Fetched, Source};
use lictor_cluster::{
    Sender,
    requests::own_request::{OwnRequest, RequestError, Routes},
};
use lictor_rpc::{ErrorKind, HttpRequest, HttpResponse, Pending, Pieces};

/// The groups with the routes of this agent that the status and a removal need.
const OF_AGENT: &[&[Route]] = &[agent::ROUTES, agent::member::ROUTES, operator::problems::AGENT_ROUTES];
/// The groups with the routes of the servers that the status and a removal need.
const OF_DATACENTER: &[&[Route]] = &[
    acl::ROUTES,
    discovery::catalog::ROUTES,
    operator::ROUTES,
    operator::problems::ROUTES,
    operator::status::ROUTES,
    overview::ROUTES,
    overview::health_history::ROUTES,
    overview::names::ROUTES,
];

/// Sends requests to the routes of this agent as if the caller had sent them.
pub struct CallerRoutes {
    pub call: Call,
    /// The requested datacenter, unless it is that of this agent.
    pub other_datacenter: Option<String>,
    /// Whether any response has lacked objects that the caller may not read.
    pub is_filtered: AtomicBool,
}

impl CallerRoutes {
    fn uri(&self, path: &str, parameters: &[(&str, &str)]) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(parameters).extend_pairs(self.other_datacenter.iter().map(|name| ("dc", name)));
        format!("{path}?{}", query.finish())
    }

    /// Starts a request, unless the configuration blocks its route.
    fn start(&self, head: HttpRequest, body: Bytes) -> Result<Pending<Outcome>, HttpError> {
        let path = head.uri.split('?').next().unwrap_or_default();
        let has_path =
            |route: &&Route| route.path == path || route.path.ends_with('/') && path.starts_with(route.path);
        let find = |groups: &[&'static [Route]]| groups.iter().copied().flatten().find(has_path);
        let of_agent = find(OF_AGENT);
        let route = of_agent.or(find(OF_DATACENTER)).expect("the groups have each route that is used");
        blocked::may_ask(&self.call.api.settings.load(), route.path, &path[route.path.len()..])?;
        let call =
            Call { caller: self.call.caller.clone(), body, ..call_again(&self.call.api, route, &head)? };
        Ok(match of_agent {
            Some(_) => rights::answer(route, call),
            None => relay::handle(route, call, Sender::Client, || head),
        })
    }
}

impl Routes for CallerRoutes {
    fn answer(
        &self,
        head: HttpRequest,
        body: Bytes,
    ) -> Pending<Result<(HttpResponse, Pieces), RequestError>> {
        let work = self.start(head, body);
        Box::pin(async move { Ok(into_parts(work?.await?.into_response(false).await)) })
    }
}

impl Source for CallerRoutes {
    type Error = RequestError;

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        parameters: &[(&'static str, &str)],
        body: String,
        time_limit: Duration,
    ) -> Result<Fetched<T>, RequestError> {
        let failed = |text| RequestError::new(ErrorKind::Other, text);
        let mut request =
            OwnRequest::new(self.uri(path, parameters), &self.call.caller.token).post(body.into());
        request.head.method = method.to_string();
        request.head.node = self.call.caller.node.clone();
        let response = timeout(time_limit, Box::pin(request.send_here(self))).await;
        let response =
            response.map_err(|_| failed(format!("no response within {} s", time_limit.as_secs())))??;
        let is_filtered = response.header(FILTERED).is_some();
        self.is_filtered.fetch_or(is_filtered, Relaxed);
        let value = serde_json::from_slice(if response.body.is_empty() { b"null" } else { &response.body })
            .map_err(|error| failed(format!("invalid response of {path}: {error}")))?;
        Ok(Fetched { value, is_filtered })
    }

    fn status(error: &RequestError) -> StatusCode {
        error.status
    }
}
