//! `/v1/agent/events`: what has happened recently in the datacenter and to this agent.

use std::sync::Arc;

use crate::http::{
    agent::AgentEvent,
    request::{Call, blocking_query::jitter},
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::Event;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/events", ReadOwn(Resource::Agent), |call| Box::pin(list(call)))
        .rejects(Enterprise::None)];

/// Lists the events that the caller may read, or waits for a new one. The index is that of the latest event. It begins
/// again when the agent is restarted, so a client waits only if it has exactly this index.
async fn list(mut call: Call) -> Outcome {
    let (known_index, wait) = (call.index()?, call.wait()?);
    let agent = call.api.agent.clone();
    let timeout = tokio::time::sleep(wait + jitter(wait));
    tokio::pin!(timeout);
    let (events, index) = loop {
        let changed = agent.history_changed();
        let events: Vec<_> = agent.history().into_iter().filter(|event| is_visible(&call, event)).collect();
        let index = events.last().map_or(1, |event| event.index);
        if known_index != index {
            break (events, index);
        }
        tokio::select! {
            () = changed => call.renew_authorization().await?,
            () = &mut timeout => break (events, index),
            () = call.api.stop.cancelled() => break (events, index),
        }
    };
    Ok(Reply::serialized(&Vec::from_iter(events.iter().map(|event| describe(event))))?
        .with_number("x-consul-index", index))
}

fn is_visible(call: &Call, event: &Arc<AgentEvent>) -> bool {
    (event.node.is_empty() || call.may_list(Resource::Node, &*event.node))
        && (event.service.is_empty() || call.may_list(Resource::Service, &*event.service))
}

fn describe(event: &AgentEvent) -> Event {
    Event {
        index: event.index,
        time: event.time.clone(),
        kind: event.kind.into(),
        status: event.status.into(),
        service: event.service.to_string(),
        node: event.node.to_string(),
        text: event.text.clone(),
        ..Event::default()
    }
}
