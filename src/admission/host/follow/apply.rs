//! Passes the secrets of this agent on to TLS, the tokens and gossip, saves them, and announces how far the agent is.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;

use super::{FollowedPool, Follower, SPREAD_PER_MEMBER, wan_number};
use crate::{
    context::Context,
    decide::progress::{self, FOLLOWER_TAG, Patience, Progress, Stage, TAG},
    host::{
        fetch::Fetcher,
        key_wait::entitled_hosts,
        stored::{Stored, authorities},
    },
    server::{accepted::key_of, overview::awaited},
};
use lictor_catalog::{RotationStep, Secret, Subscribe, Text, fold_key};
use lictor_cluster::now;
use lictor_gossip::{Control, Kind, Member, Status};
use lictor_io::{
    mutex::lock,
    task::{spawn, spawn_blocking},
};
use lictor_rpc::{HostSecrets, KeyStep};

/// How long an agent still proves its record after the servers have stopped managing the keys. Members that still require proofs would
/// otherwise ignore the record that announces this change.
const LAST_PROOFS: Duration = Duration::from_secs(5);

/// Time for which each round waits for the disk.
const SAVE_WAIT: Duration = Duration::from_millis(100);

/// Number of members that a host remembers, to ask them for the servers.
const NEIGHBOURS_MAX: usize = 8;

impl Follower {
    /// Changes the stored state, and passes the change on to TLS, the tokens and gossip.
    pub(super) async fn store(&mut self, change: impl FnOnce(&mut Stored)) {
        let (context, credentials) = (&self.fetcher.context, &self.fetcher.credentials);
        let (former, mut stored) = (credentials.stored(), Stored::clone(&credentials.stored()));
        change(&mut stored);
        if stored == *former {
            return;
        }
        stored.apply_trust(&context.tls);
        context
            .cluster
            .token_resolver()
            .set_role_in_secrets(stored.fetched().and_then(|own| own.role.clone()));
        if stored.removed_servers != former.removed_servers {
            stored.refuse_removed_servers(&context.tls);
        }
        let is_control_new = control_inputs(&stored) != control_inputs(&former);
        let former_controls = Vec::from_iter(self.pools.iter().map(|pool| credentials.control(pool.kind)));
        credentials.stored.send_replace(stored.into());
        credentials.apply_tokens(context.cluster.tokens());
        for (pool, former) in self.pools.iter_mut().zip(former_controls).filter(|_| is_control_new) {
            let current = credentials.control(pool.kind);
            let last =
                former.filter(|_| current.is_none()).map(|former| Control { is_required: false, ..former });
            let spread = SPREAD_PER_MEMBER * context.cluster.member_count() as u32;
            pool.proves_until = last.as_ref().map(|_| now() + LAST_PROOFS + spread);
            pool.pool.set_control(current.or(last)).await;
        }
    }

    /// Takes the steps that are due, saves the state, and announces it.
    pub(super) async fn apply(&mut self) {
        let (context, credentials) = (self.fetcher.context.clone(), self.fetcher.credentials.clone());
        let (stored, is_server) = (credentials.stored(), context.cluster.identity().server);
        let Some(secrets) = &stored.secrets else { return self.save().await };
        let number_in = |kind| if kind == Kind::Lan { secrets.number } else { wan_number(secrets) };
        let fetched = self.search.fetched;
        for pool in &mut self.pools {
            if pool.proves_until.take_if(|until| *until <= now()).is_some() {
                pool.pool.set_control(credentials.control(pool.kind)).await;
            }
            let number = fetched.filter(|_| pool.kind == Kind::Wan).unwrap_or(number_in(pool.kind));
            let announced = pool
                .announced()
                .into_iter()
                .filter(|progress| progress.number == number)
                .map(Progress::key_step);
            pool.steps.of_servers = announced.fold(pool.steps.of_servers, KeyStep::max);
            let kind = pool.kind;
            pool.steps.advance(&pool.pool, is_server, &|| entitled_hosts(&context, kind, secrets)).await;
            if pool.steps.waits_for_hosts() {
                // No client agent can complete its step meanwhile.
                *lock(&credentials.patience) = Patience::default();
            }
            lock(&credentials.pools)[pool.kind as usize] =
                (pool.steps.target.clone(), pool.steps.step.unwrap_or_default());
        }

        let has_keys = self.pools.iter().all(|pool| pool.steps.is_done());
        let requires_proofs = stored.requires_proofs || secrets.are_managed && has_keys;
        let (token, replication_token) = self.usable_tokens(&stored, secrets);
        if (requires_proofs, &token, &replication_token)
            != (stored.requires_proofs, &stored.token, &stored.replication_token)
        {
            self.store(|stored| {
                *stored = Stored { requires_proofs, token, replication_token, ..stored.clone() }
            })
            .await;
        }
        self.save().await;

        let is_complete = has_keys && (!self.has_open_step(secrets) || self.has_followed(secrets));
        if !is_server {
            let completed = secrets.rotation.is_running().then_some(secrets.number);
            if (is_complete || completed.is_none()) && *self.completed.borrow() != completed {
                self.completed.send_replace(completed);
            }
            return;
        }
        announce_role(&context, secrets).await;
        for pool in &mut self.pools {
            let stage = match pool.steps.step {
                _ if is_complete && (pool.kind == Kind::Lan || speaks_for_datacenter(&context, secrets)) => {
                    Stage::Complete
                }
                _ if pool.steps.is_done() => Stage::Keys(KeyStep::Drop),
                step => Stage::Keys(step.unwrap_or_default()),
            };
            pool.announce(Progress { number: number_in(pool.kind), stage }).await;
        }
    }

