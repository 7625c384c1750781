//! Collects the changes of a secondary datacenter's own hosts and invitations, and merges them in the primary datacenter.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::records::{DataVersion, OutboxRow};
use crate::{
    Catalog, GossipKey, HostIdentity, HostWrite, Invitation, KeyChange, RecordKey, Refusal, Rotation,
    RotationStep, Secret, Text, Token, Topic, command::write::Write,
};

/// Rows of an outbox, with their records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostChanges {
    pub datacenter: Text,
    pub rows: Vec<Arc<OutboxRow>>,
    tokens: Vec<(Arc<OutboxRow>, Arc<Token>)>,
    invitations: Vec<Arc<Invitation>>,
    /// The version of the secrets and the rotation in that datacenter.
    number: u64,
    rotation: Rotation,
    token_seed: Option<Secret>,
}

/// Maximum number of changed hosts and invitations in one request to the primary datacenter. Further ones follow at once.
const ROWS_MAX: usize = 256;

impl Catalog {
    /// Returns the changes that the primary datacenter has not merged yet.
    pub fn outbox(&self) -> &imbl::OrdMap<Uuid, Arc<OutboxRow>> {
        &self.federation.outbox
    }

    /// Returns the next part of the outbox.
    pub fn unsent_changes(&self) -> HostChanges {
        self.changes_of(self.outbox().values().cloned().collect())
    }

    /// Returns the part of the outbox that has new servers.
    pub fn unsent_servers(&self) -> HostChanges {
        let rows = self
            .outbox()
            .values()
            .filter(|row| row.is_new && self.host_of(row.id).is_some_and(|host| host.is_server));
        self.changes_of(
            rows.map(|row| OutboxRow { has_services: false, ..OutboxRow::clone(row) }.into()).collect(),
        )
    }

    fn changes_of(&self, mut rows: Vec<Arc<OutboxRow>>) -> HostChanges {
        // A removal frees a name, a replication token needs its host, and a new gossip key must follow all removals.
        rows.sort_by_cached_key(|row| {
            let host = self.host_of(row.id);
            (host.is_none(), host.map(|host| (!host.is_removed, host.is_for_replication)))
        });
        rows.truncate(ROWS_MAX);
        HostChanges {
            datacenter: self.federation().map(|federation| federation.own.clone()).unwrap_or_default(),
            tokens: rows.iter().filter_map(|row| Some((row.clone(), self.token(row.id)?.clone()))).collect(),
            invitations: rows.iter().filter_map(|row| self.acls.invitations.get(&row.id).cloned()).collect(),
            number: self.agents_authority().map_or(0, |authority| authority.shared.number),
            rotation: self.rotation(),
            token_seed: self.agents_authority().and_then(|authority| authority.shared.token_seed.clone()),
            rows,
        }
    }

    pub(super) fn host_of(&self, accessor: Uuid) -> Option<&HostIdentity> {
        self.token(accessor)?.host.as_deref()
    }
}

