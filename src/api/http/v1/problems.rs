//! `/v1/agent/problems` and `/v1/operator/problems`, which Consul does not have: faults that no health check shows, such
//! as a full disk. The web page and `lictor status` use them.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{AnsweredBy, Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::{Operation, Resource};
use lictor_cluster::problems::{self, Problem};

pub const AGENT_ROUTES: &[Route] =
    &[Route::get("/v1/agent/problems", Objects, |call| Box::pin(of_agent(call))).rejects(Enterprise::None)];

pub const ROUTES: &[Route] =
    &[Route::get("/v1/operator/problems", Objects, |call| Box::pin(of_datacenter(call)))
        .rejects(Enterprise::None)
        .answered_by(AnsweredBy::Leader)];

async fn of_agent(call: Call) -> Outcome {
    let (api, mut problems) = (&call.api, problems::own(&call.api.cluster));
    for leaf in api.mesh.stuck_leaves(&api.registrations) {
        let may_name = call.may_list(Resource::Service, &*leaf.service);
        problems.push(leaf.problem(&api.cluster.identity().node_name, may_name));
    }
    list(&call, &problems)
}

async fn of_datacenter(call: Call) -> Outcome {
    call.consistency()?;
    list(&call, &problems::known(&call.api.cluster))
}

/// Lists problems. Each token may see all of them, so that missing rights do not look like health. Only the names of
/// nodes and services need a right. A client without a token needs the right to read the node of this agent.
fn list(call: &Call, problems: &[Problem]) -> Outcome {
    if call.authorization.as_ref().is_some_and(|authorization| authorization.is_anonymous()) {
        call.check(Resource::Node, Operation::Read, &*call.api.cluster.identity().node_name)?;
    }
    Ok(Reply::json(|json| {
        json.list(|json| {
            for Problem { kind, node, text } in problems {
                let is_visible = node.is_empty() || call.may_list(Resource::Node, &**node);
                json.object(|json| {
                    json.key("Kind").text(kind);
                    json.key("Node").text(if is_visible { node } else { "" });
                    json.key("Text").text(text);
                });
            }
        });
    }))
}