    /// Returns the tokens that this agent can use now. A server waits until its own catalog accepts its token. It copies the
    /// new secrets of the primary datacenter only after the local tokens that could read them have ended.
    fn usable_tokens(&self, stored: &Stored, secrets: &HostSecrets) -> (Secret, Secret) {
        let mut tokens = (stored.token.clone(), stored.replication_token.clone());
        if secrets.rotation.number == 0 {
            let is_issued_again = secrets.is_replication_new;
            return if is_issued_again {
                (secrets.token.clone(), secrets.replication_token.clone())
            } else {
                tokens
            };
        }
        let cluster = &self.fetcher.context.cluster;
        let catalog = cluster.raft().map(|raft| raft.catalog());
        if catalog.as_ref().is_none_or(|catalog| catalog.token_by_secret(&secrets.token.0).is_some()) {
            tokens.0 = secrets.token.clone();
        } else if tokens.0.0.is_empty() {
            tokens.0 = cluster.tokens().own();
        }
        let locked = (secrets.rotation.number, RotationStep::LockOut);
        if secrets.primary_number.is_some()
            || catalog.map(|catalog| catalog.rotation()).is_some_and(|own| (own.number, own.step) >= locked)
        {
            tokens.1 = secrets.replication_token.clone();
        }
        tokens
    }

    /// Returns whether a rotation runs, and this agent has not reported its current step. Only client agents report.
    pub(super) fn has_open_step(&self, secrets: &HostSecrets) -> bool {
        secrets.rotation.is_running() && *self.completed.borrow() != Some(secrets.number)
    }

    /// Returns whether this agent has completed the current step of a rotation. It verifies a signature.
    fn has_followed(&self, secrets: &HostSecrets) -> bool {
        let Fetcher { context, credentials, .. } = &self.fetcher;
        let (stored, rotation) = (credentials.stored(), &secrets.rotation);
        let has_mesh = context.cluster.is_mesh_enabled();
        Arc::ptr_eq(&stored, &self.saved)
            && stored.token == secrets.token
            && self.has_credential
            && credentials.has_current_certificate()
            && (rotation.step != RotationStep::Replace || !context.settings.has_former_leaf(rotation))
            && context
                .cluster
                .raft()
                .is_none_or(|raft| progress::has_followed(&raft.catalog(), secrets, has_mesh))
    }

    /// Saves the state in the background, because the keys must also change while the disk hangs.
    pub(super) async fn save(&mut self) {
        let credentials = self.fetcher.credentials.clone();
        let current = credentials.stored();
        if Arc::ptr_eq(&current, &self.saved) {
            return;
        }
        let saved = self.saved.clone();
        let (stored, mut write) = self.saving.take().unwrap_or_else(|| {
            let content = current.clone();
            let write = spawn_blocking(move || credentials.files.write(&content, &saved));
            (current, spawn(async { write.await.map_err(|error| error.to_string()).flatten() }))
        });
        let Ok(written) = timeout(SAVE_WAIT, &mut write).await else {
            self.saving = Some((stored, write));
            return self.saves.failed("the disk does not respond");
        };
        let result = written.map_err(|error| error.to_string()).flatten();
        self.saves.report(&result);
        let has_removals = stored.removed_servers != self.saved.removed_servers;
        self.removal_saves.report(if has_removals { &result } else { &Ok(()) });
        if result.is_ok() {
            self.saved = stored;
        }
    }

