//! The secrets that the servers hand out to invited hosts, and the commands that replace them. They are part of
//! [`AgentsAuthority`]. Until it is linked, a secondary datacenter has only the state of the rotation.

use std::{collections::BTreeSet, sync::Arc};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid};

use super::{AgentsAuthority, HostIdentity, Links, Secret, ServicesAuthority, Token, checks::check_secret};
use crate::{Catalog, RecordKey, Text, acl::Builtin, command::write::Write};

/// The gossip keys and the state of the rotation, which all hosts fetch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedSecrets {
    /// The version of the secrets. It grows with each change that hosts must fetch.
    pub number: u64,
    /// The primary key comes first. Empty until all hosts have had a key of their own.
    pub gossip_keys: Vec<GossipKey>,
    /// Whether a host without a key of its own has joined since then.
    pub has_old_hosts: bool,
    pub key_change: KeyChange,
    /// When the gossip key was last replaced, in nanoseconds since 1970.
    pub key_changed_at: u64,
    pub rotation: Rotation,
    /// The private key of the new authority, until that signs.
    pub next_key: Secret,
    /// The seed of the new tokens during [`RotationStep::Replace`], with which a successor of this datacenter repeats that step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_seed: Option<Secret>,
    /// The last version that a secondary datacenter has copied. Its own is higher until the primary one has its changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_number: Option<u64>,
    /// Keys that replace `gossip_keys` in the pool of this datacenter, because it has removed a host while it was cut off.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub own_keys: Vec<GossipKey>,
    /// The datacenters that keep such keys until the next change of all keys.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub datacenters_with_own_keys: BTreeSet<Text>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum GossipKey {
    /// Each pool derives a key of its own from this secret.
    Derived(Secret),
    /// A key from an operator, in base64. All pools have it.
    Given(Secret),
}

/// When the gossip key must be replaced, because a removed host knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyChange {
    #[default]
    Never,
    /// A day after the last change. Only ephemeral hosts were removed.
    Daily,
    Now,
}

/// The latest rotation. It has no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// 0 before the first rotation.
    pub number: u64,
    pub step: RotationStep,
    /// The certificate of the authority that is trusted, but does not sign: first the new one, and then the old one.
    pub other_authority: Text,
    /// IDs of the roots of the mesh that end.
    pub former_roots: Vec<Text>,
    /// Accessor IDs of tokens and names of auth methods that the operator keeps.
    pub kept: Vec<Text>,
    /// IDs of the privileged policies and roles at the lock-out. Another datacenter may have an older version of them.
    pub privileged: Vec<Uuid>,
    /// Nanoseconds since 1970.
    pub ended_at: u64,
}

