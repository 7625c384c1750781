//! The records of access control: tokens with their secrets, policies, roles, auth methods and binding rules.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{HostIdentity, TemplatedPolicy};
use crate::Text;

/// Proves that a client owns a token. Usually a UUID, but the configuration may contain any text.
///
/// Its debug format hides it, so that it does not appear in logs.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub Text);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Token {
    /// Public ID, used in paths, logs and errors.
    pub accessor: Uuid,
    /// The accessor ID as the client has written it, if it has capital letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accessor_spelling: Option<Text>,
    pub secret: Secret,
    pub description: Text,
    pub links: Links,
    /// IDs of roles.
    pub roles: Vec<Uuid>,
    /// Whether the token is valid only in this datacenter.
    pub is_local: bool,
    /// Name of the auth method at which the token was created. Empty for other tokens.
    pub auth_method: Text,
    /// The host to which the token belongs, if it has joined with an invitation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<Arc<HostIdentity>>,
    /// Nanoseconds since 1970 at which the token expires.
    pub expires_at: Option<u64>,
    /// Nanoseconds since 1970 at which the token was created.
    pub created_at: u64,
    pub created: u64,
    pub modified: u64,
}

/// What gives rights to both tokens and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Links {
    /// IDs of policies.
    pub policies: Vec<Uuid>,
    pub services: Vec<ServiceIdentity>,
    pub nodes: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated: Vec<TemplatedPolicy>,
}

/// The rights that a service needs to register itself and to find others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceIdentity {
    pub service: Text,
    /// Datacenters in which the identity is valid. If empty, it is valid in all.
    pub datacenters: Vec<Text>,
}

/// The rights that the agent on a node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeIdentity {
    pub node: Text,
    pub datacenter: Text,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    pub id: Uuid,
    pub name: Text,
    pub description: Text,
    /// Text of the rules, which [`Rules::parse`](crate::acl::Rules::parse) accepts.
    pub rules: Text,
    /// Datacenters in which the policy is valid. If empty, it is valid in all.
    pub datacenters: Vec<Text>,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Role {
    pub id: Uuid,
    pub name: Text,
    pub description: Text,
    pub links: Links,
    pub created: u64,
    pub modified: u64,
}

/// A way to log in, for example with a JWT. Its debug format leaves out the settings, which may contain a secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthMethod {
    pub name: Text,
    /// Type of the credentials, such as `jwt`. It cannot be changed.
    pub kind: Text,
    pub display_name: Text,
    pub description: Text,
    /// Lifetime of the created tokens in nanoseconds. 0 means that they do not expire.
    pub token_ttl_nanos: u64,
    /// Where the created tokens are valid: `local`, `global`, or empty for `local`.
    pub token_locality: Text,
    /// The `Config` object as canonical JSON.
    pub config: Text,
    pub created: u64,
    pub modified: u64,
}

/// Gives rights to the tokens of an auth method.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BindingRule {
    pub id: Uuid,
    pub description: Text,
    pub auth_method: Text,
    /// Condition for the credentials. If empty, the rule applies to every login.
    pub selector: Text,
    /// What the token gets: `service`, `node`, `role`, `policy` or `templated-policy`.
    pub bind_type: Text,
    /// Name of the service, node, role or policy, possibly with variables such as `${value.user}`. The name of a
    /// template has no variables.
    pub bind_name: Text,
    /// The name that is filled into the template, possibly with variables. Empty for the other types.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub template_variable: Text,
    /// The key of that name as the client has written it, unless it is `Name`. Only responses use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variable_spelling: Option<Text>,
    pub created: u64,
    pub modified: u64,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

impl fmt::Debug for AuthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthMethod")
            .field("name", &self.name)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

impl AuthMethod {
    /// Returns whether its tokens are valid in all datacenters.
    pub(crate) fn is_global(&self) -> bool {
        *self.token_locality == *"global"
    }
}

impl TemplatedPolicy {
    /// Returns a policy with the same effect.
    pub fn to_policy(&self) -> Policy {
        Policy {
            id: self.id(),
            name: self.template.label(&self.name).into(),
            rules: self.template.rules(&self.name).into(),
            datacenters: self.datacenters.clone(),
            ..Policy::default()
        }
    }
}

impl Token {
    /// Returns the accessor ID in the spelling with which the token was created.
    pub fn accessor_text(&self) -> String {
        self.accessor_spelling.as_deref().map_or_else(|| self.accessor.to_string(), String::from)
    }

    /// Returns whether the token has expired at this time, in nanoseconds since 1970.
    pub fn is_expired(&self, now: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}
