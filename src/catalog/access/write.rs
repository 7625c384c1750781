//! Commands that change tokens, policies and similar objects.
//!
//! The proposer chooses IDs, secrets and times, and has checked the rules of policies with
//! [`Rules::parse`](crate::acl::Rules::parse). Commands do not parse rules, because a newer version may accept more of
//! them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    ANONYMOUS, AclId, AclRefusal, AclRow, AuthMethod, BindingRule, Links, NodeIdentity, Policy, Role, Secret,
    ServiceIdentity, TemplatedPolicy, Token,
    checks::{
        check_binding_rule, check_identities, check_policy_name, check_role_name, check_secret, is_reserved,
        is_root_word,
    },
    refusal::{IdField, LinkKind, LinkOwner, Named},
};
use crate::{Answer, Catalog, RecordKey, Text, acl::Builtin, command::write::Write, fold};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AclWrite {
    /// Creates the built-in policies and the anonymous token if they are missing, and updates the rules of these
    /// policies.
    Prepare {
        policies: Vec<Policy>,
        now: u64,
    },
    Bootstrap(Box<Bootstrap>),
    CreateToken(Box<TokenWrite>),
    /// Creates a token for a client that has logged in at the auth method of the token.
    Login(Box<TokenWrite>),
    /// Replaces the token with the same accessor ID, except for what cannot be changed.
    UpdateToken(Box<TokenWrite>),
    CloneToken(Box<CloneToken>),
    DeleteToken {
        accessor: Uuid,
        /// Token of the request, which cannot delete itself.
        caller: Option<Uuid>,
    },
    /// Deletes the tokens that have expired.
    ExpireTokens {
        /// Nanoseconds since 1970.
        now: u64,
        /// Whether to keep global tokens, because another datacenter deletes them.
        only_local: bool,
    },
    CreatePolicy(Box<Policy>),
    /// Replaces the policy with the same ID.
    UpdatePolicy(Box<Policy>),
    DeletePolicy(Uuid),
    CreateRole(Box<RoleWrite>),
    /// Replaces the role with the same ID.
    UpdateRole(Box<RoleWrite>),
    DeleteRole(Uuid),
    /// Creates an auth method, or replaces the one with the same name.
    SetAuthMethod(Box<AuthMethod>),
    /// Deletes an auth method with its binding rules and all tokens that it has created.
    DeleteAuthMethod {
        name: Text,
        /// Whether to keep global tokens, because they belong to an auth method of another datacenter.
        only_local: bool,
    },
    CreateBindingRule(Box<BindingRule>),
    /// Replaces the binding rule with the same ID.
    UpdateBindingRule(Box<BindingRule>),
    DeleteBindingRule(Uuid),
    /// Deletes and replaces copies of objects of the primary datacenter. IDs, secrets and times stay the same.
    Copy {
        deleted: Vec<AclId>,
        rows: Vec<AclRow>,
    },
}

