//! Tokens, policies and roles, and the auth methods and binding rules that create tokens at a login.
//!
//! ```text
//! Token ──> Policy             BindingRule ──> AuthMethod
//!   └─────> Role ──> Policy                        ^
//!   └── a token that was created at a login ───────┘
//! ```
//!
//! Links are stored as IDs. When a policy or role is deleted, its links are removed from all tokens and roles. The
//! module `records` has these types, `tables` declares the tables, `write` applies commands, `checks` validates names, and
//! `authorize` compiles the rules of tokens.
//!
//! `needs` finds out which rights a command needs. `export` copies objects to other datacenters, and
//! `token_rows` describes a token to other agents. `templated` has the templated policies, and `version` says which
//! objects older servers cannot store.

mod authorization;
mod authorize;
mod checks;
mod export;
mod host;
mod invitation;
mod needs;
mod privileged;
mod records;
mod refusal;
mod secrets;
mod services_authority;
mod tables;
mod templated;
mod token_rows;
mod version;
mod write;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Catalog, Row,
    table::{ACLS, Stored, TABLES},
};

use checks::check_auth_method;

pub use authorization::{Authorization, Denied, ReadScope, TokenError};
pub use authorize::Authorizers;
pub use export::{AclDifference, AclExport, AclId};
pub use host::{HostAgent, HostIdentity, check_host_name, host_services};
pub(crate) use invitation::host_table;
pub use invitation::{
    AgentsAuthority, HOSTS_POLICY, HostRole, HostWrite, Invitation, NewHost, UNKNOWN_INVITATION,
};
pub use needs::{Need, OwnedRight};
pub use records::{
    AuthMethod, BindingRule, Links, NodeIdentity, Policy, Role, Secret, ServiceIdentity, Token,
};
pub use refusal::AclRefusal;
pub(crate) use secrets::paired_accessor;
pub use secrets::{GossipKey, KeyChange, LockOut, Rotation, RotationStep, SecretsWrite, SharedSecrets};
pub use services_authority::{ServicesAuthority, ServicesRoot};
pub use templated::{PolicyTemplate, TemplatedPolicy};
pub use version::WITH_HOST_CHANGES;
pub use write::{AclWrite, Bootstrap, CloneToken, Link, RoleWrite, TokenWrite};

/// Accessor ID of the token that is used for requests without a token.
pub const ANONYMOUS: Uuid = Uuid::from_u128(2);

/// A row of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclRow {
    Policy(Arc<Policy>),
    Role(Arc<Role>),
    AuthMethod(Arc<AuthMethod>),
    BindingRule(Arc<BindingRule>),
    Token(Arc<Token>),
    /// Index at which the ACLs were bootstrapped.
    Bootstrapped(u64),
}

/// The tables for access control.
#[derive(Clone, Default)]
pub(super) struct Acls {
    pub tokens: Stored<Token>,
    pub policies: Stored<Policy>,
    pub roles: Stored<Role>,
    pub auth_methods: Stored<AuthMethod>,
    pub binding_rules: Stored<BindingRule>,
    pub invitations: Stored<Invitation>,
    pub authority: Stored<AgentsAuthority>,
    /// Index at which the ACLs were bootstrapped.
    pub bootstrapped: Option<u64>,
}

impl Catalog {
    pub fn token(&self, accessor: Uuid) -> Option<&Arc<Token>> {
        self.acls.tokens.get(&accessor)
    }

    /// Returns the token with this secret, which may have expired.
    pub fn token_by_secret(&self, secret: &str) -> Option<&Arc<Token>> {
        self.token(*self.acls.tokens.lookups.by_secret.get(secret)?)
    }

