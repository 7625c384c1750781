//! Adds servers to the Raft configuration, lets them vote, and removes them, while this server leads. [`Voters`]
//! decides; this file does the I/O.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use tokio::{sync::watch, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    lost_servers::{ServerCounts, former_names, replaced_servers},
    member_sync::MemberSync,
    term::Term,
    voters::{Action, Description, Health, Input, Server, Voters},
};
use crate::{
    problems::Code,
    server::{
        poll::Poll,
        reports::{Reporter, Reports},
    },
    servers::{
        member::{ServerMember, ServerMembers, server_members},
        view::ServerView,
    },
};
use lictor_catalog::{Autopilot, Catalog, Command, SetAutopilot, Subscribe, Target, Text, fold_key};
use lictor_gossip::{Members, Pool, Status};
use lictor_io::{
    mutex::lock,
    pace::STEADY,
    random,
    supervisor::{Cause, Job},
    task::SpawnBoxed,
};
use lictor_raft::{Change, Peer, ProposeError, Raft};
use lictor_rpc as rpc;

/// Manages the Raft configuration. Clones share the health of the servers.
#[derive(Clone)]
pub struct VotersTask {
    pub node_id: Uuid,
    pub datacenter: Text,
    pub rpc: rpc::Client,
    pub poll: Poll,
    /// The gossip pool, from which replaced servers are removed. `None` if there is none.
    pub pool: Option<Pool>,
    /// The health of the servers, by Raft ID. Empty if this server does not lead.
    pub health: Arc<Mutex<BTreeMap<u64, Health>>>,
    /// The problems of other agents. The answers of the servers add to them.
    pub reports: Arc<Mutex<Reports>>,
    /// The value of `bootstrap_expect` on this server.
    pub expected: u64,
    /// The block `autopilot` in the configuration of this server, if there is one.
    pub configured: Arc<OnceLock<Autopilot>>,
}

impl VotersTask {
    /// Runs until `ended`, which is the end of this leadership.
    pub async fn run(
        self,
        raft: Raft,
        term: Term,
        members: watch::Receiver<Members>,
        member_sync: MemberSync,
        ended: CancellationToken,
    ) {
        ended.run_until_cancelled(self.manage(raft, term, members, member_sync)).await;
        self.publish(BTreeMap::new());
    }

    fn publish(&self, health: BTreeMap<u64, Health>) {
        *lock(&self.health) = health;
    }