    /// Stores where this host can find the servers after a restart. A list changes only if it lacks a current address.
    pub(super) async fn remember_addresses(&mut self) {
        let stored = self.fetcher.credentials.stored();
        let servers = BTreeSet::from_iter(self.fetcher.context.cluster.rpc().addresses());
        if self.is_accepted() && !servers.is_subset(&stored.servers) {
            self.store(|stored| stored.servers = servers).await;
        }
        if self.fetcher.is_secondary_server() && self.sees_primary() {
            let servers = BTreeSet::from_iter(self.fetcher.primary_servers_in_gossip());
            if !servers.is_subset(&stored.primary_servers) {
                self.store(|stored| stored.primary_servers = servers).await;
            }
            let id = self.fetcher.context.primary_id();
            if id != stored.primary_id {
                self.store(|stored| stored.primary_id = id).await;
            }
        }
        if let Some(neighbours) = self.new_neighbours(&stored) {
            self.store(|stored| stored.neighbours = neighbours).await;
        }
    }

    /// Forgets the reinstated servers that the catalog no longer has as removed, so that a later removal counts again.
    pub(super) async fn forget_reinstated(&mut self) {
        if self.fetcher.credentials.stored().reinstated_keys.is_empty() || self.is_lost() {
            return;
        }
        let Some(catalog) = self.fetcher.context.cluster.raft().map(|raft| raft.catalog()) else { return };
        let removed = BTreeSet::from_iter(
            catalog.removed_hosts().iter().filter_map(|accessor| key_of(&catalog, *accessor)),
        );
        self.store(|stored| stored.reinstated_keys = &stored.reinstated() & &removed).await;
    }

    /// Returns other members to remember, if at most half of the remembered ones are left, and there are more.
    fn new_neighbours(&self, stored: &Stored) -> Option<BTreeMap<Text, SocketAddr>> {
        let cluster = &self.fetcher.context.cluster;
        let members = cluster.members().borrow().clone();
        let is_useful = |member: &Member| {
            member.status == Status::Alive
                && !member.is_server()
                && member.name != cluster.identity().node_name
        };
        let remaining = stored.neighbours.iter().filter(|(name, address)| {
            members.get(*name).is_some_and(|member| is_useful(member) && member.address == **address)
        });
        let remaining =
            Some(remaining.count()).filter(|count| *count <= NEIGHBOURS_MAX / 2 && !self.is_lost())?;
        let chosen =
            fastrand::choose_multiple(members.iter().filter(|(_, member)| is_useful(member)), NEIGHBOURS_MAX);
        (chosen.len() > remaining)
            .then(|| chosen.into_iter().map(|(name, member)| (name.clone(), member.address)).collect())
    }
}

impl FollowedPool {
    /// Sets the tag. If the other tags leave no space, the next round tries again.
    async fn announce(&mut self, progress: Progress) {
        let text = || Some(Text::from(progress.to_string()));
        if Some(progress) != self.tag && self.pool.set_tag(TAG.into(), text()).await == Ok(Ok(())) {
            self.tag = Some(progress);
        }
    }
}

/// Sets [`FOLLOWER_TAG`] while this server needs no reports about a running rotation.
async fn announce_role(context: &Context, secrets: &HostSecrets) {
    let follows =
        secrets.rotation.is_running() && context.cluster.raft().is_some_and(|raft| !raft.is_leader());
    let name = fold_key(&context.cluster.identity().node_name);
    let has_tag =
        context.pool.members().borrow().get(&name).is_some_and(|own| own.tag(FOLLOWER_TAG).is_some());
    if follows != has_tag {
        let _is_repeated_later = context.pool.set_tag(FOLLOWER_TAG.into(), follows.then(|| "1".into())).await;
    }
}

/// Returns whether this server leads a datacenter that awaits none of its hosts, and has no unsent secrets.
fn speaks_for_datacenter(context: &Context, secrets: &HostSecrets) -> bool {
    let Some(raft) = context.cluster.raft().filter(|raft| raft.is_leader()) else { return false };
    secrets.number == wan_number(secrets) && awaited(context, &raft.catalog(), secrets.into()).is_empty()
}

/// Returns the values from which the [`Control`] of a pool is built.
fn control_inputs(stored: &Stored) -> Option<(bool, &[u8], Vec<&Text>)> {
    let secrets = stored.secrets.as_ref().filter(|secrets| secrets.are_managed)?;
    Some((stored.requires_proofs, &secrets.credential, authorities(secrets).collect()))
}
