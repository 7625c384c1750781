//! Writes the registrations of this agent and the results of its checks to the catalog. `anti_entropy`
//! decides what must be written; this file does the I/O.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{
    anti_entropy::{self, Scope, Write},
    blocked::Blocked,
    own_writes::OwnWrites,
    refusals::Item,
    registrations::Registrations,
    registry::change::Change,
    repair::{Repairs, has_loss},
    schedule::{Outcome, Schedule},
    state::State,
    sync_plan::{OwnCopy, Plan, plan},
    write_token::WriteToken,
};
use lictor_catalog::{
    Command, Key, NodeEntry, Reply, SERF_HEALTH, Service, Subscribe, Topic, WakeReason, Watcher, fold,
};
use lictor_check::CheckUpdate;
use lictor_cluster::{ClientAgent, Cluster, WriteError, affects_all_calls, now, problems::Code, read_node};
use lictor_io::pace::QUICK;
use lictor_rpc::{Attribution, CallError};

/// Interval at which services that are critical for too long are removed.
const REAP_EVERY: Duration = Duration::from_secs(30);
/// Minimum time to wait for a leader, so that an agent without one is idle.
const LEADER_WAIT_MIN: Duration = Duration::from_secs(1);
/// Time in which all servers have usually applied a write that the leader has confirmed.
const APPLY_WAIT: Duration = Duration::from_secs(2);
/// Minimum time between two log messages about failed requests.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// Time after the start of an invited agent in which failed reads are not logged. It may have no certificate yet, and a
/// server may not have received its token.
const INVITED_START_TIME: Duration = Duration::from_secs(10);

/// What anti-entropy remembers from one comparison to the next.
#[derive(Default)]
struct SyncState {
    own_writes: OwnWrites,
    /// Time of the last log message about a failed request.
    logged: Option<Instant>,
    /// Whether the last comparison has reached no server. The next one is then a full one, because a changed check may
    /// belong to a service that was not written.
    was_cut_off: bool,
    /// Whether no comparison has failed since the last full one that succeeded.
    is_current: bool,
    /// Whether a write may still change the catalog, because neither it nor a later one was confirmed.
    has_unconfirmed_write: bool,
    /// Whether a comparison has read the node from the catalog.
    has_seen_catalog: bool,
    /// Time of the first comparison.
    started: Option<Instant>,
    /// Why the last request has failed or was rejected.
    error: String,
}

impl SyncState {
    /// Returns whether to log a failed request.
    fn must_log(&mut self, now: Instant) -> bool {
        self.logged.take_if(|logged| now.saturating_duration_since(*logged) >= LOG_INTERVAL);
        let is_due = self.logged.is_none();
        self.logged.get_or_insert(now);
        is_due
    }
}

impl Registrations {
    /// Returns the instances that `deregister_critical_service_after` has removed or is about to, while they are missed.
    pub fn expired(&self) -> Vec<super::registry::expired::Expired> {
        let catalog = self.cluster.published().load_full();
        self.state.lock().local.expired(catalog.as_deref(), now())
    }

    fn is_invited(&self) -> bool {
        self.cluster.rpc().connector().tls.as_ref().is_some_and(|tls| tls.is_invited())
    }

