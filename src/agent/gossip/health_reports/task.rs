//! Sets the gossip tag with the report of this agent, and saves the report for the next start.

use std::{iter::successors, path::PathBuf, sync::Arc};

use tokio::{sync::watch, time::Instant};

use super::{
    causes,
    sender::{Draft, LISTED_MAX, Sender, TAG},
    written::{self, WrittenFailures},
};
use lictor_catalog::{Catalog, HealthReport, Subscribe, Text, fold};
use lictor_cluster::{Cluster, now};
use lictor_gossip::{Members, Pool};
use lictor_io::{atomic_file, clock::next_round, health_timers::EVIDENCE_INTERVAL, task::spawn_blocking};
use lictor_local::Registrations;

/// Returns whether this agent has no contact with a leader that can commit. Writes that are denied or slow do not count.
pub fn is_cut_off(cluster: &Cluster, registrations: &Registrations) -> bool {
    let Some(client) = cluster.client() else {
        return !cluster.contact().has_leader
            || cluster.raft().is_some_and(|raft| raft.stuck_for().is_some());
    };
    // Without a replica, only a failed write shows that the servers have no leader.
    let has_no_replica = client.replica().state().borrow().is_unusable;
    client.connected_until().is_none_or(|until| until <= Instant::now())
        || has_no_replica && registrations.was_cut_off()
}

/// Reports the instances of this agent during each outage. Never returns.
pub async fn run(
    cluster: Arc<Cluster>,
    registrations: Arc<Registrations>,
    pool: Pool,
    data_dir: Option<PathBuf>,
    lacks_address: bool,
) {
    let (file, node_id) = (data_dir.map(|folder| folder.join("health-report")), cluster.identity().node_id);
    let path = file.clone();
    let bytes = spawn_blocking(move || atomic_file::read(&path?).ok()?).await.ok().flatten();
    let saved = bytes.map(|bytes| Text::from(String::from_utf8_lossy(&bytes)));
    let mut former = saved.as_ref().and_then(|text| HealthReport::parse(node_id, text));
    let (to_save, unsaved) = watch::channel(saved);
    if let Some(report) = former.take_if(|_| registrations.has_booted()) {
        // The programs have stopped since that report, so their checks must pass again.
        former = report.failures();
        to_save.send_replace(former.as_ref().map(|report| report.to_string().into()));
    }
    // An earlier report makes the sender skip its usual delay, so that DNS omits the instances of this host at once.
    if lacks_address {
        former.get_or_insert_with(|| HealthReport::new(node_id, [], false));
    }
    let mut sender = Sender::new(node_id, former);
    sender.may_count_as_down = registrations.has_booted();
    let mut written = WrittenFailures::new(node_id, fastrand::f64(), now());
    let mut demand = Demand::default();
    let mut identity = OwnIdentity::default();
    let report = async {
        let (mut tag, mut seen_changes, mut was_cut_off) = (Tag::default(), None, false);
        loop {
            // Before a datacenter has had its first leader, there is no catalog to correct.
            let has_catalog = cluster.datacenter_id().borrow().is_some();
            let is_cut_off = has_catalog && is_cut_off(&cluster, &registrations);
            // An agent may hear a leader although its own writes do not arrive.
            let cannot_write = is_cut_off || has_catalog && registrations.was_cut_off();
            if identity.has_returned_in_outage(&cluster, &pool, cannot_write).await {
                sender.may_count_as_down = true;
            }
            let changes = Some(registrations.change_count());
            if cannot_write || !sender.is_idle() || changes != seen_changes {
                let draft = {
                    let catalog = stored_catalog(&cluster);
                    let stored = catalog.node(&fold(&cluster.identity().node_name)).map(|node| &**node);
                    let own = registrations.health(stored);
                    written.track(&own, now());
                    let stored_in_outage = stored.filter(|_| cannot_write || !sender.is_idle());
                    let find = |stored| causes::find((&catalog, stored), &own, || registrations.checks());
                    sender.causes = stored_in_outage.map(find).unwrap_or_default();
                    sender.update(&own, stored, cannot_write, now())
                };
                if draft.is_some() && was_cut_off && !is_cut_off {
                    // After a long outage, anti-entropy would retry too late.
                    cluster.servers_changed();
                }
                if draft.is_some() && written.withdraw() {
                    let _pool_has_ended = pool.set_tag(written::TAG.into(), None).await;
                }
                tag.set(&pool, draft).await;
                if tag.text.is_some() || sender.is_idle() {
                    to_save.send_if_modified(|text| std::mem::replace(text, tag.text.clone()) != *text);
                }
            }
            // The list stays as it is during an outage, which must not change the tags of all hosts.
            if !cannot_write && tag.text.is_none() && !written.is_idle() {
                demand.follow(&cluster);
                if written.update(demand.is_wanted, demand.members.len(), now()) {
                    list_written_failures(&written, &cluster, &registrations, &pool).await;
                }
            }
            (seen_changes, was_cut_off) = (changes, is_cut_off);
            next_round(EVIDENCE_INTERVAL).await;
        }
    };
    tokio::join!(report, save(file, unsaved));
}