    /// Returns all tokens, sorted by accessor ID.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.acls.tokens.values()
    }

    /// Returns the time at which the next token expires, in nanoseconds since 1970. With `only_local`, this concerns
    /// only local tokens.
    pub fn next_token_expiry(&self, only_local: bool) -> Option<u64> {
        let is_wanted = |id: Uuid| !only_local || self.token(id).is_some_and(|token| token.is_local);
        self.acls.tokens.lookups.by_expiry.iter().find(|(_, id)| is_wanted(*id)).map(|(at, _)| *at)
    }

    pub fn policy(&self, id: Uuid) -> Option<&Arc<Policy>> {
        self.acls.policies.get(&id)
    }

    /// Returns a policy by name. `name` must be lower-cased (see [`fold`](super::fold)).
    pub fn policy_by_name(&self, name: &str) -> Option<&Arc<Policy>> {
        self.policy(*self.acls.policies.lookups.get(name)?)
    }

    /// Returns all policies, sorted by ID.
    pub fn policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.acls.policies.values()
    }

    pub fn role(&self, id: Uuid) -> Option<&Arc<Role>> {
        self.acls.roles.get(&id)
    }

    /// Returns a role by name. `name` must be lower-cased (see [`fold`](super::fold)).
    pub fn role_by_name(&self, name: &str) -> Option<&Arc<Role>> {
        self.role(*self.acls.roles.lookups.get(name)?)
    }

    /// Returns all roles, sorted by ID.
    pub fn roles(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.acls.roles.values()
    }

    pub fn auth_method(&self, name: &str) -> Option<&Arc<AuthMethod>> {
        self.acls.auth_methods.get(name)
    }

    /// Checks whether an auth method can be created, or can replace the one with the same name. The configuration of
    /// its type is not checked.
    ///
    /// # Errors
    /// If it cannot.
    pub fn check_new_auth_method(&self, method: &AuthMethod) -> Result<(), AclRefusal> {
        check_auth_method(method)?;
        match self.auth_method(&method.name).is_some_and(|stored| stored.kind != method.kind) {
            true => Err(AclRefusal::AuthMethodTypeChanged),
            false => Ok(()),
        }
    }

    /// Returns all auth methods, sorted by name.
    pub fn auth_methods(&self) -> impl Iterator<Item = &Arc<AuthMethod>> {
        self.acls.auth_methods.values()
    }

    pub fn binding_rule(&self, id: Uuid) -> Option<&Arc<BindingRule>> {
        self.acls.binding_rules.get(&id)
    }

    /// Returns all binding rules, sorted by ID.
    pub fn binding_rules(&self) -> impl Iterator<Item = &Arc<BindingRule>> {
        self.acls.binding_rules.values()
    }

    /// Returns the index at which the ACLs were bootstrapped. An operator needs it to bootstrap them again. Tokens that
    /// were copied from another datacenter count as a bootstrap at index 1, because otherwise any client could
    /// bootstrap the ACLs.
    pub fn acl_reset_index(&self) -> Option<u64> {
        let has_tokens = || self.acls.tokens.keys().any(|id| *id != ANONYMOUS);
        self.acls.bootstrapped.or_else(|| has_tokens().then_some(1))
    }

    /// Returns whether the catalog has any objects for access control, so that snapshots need rows for them.
    pub fn has_acls(&self) -> bool {
        let has_records = TABLES.iter().any(|table| table.name == ACLS && (table.len)(self) > 0);
        has_records || self.acls.bootstrapped.is_some() || self.staged_rows().any(Row::has_acls)
    }

    /// Returns the token of a request. `now` is the time in nanoseconds since 1970.
    ///
    /// # Errors
    /// If no valid token has this secret. An empty secret belongs to the anonymous token.
    pub fn resolve_token(&self, secret: &str, now: u64) -> Result<Arc<Token>, AclRefusal> {
        if secret.is_empty() || secret == "anonymous" {
            return Ok(self.token(ANONYMOUS).cloned().unwrap_or_default());
        }
        if checks::is_root_word(secret) {
            return Err(AclRefusal::RootAcl);
        }
        let is_removed = |token: &Token| token.host.as_ref().is_some_and(|host| host.is_removed);
        match self.token_by_secret(secret).filter(|token| !token.is_expired(now) && !is_removed(token)) {
            Some(token) => Ok(token.clone()),
            None if self.acl_reset_index().is_none() => Err(AclRefusal::NotBootstrapped),
            None => Err(AclRefusal::NotFound),
        }
    }
}

#[cfg(test)]
mod tests;
