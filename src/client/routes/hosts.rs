//! The responses about invited hosts and invitations. Times have the form of RFC 3339.

use serde::{Deserialize, Serialize};

use lictor_catalog::{HostIdentity, HostRole};

/// An item of `/v1/acl/hosts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Host {
    pub node: String,
    pub datacenter: String,
    pub role: Role,
    pub ephemeral: bool,
    /// The names that it may register.
    pub services: Vec<String>,
    pub version: String,
    /// Its status in gossip, or `unknown`.
    pub status: String,
    pub last_contact: Option<String>,
    /// The end of its certificate.
    pub expires: Option<String>,
    pub key_since: Option<String>,
}

/// An item of `/v1/acl/invitations`, or a new invitation.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Invitation {
    #[serde(rename = "ID")]
    pub id: String,
    pub role: Role,
    pub datacenter: String,
    pub ephemeral: bool,
    /// The number of hosts that can still join.
    pub uses: u32,
    pub expiration_time: String,
    pub services: Vec<String>,
    /// Whether all servers that it names have been removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub servers_removed: bool,
    /// The secret line. Only a new invitation has it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub invitation: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    #[default]
    Client,
    Server,
    /// The first server of a new datacenter. Only invitations have this role.
    Datacenter,
}

/// The response to the deletion of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Revoked {
    /// Whether the host has joined with an invitation.
    WasInvited(bool),
    /// The role of such a host, if the request has asked for it.
    Role(Role),
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Client => "client",
            Role::Server => "server",
            Role::Datacenter => "datacenter",
        }
    }

    pub fn of_host(host: &HostIdentity) -> Role {
        if host.is_server { Role::Server } else { Role::Client }
    }
}

impl From<HostRole> for Role {
    fn from(role: HostRole) -> Role {
        match role {
            HostRole::Client => Role::Client,
            HostRole::Server => Role::Server,
            HostRole::Datacenter => Role::Datacenter,
        }
    }
}
