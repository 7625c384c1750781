//! `/v1/status`: the leader and the voters of Raft, and the servers that are missing for a new datacenter.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{AnsweredBy, Enterprise, Requirement::Nothing, Route},
};

pub const ROUTES: &[Route] = &[
    Route::get("/v1/status/leader", Nothing, |call| Box::pin(leader(call)))
        .rejects(Enterprise::None)
        .answered_by(AnsweredBy::EachServer),
    Route::get("/v1/status/peers", Nothing, |call| Box::pin(peers(call)))
        .rejects(Enterprise::None)
        .answered_by(AnsweredBy::EachServer),
    Route::get("/v1/status/bootstrap", Nothing, |call| Box::pin(bootstrap(call)))
        .rejects(Enterprise::None)
        .answered_by(AnsweredBy::EachServer),
];

async fn leader(call: Call) -> Outcome {
    call.consistency()?;
    let leader = call.api.cluster.leader().map(|leader| leader.to_string()).unwrap_or_default();
    Ok(Reply::json(|json| json.text(&leader)))
}

async fn peers(call: Call) -> Outcome {
    call.consistency()?;
    let peers = call.api.cluster.raft().map(|raft| raft.peers()).unwrap_or_default();
    Ok(Reply::json(|json| json.list(|json| peers.iter().for_each(|peer| json.text(&peer.to_string())))))
}

/// Needs no right, because no token exists before the datacenter does.
async fn bootstrap(call: Call) -> Outcome {
    call.consistency()?;
    let missing = call.api.cluster.server().and_then(|server| server.missing_servers());
    Ok(Reply::json(|json| match missing {
        None => json.null(),
        Some((expected, found)) => json.object(|json| {
            json.key("Expected").number(expected as u64);
            json.key("Found").number(found as u64);
        }),
    }))
}