/// Creates a token with all rights, if there was none before or if the operator has proved access to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bootstrap {
    pub accessor: Uuid,
    pub secret: Secret,
    pub description: Text,
    pub now: u64,
    /// Reset index from the file `acl-bootstrap-reset`. It must match if the ACLs were bootstrapped before.
    pub reset_index: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenWrite {
    pub accessor: Uuid,
    /// See [`Token::accessor_spelling`]. An update does not change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accessor_spelling: Option<Text>,
    /// May be empty in an update.
    pub secret: Secret,
    pub description: Text,
    pub policies: Vec<Link>,
    pub roles: Vec<Link>,
    pub services: Vec<ServiceIdentity>,
    pub nodes: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated: Vec<TemplatedPolicy>,
    pub is_local: bool,
    /// Empty, except at a login. An update may repeat the name.
    pub auth_method: Text,
    /// Nanoseconds since 1970. An update may repeat the time.
    pub expires_at: Option<u64>,
    /// Nanoseconds since 1970.
    pub now: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CloneToken {
    /// Accessor ID of the original.
    pub original: Uuid,
    pub accessor: Uuid,
    pub secret: Secret,
    pub description: Text,
    pub now: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleWrite {
    pub id: Uuid,
    pub name: Text,
    pub description: Text,
    pub policies: Vec<Link>,
    pub services: Vec<ServiceIdentity>,
    pub nodes: Vec<NodeIdentity>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub templated: Vec<TemplatedPolicy>,
}

/// Refers to a policy or role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Link {
    Id(Uuid),
    /// Name in any case.
    Name(Text),
}

impl AclWrite {
    /// Returns the command with which a leader begins, if access control is enabled.
    pub fn prepare(now: u64) -> AclWrite {
        let policies = Builtin::ALL.map(|policy| Policy {
            id: policy.id(),
            name: policy.name().into(),
            description: policy.description().into(),
            rules: policy.rules().into(),
            ..Policy::default()
        });
        AclWrite::Prepare { policies: policies.into(), now }
    }
}

type Done = Result<Answer, AclRefusal>;

impl Write<'_> {
    /// Applies a command. The answer is [`Answer::NotDone`] if the object to delete does not exist.
    pub fn acl(&mut self, write: AclWrite) -> Done {
        match write {
            AclWrite::Prepare { policies, now } => self.prepare_acls(policies, now),
            AclWrite::Bootstrap(bootstrap) => self.bootstrap_acls(*bootstrap),
            AclWrite::CreateToken(token) if !token.auth_method.is_empty() => Err(AclRefusal::AuthMethodGiven),
            AclWrite::CreateToken(token) => self.create_token(*token),
            AclWrite::Login(token) if self.catalog.auth_method(&token.auth_method).is_none() => {
                Err(AclRefusal::NoAuthMethodAtLogin(token.auth_method))
            }
            AclWrite::Login(token) => self.create_token(*token),
            AclWrite::UpdateToken(token) => self.update_token(*token),
            AclWrite::CloneToken(clone) => self.clone_token(*clone),
            AclWrite::DeleteToken { accessor: ANONYMOUS, .. } => Err(AclRefusal::AnonymousToken),
            AclWrite::DeleteToken { accessor, caller } if caller == Some(accessor) => {
                Err(AclRefusal::OwnToken)
            }
            AclWrite::DeleteToken { accessor, .. } => {
                let host = self.catalog.token(accessor).and_then(|token| token.host.clone());
                // The certificate of a host must end with its token.
                let Some(host) =
                    host.filter(|host| !host.is_removed && !host.is_for_replication && !host.is_former)
                else {
                    return Ok(self.delete(RecordKey::AclTokens(accessor)));
                };
                self.remove_host(&host.datacenter, &host.node, false);
                Ok(Answer::Done)
            }
            AclWrite::ExpireTokens { now, only_local } => self.expire_tokens(now, only_local),
            AclWrite::CreatePolicy(policy) => self.create_policy(*policy),
            AclWrite::UpdatePolicy(policy) => self.update_policy(*policy),
            AclWrite::DeletePolicy(id) => self.delete_policy(id),
            AclWrite::CreateRole(role) => self.create_role(*role),
            AclWrite::UpdateRole(role) => self.update_role(*role),
            AclWrite::DeleteRole(id) => Ok(self.delete_role(id)),
            AclWrite::SetAuthMethod(method) => self.set_auth_method(*method),
            AclWrite::DeleteAuthMethod { name, only_local } => Ok(self.delete_auth_method(&name, only_local)),
            AclWrite::CreateBindingRule(rule) => self.put_binding_rule(*rule, None),
            AclWrite::UpdateBindingRule(rule) => {
                let former = self.catalog.binding_rule(rule.id).cloned();
                let former = former.ok_or(AclRefusal::NoBindingRule(rule.id))?;
                self.put_binding_rule(*rule, Some(&former))
            }
            AclWrite::DeleteBindingRule(id) => Ok(self.delete(RecordKey::AclBindingRules(id))),
            AclWrite::Copy { deleted, rows } => Ok(self.copy_acls(deleted, rows)),
        }
    }

    fn prepare_acls(&mut self, policies: Vec<Policy>, now: u64) -> Done {
        for policy in policies {
            let former = self.catalog.policy(policy.id).cloned();
            let kept = former
                .as_ref()
                .map_or((&policy.name, &policy.description), |former| (&former.name, &former.description));
            let (name, description) = (kept.0.clone(), kept.1.clone());
            self.put(Policy { name, description, ..policy }, former.as_deref());
        }
        if self.catalog.token(ANONYMOUS).is_none() {
            let token = Token {
                accessor: ANONYMOUS,
                secret: Secret("anonymous".into()),
                description: "Anonymous Token".into(),
                created_at: now,
                ..Token::default()
            };
            self.put(token, None);
        }
        Ok(Answer::Done)
    }

    fn bootstrap_acls(&mut self, bootstrap: Bootstrap) -> Done {
        let Bootstrap { accessor, secret, description, now, reset_index } = bootstrap;
        match (self.catalog.acl_reset_index(), reset_index) {
            (Some(expected), None) => return Err(AclRefusal::AlreadyBootstrapped(expected)),
            (Some(expected), Some(given)) if given != expected => {
                return Err(AclRefusal::ResetIndex { given, expected });
            }
            _ => {}
        }
        let is_reserved = is_root_word(&secret.0) || secret.0.parse().is_ok_and(is_reserved);
        if secret.0.is_empty() || is_reserved || self.catalog.token_by_secret(&secret.0).is_some() {
            return Err(AclRefusal::BootstrapSecret);
        }
        if self.catalog.token(accessor).is_some() {
            return Err(AclRefusal::IdInUse(IdField::Accessor));
        }
        let management = Builtin::GlobalManagement.id();
        if self.catalog.policy(management).is_none() {
            return Err(AclRefusal::NoLinkById { kind: LinkKind::Policy, id: management });
        }
        let links = Links { policies: vec![management], ..Links::default() };
        self.put(Token { accessor, secret, description, links, created_at: now, ..Token::default() }, None);
        self.catalog.acls.bootstrapped = Some(self.index);
        Ok(Answer::Done)
    }

    fn create_token(&mut self, write: TokenWrite) -> Done {
        check_secret(&write.secret)?;
        if is_reserved(write.accessor) {
            return Err(AclRefusal::ReservedId(IdField::Accessor));
        }
        if self.catalog.token(write.accessor).is_some() {
            return Err(AclRefusal::IdInUse(IdField::Accessor));
        }
        if self.catalog.token_by_secret(&write.secret.0).is_some() {
            return Err(AclRefusal::IdInUse(IdField::Secret));
        }
        if write.expires_at.is_some_and(|at| at <= write.now) {
            return Err(AclRefusal::ExpiresTooEarly);
        }
        let (links, roles) = self.catalog.token_links(&write)?;
        let token = Token {
            accessor: write.accessor,
            accessor_spelling: write.accessor_spelling,
            secret: write.secret,
            description: write.description,
            links,
            roles,
            is_local: write.is_local,
            auth_method: write.auth_method,
            expires_at: write.expires_at,
            created_at: write.now,
            ..Token::default()
        };
        self.put(token, None);
        Ok(Answer::Done)
    }

    fn update_token(&mut self, write: TokenWrite) -> Done {
        let accessor = write.accessor;
        let former = self.catalog.token(accessor).cloned().ok_or(AclRefusal::NoTokenToUpdate(accessor))?;
        if !write.secret.0.is_empty() && write.secret != former.secret {
            return Err(AclRefusal::SecretChanged);
        }
        if write.is_local != former.is_local {
            return Err(AclRefusal::LocalChanged(accessor));
        }
        if !write.auth_method.is_empty() && write.auth_method != former.auth_method {
            return Err(AclRefusal::AuthMethodChanged(accessor));
        }
        if write.expires_at.is_some() && write.expires_at != former.expires_at {
            return Err(AclRefusal::ExpirationChanged(accessor));
        }
        let (links, roles) = self.catalog.token_links(&write)?;
        let token = Token { description: write.description, links, roles, ..Token::clone(&former) };
        self.put(token, Some(&former));
        Ok(Answer::Done)
    }

    fn clone_token(&mut self, clone: CloneToken) -> Done {
        let original = self.catalog.token(clone.original).ok_or(AclRefusal::NoTokenToClone)?;
        if !original.auth_method.is_empty() {
            return Err(AclRefusal::CloneOfLogin);
        }
        let ids = |ids: &[Uuid]| ids.iter().copied().map(Link::Id).collect();
        self.create_token(TokenWrite {
            accessor: clone.accessor,
            accessor_spelling: None,
            secret: clone.secret,
            description: clone.description,
            policies: ids(&original.links.policies),
            roles: ids(&original.roles),
            services: original.links.services.clone(),
            nodes: original.links.nodes.clone(),
            templated: original.links.templated.clone(),
            is_local: original.is_local,
            auth_method: Text::default(),
            expires_at: original.expires_at,
            now: clone.now,
        })
    }

    fn expire_tokens(&mut self, now: u64, only_local: bool) -> Done {
        let expired = self
            .catalog
            .acls
            .tokens
            .lookups
            .by_expiry
            .iter()
            .take_while(|(at, _)| *at <= now)
            .map(|(_, id)| *id);
        let is_affected =
            |id: &Uuid| !only_local || self.catalog.token(*id).is_some_and(|token| token.is_local);
        let ids: Vec<Uuid> = expired.filter(is_affected).collect();
        for id in ids {
            self.delete(RecordKey::AclTokens(id));
        }
        Ok(Answer::Done)
    }

    fn create_policy(&mut self, policy: Policy) -> Done {
        check_policy_name(&policy.name)?;
        if self.catalog.policy_by_name(&fold(&policy.name)).is_some() {
            return Err(AclRefusal::NameInUse { kind: Named::Policy, name: policy.name });
        }
        self.put(policy, None);
        Ok(Answer::Done)
    }

    fn update_policy(&mut self, policy: Policy) -> Done {
        let former = self.catalog.policy(policy.id).cloned().ok_or(AclRefusal::NoPolicy(policy.id))?;
        check_policy_name(&policy.name)?;
        if self.catalog.policy_by_name(&fold(&policy.name)).is_some_and(|holder| holder.id != policy.id) {
            return Err(AclRefusal::RenamedPolicy(policy.name));
        }
        if is_reserved(policy.id) && policy.rules != former.rules {
            return Err(AclRefusal::BuiltinRules(former.name.clone()));
        }
        if is_reserved(policy.id) && policy.datacenters != former.datacenters {
            return Err(AclRefusal::BuiltinDatacenters(former.name.clone()));
        }
        self.put(policy, Some(&former));
        Ok(Answer::Done)
    }

    pub(super) fn delete_policy(&mut self, id: Uuid) -> Done {
        let Some(policy) = self.catalog.policy(id) else { return Ok(Answer::NotDone) };
        if is_reserved(id) {
            return Err(AclRefusal::BuiltinDeletion(policy.name.clone()));
        }
        let tokens = self.catalog.tokens().filter(|token| token.links.policies.contains(&id));
        for former in tokens.cloned().collect::<Vec<_>>() {
            let mut token = Token::clone(&former);
            token.links.policies.retain(|policy| *policy != id);
            self.put(token, Some(&former));
        }
        let roles = self.catalog.roles().filter(|role| role.links.policies.contains(&id));
        for former in roles.cloned().collect::<Vec<_>>() {
            let mut role = Role::clone(&former);
            role.links.policies.retain(|policy| *policy != id);
            self.put(role, Some(&former));
        }
        Ok(self.delete(RecordKey::AclPolicies(id)))
    }

    fn create_role(&mut self, write: RoleWrite) -> Done {
        let role = self.catalog.new_role(write)?;
        self.put(role, None);
        Ok(Answer::Done)
    }

    fn update_role(&mut self, write: RoleWrite) -> Done {
        let former = self.catalog.role(write.id).cloned().ok_or(AclRefusal::NoRole(write.id))?;
        let role = self.catalog.new_role(write)?;
        self.put(role, Some(&former));
        Ok(Answer::Done)
    }

    pub(super) fn delete_role(&mut self, id: Uuid) -> Answer {
        let tokens = self.catalog.tokens().filter(|token| token.roles.contains(&id));
        for former in tokens.cloned().collect::<Vec<_>>() {
            let mut token = Token::clone(&former);
            token.roles.retain(|role| *role != id);
            self.put(token, Some(&former));
        }
        self.delete(RecordKey::AclRoles(id))
    }

    fn set_auth_method(&mut self, method: AuthMethod) -> Done {
        self.catalog.check_new_auth_method(&method)?;
        let former = self.catalog.auth_method(&method.name).cloned();
        self.put(method, former.as_deref());
        Ok(Answer::Done)
    }

    pub(crate) fn delete_auth_method(&mut self, name: &Text, only_local: bool) -> Answer {
        if self.delete(RecordKey::AclAuthMethods(name.clone())) == Answer::NotDone {
            return Answer::NotDone;
        }
        let rules = self.catalog.binding_rules().filter(|rule| rule.auth_method == *name).map(|rule| rule.id);
        for id in rules.collect::<Vec<Uuid>>() {
            self.delete(RecordKey::AclBindingRules(id));
        }
        let is_affected = |token: &&Arc<Token>| token.auth_method == *name && (token.is_local || !only_local);
        let tokens = self.catalog.tokens().filter(is_affected).map(|token| token.accessor);
        for accessor in tokens.collect::<Vec<Uuid>>() {
            self.delete(RecordKey::AclTokens(accessor));
        }
        Answer::Done
    }

    fn put_binding_rule(&mut self, rule: BindingRule, former: Option<&BindingRule>) -> Done {
        check_binding_rule(&rule)?;
        if former.is_some_and(|former| former.auth_method != rule.auth_method) {
            return Err(AclRefusal::BindingAuthMethodChanged);
        }
        if self.catalog.auth_method(&rule.auth_method).is_none() {
            return Err(AclRefusal::NoAuthMethod(rule.auth_method));
        }
        self.put(rule, former);
        Ok(Answer::Done)
    }
}

