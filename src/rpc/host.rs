//! The requests of invited hosts. They are sent on connections for enrollment, which need no certificate.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    attribution::RequestId,
    host_secrets::{HostStatus, HostValidity, NoSecrets, SecretsRequest, SecretsResponse},
};
use lictor_catalog::{HostAgent, HostRole, Secret, Text};

#[derive(Clone, Serialize, Deserialize)]
pub struct HostRequest {
    pub action: HostAction,
    /// Set by the first server that receives the request. It counts only if a server has sent it.
    pub origin: Option<HostOrigin>,
    /// Identifies the request in audit logs. `None` if no agent on its way has had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum HostAction {
    /// Asks for the authorities of the servers, which the sender compares with the digest in its invitation.
    Authorities,
    /// Spends a use of the invitation with this secret. The host chooses the secret of its token, so that it can repeat
    /// the request. A request without `agent` is refused.
    Join {
        invitation: Uuid,
        node: Text,
        token: Secret,
        #[serde(default)]
        agent: Option<HostAgent>,
    },
    /// Takes a join back, because the host has failed to start.
    Withdraw {
        token: Secret,
    },
    /// Asks for a certificate for the key in a signing request.
    Sign {
        token: Secret,
        request: String,
        node: Text,
        is_server: bool,
    },
    /// Asks a server of the host's datacenter for the [`HostValidity`] of the agent at `address`. An agent that is known to
    /// be a copy sets `is_copy`, and repeats the request so that the servers keep reporting it. The address is
    /// unspecified if no agent runs.
    #[serde(rename = "Standing")]
    Validity {
        token: Secret,
        node_id: Uuid,
        address: IpAddr,
        is_copy: bool,
    },
    /// Removes the host that has this token.
    Leave {
        token: Secret,
    },
    Secrets(Box<SecretsRequest>),
    /// Changes the stored gossip keys. Only a server may send this.
    Keyring(KeyringChange),
    /// Asks for a certificate for HTTPS.
    SignHttps(Box<HttpsRequest>),
    /// Asks for which hosts the invitation with this ID is. Only a host that has joined may ask.
    DescribeInvitation {
        token: Secret,
        id: Uuid,
    },
    /// Asks the leader for the ID of its datacenter. A server adds its own port, so that the leader can ask back.
    Identify {
        server_port: Option<u16>,
    },
    /// Asks a server to connect to a host that has just joined.
    ConnectBack(ConnectBack),
}

/// The request of a new host that a server tests whether it can reach that host.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConnectBack {
    pub token: Secret,
    /// The address that the host advertises, and the TCP ports that it needs there.
    pub address: IpAddr,
    pub ports: Vec<u16>,
    /// A random number that the host sends on each connection, so that no other host can answer in its place.
    pub nonce: Uuid,
}

/// The result of [`ConnectBack`].
#[derive(Serialize, Deserialize)]
pub struct ConnectedBack {
    /// The address from which the request has arrived.
    pub source: IpAddr,
    /// The ports at which the host has not answered, each with the reason.
    pub failures: Vec<(u16, String)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct HttpsRequest {
    pub token: Secret,
    pub node: Text,
    pub is_server: bool,
    /// The signing request, for another key than that of the host.
    pub request: String,
    /// The public key of the host, and its signature of the signing request. A token may be from a backup.
    pub host_key: Vec<u8>,
    pub signature: Vec<u8>,
}

/// A change of `lictor keyring`, with the key in base64.
#[derive(Clone, Serialize, Deserialize)]
pub enum KeyringChange {
    Install(Secret),
    Use(Secret),
    Remove(Secret),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct HostOrigin {
    /// Address of the host.
    pub address: IpAddr,
    /// Datacenter of the first server.
    pub datacenter: Text,
    /// Whether that datacenter has a node with the requested name.
    pub is_name_taken: bool,
    /// Whether another agent of that datacenter has the address.
    #[serde(default)]
    pub is_address_shared: bool,
}

#[derive(Serialize, Deserialize)]
pub enum HostResponse {
    /// Certificates as DER.
    Authorities(Vec<Vec<u8>>),
    Joined(Box<Joined>),
    /// The host is removed, after `Withdraw` or `Leave`.
    Withdrawn,
    #[serde(rename = "Standing")]
    Validity(HostValidity),
    Secrets(Box<SecretsResponse>),
    /// The response to a request for secrets that also asks for the validity or the removed servers.
    Status(Box<HostStatus>),
    /// The servers have not stored the key of this host. Its token may be able to register it.
    UnknownKey,
    KeyringChanged,
    DatacenterId(Uuid),
    /// The server has recorded [`SecretsRequest::completed`].
    Recorded,
    Invitation {
        role: HostRole,
        datacenter: Text,
    },
    /// A certificate as PEM.
    Signed(String),
    /// The request has had no effect, and other servers would refuse it, too.
    Refused(String),
    /// The request has had no effect, but an earlier one may have admitted the host.
    Deferred(String),
    ConnectedBack(ConnectedBack),
}

/// What a host needs for its configuration.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    pub role: HostRole,
    pub datacenter: Text,
    pub primary_datacenter: Text,
    pub domain: Text,
    /// Whether the default policy allows everything.
    pub allows_by_default: bool,
    /// Empty if gossip is not encrypted.
    pub gossip_key: Secret,
    /// Empty, except for a server of another datacenter than the primary one.
    pub replication_token: Secret,
    /// Gossip addresses of the servers in the datacenter of the host.
    pub servers: Vec<SocketAddr>,
    /// Gossip addresses of the servers in the primary datacenter, for the servers of other datacenters.
    pub primary_servers: Vec<SocketAddr>,
    /// Whether the servers sign certificates for HTTPS.
    pub signs_https: bool,
}

impl From<HostAction> for HostRequest {
    fn from(action: HostAction) -> HostRequest {
        HostRequest { action, origin: None, id: None }
    }
}

impl<E: ToString> From<Result<HostResponse, E>> for HostStatus {
    /// Reads the result of a request for secrets.
    fn from(result: Result<HostResponse, E>) -> HostStatus {
        let secrets = match result.map_err(|error| error.to_string()) {
            Ok(HostResponse::Status(status)) => return *status,
            Ok(HostResponse::Secrets(response)) => Ok(*response),
            Ok(HostResponse::Refused(reason)) => Err(NoSecrets::Refused(reason)),
            Ok(HostResponse::Deferred(reason)) | Err(reason) => Err(NoSecrets::Unavailable(reason)),
            Ok(_) => Err(NoSecrets::UnknownKey),
        };
        HostStatus { secrets, validity: None, removed_servers: None }
    }
}
