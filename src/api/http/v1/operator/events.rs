//! `/v1/operator/events`, which Consul does not have: recent destructive writes, and the clients that have requested them.

use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::Time;
use lictor_rpc::{Actor, WriteEvent};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/operator/events", Objects, |call| Box::pin(list(call))).rejects(Enterprise::None)];

async fn list(call: Call) -> Outcome {
    call.consistency()?;
    let mut events = call.api.cluster.require_server()?.write_events().all();
    events.retain(|event| is_visible(&call, event));
    Ok(Reply::json(|json| json.list(|json| events.iter().for_each(|event| write(json, &call, event)))))
}

fn is_visible(call: &Call, event: &WriteEvent) -> bool {
    let Some(authorization) = &call.authorization else { return true };
    let has_rights = event.rights.iter().all(|right| authorization.may(&right.borrowed()));
    if !has_rights {
        authorization.mark_as_filtered();
    }
    has_rights
}

/// Writes an event with the keys of `/v1/agent/events`, and with the parts of its actor that the caller may read.
fn write(json: &mut Json, call: &Call, event: &WriteEvent) {
    let Actor { accessor, host } = &event.actor;
    let accessor = accessor.filter(|_| call.may_list(Resource::Acl, "")).map(|accessor| accessor.to_string());
    let host = Some(&**host).filter(|host| !host.is_empty() && call.may_list(Resource::Node, *host));
    let origin = match (&accessor, host) {
        (Some(accessor), Some(host)) => format!(" (token {accessor}, via {host})"),
        (Some(accessor), None) => format!(" (token {accessor})"),
        (None, Some(host)) => format!(" (via {host})"),
        (None, None) => String::new(),
    };
    json.object(|json| {
        json.key("ID").text(&format!("{:016x}", event.id));
        json.key("Index").number(0u64);
        json.key("Time").text(&Time(event.unix_millis).to_string());
        json.key("Kind").text(&event.kind);
        json.key("Status").text("");
        json.key("Service").text(&event.service);
        json.key("Node").text(&event.node);
        json.key("Text").text(&format!("{}{origin}", event.text));
        json.key("Accessor").text(accessor.as_deref().unwrap_or_default());
        json.key("Via").text(host.unwrap_or_default());
    });
}
