//! Routes of features that lictor does not have: service mesh, config entries and peerings. Reads
//! respond as Consul does when the feature is disabled or unused, so that clients continue to work. Writes fail,
//! because nothing is stored.

use std::future::ready;

use hyper::StatusCode;

use crate::{
    acl::Resource,
    cluster::Repeat,
    http::{
        agent::Pending,
        blocking_query::Scope,
        call::Call,
        reply::{Body, HttpError, Outcome, Reply},
        route::{
            AnsweredBy,
            Requirement::{Objects, Read, ReadNamed, Write},
            Route,
        },
    },
};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::new("/v1/discovery-chain/", &["GET", "POST"], ReadNamed(Resource::Service), ReadNamed(Resource::Service),
        Repeat::Never, no_mesh),
    Route::put("/v1/config", Write(Resource::Mesh), Repeat::Never,
        |_| Box::pin(ready(Err(HttpError::failed("Config entries are not supported by this agent"))))),
    Route::get("/v1/peerings", Read(Resource::Peering), |call| Box::pin(empty_list(call))),
    Route::new("/v1/peering/", &["GET", "DELETE"], Read(Resource::Peering), Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peering(call))),
    Route::write("/v1/peering/token", &["POST"], Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peer(call, "generating a new peering token"))),
    Route::write("/v1/peering/establish", &["POST"], Write(Resource::Peering), Repeat::Never,
        |call| Box::pin(peer(call, "establishing a peering"))),
];

/// Config entries, of which there are none in any datacenter.
#[rustfmt::skip]
pub const CONFIG_ROUTES: &[Route] = &[
    Route::new("/v1/config/", &["GET", "DELETE"], Objects, Write(Resource::Mesh), Repeat::IfNotExecuted,
        |call| Box::pin(config_entry(call))).answered_by(AnsweredBy::EachAgent),
];

fn no_mesh(_: Call) -> Pending<'static, Outcome> {
    Box::pin(ready(Err(HttpError::failed("Connect must be enabled in order to use this endpoint"))))
}

/// Returns an empty list. With an index, it waits until the timeout.
async fn empty_list(call: Call) -> Outcome {
    let mut reply = call.read(Scope::Absent, |_, json| json.list(|_| {})).await?;
    reply.headers.retain(|(name, _)| name != "x-consul-effective-consistency");
    Ok(reply)
}

/// Handles config entries, of which there are none: lists are empty, and a single entry is not found.
async fn config_entry(call: Call) -> Outcome {
    let (kind, name) = call.rest.split_once('/').unwrap_or((&call.rest, ""));
    let known = kind.is_empty() || KINDS.contains(&kind);
    let invalid = || format!("invalid config entry kind: {kind}");
    if call.is_get() {
        if !known {
            return Err(HttpError::failed(invalid()));
        }
        let missing = Body::Text(format!("Config entry not found for {kind:?} / {name:?}"));
        let is_list = name.is_empty();
        let reply = empty_list(call).await?;
        return Ok(if is_list {
            reply
        } else {
            Reply { status: StatusCode::NOT_FOUND, body: missing, ..reply }
        });
    }
    match (kind, name) {
        ("", _) | (_, "") => Err(HttpError::missing("Must provide both a kind and name to delete")),
        _ if !known => Err(HttpError::bad(invalid())),
        _ if call.query.has("cas") => Ok(Reply::json(|json| json.flag(false))),
        _ => Ok(Reply::json(|json| json.object(|_| {}))),
    }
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

const KINDS: &[&str] = &[
    "api-gateway",
    "bound-api-gateway",
    "control-plane-request-limit",
    "exported-services",
    "http-route",
    "ingress-gateway",
    "inline-certificate",
    "jwt-provider",
    "mesh",
    "proxy-defaults",
    "service-defaults",
    "service-intentions",
    "service-resolver",
    "service-router",
    "service-splitter",
    "tcp-route",
    "terminating-gateway",
];