    /// Compares the registrations with the catalog and writes the differences.
    ///
    /// A client agent compares with its node cache. Before a full comparison it refreshes the cache, which
    /// transfers nothing if the node is unchanged. The cache assumes that writes succeed; it is corrected after
    /// refused ones, and by the next refresh.
    async fn sync(&self, wanted: Scope, sync: &mut SyncState) -> Outcome {
        let (raft, client) = (self.cluster.raft(), self.cluster.client());
        sync.started.get_or_insert_with(now);
        let is_full = wanted == Scope::Everything || sync.was_cut_off;
        let copy = if is_full { self.refresh_own_copy(sync).await } else { OwnCopy::Current };
        let plan = plan(is_full, copy);
        let (scope, mut outcome) = match plan {
            Plan::Changes => (Scope::Changed, Outcome::Written),
            Plan::Everything | Plan::Rewrite { .. } => (Scope::Everything, Outcome::Written),
            Plan::ChangesAndRetryLater => (Scope::Changed, Outcome::Rejected),
            Plan::ChangesAndRetrySoon | Plan::OnlyRetry => (Scope::Changed, Outcome::Failed),
        };
        let mut servers_reachable = plan != Plan::OnlyRetry;

        // Find the differences.
        let node_name = &self.cluster.identity().node_name;
        let stored_elsewhere = match plan {
            Plan::Rewrite { asks_other_server: true } => {
                read_node(self.cluster.rpc(), node_name, self.cluster.tokens().own()).await
            }
            _ => None,
        };
        let name = fold(node_name);
        let entry = match raft {
            Some(raft) => sync.own_writes.catalog(raft.catalog()).node(&name).cloned(),
            None => client.and_then(ClientAgent::own_node),
        };
        let entry = entry.as_deref();
        // The process before a restart may have left a change of health that the leader commits only later.
        if !sync.has_seen_catalog && outcome == Outcome::Written {
            sync.has_seen_catalog = true;
            sync.has_unconfirmed_write |= entry.is_some_and(has_checks_of_an_agent);
        }
        let (writes, causes) = {
            let mut state = self.state.lock();
            if scope == Scope::Everything {
                let modified =
                    |service: &Service| client.map_or(service.modified, |it| it.modified_on_servers(service));
                anti_entropy::adopt_tags(&mut state.local, entry, modified, now());
            }
            let (node, tokens) = (self.node(), self.cluster.tokens());
            let mut difference =
                |entry| anti_entropy::difference(&mut state.local, &node, entry, scope, tokens, now());
            let mut writes = difference(stored_elsewhere.as_deref().or(entry));
            if matches!(plan, Plan::Rewrite { .. }) {
                writes.extend(difference(None));
            }
            let is_complete = outcome == Outcome::Written && (scope == Scope::Everything || sync.is_current);
            let State { local, causes, .. } = &mut *state;
            let causes = causes.assign(&writes, local, is_complete);
            (writes, causes)
        };
        if scope == Scope::Everything && writes.is_empty() {
            tracing::debug!("compared with the catalog: nothing differs");
        }

        // Write them.
        let are_doubtful: Vec<bool> = writes.iter().map(|write| self.was_kept_out(write, entry)).collect();
        let expected = writes.iter().zip(&are_doubtful).filter(|(_, is_doubtful)| !**is_doubtful);
        let commands: Vec<Command> = expected.map(|(write, _)| write.command.clone()).collect();
        let mut are_copied = client.map(|client| client.expect_writes(&commands).into_iter());
        let (mut last_index, mut refused) = (0, BTreeSet::new());
        let mut withdrawn: Vec<Write> = Vec::new();
        for ((write, causes), is_doubtful) in writes.iter().zip(&causes).zip(&are_doubtful) {
            let is_in_replica =
                are_copied.as_mut().is_some_and(|all| *is_doubtful || all.next() == Some(true));
            if write.needs_service && refused.contains(&Item::Service(fold(&write.service).into()))
                || withdrawn.last().is_some_and(|removal| removal.service == write.service)
            {
                refused.insert(write.item());
                continue;
            }
            // The write counts as refused until a server accepts it, even if no server responds.
            if *is_doubtful {
                refused.insert(write.item());
            }
            self.sync_writes.add(1);
            if !servers_reachable {
                self.sync_failures.add(1);
                continue;
            }
            let attribution = &causes.attribution;
            let reply = self.write(write, attribution).await;
            self.sync_failures.add((!matches!(reply, Ok(Ok(_)))).into());
            match reply {
                Ok(Ok(applied)) => {
                    if *is_doubtful {
                        refused.remove(&write.item());
                    }
                    self.written(write, applied.index, sync);
                    self.state.lock().causes.written(causes);
                    last_index = applied.index;
                    if is_in_replica && applied.changed {
                        self.written_index.fetch_max(applied.index, Ordering::SeqCst);
                    }
                }
                Ok(Err(rejection)) => {
                    tracing::error!(%rejection, "the catalog rejected a registration of this agent");
                    (outcome, sync.error) = (outcome.max(Outcome::Rejected), rejection.to_string());
                }
                Err(error) if error.is_forbidden() => {
                    match self.withdraw(write, attribution, sync).await {
                        // The service is registered again with its checks.
                        Some(removal) => {
                            if !write.check.is_empty() {
                                self.state.lock().local.refusals.remove(&write.item());
                            }
                            self.refused(&Write { check: removal.check.clone(), ..write.clone() }, &error);
                            withdrawn.push(removal);
                        }
                        None => self.refused(write, &error),
                    }
                    refused.insert(write.item());
                }
                Err(error) if error.is_stopping() => return Outcome::Failed,
                Err(error) => {
                    if sync.must_log(now()) {
                        tracing::warn!(%error, "failed to write registrations to the catalog, will retry");
                    }
                    if let Some(service) = write.written_service() {
                        self.state.lock().local.tags_failed(&fold(&service.id).into(), service, now());
                    }
                    sync.error = error.to_string();
                    // The error is that of the last attempt. An earlier one may have reached the log of a leader.
                    sync.has_unconfirmed_write = true;
                    (outcome, servers_reachable) = (Outcome::Failed, !error.affects_all_calls());
                    // Servers with almost full disks still accept changes of health.
                    if servers_reachable && let Some(checks) = write.only_checks(entry) {
                        let _retried_later =
                            self.cluster.propose(checks, &write.token.secret, attribution).await;
                    }
                }
            }
        }

        // Record the result.
        sync.is_current = outcome == Outcome::Written && (scope == Scope::Everything || sync.is_current);
        sync.was_cut_off = !servers_reachable;
        self.was_cut_off.store(!servers_reachable, Ordering::Relaxed);
        let Some(client) = client else { return outcome };
        if !refused.is_empty() || are_doubtful.contains(&true) {
            let accepted = writes.into_iter().filter(|write| !refused.contains(&write.item()));
            client.correct_writes(
                entry,
                &accepted.chain(withdrawn).map(|write| write.command).collect::<Vec<_>>(),
            );
        }
        if outcome == Outcome::Written && scope == Scope::Everything {
            client.replica().registrations_written(last_index);
        }
        outcome
    }

