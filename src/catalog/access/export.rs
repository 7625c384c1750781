//! What a datacenter copies from its primary datacenter: policies, roles and global tokens.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{ANONYMOUS, AclRow, Policy, PolicyTemplate, Role, Token, version::WITH_HOST_CHANGES};
use crate::{ACLS, Answer, Catalog, Export, RecordKey, Table, Text, command::write::Write, fold};

/// The policies, roles and global tokens of a datacenter.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AclExport {
    /// Index of the last change of a policy, of a role and of a token.
    pub indexes: [u64; 3],
    /// All objects, each with the index of its last change.
    pub objects: Vec<(AclId, u64)>,
    /// The objects that have changed since the requested index: first the policies, then the roles, then the tokens.
    pub rows: Vec<AclRow>,
    /// Why the tokens are missing, although they were requested. Otherwise empty.
    pub tokens_denied: Text,
    /// The accessor IDs of the tokens that are missing for that reason, so that others can still be deleted.
    pub denied_accessors: Option<Vec<Uuid>>,
}

/// Identifies an object that is copied to other datacenters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AclId {
    Policy(Uuid),
    Role(Uuid),
    /// Accessor ID of a token.
    Token(Uuid),
}

/// What must change in a catalog so that it has the same policies, roles and global tokens as the primary datacenter.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AclDifference {
    pub deleted: Vec<AclId>,
    /// New and changed objects, in the order of [`AclExport::rows`].
    pub rows: Vec<AclRow>,
}

impl Catalog {
    /// Returns the policies, the roles and, if `with_tokens` is set, the global tokens. The anonymous token has no
    /// secret, so it is always included. Only objects that have changed after the index `since` are complete. Returns
    /// `None` if nothing has changed.
    pub fn export_acls(&self, since: u64, with_tokens: bool) -> Option<AclExport> {
        self.export(ACLS, since, (!with_tokens).then_some(Table::AclTokens)).map(AclExport::from)
    }

    /// Returns the policies that releases up to 0.4.0 have stored in place of templated ones, for tokens that an export does
    /// not update: local ones, and all with `are_tokens_denied`. No operator has deleted these policies, so the tokens must not
    /// lose their limits.
    pub(crate) fn needed_template_policies(&self, are_tokens_denied: bool) -> HashSet<Uuid> {
        let tokens = self.tokens().filter(|token| token.is_local || are_tokens_denied);
        let linked = tokens.flat_map(|token| token.links.policies.iter().copied());
        linked.filter(|id| self.policy(*id).is_some_and(|policy| policy.name == stored_name(*id))).collect()
    }
}

impl AclExport {
    /// Records why the tokens of `catalog` are missing.
    pub fn deny_tokens(&mut self, reason: Text, catalog: &Catalog) {
        let accessors = catalog.tokens().filter(|token| !token.is_local).map(|token| token.accessor);
        (self.tokens_denied, self.denied_accessors) = (reason, Some(accessors.collect()));
    }

    /// Returns whether servers with this command version can store this export of `catalog` whole. Others would drop keys
    /// of hosts or templated policies, and so permit more than the primary datacenter does.
    ///
    /// Unchanged objects count, too: those servers may have ordinary policies in place of the templated ones, which the
    /// export would delete. `wants_tokens` is also set if the tokens were denied, because they keep their earlier copies.
    pub fn suits(&self, version: u32, wants_tokens: bool, catalog: &Catalog) -> bool {
        let has_host_key = |row: &AclRow| match row {
            AclRow::Token(token) => token.host.as_ref().is_some_and(|host| host.agent.is_some()),
            _ => false,
        };
        if version < WITH_HOST_CHANGES && self.rows.iter().any(has_host_key) {
            return false;
        }
        if PolicyTemplate::ALL.iter().all(|template| template.version() <= version) {
            return true;
        }
        let is_exported =
            |token: &&Arc<Token>| !token.is_local && (wants_tokens || token.accessor == ANONYMOUS);
        let of_tokens = catalog.tokens().filter(is_exported).map(|token| &token.links);
        let links = catalog.roles().map(|role| &role.links).chain(of_tokens);
        links.flat_map(|links| &links.templated).all(|templated| templated.template.version() <= version)
    }

