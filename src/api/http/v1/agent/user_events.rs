//! `/v1/event`: sends user events and lists the received ones.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use uuid::Uuid;

use crate::http::{
    agent::Event,
    request::Call,
    response::{HttpError, Json, Outcome, Reply},
    routing::{
        AnsweredBy, Enterprise,
        Requirement::{Objects, WriteNamed},
        Route,
    },
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Repeat;
use lictor_io::random;

pub const FIRE_ROUTES: &[Route] =
    &[Route::put("/v1/event/fire/", WriteNamed(Resource::Event), Repeat::IfNotExecuted, |call| {
        Box::pin(fire(call))
    })
    .rejects(Enterprise::None)
    .answered_by(AnsweredBy::EachAgent)];

pub const LIST_ROUTES: &[Route] =
    &[Route::get("/v1/event/list", Objects, |call| Box::pin(list(call))).rejects(Enterprise::None)];

/// How long a list request waits, by default and at most.
const WAIT_MAX: Duration = Duration::from_secs(600);

async fn fire(call: Call) -> Outcome {
    let parameter = |name: &str| call.query.get(name).unwrap_or_default().to_string();
    let event = Event {
        id: random::id(),
        name: call.name("Missing name")?.into(),
        payload: call.body.clone(),
        node_filter: parameter("node"),
        service_filter: parameter("service"),
        tag_filter: parameter("tag"),
        time: 0,
    };
    call.api.agent.fire(event.clone()).await.map_err(HttpError::failed)?;
    Ok(Reply::json(|json| write(json, &event)))
}

/// Lists events, or waits for a new one. The index is derived from the ID of the newest event, so it can only be
/// compared for equality.
async fn list(mut call: Call) -> Outcome {
    let (known_index, wait) = (call.index()?, call.wait_within(WAIT_MAX, WAIT_MAX)?);
    let agent = call.api.agent.clone();
    let timeout = tokio::time::sleep(wait);
    tokio::pin!(timeout);
    let (events, index) = loop {
        let changed = agent.events_changed();
        let name = call.query.get("name");
        let is_wanted = |event: &Arc<Event>| {
            call.may_list(Resource::Event, &event.name) && name.is_none_or(|name| event.name == name)
        };
        let events: Vec<_> = agent.events().into_iter().filter(is_wanted).collect();
        let index = events.last().map_or(1, |event| index(event.id));
        if known_index != index {
            break (events, index);
        }
        tokio::select! {
            () = changed => call.renew_authorization().await?,
            () = &mut timeout => break (events, index),
            () = call.api.stop.cancelled() => break (events, index),
        }
    };
    let write_all = |json: &mut Json| json.list(|json| events.iter().for_each(|event| write(json, event)));
    Ok(Reply::json(write_all).with("x-consul-index", index))
}

/// Returns the index for an event ID. It is never 0, because clients take that as a missing index.
fn index(id: Uuid) -> u64 {
    let (high, low) = id.as_u64_pair();
    (high ^ low).max(1)
}

fn write(json: &mut Json, event: &Event) {
    json.object(|json| {
        json.key("ID").text(&event.id.to_string());
        json.key("Name").text(&event.name);
        match &*event.payload {
            [] => json.key("Payload").null(),
            bytes => json.key("Payload").text(&BASE64_STANDARD.encode(bytes)),
        }
        json.key("NodeFilter").text(&event.node_filter);
        json.key("ServiceFilter").text(&event.service_filter);
        json.key("TagFilter").text(&event.tag_filter);
        json.key("Version").number(1);
        json.key("LTime").number(event.time);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_index_combines_both_halves_of_the_id() {
        let id: Uuid = "b54fe110-7af5-cafc-d1fb-afc8ba432b1c".parse().unwrap();
        assert_eq!(index(id), 0xb54f_e110_7af5_cafc ^ 0xd1fb_afc8_ba43_2b1c);
        assert_eq!(index(Uuid::nil()), 1);
    }
}
