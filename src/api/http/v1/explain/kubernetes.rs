//! What only the leader knows about the Kubernetes services with a name, such as why one is not copied.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use crate::http::{
    forwarding::own_route::OwnRoute,
    request::Call,
    response::{Outcome, Reply},
    routing::{AnsweredBy, Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::{Operation, Resource};
use lictor_cluster::requests::own_request::OwnRequest;
use lictor_dns::Explanation;

pub(super) const ROUTE: Route = Route::get("/v1/operator/kubernetes/", Objects, |call| Box::pin(list(call)))
    .rejects(Enterprise::None)
    .answered_by(AnsweredBy::Leader);

/// Time limit for the response of the leader. Without one, the explanation lacks these notes.
const TIME_LIMIT: Duration = Duration::from_secs(1);

async fn list(call: Call) -> Outcome {
    call.consistency()?;
    let service = call.name("Missing service name")?;
    call.check(Resource::Service, Operation::Read, service)?;
    let notes = call.api.agent.kubernetes_notes(service);
    Ok(Reply::json(|json| json.list(|json| notes.iter().for_each(|note| json.text(note)))))
}

/// Adds the notes of the leader for the explained service, unless a problem already has the same text.
pub(super) async fn add_notes(call: &Call, explanation: &mut Explanation) {
    let cluster = &call.api.cluster;
    if explanation.service.is_empty() || cluster.raft().is_some() && !cluster.contact().has_leader {
        return;
    }
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let uri =
        format!("{}{}?dc={}", ROUTE.path, encode(&explanation.service), encode(&explanation.datacenter));
    let own_route = OwnRoute { api: &call.api, route: &ROUTE };
    let request = OwnRequest::new(uri, &call.caller.token).send_here(&own_route);
    let Ok(Ok(response)) = timeout(TIME_LIMIT, request).await else { return };
    for note in serde_json::from_slice::<Vec<String>>(&response.body).unwrap_or_default() {
        if !explanation.notes.iter().any(|known| known.contains(&note)) {
            explanation.notes.push(note);
        }
    }
}