/// The side of the secondary datacenter.
impl Write<'_> {
    /// Applies a write of hosts. A secondary datacenter adds what has changed to its outbox.
    pub(crate) fn host_with_outbox(&mut self, write: HostWrite) -> Result<(), String> {
        let number = |catalog: &Catalog| catalog.agents_authority().map(|authority| authority.shared.number);
        let former_number = number(self.catalog);
        let is_new = matches!(write, HostWrite::Join { .. });
        let has_services = matches!(write, HostWrite::SetServices { .. });
        self.host(write)?;
        if !self.catalog.manages_own_hosts() {
            return Ok(());
        }

        let changed = self.changes.topics.iter().filter_map(|topic| match topic {
            Topic::AclObject(id) => self.catalog.host_of(*id).map(|_| *id),
            Topic::Record(RecordKey::Invitations(id)) => self.catalog.acls.invitations.get(id).map(|_| *id),
            _ => None,
        });
        for id in Vec::from_iter(changed) {
            self.add_to_outbox(OutboxRow { id, is_new, has_services, ..OutboxRow::default() });
        }
        if number(self.catalog) != former_number {
            self.add_secrets_to_outbox(false);
        }
        Ok(())
    }

    pub(super) fn change_own_key(&mut self, secret: Secret, now: u64) {
        self.announce(|authority| {
            authority.shared.own_keys = vec![GossipKey::Derived(secret)];
            authority.shared.key_change = KeyChange::Never;
            authority.shared.key_changed_at = now;
        });
        self.add_secrets_to_outbox(true);
    }

    pub(super) fn acknowledge(&mut self, rows: &[Arc<OutboxRow>], version: DataVersion) {
        for row in rows {
            if self.catalog.outbox().get(&row.id) == Some(row) {
                self.delete(RecordKey::Outbox(row.id));
            }
        }
        self.change_federation(|federation| federation.seen = version);
    }

    /// Puts all own hosts and invitations into the outbox.
    /// `key_changed_at` is the time of the source's last change of the gossip keys.
    pub(super) fn resend(&mut self, own: &Text, version: DataVersion, key_changed_at: u64) {
        let is_own = |host: &HostIdentity| host.datacenter == *own && !host.is_former;
        let tokens = self.catalog.tokens().filter(|token| token.host.as_deref().is_some_and(is_own));
        let invitations =
            self.catalog.acls.invitations.values().filter(|invitation| invitation.is_counted_in(own));
        let ids = tokens.map(|token| token.accessor).chain(invitations.map(|invitation| invitation.id));
        for id in Vec::from_iter(ids) {
            self.add_to_outbox(OutboxRow { id, is_new: true, has_services: true, ..OutboxRow::default() });
        }

        // A removed host may know the gossip key of the source, so this pool keeps its own until the next change.
        let mut has_own_keys = false;
        self.change_authority(|authority| {
            if authority.shared.key_changed_at != key_changed_at {
                authority.shared.own_keys = authority.shared.lan_keys().to_vec();
            }
            has_own_keys = !authority.shared.own_keys.is_empty();
        });
        self.add_secrets_to_outbox(has_own_keys);
        self.change_federation(|federation| federation.seen = version);
    }

    pub(super) fn add_secrets_to_outbox(&mut self, has_new_key: bool) {
        self.add_to_outbox(OutboxRow { id: OutboxRow::SECRETS, is_new: has_new_key, ..OutboxRow::default() });
    }

    /// Adds or updates a row. It always gets a new index, so that the acknowledgement of an earlier change does not remove it.
    fn add_to_outbox(&mut self, mut row: OutboxRow) {
        if let Some(former) = self.catalog.outbox().get(&row.id) {
            row.is_new |= former.is_new;
            row.has_services |= former.has_services;
        }
        self.put(row, None);
    }
}

