//! The requests of an agent to the servers, and their results.

use serde::{Deserialize, Serialize};

use super::{
    leaf::Leaf,
    subject::{Subject, Value},
};
use lictor_catalog::{Secret, Text};
use lictor_raft::rpc::{ErrorKind, Pending};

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
}

/// Reason why an agent cannot respond. The texts are for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeshError {
    /// The token is unknown or lacks the right. The agent forgets what it had for this token.
    #[error("{1}")]
    Forbidden(ErrorKind, String),
    /// The prepared query or the proxy does not exist. The agent forgets what it had.
    #[error("{0}")]
    Missing(String),
    /// A later attempt may succeed. The agent keeps what it has.
    #[error("{0}")]
    Unavailable(String),
    /// The leader signs too many certificates. The agent keeps what it has.
    #[error("Rate limit reached, try again later")]
    RateLimited,
}

impl Update {
    pub fn encode(&self) -> Result<Vec<u8>, String> {
        lictor_catalog::msgpack::encode(self)
    }
}

impl MeshError {
    /// Returns the error for a value that does not belong to the kind of its subject.
    pub fn unexpected() -> MeshError {
        MeshError::Unavailable("a server has sent another kind of data than was requested".into())
    }
}
