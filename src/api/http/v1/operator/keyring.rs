//! `/v1/operator/keyring`: the gossip encryption keys of all members.

use std::time::Duration;

use futures_util::future::join_all;
use tokio_stream::StreamExt;

use crate::http::{
    agent::{KeyOperation, KeyReport, KeyScope},
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{
        AnsweredBy, DatacenterIn, Enterprise,
        Requirement::{Read, Write},
        Route,
    },
};
use lictor_catalog::{Text, acl::Resource, syntax::error_list};
use lictor_cluster::Repeat;
use lictor_rpc as rpc;
use lictor_rpc::HttpRequest;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new(PATH, &["GET", "POST", "PUT", "DELETE"], Read(Resource::Keyring), Write(Resource::Keyring),
        Repeat::IfNotExecuted, |call| Box::pin(keyring(call)))
        .rejects(Enterprise::None).answered_by(AnsweredBy::EachServer).datacenter_in(DatacenterIn::Nothing),
];

const PATH: &str = "/v1/operator/keyring";
/// Time limit for the response of another datacenter, which waits until all its agents have responded.
const TIME_LIMIT: Duration = Duration::from_secs(30);

async fn keyring(call: Call) -> Outcome {
    // The relay factor has no effect, because members respond directly to this agent.
    let factor = call.query.get("relay-factor").map_or(Some(0), |factor| factor.parse().ok());
    if factor.is_none_or(|factor: u8| factor > 5) {
        return Err(HttpError::bad("Invalid relay-factor: Relay factor must be in range: [0, 5]"));
    }
    let local_only = call.query.has("local-only") && call.query.get("local-only") != Some("false");
    if !call.is_get() && call.query.has("local-only") {
        return Err(HttpError::bad(
            "Invalid use of local-only: local-only can only be set for list requests",
        ));
    }
    let operation = match call.method.as_str() {
        "GET" => KeyOperation::List,
        "POST" => KeyOperation::Install(key(&call)?),
        "PUT" => KeyOperation::Use(key(&call)?),
        _ => KeyOperation::Remove(key(&call)?),
    };
    if call.is_remote {
        // The datacenter that sent the request combines the reports, and changes the keys between datacenters.
        let reports = call.api.agent.keyring(operation, KeyScope::ThisDatacenter).await;
        return Ok(json(&reports));
    }
    let scope = if local_only { KeyScope::ThisAgent } else { KeyScope::BothPools };
    let own = call.api.agent.keyring(operation, scope);
    let (mut reports, others) = tokio::join!(own, reports_of_others(&call, local_only));
    reports.extend(others);
    let faults: Vec<String> = reports.iter().flat_map(faults).collect();
    if !faults.is_empty() {
        return Err(HttpError::failed(error_list(&faults)));
    }
    Ok(if call.is_get() { json(&reports) } else { Reply::empty() })
}

fn key(call: &Call) -> Result<String, HttpError> {
    Ok(call.body()?.get("Key")?.unwrap_or_default())
}

/// Sends the request to all other datacenters, which run the operation on their own agents.
async fn reports_of_others(call: &Call, local_only: bool) -> Vec<KeyReport> {
    let datacenters = call.api.cluster.datacenters().filter(|_| !local_only);
    let others = datacenters.map(|datacenters| datacenters.names_by_distance()).unwrap_or_default();
    let send = |name: Text| async move {
        let reports = reports_of(call, &name).await;
        let fault = |fault| KeyReport { datacenter: name, fault: Some(fault), ..KeyReport::default() };
        reports.unwrap_or_else(|text| vec![fault(text)])
    };
    join_all(others.into_iter().map(send)).await.concat()
}

async fn reports_of(call: &Call, name: &Text) -> Result<Vec<KeyReport>, String> {
    let Some(datacenters) = call.api.cluster.datacenters() else { return Ok(Vec::new()) };
    let datacenter = datacenters.get(name).map_err(|error| error.to_string())?;
    let request = HttpRequest {
        method: call.method.to_string(),
        uri: PATH.into(),
        headers: call.token_headers(),
        node: call.caller.node.clone(),
        source: call.caller.address,
        id: call.request_id,
        datacenter: name.clone(),
        ..HttpRequest::default()
    };
    let body = rpc::Body::Whole(call.body.clone());
    let response = datacenter.rpc().http(request, body, call.is_get(), TIME_LIMIT);
    let (response, mut pieces) = datacenter.write(response).await.map_err(|error| error.to_string())?;
    let mut body = Vec::new();
    while let Some(piece) = pieces.next().await {
        body.extend_from_slice(&piece.map_err(|error| error.to_string())?);
    }
    match response.status {
        200 => serde_json::from_slice(&body).map_err(|error| format!("unreadable response: {error}")),
        _ => Err(String::from_utf8_lossy(&body).into_owned()),
    }
}

/// Returns one line for the pool and one for each member that reported an error.
fn faults(report: &KeyReport) -> Vec<String> {
    let KeyReport { datacenter, fault, messages, .. } = report;
    let pool = if report.wan { "WAN" } else { "LAN" };
    let of_pool = fault.iter().map(|fault| format!("{datacenter} ({pool}) error: {fault}"));
    let of_members = messages.iter().map(|(member, why)| format!("{member}: {why}"));
    of_pool.chain(of_members).collect()
}

fn json(reports: &[KeyReport]) -> Reply {
    let text = serde_json::to_string(reports).unwrap_or_default();
    Reply::json(|json| json.raw(&text))
}
