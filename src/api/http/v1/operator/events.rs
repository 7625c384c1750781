//! `/v1/operator/events`, which Consul does not have: recent destructive writes, and the clients that have requested them.

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::{Event, Time};
use lictor_rpc::{Actor, WriteEvent};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/operator/events", Objects, |call| Box::pin(list(call))).rejects(Enterprise::None)];

async fn list(call: Call) -> Outcome {
    call.consistency()?;
    let mut events = call.api.cluster.require_server()?.write_events().all();
    events.retain(|event| is_visible(&call, event));
    Reply::serialized(&Vec::from_iter(events.iter().map(|event| describe(&call, event))))
}

fn is_visible(call: &Call, event: &WriteEvent) -> bool {
    let Some(authorization) = &call.authorization else { return true };
    let has_rights = event.rights.iter().all(|right| authorization.may(&right.borrowed()));
    if !has_rights {
        authorization.mark_as_filtered();
    }
    has_rights
}

/// Returns an event with the parts of its actor that the caller may read.
fn describe(call: &Call, event: &WriteEvent) -> Event {
    let Actor { accessor, host } = &event.actor;
    let accessor = accessor.filter(|_| call.may_list(Resource::Acl, "")).map(|accessor| accessor.to_string());
    let host = Some(&**host).filter(|host| !host.is_empty() && call.may_list(Resource::Node, *host));
    let origin = match (&accessor, host) {
        (Some(accessor), Some(host)) => format!(" (token {accessor}, via {host})"),
        (Some(accessor), None) => format!(" (token {accessor})"),
        (None, Some(host)) => format!(" (via {host})"),
        (None, None) => String::new(),
    };
    Event {
        id: format!("{:016x}", event.id),
        time: Time(event.unix_millis).to_string(),
        kind: event.kind.to_string(),
        service: event.service.to_string(),
        node: event.node.to_string(),
        text: format!("{}{origin}", event.text),
        accessor: Some(accessor.unwrap_or_default()),
        via: Some(host.unwrap_or_default().into()),
        ..Event::default()
    }
}