    /// Returns whether a write is for an instance that the servers lack, because they have refused it. DNS must not show
    /// that instance during a further attempt.
    fn was_kept_out(&self, write: &Write, entry: Option<&NodeEntry>) -> bool {
        let id = fold(&write.service);
        let is_missing = entry.is_none_or(|entry| entry.instance(&id).is_none());
        is_missing && self.state.lock().local.refusals.contains(&Item::Service(id.into()))
    }

    /// Returns the state of the catalog with which this agent compares. A client agent first reads its node from a server.
    async fn refresh_own_copy(&self, sync: &mut SyncState) -> OwnCopy {
        let Some(client) = self.cluster.client() else {
            let stuck = self.cluster.raft().filter(|raft| raft.cannot_follow());
            return stuck.map_or(OwnCopy::Current, |raft| OwnCopy::Stuck { is_leader: raft.is_leader() });
        };
        let is_starting =
            self.is_invited() && sync.started.is_some_and(|start| now() < start + INVITED_START_TIME);
        let Err(error) = client.refresh_own_node().await else { return OwnCopy::Current };
        let is_forbidden = matches!(error, CallError::Forbidden(_));
        if !is_starting && (is_forbidden || sync.must_log(now())) {
            let token = is_forbidden.then(|| WriteToken::own(self.cluster.tokens()).origin.to_string());
            tracing::warn!(token, %error, "failed to read this node from a server before comparing registrations");
        }
        sync.error = error.to_string();
        if is_forbidden {
            OwnCopy::TokenRejected
        } else if affects_all_calls(&error) {
            OwnCopy::NoServer
        } else {
            OwnCopy::ReadFailed
        }
    }

