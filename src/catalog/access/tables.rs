//! Declares the five tables for access control. No replica has them.

use uuid::Uuid;

use super::{ANONYMOUS, AuthMethod, BindingRule, Links, Policy, Role, Token, checks::is_reserved};
use crate::{
    Catalog, HashMap, Key, Mismatch, Text,
    acl::{Operation, Resource, Right},
    fold_key,
    table::{ACLS, Distribution, Lookups, OnRestore, Origin, Reader, Record, indexes_in_fields},
};

/// IDs by lower-cased name.
type ByName = imbl::OrdMap<Key, Uuid>;

#[derive(Clone, Default, PartialEq)]
pub struct TokenLookups {
    pub by_secret: HashMap<Text, Uuid>,
    /// Tokens that expire, by time.
    pub by_expiry: imbl::OrdSet<(u64, Uuid)>,
    /// Tokens of hosts that were not removed, by datacenter and node.
    pub by_host: imbl::OrdSet<(Key, Key, Uuid)>,
    pub of_removed_hosts: imbl::OrdSet<Uuid>,
    /// Tokens of removed hosts, by datacenter and node.
    pub by_removed_host: imbl::OrdSet<(Key, Key, Uuid)>,
    pub of_removed_servers: imbl::OrdSet<Uuid>,
    /// The own tokens of the servers that were not removed.
    pub of_servers: imbl::OrdSet<Uuid>,
    /// Number of tokens with templated policies.
    pub with_templates: usize,
    /// Number of tokens with a templated policy for Nomad.
    pub with_nomad_templates: usize,
}

fn has_nomad_template(token: &Token) -> bool {
    token.links.templated.iter().any(|policy| policy.template.is_for_nomad())
}

/// Declares what these tables have in common. `$read` is the operation on the resource `acl` that permits reading.
macro_rules! acl_table {
    ($key:ident: $type:ty, $read:ident) => {
        type Key = $type;

        const NAME: &'static str = ACLS;
        const VERSION: u32 = 4;
        const READERS: &'static [Reader] = &[Reader::All(Resource::Acl, Operation::$read)];

        fn key(&self) -> $type {
            <$type>::clone(&self.$key)
        }

        fn right(&self, operation: Operation) -> Option<Right<'_>> {
            let operation = if operation == Operation::Read { Operation::$read } else { operation };
            Some(Right::new(Resource::Acl, operation, ""))
        }

        indexes_in_fields!();
    };
}

impl Record for Policy {
    acl_table!(id: Uuid, Read);
    type Lookups = ByName;
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: None,
        from_primary: Some(|it, _| if is_reserved(it.id) { Origin::Builtin } else { Origin::Primary }),
    };
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        Ok(())
    }
}

impl Record for Role {
    acl_table!(id: Uuid, Read);
    type Lookups = ByName;
    const DISTRIBUTION: Distribution<Self> =
        Distribution { to_replicas: None, from_primary: Some(|_, _| Origin::Primary) };
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        catalog.check_links(&self.links, &[])
    }
}

impl Record for AuthMethod {
    acl_table!(name: Text, Read);
    type Lookups = ();
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        Ok(())
    }
}

impl Record for BindingRule {
    acl_table!(id: Uuid, Read);
    type Lookups = ();
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        catalog.check_auth_method(&self.auth_method)
    }
}

impl Record for Token {
    // A token contains its secret.
    acl_table!(accessor: Uuid, Write);
    type Lookups = TokenLookups;
    const DISTRIBUTION: Distribution<Self> = Distribution {
        to_replicas: None,
        from_primary: Some(|token, catalog| match catalog.has_local_token_like(token) {
            true => Origin::Local,
            false if token.accessor == ANONYMOUS => Origin::Builtin,
            false => Origin::Primary,
        }),
    };
    // Hosts and programs have obtained these tokens themselves, by a join or a login.
    const ON_RESTORE: OnRestore<Self> =
        OnRestore::StaysIf(|token| token.host.is_some() || !token.auth_method.is_empty());

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        catalog.check_links(&self.links, &self.roles)?;
        // A global token may belong to an auth method of the primary datacenter.
        let has_method = self.is_local && !self.auth_method.is_empty();
        if has_method { catalog.check_auth_method(&self.auth_method) } else { Ok(()) }
    }
}

impl Lookups<Policy> for ByName {
    fn add(&mut self, policy: &Policy) -> bool {
        self.insert(fold_key(&policy.name), policy.id).is_none()
    }

    fn remove(&mut self, policy: &Policy) {
        ByName::remove(self, &fold_key(&policy.name));
    }
}

impl Lookups<Role> for ByName {
    fn add(&mut self, role: &Role) -> bool {
        self.insert(fold_key(&role.name), role.id).is_none()
    }

    fn remove(&mut self, role: &Role) {
        ByName::remove(self, &fold_key(&role.name));
    }
}

impl Lookups<Token> for TokenLookups {
    fn add(&mut self, token: &Token) -> bool {
        self.by_expiry.extend(token.expires_at.map(|at| (at, token.accessor)));
        match token.host.as_deref() {
            Some(host) if host.is_removed => {
                self.of_removed_hosts.insert(token.accessor);
                self.of_removed_servers.extend(host.is_server.then_some(token.accessor));
                self.by_removed_host.insert((
                    fold_key(&host.datacenter),
                    fold_key(&host.node),
                    token.accessor,
                ));
            }
            Some(host) if host.is_former => {}
            Some(host) => {
                self.of_servers
                    .extend((host.is_server && !host.is_for_replication).then_some(token.accessor));
                self.by_host.extend([(fold_key(&host.datacenter), fold_key(&host.node), token.accessor)])
            }
            None => {}
        }
        self.with_templates += usize::from(!token.links.templated.is_empty());
        self.with_nomad_templates += usize::from(has_nomad_template(token));
        self.by_secret.insert(token.secret.0.clone(), token.accessor).is_none()
    }

    fn remove(&mut self, token: &Token) {
        self.by_secret.remove(&token.secret.0);
        self.with_templates -= usize::from(!token.links.templated.is_empty());
        self.with_nomad_templates -= usize::from(has_nomad_template(token));
        if let Some(host) = &token.host {
            self.of_removed_hosts.remove(&token.accessor);
            self.of_servers.remove(&token.accessor);
            self.of_removed_servers.remove(&token.accessor);
            let key = (fold_key(&host.datacenter), fold_key(&host.node), token.accessor);
            self.by_host.remove(&key);
            self.by_removed_host.remove(&key);
        }
        if let Some(at) = token.expires_at {
            self.by_expiry.remove(&(at, token.accessor));
        }
    }
}

impl Catalog {
    pub(crate) fn check_links(&self, links: &Links, roles: &[Uuid]) -> Result<(), Mismatch> {
        if let Some(id) = links.policies.iter().find(|id| self.policy(**id).is_none()) {
            return Err(Mismatch::NoAclObject(format!("the policy {id}")));
        }
        let missing = roles.iter().find(|id| self.role(**id).is_none());
        missing.map_or(Ok(()), |id| Err(Mismatch::NoAclObject(format!("the role {id}"))))
    }

    fn check_auth_method(&self, name: &str) -> Result<(), Mismatch> {
        self.auth_method(name)
            .map(drop)
            .ok_or_else(|| Mismatch::NoAclObject(format!("the auth method {name:?}")))
    }

    /// Returns whether a local token has the ID or the secret of this token.
    pub(super) fn has_local_token_like(&self, token: &Token) -> bool {
        let own = [self.token(token.accessor), self.token_by_secret(&token.secret.0)];
        own.into_iter().flatten().any(|own| own.is_local)
    }
}