/// The steps of a rotation. Each starts when all living hosts have completed the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStep {
    /// Agents accept a certificate of the old authority only with a stored key. No new secret exists yet.
    Pin,
    /// The tokens that could read new secrets have ended, and agents also trust the new authority.
    LockOut,
    /// Hosts get new certificates, tokens and gossip keys, and the mesh gets a new root. The old ones are still valid.
    Replace,
    /// The old authority, tokens and roots have ended.
    Drop,
    #[default]
    Done,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SecretsWrite {
    /// Replaces all gossip keys, unless a host has no key of its own. All times are in nanoseconds since 1970.
    ChangeKey {
        secret: Secret,
        now: u64,
    },
    /// Stores the keys of an operator, unless [`SharedSecrets::number`] differs from `number`.
    SetKeys {
        keys: Vec<GossipKey>,
        number: u64,
    },
    /// Starts the rotation with this number.
    Pin {
        rotation: u64,
    },
    LockOut(LockOut),
    /// The new tokens and the new gossip key are derived from `seed`.
    Replace {
        seed: Secret,
        now: u64,
        /// Replaces the authority of `lictor cert`, if there is one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        services: Option<Box<ServicesAuthority>>,
    },
    Drop,
    Finish {
        now: u64,
    },
    /// Stores the rotation in a secondary datacenter, and ends its local tokens and auth methods as the primary one does.
    Follow(Rotation),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockOut {
    /// The certificate and the private key of the new authority, as PEM.
    pub certificate: Text,
    pub key: Secret,
    /// Secret of the new management token.
    pub management: Secret,
    /// The accessor IDs and the tokens of replication are derived from this.
    pub seed: Secret,
    pub kept: Vec<Text>,
    /// Index of the catalog whose hosts the operator has approved.
    pub listed_index: u64,
    pub now: u64,
}

impl SharedSecrets {
    /// Returns whether the hosts get the gossip keys from the servers, and prove their identity in gossip.
    pub fn are_managed(&self) -> bool {
        !self.gossip_keys.is_empty() && !self.has_old_hosts
    }

    /// Returns the keys for the pool of the datacenter that has this catalog.
    pub fn lan_keys(&self) -> &[GossipKey] {
        if self.own_keys.is_empty() { &self.gossip_keys } else { &self.own_keys }
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == SharedSecrets::default()
    }
}

impl Rotation {
    /// Returns how many rotations have revoked the privileged tokens.
    pub(crate) fn lock_outs(&self) -> u64 {
        self.number.saturating_sub((self.step == RotationStep::Pin).into())
    }

    pub fn is_running(&self) -> bool {
        self.step != RotationStep::Done
    }

    /// Returns whether a root of the mesh must have ended by `step`, and the rotation has reached that.
    pub fn has_ended_root(&self, id: &str, step: RotationStep) -> bool {
        self.step >= step && self.former_roots.iter().any(|former| **former == *id)
    }
}

impl Catalog {
    /// Returns the latest rotation that this datacenter knows.
    pub fn rotation(&self) -> Rotation {
        self.agents_authority().map(|it| it.shared.rotation.clone()).unwrap_or_default()
    }

    /// Returns the hosts of all datacenters that were not removed, each with its own token.
    pub fn all_hosts(&self) -> impl Iterator<Item = (&Token, &HostIdentity)> {
        let tokens = self.acls.tokens.lookups.by_host.iter().filter_map(|(_, _, id)| self.token(*id));
        let hosts = tokens.filter_map(|token| Some((&**token, token.host.as_deref()?)));
        hosts.filter(|(_, host)| !host.is_for_replication)
    }

    /// Returns the servers of all datacenters that were not removed, without reading the other hosts.
    pub fn invited_servers(&self) -> impl Iterator<Item = &HostIdentity> {
        self.acls.tokens.lookups.of_servers.iter().filter_map(|id| self.token(*id)?.host.as_deref())
    }

    /// Returns whether this snapshot may have secrets that a rotation in `current` has ended.
    pub(crate) fn has_replaced_secrets(&self, current: &Catalog) -> bool {
        let (own, latest) = (self.rotation(), current.rotation());
        latest.number > 0 && (own.number < latest.number || own.is_running())
    }

    /// Checks that a rotation would keep the new secrets from the holders of the old ones.
    fn check_rotation(&self) -> Result<(), String> {
        if !self.agents_authority().is_some_and(|it| it.shared.are_managed()) {
            return Err("a rotation needs servers from `lictor init`, and a key on all hosts".into());
        }
        let is_shared = |token: &&&Token| {
            token.accessor == super::ANONYMOUS || token.host.as_ref().is_some_and(|it| !it.is_for_replication)
        };
        match self.privileged_tokens().iter().find(is_shared) {
            Some(token) => Err(format!(
                "the token {} ({:?}) cannot end, but could read the new secrets; take acl:write, operator:write and keyring:read from it",
                token.accessor, token.description
            )),
            None => Ok(()),
        }
    }
}

impl Write<'_> {
    pub(super) fn secrets(&mut self, write: SecretsWrite) -> Result<(), String> {
        let shared = self.catalog.agents_authority().map(|it| it.shared.clone());
        if let SecretsWrite::Follow(rotation) = write {
            self.follow(rotation);
            return Ok(());
        }
        let shared = shared.ok_or("there is no authority")?;
        match (write, shared.rotation.step) {
            (SecretsWrite::ChangeKey { secret, now }, _) => {
                if self.catalog.all_hosts().any(|(_, host)| host.agent.is_none()) {
                    return Err("a host has no key of its own".into());
                }
                self.announce(|authority| authority.shared.change_key(secret, now));
            }
            (SecretsWrite::SetKeys { keys, number }, _) if number == shared.number && !keys.is_empty() => {
                self.announce(|authority| authority.shared.gossip_keys = keys);
            }
            (SecretsWrite::Pin { rotation }, RotationStep::Done)
                if rotation == shared.rotation.number + 1 =>
            {
                self.catalog.check_rotation()?;
                let rotation = Rotation { number: rotation, step: RotationStep::Pin, ..Rotation::default() };
                self.announce(|authority| authority.shared.rotation = rotation);
            }
            (SecretsWrite::LockOut(lock_out), RotationStep::Pin) => self.lock_out(lock_out)?,
            (SecretsWrite::Replace { seed, now, services }, RotationStep::LockOut) => {
                if services.is_some() {
                    self.change_authority(|authority| authority.services = services);
                }
                self.replace_secrets(&seed, now);
            }
            (SecretsWrite::Drop, RotationStep::Replace) => {
                let is_former = |token: &&Token| token.host.as_ref().is_some_and(|host| host.is_former);
                let former = self.catalog.tokens().map(|token| &**token).filter(is_former);
                for accessor in Vec::from_iter(former.map(|token| token.accessor)) {
                    self.delete(RecordKey::AclTokens(accessor));
                }
                self.announce(
                    |AgentsAuthority { shared: SharedSecrets { rotation, token_seed, .. }, .. }| {
                        *token_seed = None;
                        (rotation.step, rotation.other_authority) = (RotationStep::Drop, Text::default());
                    },
                );
            }
            (SecretsWrite::Finish { now }, RotationStep::Drop) => {
                self.announce(|AgentsAuthority { shared: SharedSecrets { rotation, .. }, .. }| {
                    (rotation.step, rotation.ended_at) = (RotationStep::Done, now);
                });
            }
            _ => return Err("the secrets have changed in the meantime; try again".into()),
        }
        Ok(())
    }

    /// Changes the authority, if there is one, without a new number.
    pub(crate) fn change_authority(&mut self, change: impl FnOnce(&mut AgentsAuthority)) {
        let Some(former) = self.catalog.agents_authority().cloned() else { return };
        let mut authority = AgentsAuthority::clone(&former);
        change(&mut authority);
        self.put(authority, Some(&former));
    }

    /// Changes the authority, so that all hosts fetch their secrets.
    pub(crate) fn announce(&mut self, change: impl FnOnce(&mut AgentsAuthority)) {
        self.change_authority(|authority| {
            change(authority);
            authority.shared.number = authority.shared.number.saturating_add(1);
        });
    }

    fn follow(&mut self, rotation: Rotation) {
        let former = self.catalog.rotation();
        let was_locked = former.number == rotation.number && former.step > RotationStep::Pin;
        if rotation.step > RotationStep::Pin && !was_locked {
            // The copies of ended tokens could create further local ones. A datacenter that has joined later has no such copies.
            let has_old_copies = former.number == rotation.number;
            self.end_privileged(&rotation.kept, &rotation.privileged, !has_old_copies);
            for token in self.replication_tokens().iter().filter(|_| has_old_copies) {
                self.delete(RecordKey::AclTokens(token.accessor));
            }
        }
        if self.catalog.agents_authority().is_none() {
            self.put(AgentsAuthority::default(), None);
        }
        self.change_authority(|authority| authority.shared.rotation = rotation);
    }

    fn replication_tokens(&self) -> Vec<Arc<Token>> {
        let replicates = |token: &&Arc<Token>| {
            token.host.as_ref().is_some_and(|it| it.is_for_replication && !it.is_removed)
        };
        self.catalog.tokens().filter(replicates).cloned().collect()
    }

    fn lock_out(&mut self, lock_out: LockOut) -> Result<(), String> {
        let LockOut { certificate, key, management, seed, kept, listed_index, now } = lock_out;
        self.catalog.check_rotation()?;
        check_secret(&management).map_err(|refusal| refusal.to_string())?;
        if self.catalog.token_by_secret(&management.0).is_some() {
            return Err("the secret of the new management token is in use".into());
        }
        let is_new = |host: &&HostIdentity| host.agent.as_ref().is_none_or(|it| it.key_index > listed_index);
        if let Some(host) = self.catalog.all_hosts().map(|(_, host)| host).find(is_new) {
            return Err(format!(
                "{} in {} has joined or has got another key since the hosts were listed; run the command again",
                host.node, host.datacenter
            ));
        }

        let privileged = self.catalog.privileged_ids();
        self.end_privileged(&kept, &[], false);
        for id in Vec::from_iter(self.catalog.invitations().map(|invitation| invitation.id)) {
            self.delete(RecordKey::Invitations(id));
        }
        // They get new accessor IDs, because other datacenters apply deletions before they store any new secret.
        for former in self.replication_tokens() {
            self.delete(RecordKey::AclTokens(former.accessor));
            let (accessor, secret) =
                (derive(&seed, "accessor", former.accessor), derive_secret(&seed, former.accessor));
            self.put(Token { accessor, secret, created_at: now, ..Token::clone(&former) }, None);
        }
        let token = Token {
            accessor: derive(&seed, "management", Uuid::nil()),
            secret: management,
            description: format!("Management token of rotation {}", self.catalog.rotation().number).into(),
            links: Links { policies: vec![Builtin::GlobalManagement.id()], ..Links::default() },
            created_at: now,
            ..Token::default()
        };
        self.put(token, None);
        self.announce(|AgentsAuthority { shared: SharedSecrets { rotation, next_key, .. }, .. }| {
            (rotation.step, rotation.other_authority, rotation.kept) =
                (RotationStep::LockOut, certificate, kept);
            (rotation.privileged, *next_key) = (privileged, key);
        });
        Ok(())
    }

    /// Lets the new authority sign. Each host gets a new secret, and a copy of its token keeps the former one.
    pub(crate) fn replace_secrets(&mut self, seed: &Secret, now: u64) {
        for former in Vec::from_iter(self.catalog.all_hosts().map(|(token, _)| token.clone())) {
            let host =
                former.host.as_deref().map(|host| HostIdentity { is_former: true, ..host.clone() }.into());
            let description = format!("{}, until the rotation ends", former.description).into();
            self.put(Token { secret: derive_secret(seed, former.accessor), ..former.clone() }, Some(&former));
            self.put(Token { accessor: paired_accessor(former.accessor), host, description, ..former }, None);
        }
        let roots = self.catalog.ca_roots().into_iter().flat_map(|it| &it.roots);
        let token_seed = self.catalog.federation().map(|_| seed.clone());
        let former_roots = roots.map(|root| root.id.clone()).collect();
        let gossip = ["gossip 1", "gossip 2"].map(|purpose| derive(seed, purpose, Uuid::nil()).to_string());
        self.announce(|AgentsAuthority { certificate, key, shared, .. }| {
            std::mem::swap(certificate, &mut shared.rotation.other_authority);
            *key = std::mem::take(&mut shared.next_key);
            shared.token_seed = token_seed;
            (shared.rotation.step, shared.rotation.former_roots) = (RotationStep::Replace, former_roots);
            shared.change_key(Secret(gossip.concat().into()), now);
        });
    }
}

impl SharedSecrets {
    fn change_key(&mut self, secret: Secret, now: u64) {
        self.gossip_keys = vec![GossipKey::Derived(secret)];
        self.own_keys.clear();
        self.datacenters_with_own_keys.clear();
        (self.has_old_hosts, self.key_change, self.key_changed_at) = (false, KeyChange::Never, now);
    }
}

/// Converts between the accessor ID of a host's token and that of the copy with its former secret. They are neighbours,
/// so that other datacenters copy them together.
pub(crate) fn paired_accessor(accessor: Uuid) -> Uuid {
    Uuid::from_u128(accessor.as_u128() ^ 1)
}

fn derive_secret(seed: &Secret, accessor: Uuid) -> Secret {
    Secret(derive(seed, "secret", accessor).to_string().into())
}

/// Derives an unpredictable ID, which is the same on all servers.
fn derive(seed: &Secret, purpose: &str, of: Uuid) -> Uuid {
    let sum = digest(&SHA256, format!("{purpose} {of} {}", seed.0).as_bytes());
    Builder::from_random_bytes(std::array::from_fn(|at| sum.as_ref()[at])).into_uuid()
}