    async fn manage(
        &self,
        raft: Raft,
        term: Term,
        mut members: watch::Receiver<Members>,
        member_sync: MemberSync,
    ) {
        let datacenter_id = self.datacenter_id(&term).await;
        let mut voters = Voters::new(raft.id(), self.node_id, Instant::now().into_std());
        let mut answers = JoinSet::new();
        let add = term.job(Code::ServerNotAdded);
        let quorum = term.job(Code::OnlyTwoVoters);
        let changes = term.job(Code::VotersNotChanged);
        // Why servers have not answered their last request.
        let mut errors = BTreeMap::new();
        // Name of the last server that was removed after a failure. It is kept only while two servers vote.
        let mut removed: Option<Text> = None;
        let view = ServerView::new(members.clone());
        let mut counts = ServerCounts::default();
        self.warn_of_ignored_settings(&term);
        loop {
            // A restored snapshot may lack the settings.
            self.store_autopilot(&term).await;
            if let Err(error) = raft.complete_change().await {
                changes.attempted(String::new, Some(error.clone()));
                tracing::warn!(error, "failed to complete a change of the Raft configuration, will retry");
                tokio::time::sleep(STEADY).await;
                continue;
            }
            let now = Instant::now().into_std();
            let (last_index, last_term) = raft.stats().last;
            let servers = servers(&raft);
            let stored = raft.catalog().autopilot();
            let configured = self.configured.get().filter(|_| stored.modified == 0);
            members.mark_unchanged();
            let pool = server_members(&view.get(), &self.datacenter);
            errors.retain(|node_id, _| pool.contains_key(node_id));
            add.set(not_added(&pool, &servers, &errors));
            if servers.iter().filter(|server| server.votes).count() == 2 && self.expected != 2 {
                report_two_voters(&quorum, removed.as_deref());
            } else {
                removed = None;
                quorum.succeeded();
            }
            counts.update(&raft.catalog(), &servers, &pool);
            let actions = voters.next(
                &Input {
                    members: &pool,
                    servers: &servers,
                    answering: raft.answering(),
                    invited: self.invited(&raft.catalog(), &servers),
                    autopilot: configured.unwrap_or(&stored),
                    datacenter_id,
                    last_log: (last_term, last_index),
                    is_disk_full: raft.is_disk_full(),
                    required_version: raft.required_command_version(),
                    heartbeat: raft.timing().heartbeat,
                },
                now,
            );
            self.publish(voters.health().clone());
            for action in actions {
                let (mut failed, mut version) = (None, None);
                // The members that leave the gossip pool after the change.
                let mut obsolete = Vec::new();
                let change = match action {
                    Action::Describe { node_id, address } => {
                        let VotersTask { rpc, poll, .. } = self.clone();
                        answers.spawn_boxed(async move { (node_id, now, poll.ask(&rpc, address).await) });
                        continue;
                    }
                    Action::Notice(text) => {
                        tracing::warn!("{text}");
                        continue;
                    }
                    Action::AddLearner(server) => {
                        raft.prepare_for_new_server().await;
                        obsolete = former_names(&view.get(), server.node_id);
                        version = server.command_version;
                        Change::AddLearner(server.id, server.into())
                    }
                    Action::Promote(id) => Change::Promote(id),
                    Action::Update(server) => {
                        version = server.command_version;
                        Change::Update(server.id, server.into())
                    }
                    Action::Remove { id, failed: name } => {
                        // The mark comes first, because a new leader would not know a server that is no peer.
                        let server = servers.iter().find(|server| server.id == id);
                        match server.and_then(|server| counts.mark(server, &raft.catalog(), &pool)) {
                            Some(mark) => mark_lost(&term, mark).await,
                            None => obsolete.extend(name.clone()),
                        }
                        failed = name;
                        Change::Remove(id)
                    }
                };
                let described = change.describe(&raft.servers());
                let changed = raft.change_configuration(change, version).await;
                changes.attempted(String::new, changed.clone().err());
                match changed {
                    Ok(()) => {
                        tracing::info!("changed the Raft configuration: {described}");
                        removed = failed.or(removed);
                        // If many members have failed at once, they may return.
                        obsolete.retain(|name| !member_sync.unconfirmed().contains(&fold_key(name)));
                        for name in obsolete {
                            self.force_leave(&name).await;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(
                            error,
                            "failed to change the Raft configuration ({described}), will retry"
                        );
                        tokio::time::sleep(STEADY).await;
                    }
                }
            }
            for name in replaced_servers(&raft.catalog(), &servers, &pool) {
                if !member_sync.unconfirmed().contains(&fold_key(&name))
                    && self.forget(&term, &name).await.is_ok()
                {
                    tracing::info!(
                        node = &*name,
                        "removed a failed server, because another one has replaced it"
                    );
                }
            }
            tokio::select! {
                Some(answer) = answers.join_next() => match answer {
                    Ok((node_id, sent, Ok(mut described))) => {
                        errors.remove(&node_id);
                        let problems = std::mem::take(&mut described.problems);
                        if described.datacenter_id == Some(datacenter_id) {
                            lock(&self.reports).put(Reporter::Server(node_id), problems, crate::now());
                        }
                        counts.answered(described.raft_id);
                        voters.described(node_id, sent, described.into());
                    }
                    Ok((node_id, sent, Err(error))) => {
                        errors.insert(node_id, error.to_string());
                        voters.not_described(node_id, sent);
                    }
                    Err(error) => tracing::error!(%error, "a request to another server panicked"),
                },
                () = tokio::time::sleep_until(voters.next_timer().into()) => {}
                Ok(()) = members.changed() => {}
            }
        }
    }

    /// Returns the Raft IDs of the servers that still have their node and the token of an invited host.
    fn invited(&self, catalog: &Catalog, servers: &[Server]) -> Vec<u64> {
        let is_invited = |server: &&Server| {
            catalog.node_by_id(server.node_id).is_some()
                && catalog.host_tokens(&self.datacenter, &server.name).next().is_some()
        };
        servers.iter().filter(is_invited).map(|server| server.id).collect()
    }

    /// Writes the configured settings of autopilot, unless the datacenter has some.
    pub async fn store_autopilot(&self, term: &Term) {
        let Some(autopilot) = self.configured.get().filter(|_| term.catalog().autopilot().modified == 0)
        else {
            return;
        };
        let set = SetAutopilot { autopilot: autopilot.clone(), cas: Some(0) };
        if let Err(error) = term.propose(Command::Autopilot(set)).await {
            tracing::debug!(%error, "failed to store the settings of autopilot, will retry");
        }
    }

    fn warn_of_ignored_settings(&self, term: &Term) {
        let stored = term.catalog().autopilot();
        let settings = Autopilot { created: 0, modified: 0, ..(*stored).clone() };
        if stored.modified != 0 && self.configured.get().is_some_and(|configured| *configured != settings) {
            tracing::warn!(
                "the block autopilot of this server is ignored, because the datacenter already has other settings; change them with `lictor operator autopilot set-config`"
            );
        }
    }

    /// Marks a failed server as left, so that its node is removed from the catalog.
    async fn force_leave(&self, name: &str) {
        if let Some(pool) = &self.pool {
            // If this fails, gossip removes the server after some days.
            let _best_effort = pool.force_leave(name, false).await;
        }
    }

    /// Removes a failed server that will not return from the gossip pool and from the catalog.
    pub(crate) async fn forget(&self, term: &Term, name: &Text) -> Result<(), ProposeError> {
        self.force_leave(name).await;
        // After a restart, gossip may not know the member.
        term.propose(Command::Deregister { node: name.clone(), target: Target::Node }).await.map(drop)
    }

    /// Returns the ID of the datacenter. The first leader chooses it.
    async fn datacenter_id(&self, term: &Term) -> Uuid {
        loop {
            if let Some(id) = term.catalog().datacenter_id() {
                return id;
            }
            if let Err(error) = term.propose(Command::SetDatacenterId(random::id())).await {
                tracing::warn!(%error, "failed to store an ID for the datacenter, will retry");
                tokio::time::sleep(STEADY).await;
            }
        }
    }
}

/// Writes the mark of a lost server. The removal must not depend on it, because it needs disk space.
async fn mark_lost(term: &Term, mark: Command) {
    if let Err(error) = term.propose(mark).await {
        tracing::warn!(%error, "failed to store that a server is lost: only gossip remembers it");
    }
}

/// Reports that only two servers vote. If a third was `removed` after a failure, the problem names it and has no grace time.
fn report_two_voters(quorum: &Job, removed: Option<&str>) {
    let Some(name) = removed else { return quorum.failed("if either of them fails, no write is possible") };
    let text = "this server has failed and was removed, and votes again soon after it is started. If another one fails, no write is possible";
    quorum.set([(String::new(), Cause { node: name.into(), ..Cause::new(text) })].into());
    quorum.escalate();
}

/// Returns the servers that are alive in gossip and not in the Raft configuration, each with the cause.
fn not_added(
    members: &ServerMembers,
    servers: &[Server],
    errors: &BTreeMap<Uuid, String>,
) -> BTreeMap<String, Cause> {
    let is_added = |node_id: &Uuid| servers.iter().any(|server| server.node_id == *node_id);
    let missing = members.iter().filter(|(id, member)| member.status == Status::Alive && !is_added(id));
    let cause = |(id, member): (&Uuid, &ServerMember)| {
        let text = errors.get(id).map_or("it responds, and the log of the leader has the reason", |it| it);
        (id.to_string(), Cause { node: member.name.to_string(), ..Cause::new(text) })
    };
    missing.map(cause).collect()
}

/// Returns the Raft configuration.
fn servers(raft: &Raft) -> Vec<Server> {
    let versions = raft.command_versions();
    let server = |lictor_raft::Server { id, peer, votes }| {
        let (Peer { node_id, name, address }, command_version) = (peer, versions.get(&id).copied().flatten());
        Server { id, node_id, name, address, votes, command_version }
    };
    raft.servers().into_iter().map(server).collect()
}

impl From<Server> for Peer {
    fn from(server: Server) -> Self {
        Peer { node_id: server.node_id, name: server.name, address: server.address }
    }
}

impl From<rpc::Description> for Description {
    fn from(described: rpc::Description) -> Self {
        Description {
            raft_id: described.raft_id,
            datacenter_id: described.datacenter_id,
            last_log: (described.last_log_term, described.last_log_index),
            last_contact: described.last_contact_millis.map(Duration::from_millis),
            command_version: described.command_version,
            is_disk_full: described.is_disk_full,
            has_expired_certificate: described.has_expired_certificate,
        }
    }
}
