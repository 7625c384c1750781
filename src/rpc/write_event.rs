//! Events about destructive writes, as servers send them to each other.

use serde::{Deserialize, Serialize};

use super::attribution::Accessor;
use lictor_catalog::{OwnedRight, Text};

/// A restore, a deletion or a lost lock, as the leader has recorded it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteEvent {
    /// A random number that identifies the event on all servers.
    pub id: u64,
    pub unix_millis: i64,
    pub kind: Text,
    /// What has happened, without the actor.
    pub text: String,
    /// The node that the event is about, or empty.
    pub node: Text,
    /// The service that the event is about, or empty.
    pub service: Text,
    /// A reader needs all of these rights.
    pub rights: Vec<OwnedRight>,
    pub actor: Actor,
}

/// The origin of a client's request. It is empty for the writes of agents and of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Actor {
    /// `None` without access control.
    pub accessor: Option<Accessor>,
    /// The node whose agent has received the request, as that agent states it.
    pub host: Text,
}

/// The request and the response with which servers share events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedEvents {
    pub events: Vec<WriteEvent>,
    /// Whether the sender asks for all events of the receiver, because it has just started.
    pub wants_all: bool,
}