    /// Returns the index of the last change.
    pub fn index(&self) -> u64 {
        self.indexes.into_iter().max().unwrap_or(0)
    }

    /// Returns whether `rows` contains all objects that have changed since `known`, which has the index of the last
    /// change of each object.
    pub fn is_complete(&self, known: &HashMap<AclId, u64>) -> bool {
        Export::from(self.clone()).is_complete(&known.iter().map(|(id, at)| ((*id).into(), *at)).collect())
    }

    /// Returns how a catalog differs from the primary datacenter. Its local tokens stay as they are, even if a global
    /// token has the same ID or secret.
    pub fn difference(&self, catalog: &Catalog) -> AclDifference {
        let (deleted, records) = Export::from(self.clone()).difference(ACLS, catalog);
        let rows = records.into_iter().filter_map(AclRow::of).collect();
        AclDifference { deleted: deleted.iter().filter_map(RecordKey::acl_id).collect(), rows }
    }
}

impl Write<'_> {
    /// Deletes and replaces copies of objects of the primary datacenter. The answer is [`Answer::NotDone`] if an object
    /// was left out, because it refers to an unknown one or a local token has its ID or secret.
    pub(crate) fn copy_acls(&mut self, deleted: Vec<AclId>, rows: Vec<AclRow>) -> Answer {
        for id in deleted {
            match id {
                // Built-in policies are not deleted.
                AclId::Policy(id) => drop(self.delete_policy(id)),
                AclId::Role(id) => drop(self.delete_role(id)),
                AclId::Token(id) if id == ANONYMOUS => {}
                AclId::Token(id) if self.catalog.token(id).is_some_and(|token| token.is_local) => {}
                AclId::Token(id) => drop(self.delete(RecordKey::AclTokens(id))),
            }
        }
        let mut answer = Answer::Done;
        for row in rows {
            if !self.copy_acl_row(row) {
                answer = Answer::NotDone;
            }
        }
        answer
    }

    pub(crate) fn copy_acl_row(&mut self, row: AclRow) -> bool {
        match row {
            AclRow::Policy(policy) => {
                let holder = self.catalog.policy_by_name(&fold(&policy.name)).cloned();
                if let Some(holder) = holder.filter(|holder| holder.id != policy.id) {
                    let name = temporary_name(holder.id);
                    self.put(Policy { name, ..Policy::clone(&holder) }, Some(&holder));
                }
                let former = self.catalog.policy(policy.id).cloned();
                self.put(Arc::unwrap_or_clone(policy), former.as_deref());
            }
            AclRow::Role(role) if self.catalog.check_links(&role.links, &[]).is_ok() => {
                let holder = self.catalog.role_by_name(&fold(&role.name)).cloned();
                if let Some(holder) = holder.filter(|holder| holder.id != role.id) {
                    let name = temporary_name(holder.id);
                    self.put(Role { name, ..Role::clone(&holder) }, Some(&holder));
                }
                let former = self.catalog.role(role.id).cloned();
                self.put(Arc::unwrap_or_clone(role), former.as_deref());
            }
            AclRow::Token(token)
                if !self.catalog.has_local_token_like(&token)
                    && self.catalog.check_links(&token.links, &token.roles).is_ok() =>
            {
                let holder = self.catalog.token_by_secret(&token.secret.0).map(|holder| holder.accessor);
                if let Some(holder) = holder.filter(|holder| *holder != token.accessor) {
                    self.delete(RecordKey::AclTokens(holder));
                }
                let former = self.catalog.token(token.accessor).cloned();
                self.put(Arc::unwrap_or_clone(token), former.as_deref());
            }
            _ => return false,
        }
        true
    }
}

fn stored_name(id: Uuid) -> Text {
    format!("templated-{id}").into()
}

/// Returns a temporary name for an object whose name now belongs to another object. The same command or the next one
/// sets its new name.
fn temporary_name(id: Uuid) -> Text {
    id.to_string().into()
}