    /// Sends a write that changes nothing. Once it is confirmed, no earlier write can still be applied. Returns whether
    /// the wait for earlier writes is over.
    async fn settle(&self, sync: &mut SyncState) -> bool {
        let command = anti_entropy::register(&self.node(), true, None, Vec::new());
        let token = WriteToken::own(self.cluster.tokens());
        match self.cluster.propose(command, &token.secret, &Attribution::default()).await {
            // If the token may not write the node, the next regular comparison corrects a late write.
            Err(error) if !error.is_forbidden() => sync.error = error.to_string(),
            _ => sync.has_unconfirmed_write = false,
        }
        !sync.has_unconfirmed_write
    }

    /// Removes a failed instance from the catalog, because its write was refused. Returns the removal if it has worked.
    async fn withdraw(
        &self,
        refused: &Write,
        attribution: &Attribution,
        sync: &mut SyncState,
    ) -> Option<Write> {
        let removal = anti_entropy::withdrawal(&self.state.lock().local, refused, self.cluster.tokens())?;
        let applied = self.write(&removal, attribution).await.ok()?.ok()?;
        if let Some(raft) = self.cluster.raft() {
            sync.own_writes.add(&removal.command, applied.index, raft.catalog());
        }
        if applied.changed {
            tracing::warn!(
                service = &*removal.service,
                "removed a failed instance from the catalog, because its token may not write the failure"
            );
        }
        Some(removal)
    }

    /// Records that the leader has applied a write at `index`.
    fn written(&self, write: &Write, index: u64, sync: &mut SyncState) {
        self.state.lock().local.written(&write.item());
        if let Some(raft) = self.cluster.raft() {
            sync.own_writes.add(&write.command, index, raft.catalog());
        }
        let Some(service) = write.written_service() else { return };
        let id: Key = fold(&service.id).into();
        let is_unsaved = self.state.lock().local.tags_written(&id, service, index);
        if is_unsaved && let Some(store) = &self.store {
            store.save_service_later(id);
        }
    }

    /// Sends a command with its token. If that is refused, the other token may have the right.
    async fn write(&self, write: &Write, attribution: &Attribution) -> Result<Reply, WriteError> {
        let reply = self.cluster.propose(write.command.clone(), &write.token.secret, attribution).await;
        match (&reply, &write.other_token) {
            (Err(error), Some(other)) if error.is_forbidden() => {
                match self.cluster.propose(write.command.clone(), &other.secret, attribution).await {
                    // The operator should correct the first token.
                    Err(error) if error.is_forbidden() => reply,
                    other_reply => other_reply,
                }
            }
            _ => reply,
        }
    }

    /// Records that the servers refused a write, because its token lacks a right. It is tried again later.
    fn refused(&self, write: &Write, error: &WriteError) {
        let refusal = write.refusal(match error {
            WriteError::Rpc(CallError::Forbidden(text)) => text.clone(),
            other => other.to_string(),
        });
        let (registration, token, error) = (refusal.subject(), refusal.token, refusal.error.clone());
        if self.state.lock().local.refusals.add(write.item(), refusal, now()) {
            tracing::warn!(
                registration,
                %token,
                error,
                "access control blocks a registration of this agent: grant the permission to this token, or use another one"
            );
        }
    }
}

fn has_checks_of_an_agent(entry: &NodeEntry) -> bool {
    entry.checks().iter().any(|check| *check.id != *SERF_HEALTH)
        || entry.instances().any(|instance| !instance.checks.is_empty())
}