impl Catalog {
    /// Returns the links of a token that is written, and the IDs of its roles.
    fn token_links(&self, write: &TokenWrite) -> Result<(Links, Vec<Uuid>), AclRefusal> {
        let policies = self.policy_ids(&write.policies)?;
        let roles = ids(&write.roles, LinkKind::Role, |link| match link {
            Link::Id(id) => self.role(*id).map(|role| role.id),
            Link::Name(name) => self.role_by_name(&fold(name)).map(|role| role.id),
        })?;
        let links = Links {
            policies,
            services: write.services.clone(),
            nodes: write.nodes.clone(),
            templated: write.templated.clone(),
        };
        check_identities(&links, LinkOwner::Token, write.is_local)?;
        Ok((links, roles))
    }

    fn policy_ids(&self, links: &[Link]) -> Result<Vec<Uuid>, AclRefusal> {
        ids(links, LinkKind::Policy, |link| match link {
            Link::Id(id) => self.policy(*id).map(|policy| policy.id),
            Link::Name(name) => self.policy_by_name(&fold(name)).map(|policy| policy.id),
        })
    }

    fn new_role(&self, write: RoleWrite) -> Result<Role, AclRefusal> {
        let RoleWrite { id, name, description, policies, services, nodes, templated } = write;
        check_role_name(&name)?;
        if self.role_by_name(&fold(&name)).is_some_and(|holder| holder.id != id) {
            return Err(AclRefusal::NameInUse { kind: Named::Role, name });
        }
        let links = Links { policies: self.policy_ids(&policies)?, services, nodes, templated };
        check_identities(&links, LinkOwner::Role, false)?;
        Ok(Role { id, name, description, links, ..Role::default() })
    }
}

/// Returns the IDs of linked objects without duplicates.
fn ids(
    links: &[Link],
    kind: LinkKind,
    find: impl Fn(&Link) -> Option<Uuid>,
) -> Result<Vec<Uuid>, AclRefusal> {
    let (mut ids, mut known) = (Vec::with_capacity(links.len()), ahash::AHashSet::new());
    for link in links {
        let id = find(link).ok_or_else(|| match link {
            Link::Id(id) => AclRefusal::NoLinkById { kind, id: *id },
            Link::Name(name) => AclRefusal::NoLinkByName { kind, name: name.clone() },
        })?;
        if known.insert(id) {
            ids.push(id);
        }
    }
    Ok(ids)
}
