//! A token together with its roles and policies. Servers send these rows to agents that do not have the tokens.

use std::{collections::BTreeMap, sync::Arc};

use super::{AclRow, Authorization, Authorizers, Links, Role, Secret, TemplatedPolicy, Token, TokenError};
use crate::{Catalog, Mismatch, Text, acl::DefaultPolicy};

impl Catalog {
    /// Returns the rows that determine the rights of a token. They do not contain its secret.
    ///
    /// Templated policies are sent as ordinary ones, so that an agent that lacks a template does not permit too much if the
    /// default policy is `allow`.
    pub fn rows_of_token(&self, token: &Token) -> Vec<AclRow> {
        let roles: Vec<_> = token.roles.iter().filter_map(|id| self.role(*id)).collect();
        let links = [&token.links].into_iter().chain(roles.iter().map(|role| &role.links));
        let policies =
            links.clone().flat_map(|links| &links.policies).filter_map(|id| self.policy(*id).cloned());
        let templated = links.flat_map(|links| &links.templated).map(|own| Arc::new(own.to_policy()));
        let policies: BTreeMap<_, _> = policies.chain(templated).map(|policy| (policy.id, policy)).collect();
        // The auth method is not among the rows.
        let (secret, auth_method) = (Secret::default(), Text::default());
        let token = Token { secret, auth_method, links: without_templates(&token.links), ..token.clone() };
        let policies = policies.into_values().map(AclRow::Policy);
        let roles = roles.into_iter().map(|role| match role.links.templated.is_empty() {
            true => role.clone(),
            false => Arc::new(Role { links: without_templates(&role.links), ..Role::clone(role) }),
        });
        policies.chain(roles.map(AclRow::Role)).chain([AclRow::Token(Arc::new(token))]).collect()
    }
}

/// Replaces each templated policy by a link to the policy with the same effect.
fn without_templates(links: &Links) -> Links {
    replace_templates(links, |_| true)
}

/// Replaces the selected templated policies by links to the policies with the same effect.
pub(super) fn replace_templates(links: &Links, is_selected: impl Fn(&TemplatedPolicy) -> bool) -> Links {
    let mut links = links.clone();
    let replaced = links.templated.extract_if(.., |templated| is_selected(templated));
    links.policies.extend(replaced.map(|templated| templated.id()));
    links
}

impl Authorization {
    /// Returns what the owner of a token may do in a datacenter according to the rows that [`Catalog::rows_of_token`]
    /// returned.
    ///
    /// # Errors
    /// If the rows cannot be used. The token must then have no rights.
    pub fn from_rows(
        rows: &[AclRow],
        datacenter: &Text,
        default_policy: DefaultPolicy,
    ) -> Result<Authorization, TokenError> {
        Authorizers::new(datacenter.clone(), default_policy).authorize_rows(&mut rows.to_vec())
    }
}

impl Authorizers {
    /// Returns the same as [`Authorization::from_rows`], with cached rules. Policies in `rows` are replaced by equal ones
    /// that other tokens have, so that each is in memory only once.
    pub fn authorize_rows(&mut self, rows: &mut [AclRow]) -> Result<Authorization, TokenError> {
        let mut catalog = Catalog::default();
        for row in rows {
            if let AclRow::Policy(policy) = row {
                *policy = self.share(policy);
            }
            let Some(record) = row.clone().into_record() else { continue };
            catalog.load_record(record).map_err(|mismatch| match mismatch {
                Mismatch::NoAclObject(missing) => TokenError::MissingRow(missing),
                other => TokenError::Lookup(other.to_string()),
            })?;
        }
        let token = catalog.tokens().next().cloned();
        let token = token.ok_or_else(|| TokenError::MissingRow("its own row".into()))?;
        self.authorize_token(&catalog, token)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{
        AclWrite, Command, Link, Policy, RoleWrite, TokenWrite,
        acl::{Operation, Resource, Right},
    };

    #[test]
    fn rows_give_the_rights_of_the_token() {
        let mut catalog = Catalog::default();
        let mut write = |write| catalog.apply(Command::Acl(write)).0.unwrap();
        let ids = [1, 2, 3].map(|id| Uuid::from_u128(id << 64));
        for (id, key) in ids.into_iter().zip(["a", "b", "c"]) {
            let rules = format!("key {key:?} {{ policy = \"read\" }}").into();
            let policy = Policy { id, name: key.into(), rules, ..Policy::default() };
            write(AclWrite::CreatePolicy(Box::new(policy)));
        }
        let role = RoleWrite {
            id: ids[0],
            name: "r".into(),
            policies: vec![Link::Id(ids[1])],
            ..RoleWrite::default()
        };
        write(AclWrite::CreateRole(Box::new(role)));
        let token = TokenWrite {
            accessor: ids[2],
            secret: Secret("12345678-0000-4000-8000-000000000000".into()),
            policies: vec![Link::Id(ids[0])],
            roles: vec![Link::Id(ids[0])],
            ..TokenWrite::default()
        };
        write(AclWrite::CreateToken(Box::new(token)));

        let rows = catalog.rows_of_token(catalog.token(ids[2]).unwrap());
        assert_eq!(rows.len(), 4, "two policies, a role and the token");
        let authorize = |rows| Authorization::from_rows(rows, &"north".into(), DefaultPolicy::Deny);
        let authorization = authorize(&rows).unwrap();
        assert_eq!(authorization.token().accessor, ids[2]);
        assert!(authorization.token().secret.0.is_empty(), "the secret is not sent");
        let readable =
            ["a", "b", "c"].map(|key| authorization.may(&Right::new(Resource::Key, Operation::Read, key)));
        assert_eq!(readable, [true, true, false]);
        assert!(authorize(&rows[1..]).is_err(), "a missing policy could deny something");
        assert!(authorize(&[]).is_err());
    }
}
