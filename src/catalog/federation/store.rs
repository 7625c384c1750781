//! Stores a copy in a secondary datacenter, without undoing what that has written about its own hosts.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{
    copy::{CopyEnd, CopyStep},
    outbox::combine,
    records::OutboxRow,
};
use crate::{
    AclId, AclRow, AgentsAuthority, Answer, AnyRecord, Catalog, Invitation, RecordKey, Rotation, Text, Token,
    access::paired_accessor, command::write::Write,
};

impl Catalog {
    /// Returns the authority of the primary datacenter as this secondary one stores it.
    pub(super) fn adopted(&self, primary: &AgentsAuthority) -> AgentsAuthority {
        let mut adopted = primary.clone();
        let shared = &mut adopted.shared;
        shared.primary_number = Some(primary.shared.number);
        shared.own_keys.clear();
        let Some((own, federation)) = self.agents_authority().zip(self.federation()) else { return adopted };

        // Restored servers lack this authority if their backup is older than its first use.
        adopted.services = adopted.services.take().or_else(|| own.services.clone());
        let has_unsent_key = self.outbox().get(&OutboxRow::SECRETS).is_some_and(|row| row.is_new);
        if has_unsent_key || shared.datacenters_with_own_keys.contains(&federation.own) {
            shared.own_keys.clone_from(&own.shared.own_keys);
        }
        if self.outbox().keys().any(|id| self.host_of(*id).is_some_and(|host| host.is_removed)) {
            shared.key_change = shared.key_change.max(own.shared.key_change);
        }
        // Hosts fetch their secrets only if the version rises.
        let is_news =
            own.shared.primary_number != shared.primary_number && own.shared.primary_number.is_some();
        shared.number = shared.number.max(own.shared.number.saturating_add(is_news.into()));
        AgentsAuthority { created: own.created, modified: own.modified, ..adopted }
    }
}

impl Write<'_> {
    /// Applies the steps in the datacenter `own`. The answer is [`Answer::NotDone`] if a record was left out as invalid.
    pub(super) fn store_copy(&mut self, own: &Text, steps: Vec<CopyStep>) -> Answer {
        let mut is_complete = true;
        for step in steps {
            match step {
                CopyStep::DeleteAcl(AclId::Token(id)) | CopyStep::Delete(RecordKey::Invitations(id))
                    if self.catalog.outbox().contains_key(&id) => {}
                CopyStep::DeleteAcl(id) => drop(self.copy_acls(vec![id], Vec::new())),
                CopyStep::Delete(key) => drop(self.delete(key)),
                CopyStep::PutAcl(AclRow::Token(token)) => is_complete &= self.store_token(own, token),
                CopyStep::PutAcl(row) => is_complete &= self.copy_acl_row(row),
                CopyStep::Put(AnyRecord::Invitations(invitation)) => self.store_invitation(own, &invitation),
                CopyStep::Put(record) => is_complete &= self.records(Vec::new(), vec![record]).is_ok(),
                CopyStep::LockOut { rotation, listed } => self.lock_out_here(&rotation, &listed),
                CopyStep::Authority(authority) => self.store_authority(&authority),
                CopyStep::Lost(lost) => self.change_federation(|federation| federation.lost = Some(lost)),
                CopyStep::End(end) => self.end_copy(*end),
            }
        }
        if is_complete { Answer::Done } else { Answer::NotDone }
    }

    fn store_token(&mut self, own: &Text, mut token: Arc<Token>) -> bool {
        if let Some(host) = token.host.as_ref().filter(|host| host.datacenter == *own && !host.is_removed) {
            let accessor = if host.is_former { paired_accessor(token.accessor) } else { token.accessor };
            if self.catalog.host_of(accessor).is_some_and(|stored| stored.is_removed) {
                return true;
            }
        }
        if let Some((row, stored)) =
            self.catalog.outbox().get(&token.accessor).zip(self.catalog.token(token.accessor))
        {
            token = combine(&token, stored, row).into();
        }
        self.copy_acl_row(AclRow::Token(token))
    }

    fn store_invitation(&mut self, own: &Text, copied: &Invitation) {
        let former = self.catalog.acls.invitations.get(&copied.id).cloned();
        // A copy never gives a use back. It has fewer left only if this datacenter has lost data.
        let is_newer = |former: &Invitation| {
            copied.uses_left < former.uses_left
                && !former.is_revoked
                && !self.catalog.outbox().contains_key(&former.id)
        };
        if copied.is_revoked
            || former.as_ref().is_none_or(|former| !former.is_counted_in(own) || is_newer(former))
        {
            self.put(copied.clone(), former.as_deref());
        }
    }

    fn store_authority(&mut self, primary: &AgentsAuthority) {
        let former = self.catalog.agents_authority().cloned();
        let adopted = self.catalog.adopted(primary);
        if adopted.shared.number != primary.shared.number {
            self.add_secrets_to_outbox(false);
        }
        self.put(adopted, former.as_deref());
    }

    /// Revokes the privileged local tokens, and the invitations and hosts that the operator of the rotation has not seen.
    fn lock_out_here(&mut self, rotation: &Rotation, listed: &BTreeSet<Uuid>) {
        self.end_privileged(&rotation.kept, &rotation.privileged, true);
        for row in
            Vec::from_iter(self.catalog.outbox().values().filter(|row| !listed.contains(&row.id)).cloned())
        {
            self.delete(RecordKey::Invitations(row.id));
            match self.catalog.host_of(row.id).filter(|host| row.is_new && !host.is_removed).cloned() {
                Some(host) if host.is_for_replication => drop(self.delete(RecordKey::AclTokens(row.id))),
                Some(host) => self.remove_host(&host.datacenter, &host.node, false),
                None => {}
            }
        }
    }

    fn end_copy(&mut self, end: CopyEnd) {
        let CopyEnd { version, origin, is_needed, datacenters } = end;
        // The successor has the global auth methods now.
        if origin.is_some() && self.catalog.federation().is_some_and(|federation| federation.has_own_data()) {
            for method in self.catalog.own_inheritance(false).auth_methods {
                self.delete_auth_method(&method.name, true);
            }
        }
        self.change_federation(|federation| {
            federation.seen = version;
            federation.datacenters = datacenters;
            federation.is_waiting = origin.is_none();
            federation.copied = origin.or(federation.copied.take());
            if is_needed {
                federation.needed = version;
            }
        });
    }
}
