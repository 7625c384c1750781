//! Finds and ends the tokens and auth methods with which their holder could get the secrets of a rotation.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{BindingRule, Links, Policy, Token};
use crate::{
    Catalog, RecordKey, Text,
    acl::{Authorizer, DefaultPolicy, NamedRules, Operation, Resource, Right, Rules},
    command::write::Write,
    fold,
};

/// These rights read all tokens, read the gossip keys, and set the root of the mesh.
const RIGHTS: [(Resource, Operation); 3] = [
    (Resource::Acl, Operation::Write),
    (Resource::Keyring, Operation::Read),
    (Resource::Operator, Operation::Write),
];

/// The IDs of the policies and roles that give one of [`RIGHTS`] in any datacenter. No template does.
struct Privileged {
    policies: BTreeSet<Uuid>,
    roles: BTreeSet<Uuid>,
}

impl Privileged {
    /// The policies and roles in `further` count, whatever their rules are here.
    fn of(catalog: &Catalog, further: &[Uuid]) -> Privileged {
        let policies = catalog
            .policies()
            .filter(|it| is_privileged(it) || further.contains(&it.id))
            .map(|it| it.id)
            .collect();
        let mut found = Privileged { policies, roles: BTreeSet::new() };
        found.roles = catalog
            .roles()
            .filter(|it| found.is_in(&it.links) || further.contains(&it.id))
            .map(|it| it.id)
            .collect();
        found
    }

    fn is_in(&self, links: &Links) -> bool {
        links.policies.iter().any(|id| self.policies.contains(id))
    }

    fn tokens<'a>(&self, catalog: &'a Catalog) -> Vec<&'a Token> {
        let has_right =
            |token: &&Token| self.is_in(&token.links) || token.roles.iter().any(|id| self.roles.contains(id));
        catalog.tokens().map(|token| &**token).filter(has_right).collect()
    }

    fn auth_methods(&self, catalog: &Catalog) -> BTreeSet<Text> {
        let rules = catalog.binding_rules().filter(|rule| self.is_bound_by(rule, catalog));
        rules.map(|rule| rule.auth_method.clone()).collect()
    }

    /// A name with a variable can be that of any role or policy.
    fn is_bound_by(&self, rule: &BindingRule, catalog: &Catalog) -> bool {
        let name = fold(&rule.bind_name);
        let (id, all) = match &*rule.bind_type {
            "role" => (catalog.role_by_name(&name).map(|it| it.id), &self.roles),
            "policy" => (catalog.policy_by_name(&name).map(|it| it.id), &self.policies),
            _ => return false,
        };
        id.is_some_and(|id| all.contains(&id)) || name.contains("${") && !all.is_empty()
    }
}

/// Rules that cannot be parsed count, because another version may understand them.
fn is_privileged(policy: &Policy) -> bool {
    let Ok(rules) = Rules::parse(&policy.rules) else { return true };
    let rules = [NamedRules { policy: policy.name.clone(), rules: Arc::new(rules) }];
    let authorizer = Authorizer::new(&rules, DefaultPolicy::Deny);
    RIGHTS
        .into_iter()
        .any(|(resource, operation)| authorizer.may(&Right::new(resource, operation, "")).allowed)
}

impl Catalog {
    /// Returns the tokens whose policies or roles permit `acl:write`, `keyring:read` or `operator:write`.
    pub fn privileged_tokens(&self) -> Vec<&Token> {
        Privileged::of(self, &[]).tokens(self)
    }

    /// Returns the names of the auth methods that can create such tokens.
    pub fn privileged_auth_methods(&self) -> BTreeSet<Text> {
        Privileged::of(self, &[]).auth_methods(self)
    }

    /// Returns the IDs of such policies and roles.
    pub(super) fn privileged_ids(&self) -> Vec<Uuid> {
        let Privileged { policies, roles } = Privileged::of(self, &[]);
        policies.into_iter().chain(roles).collect()
    }
}

impl Write<'_> {
    /// Deletes these tokens and auth methods, except those of hosts and those in `kept`. `further` has IDs of policies and
    /// roles that count as privileged, too.
    pub(crate) fn end_privileged(&mut self, kept: &[Text], further: &[Uuid], only_local: bool) {
        let found = Privileged::of(self.catalog, further);
        let is_kept = |name: &str| kept.iter().any(|kept| **kept == *name);
        let ends = |token: &&Token| {
            token.host.is_none() && (token.is_local || !only_local) && !is_kept(&token.accessor.to_string())
        };
        let tokens = found.tokens(self.catalog).into_iter().filter(ends);
        for accessor in Vec::from_iter(tokens.map(|token| token.accessor)) {
            self.delete(RecordKey::AclTokens(accessor));
        }
        for name in found.auth_methods(self.catalog).into_iter().filter(|name| !is_kept(name)) {
            self.delete_auth_method(&name, only_local);
        }
    }
}