/// The side of the primary datacenter.
impl Write<'_> {
    pub(super) fn merge(&mut self, changes: HostChanges) -> Result<(), Refusal> {
        let HostChanges { datacenter, rows, tokens, invitations, number, rotation, token_seed } = changes;
        if !self.catalog.has_invited_server(&datacenter) {
            return Err(Refusal::Record(format!("the datacenter {datacenter} was removed")));
        }
        self.catch_up_with(&rotation, token_seed);
        // The tokens that a rotation has revoked here still work in that datacenter.
        let is_late = rotation.lock_outs() < self.catalog.rotation().lock_outs();

        for (row, token) in tokens {
            let is_own = |host: &HostIdentity| host.datacenter == datacenter;
            let may_write = self
                .catalog
                .token(token.accessor)
                .is_none_or(|stored| stored.host.as_deref().is_some_and(is_own));
            match token.host.as_deref().filter(|host| is_own(host) && may_write) {
                Some(host) if host.is_removed => self.merge_removal(&token, host),
                Some(host) => self.merge_host(&row, &token, host, is_late),
                None => {}
            }
        }
        for invitation in
            invitations.iter().filter(|invitation| invitation.is_counted_in(&datacenter) && !is_late)
        {
            let former = self.catalog.acls.invitations.get(&invitation.id).cloned();
            if former.as_ref().is_none_or(|former| former.is_counted_in(&datacenter) && !former.is_revoked) {
                self.put(Invitation::clone(invitation), former.as_deref());
            }
        }
        if let Some(row) = rows.iter().find(|row| row.id == OutboxRow::SECRETS) {
            self.announce(|authority| {
                let shared = &mut authority.shared;
                shared.number = shared.number.max(number);
                if row.is_new {
                    shared.key_change = KeyChange::Now;
                    shared.datacenters_with_own_keys.insert(datacenter);
                }
            });
        }
        Ok(())
    }

    /// Takes a step of a rotation that a former primary datacenter has taken, if hosts cannot go back from it without harm.
    fn catch_up_with(&mut self, rotation: &Rotation, token_seed: Option<Secret>) {
        let Some(shared) = self.catalog.agents_authority().map(|authority| authority.shared.clone()) else {
            return;
        };
        match (shared.rotation.step, rotation.step, token_seed) {
            (RotationStep::Done, RotationStep::Pin, _) if rotation.number > shared.rotation.number => {
                self.announce(|authority| authority.shared.rotation = rotation.clone());
            }
            (RotationStep::LockOut, RotationStep::Replace, Some(seed))
                if rotation.number == shared.rotation.number =>
            {
                self.replace_secrets(&seed, shared.key_changed_at);
                // A host that was removed since may know the gossip key from that seed.
                self.change_authority(|authority| authority.shared.key_change = KeyChange::Now);
            }
            _ => {}
        }
    }

    fn merge_removal(&mut self, token: &Token, host: &HostIdentity) {
        match self.catalog.host_of(token.accessor) {
            Some(stored) if stored.is_removed => return,
            Some(_) => self.remove_host(&host.datacenter, &host.node, false),
            None => {}
        }
        let former = self.catalog.token(token.accessor).cloned();
        self.put_merged(token.clone(), former.as_deref());
        self.require_key_change(host);
    }

    fn merge_host(&mut self, row: &OutboxRow, token: &Token, host: &HostIdentity, is_late: bool) {
        let former = self.catalog.token(token.accessor).cloned();
        let namesakes = self.catalog.host_tokens(&host.datacenter, &host.node).count();
        let mut merged = match &former {
            Some(former) if is_late => Token::clone(former),
            Some(former) => combine(former, token, row),
            None if !row.is_new || host.is_for_replication && (namesakes != 1 || is_late) => return,
            None => {
                if !host.is_for_replication {
                    self.remove_host(&host.datacenter, &host.node, false);
                }
                Token { links: self.links_of(token), roles: Vec::new(), ..token.clone() }
            }
        };

        // A rotation compares the index of each key with that of the operator's list.
        let former_agent = former.as_ref().and_then(|former| former.host.as_ref()?.agent.as_ref());
        let mut is_key_new = former.is_none();
        if let Some(agent) = merged.host.as_mut().and_then(|host| Arc::make_mut(host).agent.as_mut()) {
            let same = former_agent.filter(|former| former.key == agent.key);
            agent.key_index = same.map_or(self.index, |same| same.key_index);
            is_key_new = same.is_none();
        }
        self.put_merged(merged, former.as_deref());

        if former.is_none() && is_late {
            self.remove_host(&host.datacenter, &host.node, false);
        } else if is_key_new && !host.is_for_replication {
            self.announce_host(host.is_server, host.agent.is_some());
        }
    }

    /// Writes a token, unless another one has its secret.
    fn put_merged(&mut self, token: Token, former: Option<&Token>) {
        if self
            .catalog
            .token_by_secret(&token.secret.0)
            .is_none_or(|holder| holder.accessor == token.accessor)
        {
            self.put(token, former);
        }
    }
}

/// Combines a host's token in the primary datacenter with the changed one in the host's own datacenter.
pub(super) fn combine(of_primary: &Token, of_owner: &Token, row: &OutboxRow) -> Token {
    let mut combined = of_primary.clone();
    if let Some((host, changed)) =
        combined.host.as_mut().filter(|host| !host.is_removed).zip(of_owner.host.as_ref())
    {
        let host = Arc::make_mut(host);
        host.agent.clone_from(&changed.agent);
        if row.has_services {
            host.services = changed.services.clone();
        }
    }
    combined
}
