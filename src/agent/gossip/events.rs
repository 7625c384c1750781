//! Recent user events that match this agent's node and services, and their encoding for gossip. This file
//! does no I/O.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_api::http::Event;
use lictor_catalog::{Blob, Service, Text, filter::pattern, msgpack};

#[derive(Debug)]
pub struct Events {
    received: VecDeque<Arc<Event>>,
    /// Lamport time: higher than that of every received event.
    time: u64,
}

/// Event as it is sent between members. The field names are Consul's, and fields may be added.
#[derive(Serialize, Deserialize)]
struct EventMessage {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "n")]
    name: String,
    #[serde(rename = "p", default, skip_serializing_if = "is_empty")]
    payload: Blob,
    #[serde(rename = "nf", default, skip_serializing_if = "String::is_empty")]
    node_filter: String,
    #[serde(rename = "sf", default, skip_serializing_if = "String::is_empty")]
    service_filter: String,
    #[serde(rename = "tf", default, skip_serializing_if = "String::is_empty")]
    tag_filter: String,
    #[serde(rename = "v")]
    version: u8,
}

/// Version of the encoding.
const VERSION: u8 = 1;

/// Error returned when an event cannot be sent. The texts are Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    #[error("Cannot provide tag filter without service filter")]
    TagAlone,
    #[error("Invalid {kind} filter: {fault}")]
    Filter { kind: &'static str, fault: String },
    #[error(
        "error broadcasting event: user event exceeds configured limit of {EVENT_BYTES_MAX} bytes before encoding"
    )]
    TooLarge,
    #[error(
        "error broadcasting event: encoded user event exceeds configured limit of {EVENT_BYTES_MAX} bytes after encoding"
    )]
    TooLargeEncoded,
}

/// Number of user events that an agent keeps. Older ones are forgotten.
const EVENTS_MAX: usize = 256;
/// Maximum size in bytes that an event may have in Consul's encoding. It then fits into one gossip packet
/// with other messages.
const EVENT_BYTES_MAX: usize = 512;
/// Prefix of the name of user events. It separates them from internal events, which users cannot send.
const PREFIX: &str = "consul:event:";

impl Default for Events {
    fn default() -> Self {
        Events { received: VecDeque::new(), time: 1 }
    }
}

impl Events {
    /// Returns the name and the payload with which gossip sends an event.
    ///
    /// # Errors
    /// Returns an error if a filter is invalid or the event is too large.
    pub fn encode(&self, event: &Event) -> Result<(Text, Vec<u8>), EventError> {
        check_size(event, self.time)?;
        is_match(event, "", &[])?;
        let message = EventMessage {
            id: event.id.to_string(),
            name: event.name.clone(),
            payload: Blob::from(&*event.payload),
            node_filter: event.node_filter.clone(),
            service_filter: event.service_filter.clone(),
            tag_filter: event.tag_filter.clone(),
            version: VERSION,
        };
        let bytes = msgpack::encode(&message).map_err(|_| EventError::TooLarge)?;
        Ok((format!("{PREFIX}{}", event.name).into(), bytes))
    }

    /// Processes an event from gossip, and stores it if it matches this node and its services. Internal
    /// events and unknown versions are ignored.
    pub fn receive(&mut self, name: &str, payload: &[u8], time: u64, node: &str, services: &[Arc<Service>]) {
        self.time = self.time.max(time.saturating_add(1));
        let message =
            msgpack::decode::<EventMessage>(payload).ok().filter(|message| message.version == VERSION);
        let Some(message) = message.filter(|message| name.strip_prefix(PREFIX) == Some(&*message.name))
        else {
            return;
        };
        let Ok(id) = Uuid::parse_str(&message.id) else { return };
        let EventMessage { name, payload, node_filter, service_filter, tag_filter, .. } = message;
        let payload = Bytes::copy_from_slice(&payload);
        let event = Event { id, name, payload, node_filter, service_filter, tag_filter, time };
        if is_match(&event, node, services).unwrap_or(false) {
            if self.received.len() == EVENTS_MAX {
                self.received.pop_front();
            }
            self.received.push_back(event.into());
        }
    }

    /// Returns the stored events, oldest first.
    pub fn received(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.received.iter()
    }

    /// Returns the Lamport time of the next event.
    pub fn time(&self) -> u64 {
        self.time
    }
}

