//! Routes of peerings, which lictor does not have. Reads respond as Consul does when there are none, so that clients
//! continue to work. Writes fail, because nothing is stored.

use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Outcome, Reply},
    routing::{
        Requirement::{Read, Write},
        Route,
    },
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Repeat;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get("/v1/peerings", Read(Resource::Peering), |call| Box::pin(empty_list(call))),
    Route::new("/v1/peering/", &["GET", "DELETE"], Read(Resource::Peering), Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peering(call))),
    Route::write("/v1/peering/token", &["POST"], Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peer(call, "generating a new peering token"))),
    Route::write("/v1/peering/establish", &["POST"], Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peer(call, "establishing a peering"))),
];

/// Returns an empty list. With an index, it waits until the timeout.
async fn empty_list(call: Call) -> Outcome {
    let mut reply = call.read(Scope::Absent, |_, json| json.list(|_| {})).await?;
    reply.headers.retain(|(name, _)| name != "x-consul-effective-consistency");
    Ok(reply)
}

async fn peering(call: Call) -> Outcome {
    match call.is_get() {
        true => Err(HttpError::missing(format!("Peering not found for {:?}", call.rest))),
        false => Ok(Reply::empty()),
    }
}

async fn peer(call: Call, what: &str) -> Outcome {
    let named = call.body()?.get::<String>("PeerName")?.is_some_and(|name| !name.is_empty());
    match named {
        true => Err(HttpError::failed("Peering is not supported by this agent")),
        false => Err(HttpError::bad(format!("PeerName is required in the payload when {what}."))),
    }
}
