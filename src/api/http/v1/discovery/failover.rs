//! Runs prepared queries in other datacenters, because no instance here matches.

use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;

use crate::http::{
    request::Call,
    response::{HttpError, Reply},
};
use lictor_catalog::{Query, Secret, Text};
use lictor_cluster::{Consistency, DatacenterError, Datacenters};
use lictor_rpc as rpc;
use lictor_rpc::{FailoverQuery, HttpRequest};

/// Result of a failover in which no datacenter had a matching instance.
#[derive(Default)]
pub struct NotFound {
    /// Number of datacenters in which the query was run.
    pub attempts: u64,
    /// The last datacenter that responded. `None` if there was none.
    pub datacenter: Option<Text>,
}

/// Time limit for the response of one datacenter. After that, the next one is tried.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Runs a prepared query in one datacenter after the other, and returns the first response with instances. `limit` is
/// the maximum number of instances, or 0.
///
/// # Errors
/// If no datacenter has a matching instance, or if the query names no other datacenter.
pub async fn run_elsewhere(call: &Call, query: &Query, limit: usize) -> Result<Reply, NotFound> {
    let mut not_found = NotFound::default();
    let Some(datacenters) = call.api.cluster.datacenters() else { return Err(not_found) };
    for datacenter in query.service.failover.order(&datacenters.names_by_distance()) {
        not_found.attempts += 1;
        let request = request(call, query, limit, not_found.attempts);
        match run_at(datacenters, datacenter, request).await {
            Ok(reply) if reply.status == StatusCode::OK => return Ok(reply),
            Ok(reply) if reply.status == StatusCode::NOT_FOUND => {
                not_found.datacenter = Some(datacenter.clone());
            }
            Ok(Reply { status, .. }) => {
                tracing::debug!(%datacenter, %status, "another datacenter cannot run a prepared query");
            }
            Err(HttpError { text, .. }) => {
                tracing::debug!(%datacenter, error = text, "another datacenter cannot run a prepared query");
            }
        }
    }
    Err(not_found)
}

/// Returns the request that runs the query in another datacenter. The instances there are not sorted by distance,
/// because its catalog does not contain the node of the caller.
fn request(call: &Call, query: &Query, limit: usize, attempts: u64) -> HttpRequest {
    let mut query = query.clone();
    query.service.near = Text::default();
    // Without a valid token there, the rights of the caller apply.
    query.token = call.api.cluster.token_resolver().for_other_datacenters(Secret(query.token)).0;
    let mode = match call.read_consistency() {
        Ok(Consistency::Stale { max_age: Duration::MAX }) => "&stale".into(),
        Ok(Consistency::Stale { max_age }) => format!("&max_stale={}ns", max_age.as_nanos()),
        Ok(Consistency::Consistent) => "&consistent".into(),
        Ok(Consistency::Leader) | Err(_) => String::new(),
    };
    let is_pretty = call.query.has("pretty") || call.api.settings.load().pretty;
    let pretty = if is_pretty { "&pretty" } else { "" };
    HttpRequest {
        method: "GET".into(),
        uri: format!("/v1/query/{}/execute?limit={limit}{mode}{pretty}", query.id),
        headers: call.token_headers(),
        node: call.caller.node.clone(),
        source: call.caller.address,
        id: call.request_id,
        wan_addresses_for: call.wan_addresses_for.clone(),
        failover: Some(Box::new(FailoverQuery { query, attempts })),
        ..HttpRequest::default()
    }
}

async fn run_at(datacenters: &Datacenters, name: &Text, request: HttpRequest) -> Result<Reply, HttpError> {
    let datacenter = datacenters.get(name).map_err(|error| HttpError::failed(error.to_string()))?;
    if datacenter.has_failed_recently() {
        return Err(HttpError::failed(DatacenterError::Unreachable.to_string()));
    }
    let attempt = |rpc: rpc::Client| -> rpc::Pending<_> {
        let request = HttpRequest { datacenter: name.clone(), ..request.clone() };
        Box::pin(async move { rpc.http(request, rpc::Body::Whole(Bytes::new()), true, TIME_LIMIT).await })
    };
    let response = datacenter.read(attempt).await;
    Reply::received(response.map_err(|error| HttpError::failed(error.to_string()))?)
}
