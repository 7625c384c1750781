//! The request with which an invited host fetches its secrets. The host signs a value that only this TLS connection has,
//! so a false server cannot pass the request on to a real one.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::{HostAgent, Rotation, Secret, Text, federation::PrimaryRole};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretsRequest {
    pub datacenter: Text,
    pub node: Text,
    /// The public key of the host. The first server checks `signature` with it.
    pub key: Vec<u8>,
    pub signature: Vec<u8>,
    /// The token of the host, only after [`HostResponse::UnknownKey`](super::HostResponse::UnknownKey).
    pub token: Option<Secret>,
    /// What the servers should store about the agent. That needs a leader.
    pub agent: Option<HostAgent>,
    /// The newest version of the secrets that the host has seen. Only a leader sends an older one.
    pub number: u64,
    /// Whether the host needs a new credential.
    pub needs_credential: bool,
    /// The version that a client agent has completed in a rotation. Such a request is only a report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<u64>,
    /// Asks for the [`HostValidity`] of the agent, too.
    pub inquiry: Option<Inquiry>,
    /// Whether the host asks for the removed servers, too.
    pub needs_removed_servers: bool,
    /// Whether the host needs only the removed servers. All hosts ask for them at once, so that must be cheap.
    pub skips_secrets: bool,
}

/// An agent that the others do not accept. It sends its token, because the servers may never have had its key.
#[derive(Clone, Serialize, Deserialize)]
pub struct Inquiry {
    pub token: Secret,
    pub node_id: Uuid,
    pub address: IpAddr,
}

/// A server's response to a signed request. The validity and the removed servers are sent only on request, and need no leader.
#[derive(Serialize, Deserialize)]
pub struct HostStatus {
    pub secrets: Result<SecretsResponse, NoSecrets>,
    #[serde(rename = "standing")]
    pub validity: Option<HostValidity>,
    /// The accessor IDs in the certificates of the servers that were removed from the server's datacenter.
    pub removed_servers: Option<BTreeSet<Uuid>>,
}

/// Whether an agent may act as the host whose token it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostValidity {
    /// The server knows no objection.
    Good,
    /// An agent at this other address runs with the same identity, and the pool has accepted that one.
    Copy {
        original: IpAddr,
    },
    Removed,
}

/// Why a host gets no secrets. The most serious reason comes last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
pub enum NoSecrets {
    #[error("{0}")]
    Unavailable(String),
    #[error("the servers do not know the key of this host")]
    UnknownKey,
    /// Waiting will not help.
    #[error("{0}")]
    Refused(String),
}

/// All that a host needs from the servers, except its certificate.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostSecrets {
    /// See [`SharedSecrets::number`](lictor_catalog::SharedSecrets::number).
    pub number: u64,
    pub token: Secret,
    /// Empty, except for a server of a secondary datacenter.
    pub replication_token: Secret,
    /// Whether that token replaces the one with which the server has joined.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replication_new: bool,
    /// The authority's signature of the name, the role and the key of the host. Empty unless it was requested.
    pub credential: Vec<u8>,
    /// See [`SharedSecrets::are_managed`](lictor_catalog::SharedSecrets::are_managed).
    pub are_managed: bool,
    /// The gossip keys of the host's datacenter in base64, with the primary one first.
    pub lan_keys: Vec<Secret>,
    /// The keys between datacenters. Empty for a client agent.
    pub wan_keys: Vec<Secret>,
    /// The certificate of the authority that signs, as PEM.
    pub authority: Text,
    pub rotation: Rotation,
    /// The IDs of the keys of all servers.
    pub server_keys: BTreeSet<Uuid>,
    /// The IDs of the keys of the client agents in the host's datacenter. Empty for a client agent.
    pub client_keys: BTreeSet<Uuid>,
    /// What the servers have stored about the agent.
    pub agent: Option<HostAgent>,
    /// Whether the servers remove the host once it is gone. `None` in secrets that a release before 0.3.0 has stored.
    pub is_ephemeral: Option<bool>,
    /// The ID of the primary datacenter that has issued these secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_id: Option<Uuid>,
    /// The version in the primary datacenter, if a secondary one has issued these secrets from its copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_number: Option<u64>,
    /// The primary role, once an operator has moved it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<PrimaryRole>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretsResponse {
    pub secrets: HostSecrets,
    pub is_from_leader: bool,
    /// The gossip address of the first server, in the pool that it shares with the host.
    pub member: Option<SocketAddr>,
    /// How far that server has changed to these keys in that pool.
    pub step: KeyStep,
    /// The name of that server's datacenter.
    pub datacenter: Option<Text>,
    /// The ID of that server's datacenter, if the host is in the same one.
    pub datacenter_id: Option<Uuid>,
    /// Whether these servers were restored, have seen the original ones, and have not been ordered to take over.
    pub is_on_hold: bool,
}

/// How far an agent has changed to new gossip keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyStep {
    /// It accepts the new keys, and still encrypts with its former one.
    #[default]
    Accept,
    /// It encrypts with the new key, and still accepts the former ones.
    Use,
    /// It has only the new keys.
    Drop,
}