/// Stores the results of checks, and deregisters services that are critical for too long.
pub fn process_check_results(
    registrations: Arc<Registrations>,
    mut results: mpsc::Receiver<CheckUpdate>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut reap = tokio::time::interval(REAP_EVERY);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                result = results.recv() => {
                    let Some(result) = result else { return };
                    registrations.state.store_result(result);
                }
                _ = reap.tick() => {
                    let catalog = registrations.cluster.published().load_full();
                    let overdue = registrations.state.lock().local.removable(catalog.as_deref(), now());
                    for id in overdue {
                        tracing::info!(service = &*id, "deregistering a service, because it was critical for longer than deregister_critical_service_after");
                        registrations.change_later(Change::ExpireService(id.to_string(), now()));
                    }
                }
            }
        }
    })
}

/// Writes local changes at once, and compares everything with the catalog every one to two minutes. When the agent
/// leaves the datacenter or stops, running writes are abandoned, and clients no longer wait for them.
pub fn run(
    registrations: Arc<Registrations>,
    leaving: CancellationToken,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let blocked = Blocked::new(&registrations);
        let losses = Notify::new();
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = leaving.cancelled() => {}
            () = anti_entropy_loop(&registrations, &blocked, &losses) => {}
            () = report_losses(&registrations, &losses), if registrations.is_invited() => {}
            () = blocked.check_tokens() => {}
        }
        drop(blocked);
        registrations.synced_changes.send_replace(u64::MAX);
        stop.cancelled().await;
    })
}

async fn anti_entropy_loop(registrations: &Registrations, blocked: &Blocked<'_>, losses: &Notify) {
    let Registrations { cluster, state, .. } = registrations;
    let job = cluster.supervisor().job(Code::RegistrationsNotSynced);
    let (mut schedule, mut sync) = (Schedule::new(now()), SyncState::default());
    let mut repairs = Repairs::default();
    let mut changed = state.changes.subscribe();
    let next_restore = || match cluster.raft() {
        Some(raft) => raft.subscribe(vec![Topic::Everything]),
        None => Box::pin(std::future::pending()),
    };
    let mut catalog_replaced = next_restore();
    let (mut servers_changed, mut tokens_changed) = (cluster.server_changes(), cluster.tokens().subscribe());
    let mut node_replaced = Box::pin(own_node_replaced(cluster));
    let (mut ready, mut is_missing_logged) = (cluster.ready(), false);
    loop {
        let due = state.lock().local.next_due().map_or(schedule.due(), |due| due.min(schedule.due()));
        tokio::select! {
            // `registrations` owns the sender, so this cannot fail.
            _ = changed.changed() => {}
            () = tokio::time::sleep_until(due.into()) => {}
            // `cluster` owns the sender, so this cannot fail.
            _ = servers_changed.changed() => {
                schedule.servers_changed(now(), fastrand::f64(), cluster.member_count());
                continue;
            }
            // `cluster` owns the sender, so this cannot fail.
            _ = tokens_changed.changed() => {
                state.lock().local.refusals.repeat_all(now());
                schedule = Schedule::new(now());
            }
            () = losses.notified() => {
                schedule.by(repairs.plan(now(), fastrand::f64()));
                continue;
            }
            reason = &mut node_replaced => {
                node_replaced = Box::pin(own_node_replaced(cluster));
                state.lock().local.refusals.repeat_all(now());
                // Each repair creates the node again, which must not shorten the backoff.
                if reason == WakeReason::Replacement || !repairs.is_active(now()) {
                    schedule.servers_changed(now(), fastrand::f64(), cluster.member_count());
                }
                continue;
            }
            // A restored snapshot may lack the registrations of this agent.
            _ = &mut catalog_replaced => {
                catalog_replaced = next_restore();
                (schedule, sync) = (Schedule::new(now()), SyncState::default());
            }
        };
        let has_leader = wait_for_leader(&mut ready, cluster.rpc().leader_wait().max(LEADER_WAIT_MIN)).await;
        let change_count = *changed.borrow_and_update();
        if !has_leader {
            if !is_missing_logged {
                tracing::warn!(
                    "there is no cluster leader, or this server does not have its data yet: the registrations of this agent are written to the catalog later"
                );
            }
            is_missing_logged = true;
            registrations.was_cut_off.store(true, Ordering::Relaxed);
            // Clients do not wait any longer. A full comparison follows as soon as there is a leader.
            registrations.synced_changes.send_replace(change_count);
            schedule.by(now());
            continue;
        }
        is_missing_logged = false;
        if !cluster.admission().is_admitted() {
            // Clients do not wait. A full comparison follows as soon as the gossip pool has admitted this agent.
            registrations.synced_changes.send_replace(change_count);
            tokio::select! {
                () = cluster.admission().wait() => {}
                _ = changed.changed() => {}
            }
            schedule.by(now());
            continue;
        }
        let start = now();
        let scope = if schedule.due() <= start { Scope::Everything } else { Scope::Changed };
        let mut outcome = registrations.sync(scope, &mut sync).await;
        // An unconfirmed write can arrive after a comparison that has found no difference.
        let must_settle = sync.has_unconfirmed_write && outcome != Outcome::Failed;
        if must_settle && !registrations.settle(&mut sync).await {
            outcome = Outcome::Failed;
        }
        match outcome {
            Outcome::Written if scope == Scope::Everything => job.succeeded(),
            // What has failed before was not tried.
            Outcome::Written => {}
            Outcome::Rejected | Outcome::Failed => job.failed(&sync.error),
        }
        blocked.update();
        schedule.done(outcome, start, now(), fastrand::f64(), cluster.member_count());
        if must_settle && !sync.has_unconfirmed_write {
            schedule.by(now() + APPLY_WAIT);
        }
        registrations.synced_changes.send_replace(change_count);
    }
}