/// Follows the identity of this agent in gossip. It has a new one after each start, and after it was declared failed.
#[derive(Default)]
struct OwnIdentity {
    /// The generation with which a leader has seen this agent, or for which it has reported already.
    known_generation: Option<u64>,
}

impl OwnIdentity {
    /// Returns whether the catalog may have this host as failed, and no leader can write its return. Only a signed report
    /// can correct that. An agent that is merely slow to reach a server sends none, because all agents restart in an upgrade.
    async fn has_returned_in_outage(&mut self, cluster: &Cluster, pool: &Pool, cannot_write: bool) -> bool {
        let own = cluster.members().borrow().get(&*fold(&cluster.identity().node_name)).cloned();
        let generation = own.map(|member| member.generation);
        if generation == self.known_generation {
            return false;
        }
        let is_outage = cannot_write && *pool.admitted().borrow() && !cluster.has_leader_in_gossip();
        let has_returned = is_outage && pool.requires_proofs().await;
        if has_returned || !cannot_write {
            self.known_generation = generation;
        }
        has_returned
    }
}

/// Whether another member is cut off from the servers, and needs the list of written failures.
#[derive(Default)]
struct Demand {
    members: Members,
    is_wanted: bool,
}

impl Demand {
    fn follow(&mut self, cluster: &Cluster) {
        let members = cluster.members().borrow().clone();
        if !members.ptr_eq(&self.members) {
            let own_name = fold(&cluster.identity().node_name);
            self.is_wanted =
                members.iter().any(|(name, member)| member.announces_cut_off() && **name != *own_name);
            self.members = members;
        }
    }
}

/// Updates the tag for the members that are cut off from the servers.
async fn list_written_failures(
    written: &WrittenFailures,
    cluster: &Cluster,
    registrations: &Registrations,
    pool: &Pool,
) {
    let mut list = written.sent().cloned();
    let catalog = stored_catalog(cluster);
    if let Some((list, stored)) = list.as_mut().zip(catalog.node(&fold(&cluster.identity().node_name))) {
        let own = registrations.health(Some(stored));
        let causes = causes::find((&catalog, stored), &own, || registrations.checks());
        let failing = Vec::from_iter(causes.iter().filter(|(id, _)| list.health(id).is_some()));
        let space = written::LISTED_MAX.saturating_sub(list.entries());
        failing.into_iter().take(space).for_each(|(id, cause)| list.add_cause(id, *cause));
    }
    if let Ok(Err(error)) = pool.set_tag(written::TAG.into(), list.map(|list| list.to_string().into())).await
    {
        tracing::warn!(%error, "cannot list the failed instances of this agent for a member that is cut off");
    }
}

/// The tag of this agent.
#[derive(Default)]
struct Tag {
    text: Option<Text>,
    /// Whether the report lacks instances that differ from the catalog.
    is_incomplete: bool,
}

impl Tag {
    /// Sets the longest report for which the other tags leave space, or removes the tag. The pool ignores an unchanged tag.
    async fn set(&mut self, pool: &Pool, draft: Option<Draft>) {
        let Some(draft) = draft else {
            if std::mem::take(self).text.is_some() {
                let _pool_has_ended = pool.set_tag(TAG.into(), None).await;
                tracing::info!("this agent no longer reports the health of its instances by gossip");
            }
            return;
        };
        for listed_max in successors(Some(LISTED_MAX), |max| Some(max / 2).filter(|half| *half > 0)) {
            let (report, missing) = draft.report(listed_max);
            let text = Text::from(report.to_string());
            if pool.set_tag(TAG.into(), Some(text.clone())).await != Ok(Ok(())) {
                continue;
            }
            if self.text.replace(text).is_none() {
                tracing::info!(
                    "no leader responds: this agent reports the health of its instances by gossip"
                );
            }
            if !std::mem::replace(&mut self.is_incomplete, missing > 0) && missing > 0 {
                tracing::warn!(
                    listed_max,
                    missing,
                    "too many instances have changed to report all by gossip: other agents keep the old health of the rest until there is a leader"
                );
            }
            return;
        }
    }
}

/// Returns the catalog as the servers last had it.
fn stored_catalog(cluster: &Cluster) -> Arc<Catalog> {
    match cluster.replica() {
        Some(replica) => Arc::new(replica.received()),
        None => cluster.raft().map(|raft| raft.catalog()).unwrap_or_default(),
    }
}

/// Writes each report to a file, and removes the file after the last one. A slow disk does not delay the reports.
async fn save(file: Option<PathBuf>, mut reports: watch::Receiver<Option<Text>>) {
    let (Some(file), mut has_failed) = (file, false) else { return };
    while reports.changed().await.is_ok() {
        let (path, text) = (file.clone(), reports.borrow_and_update().clone());
        let write = move || match text {
            Some(text) => atomic_file::write(&path, text.as_bytes()),
            None => atomic_file::remove(&path),
        };
        let error = spawn_blocking(write).await.ok().and_then(Result::err);
        if let (false, Some(error)) = (std::mem::replace(&mut has_failed, error.is_some()), error) {
            tracing::warn!(
                error,
                "failed to save the health that this agent reports: a restart would forget it"
            );
        }
    }
}
