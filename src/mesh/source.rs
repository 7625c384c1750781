//! The requests of an agent to the servers, and their results.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{error::MeshError, leaf::Leaf, subject::Subject, value::Value};
use lictor_catalog::{Catalog, Secret, Text};
use lictor_rpc::Pending;

/// The servers. Tests have simulated ones.
pub trait Source: Send + Sync {
    /// Reads a subject. Without `known`, the leader responds at once. With it, any current server waits some minutes for
    /// a change.
    fn fetch(
        &self,
        subject: &Subject,
        token: &Secret,
        known: Option<Known>,
    ) -> Pending<Result<Update, MeshError>>;

    /// Creates a key, and has a certificate signed for it.
    fn sign(&self, subject: &Subject, token: &Secret, trust_domain: Text)
    -> Pending<Result<Leaf, MeshError>>;
}

/// Identifies the value that an agent has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Known {
    pub digest: u64,
    /// Index of the catalog from which the value was read. A server with an older catalog must not respond.
    pub index: u64,
}

/// The response of a server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Update {
    pub known: Known,
    /// `None` if the agent has the current value.
    pub value: Option<Value>,
    /// Seconds since 1970 at which the token of the request expires.
    pub token_expires_secs: Option<i64>,
    /// Whether the catalog does not have the requested proxy.
    pub is_missing: bool,
    /// `None` for a prepared query.
    pub origin: Option<Origin>,
}

/// The catalog from which a value was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    pub datacenter_id: Uuid,
    /// Whether a snapshot was ever restored to it.
    pub is_restored: bool,
}

impl Origin {
    pub fn of(catalog: &Catalog) -> Option<Origin> {
        Some(Origin { datacenter_id: catalog.datacenter_id()?, is_restored: catalog.indexes().restore > 0 })
    }
}

impl Update {
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        lictor_catalog::msgpack::encode(self)
    }
}