/// Returns a future that completes when the node of this agent may have lost its registrations: when it is created again
/// after a removal, or when the whole catalog or replica is replaced.
fn own_node_replaced(cluster: &Cluster) -> impl Future<Output = WakeReason> + Send {
    let (source, name): (_, Key) = (cluster.read_source(), fold(&cluster.identity().node_name).into());
    let mut watcher = Watcher::new(source, vec![Topic::Node(name.clone())]);
    let created = move || source.catalog().node(&name).map(|entry| entry.node().created);
    let former = created();
    async move {
        while watcher.changed().await == WakeReason::Change {
            if created().is_some_and(|created| Some(created) != former) {
                return WakeReason::Change;
            }
        }
        WakeReason::Replacement
    }
}

/// Signals each time that the catalog loses registrations of this agent. It never returns.
async fn report_losses(registrations: &Registrations, losses: &Notify) {
    let Registrations { cluster, state, .. } = registrations;
    let name: Key = fold(&cluster.identity().node_name).into();
    let topics = vec![Topic::Node(name.clone()), Topic::NodeChecks(name.clone())];
    let mut watcher = Watcher::new(cluster.read_source(), topics);
    let read_node = || match cluster.replica() {
        Some(replica) => replica.received_node(&name),
        None => cluster.read_source().catalog().node(&name).cloned(),
    };
    let mut current = read_node();
    loop {
        let reason = watcher.changed().await;
        let former = std::mem::replace(&mut current, read_node());
        // A replaced catalog causes a comparison anyway.
        let former = former.filter(|_| reason == WakeReason::Change);
        if former.is_some_and(|former| has_loss(&former, current.as_deref(), &state.lock().local)) {
            losses.notify_one();
        }
        tokio::time::sleep(QUICK).await;
    }
}

/// Waits until there is a leader. Returns `false` if there is none within `limit`.
async fn wait_for_leader(ready: &mut watch::Receiver<bool>, limit: Duration) -> bool {
    // `cluster` owns the sender, so only the timeout can fail.
    tokio::time::timeout(limit, ready.wait_for(|ready| *ready)).await.is_ok()
}
