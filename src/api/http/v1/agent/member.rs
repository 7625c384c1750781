//! `/v1/agent/members`, `join`, `leave`, `shutdown` and `force-leave`: the gossip pool of this agent.

use crate::http::{
    filter::AgentMember,
    request::Call,
    response::{HttpError, Outcome, Reply, encode},
    routing::{
        Enterprise,
        Requirement::{Objects, Write, WriteOwn},
        Route,
    },
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Repeat;

pub const ROUTES: &[Route] = &[
    Route::get("/v1/agent/members", Objects, |call| Box::pin(members(call))).rejects(Enterprise::Partitions),
    Route::put("/v1/agent/join/", WriteOwn(Resource::Agent), Repeat::Never, |call| Box::pin(join(call)))
        .rejects(Enterprise::Partitions),
    Route::put("/v1/agent/leave", WriteOwn(Resource::Agent), Repeat::Never, |call| Box::pin(leave(call)))
        .rejects(Enterprise::None),
    Route::put("/v1/agent/shutdown", WriteOwn(Resource::Node), Repeat::Never, |call| {
        Box::pin(shutdown(call))
    })
    .rejects(Enterprise::None),
    Route::put("/v1/agent/force-leave/", Write(Resource::Operator), Repeat::Never, |call| {
        Box::pin(force_leave(call))
    })
    .rejects(Enterprise::Partitions),
];

/// Whether the parameter `wan` has any value. As in Consul, even `false` counts.
fn wan(call: &Call) -> bool {
    call.query.get("wan").is_some()
}

async fn members(call: Call) -> Outcome {
    if call.query.get("segment").is_some_and(|segment| segment != "_all") {
        return Err(HttpError::failed("Network segments are not supported"));
    }
    let filter = call.filter::<AgentMember>()?;
    let Some(members) = call.api.agent.members(wan(&call)) else {
        return Ok(Reply::json(|json| json.null()));
    };
    Ok(Reply::json(|json| {
        json.list(|json| {
            // Members of the pool between datacenters have names such as `oak.dc1`.
            let node = |name: &str| match wan(&call) {
                true => name.rsplit_once('.').map_or(name, |(node, _)| node).to_string(),
                false => name.to_string(),
            };
            let visible = members.iter().filter(|member| call.may_list(Resource::Node, &*node(&member.name)));
            let wanted = visible.filter(|member| filter.matches(member));
            wanted.for_each(|member| encode::member(json, member));
        });
    }))
}

async fn join(call: Call) -> Outcome {
    let wan = wan(&call);
    call.api.agent.join(call.rest.clone(), wan).await.map_err(HttpError::failed)?;
    Ok(Reply::empty())
}

/// Leaves the pool. The response is sent before the agent closes its connections.
async fn leave(call: Call) -> Outcome {
    call.api.agent.leave().await;
    let reply = Reply::empty().last();
    Ok(match call.api.cluster.server().and_then(|server| server.still_needed()) {
        Some(reason) => reply.with_warning(&reason.to_string()),
        None => reply,
    })
}

async fn shutdown(call: Call) -> Outcome {
    Ok(Reply::flag(call.api.agent.begin_shutdown(call.cause()).await))
}

async fn force_leave(call: Call) -> Outcome {
    let (wan, prune) = (wan(&call), call.query.has("prune"));
    call.api.agent.force_leave(call.rest.clone(), prune, wan).await.map_err(HttpError::failed)?;
    Ok(Reply::empty())
}