fn is_empty(bytes: &Blob) -> bool {
    bytes.is_empty()
}

/// Returns whether the filters of an event match this node and one of its services. All filters are compiled,
/// so that an invalid one always causes an error.
fn is_match(event: &Event, node: &str, services: &[Arc<Service>]) -> Result<bool, EventError> {
    let Event { node_filter, service_filter, tag_filter, .. } = event;
    if service_filter.is_empty() && !tag_filter.is_empty() {
        return Err(EventError::TagAlone);
    }
    let compiled = |kind, text: &String| {
        let given = (!text.is_empty()).then(|| pattern(text)).transpose();
        given.map_err(|fault| EventError::Filter { kind, fault })
    };
    let on_node = compiled("node", node_filter)?;
    let (of_service, of_tag) = (compiled("service", service_filter)?, compiled("tag", tag_filter)?);
    let is_service = |service: &Arc<Service>| {
        of_service.as_ref().is_none_or(|pattern| pattern.is_match(&service.name))
            && of_tag.as_ref().is_none_or(|pattern| service.tags.iter().any(|tag| pattern.is_match(tag)))
    };
    let here = on_node.is_none_or(|pattern| pattern.is_match(node));
    Ok(here && (of_service.is_none() || services.iter().any(is_service)))
}

/// Returns an error if the event would be too large in Consul's MessagePack encoding, so that lictor accepts
/// the same events.
fn check_size(event: &Event, time: u64) -> Result<(), EventError> {
    let bytes = |length: usize| length + if length < 32 { 1 } else { 3 };
    let unless_empty = |length: usize| if length == 0 { 0 } else { bytes(length) };
    let id = bytes("ID".len()) + bytes(uuid::fmt::Hyphenated::LENGTH);
    let name = bytes("n".len()) + bytes(event.name.len());
    let given = [("p", event.payload.len()), ("nf", event.node_filter.len())]
        .into_iter()
        .chain([("sf", event.service_filter.len()), ("tf", event.tag_filter.len())]);
    let given: usize = given
        .map(|(key, length)| unless_empty(length) + if length == 0 { 0 } else { bytes(key.len()) })
        .sum();
    let version = bytes("v".len()) + 1;
    let inner = 1 + id + name + given + version;
    let name = PREFIX.len() + event.name.len();
    if name + inner > EVENT_BYTES_MAX {
        return Err(EventError::TooLarge);
    }
    let time = match time {
        0..=0x7f => 1,
        0x80..=0xff => 2,
        0x100..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    };
    let coalesce = bytes("CC".len()) + 1;
    let fields = bytes("LTime".len()) + time + bytes("Name".len()) + bytes(name) + bytes("Payload".len());
    let outer = 2 + fields + bytes(inner) + coalesce;
    if outer > EVENT_BYTES_MAX { Err(EventError::TooLargeEncoded) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes an event and processes it at once.
    fn fire(events: &mut Events, event: Event, services: &[Arc<Service>]) -> Result<(), EventError> {
        let (encode, bytes) = events.encode(&event)?;
        events.receive(&encode, &bytes, events.time, "oak", services);
        Ok(())
    }

    fn event(name: &str) -> Event {
        Event { name: name.into(), ..Event::default() }
    }

    fn received(events: &Events) -> Vec<(&str, u64)> {
        events.received().map(|event| (event.name.as_str(), event.time)).collect()
    }

    #[test]
    fn events_are_stored_if_their_filters_match() {
        let service = |name: &str, tags: &[&str]| {
            let tags = tags.iter().map(|tag| (*tag).into()).collect();
            Arc::new(Service { id: "x".into(), name: name.into(), tags, ..Service::default() })
        };
        let services = [service("web", &["v1", "blue"]), service("db", &[])];
        let table = [
            ("", "", "", true),
            ("^oak$", "", "", true),
            ("elm", "", "", false),
            ("oa", "we", "", true),
            ("elm", "web", "", false),
            ("", "^b", "", false),
            ("", "web", "^v", true),
            ("", "db", "^v", false),
            ("", "web|db", "red", false),
        ];
        for (node, service, tag, wanted) in table {
            let mut events = Events::default();
            let [node_filter, service_filter, tag_filter] = [node, service, tag].map(String::from);
            let event = Event { node_filter, service_filter, tag_filter, ..event("deploy") };
            assert_eq!(fire(&mut events, event, &services), Ok(()));
            assert_eq!(!received(&events).is_empty(), wanted, "{node:?} {service:?} {tag:?}");
        }
        let mut without_services = Events::default();
        let event = Event { service_filter: ".".into(), ..event("deploy") };
        assert_eq!(fire(&mut without_services, event, &[]), Ok(()));
        assert!(
            received(&without_services).is_empty(),
            "a service filter does not match a node without services"
        );
    }

    #[test]
    fn invalid_filters_are_rejected() {
        let fire = |event: Event| Events::default().encode(&event).unwrap_err().to_string();
        let tag = Event { tag_filter: "a".into(), ..event("a") };
        assert_eq!(fire(tag), "Cannot provide tag filter without service filter");
        let fault = "error parsing regexp: unclosed group";
        let node = Event { node_filter: "(".into(), ..event("a") };
        assert_eq!(fire(node), format!("Invalid node filter: {fault}"));
        let service = Event { service_filter: "(".into(), node_filter: "elm".into(), ..event("a") };
        assert_eq!(fire(service), format!("Invalid service filter: {fault}"));
        let tag = Event { service_filter: "a".into(), tag_filter: "(".into(), ..event("a") };
        assert_eq!(fire(tag), format!("Invalid tag filter: {fault}"));
    }

    #[test]
    fn newest_events_are_stored_in_order() {
        let mut events = Events::default();
        for number in 0..EVENTS_MAX + 2 {
            let filter = if number == 5 { "elm" } else { "" };
            let event = Event { node_filter: filter.into(), ..event(&number.to_string()) };
            fire(&mut events, event, &[]).unwrap();
        }
        let received = received(&events);
        assert_eq!(
            (received.len(), received[0], received[4]),
            (EVENTS_MAX, ("1", 2), ("6", 7)),
            "the time advances with every event"
        );
        assert_eq!(received.last(), Some(&("257", 258)));
        assert_eq!(events.time(), 259);
    }

    #[test]
    fn encoded_event_is_decoded_and_other_messages_are_ignored() {
        let event = Event {
            id: Uuid::from_u128(7),
            payload: Bytes::from_static(b"\x00\xff"),
            node_filter: "^o".into(),
            ..event("deploy/web")
        };
        let (encode, bytes) = Events::default().encode(&event).unwrap();
        assert_eq!(&*encode, "consul:event:deploy/web");
        let receive = |encode: &str, bytes: &[u8]| {
            let mut events = Events::default();
            events.receive(encode, bytes, 40, "oak", &[]);
            assert_eq!(events.time(), 41, "the time advances with every message");
            events.received().map(|event| Event::clone(event)).collect::<Vec<_>>()
        };
        assert_eq!(receive(&encode, &bytes), [Event { time: 40, ..event.clone() }]);
        let others =
            [("consul:event:deploy", &*bytes), ("deploy/web", &*bytes), ("consul:new-leader", b"oak")];
        others.into_iter().for_each(|(encode, bytes)| assert_eq!(receive(encode, bytes), []));
        (0..bytes.len()).for_each(|end| assert_eq!(receive(&encode, &bytes[..end]), []));
        let at = bytes.len() - 1;
        assert_eq!(bytes[at], VERSION);
        assert_eq!(
            receive(&encode, &[&bytes[..at], &[VERSION + 1]].concat()),
            [],
            "an unknown version is ignored"
        );
    }

    #[test]
    fn size_limit_is_the_same_as_in_consul() {
        let sized = |length: usize| Event { payload: Bytes::from(vec![0; length]), ..event("abcd") };
        let fire = |event: Event| Events::default().encode(&event).map(drop);
        assert_eq!(fire(sized(407)), Ok(()));
        assert_eq!(fire(sized(408)), Err(EventError::TooLargeEncoded));
        assert_eq!(fire(sized(435)), Err(EventError::TooLargeEncoded));
        assert_eq!(fire(sized(438)), Err(EventError::TooLarge));
        let with_filter = Event { service_filter: "s".repeat(10), ..sized(400) };
        assert_eq!(fire(with_filter), Err(EventError::TooLargeEncoded), "filters count towards the size");
    }
}
