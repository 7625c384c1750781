//! Follows the configured clusters during each leadership of this server, and writes their changes to the catalog.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{
    mirror::{Commands, Mirror, Update},
    notes::Notes,
    objects::Resource,
    settings::{Clusters, Settings, cluster_of},
    watch::Watch,
};
use crate::faults::Faults;
use lictor_catalog::{Command, RowKey, Subscribe, Table, Text, Topic, WakeReason, Watcher};
use lictor_cluster::{Cluster, Term, problems::Code};
use lictor_io::supervisor::{Cause, Job};
use lictor_raft::{Leadership, Raft};

/// Maximum number of changes that wait for the catalog. Further ones delay the watches.
const UPDATES_MAX: usize = 1024;
/// Maximum number of commands that are written at the same time.
const WRITES_MAX: usize = 512;
/// Pause after each round, which collects the changes of a burst.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Pause after a failed write. A change ends its second half.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Time after which the leader again removes instances of Consul's catalog sync that have returned.
const LEFTOVERS_PAUSE: Duration = Duration::from_secs(60);

/// Follows the clusters while this server leads. Never returns.
pub fn follow(
    mut settings: watch::Receiver<Clusters>,
    cluster: Arc<Cluster>,
    notes: Notes,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(raft) = cluster.raft() else { return pending().await };
        let mut leadership = raft.leadership();
        let own_term =
            |now: &Leadership| if let Leadership::Leads { term } = now { Some(*term) } else { None };
        loop {
            let (number, clusters) =
                (own_term(&leadership.borrow_and_update()), settings.borrow_and_update().clone());
            let lead = async {
                if let Some(number) = number {
                    let term = Term::new(raft.clone(), number, cluster.supervisor().clone());
                    let leader = Leader {
                        raft,
                        term,
                        clusters,
                        notes: &notes,
                        datacenter: cluster.identity().datacenter.clone(),
                    };
                    leader.run().await;
                }
                pending::<()>().await
            };
            let has_ended = async { leadership.wait_for(|now| own_term(now) != number).await.is_ok() };
            let continues = tokio::select! {
                () = lead => false,
                continues = has_ended => continues,
                changed = settings.changed() => changed.is_ok(),
            };
            notes.clear();
            if !continues {
                return pending().await;
            }
        }
    })
}

struct Leader<'a> {
    raft: &'a Raft,
    term: Term,
    clusters: Clusters,
    notes: &'a Notes,
    datacenter: Text,
}

impl Leader<'_> {
    fn run(&self) -> BoxFuture<'_, ()> {
        let copies = self.clusters.iter().map(|settings| self.copy(settings).boxed());
        join_all(copies.chain([self.report_abandoned().boxed()])).map(drop).boxed()
    }

    /// Copies one cluster. Never returns.
    async fn copy(&self, settings: &Settings) {
        let ((updates, queue), needs_nodes) = (mpsc::channel(UPDATES_MAX), Notify::new());
        let watch = |resource| {
            Watch {
                settings,
                resource,
                updates: &updates,
                job: self.term.job(Code::KubernetesUnreachable),
                failures: 0,
            }
            .run()
            .boxed()
        };
        // Only clusters with node ports need the right to read nodes.
        let nodes = async {
            needs_nodes.notified().await;
            watch(Resource::Nodes).await
        };
        tokio::join!(
            watch(Resource::Services),
            watch(Resource::Slices),
            nodes,
            self.write(settings, queue, &needs_nodes)
        );
    }

    async fn write(
        &self,
        settings: &Settings,
        mut queue: mpsc::Receiver<(Resource, Update)>,
        needs_nodes: &Notify,
    ) {
        let mut mirror = Mirror::new(settings.clone(), self.clusters.clone(), self.datacenter.clone());
        let job = self.term.job(Code::KubernetesWritesFail);
        let mut faults = Faults::new(self.term.job(Code::KubernetesServiceInvalid));
        let node = settings.node_name();
        let topics = vec![
            Topic::Services,
            Topic::Node(node.clone()),
            Topic::NodeChecks(node),
            Topic::Table(Table::KubernetesNames),
        ];
        let mut changes = Watcher::new(&self.term, topics);
        let (mut index, mut retries) = (self.term.catalog().index(), false);
        let mut leftovers_due = Instant::now();
        loop {
            let mut updates = Vec::new();
            let reason = tokio::select! {
                _ = queue.recv_many(&mut updates, UPDATES_MAX) => changes.changed().now_or_never(),
                reason = changes.changed() => Some(reason),
                () = sleep(RETRY_PAUSE / 2), if retries => None,
                () = sleep_until(leftovers_due), if mirror.has_removed_leftovers() => {
                    mirror.mark_all();
                    None
                }
            };
            updates.into_iter().for_each(|(resource, update)| mirror.update(resource, update));
            if !mirror.has_removed_leftovers() {
                leftovers_due = Instant::now() + LEFTOVERS_PAUSE;
            }
            let commands = {
                let catalog = self.term.catalog();
                let rows =
                    self.raft.recent_changes().lock().since(std::mem::replace(&mut index, catalog.index()));
                match rows.filter(|_| reason != Some(WakeReason::Replacement)) {
                    Some(rows) => {
                        rows.into_iter().filter_map(service_name).for_each(|name| mirror.mark(name))
                    }
                    None => mirror.mark_all(),
                }
                mirror.commands(&catalog)
            };
            if mirror.needs_nodes {
                needs_nodes.notify_one();
            }
            faults.set(&mut mirror.faults());
            self.notes.set(&settings.name, mirror.notes().collect());
            let is_written = self.propose_all(commands, &job, settings).await;
            retries = !is_written;
            if !is_written {
                mirror.mark_all();
            }
            sleep(if is_written { ROUND_PAUSE } else { RETRY_PAUSE / 2 }).await;
        }
    }

    /// Returns whether all commands were applied. If one fails, the others are still tried: a full disk rejects new
    /// instances, but not failures and removals.
    async fn propose_all(&self, commands: Result<Commands, String>, job: &Job, settings: &Settings) -> bool {
        let result = match commands {
            Ok(Commands { writes, removals }) => self.propose(writes).await.and(self.propose(removals).await),
            Err(error) => Err(error),
        };
        job.set(
            result.as_ref().err().map(|error| (String::new(), settings.cause(error))).into_iter().collect(),
        );
        result.is_ok()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<(), String> {
        let mut result = Ok(());
        for part in commands.chunks(WRITES_MAX) {
            for reply in join_all(part.iter().map(|command| self.term.propose(command.clone()))).await {
                let reply = reply.map_err(|error| error.to_string());
                result = result.and(reply.and_then(|it| it.map(drop).map_err(|error| error.to_string())));
            }
        }
        result
    }

    /// Reports the clusters that the catalog has, but not the configuration. They are not removed, because only this
    /// server may lack their block. Never returns.
    async fn report_abandoned(&self) {
        let job = self.term.job(Code::KubernetesAbandoned);
        loop {
            let replaced = self.term.subscribe(vec![Topic::Everything]);
            let is_abandoned = |name: &str| self.clusters.iter().all(|settings| settings.name != name);
            let find = || {
                let catalog = self.term.catalog();
                let nodes = catalog.nodes().map(|entry| entry.node());
                Vec::from_iter(
                    nodes
                        .filter(|node| cluster_of(node).is_some_and(is_abandoned))
                        .map(|node| node.name.clone()),
                )
            };
            let nodes = find();
            let changed = self.term.subscribe(nodes.iter().cloned().map(Topic::Node).collect());
            let catalog = self.term.catalog();
            let remaining = nodes.iter().filter(|name| catalog.node(name).is_some());
            job.set(
                remaining
                    .map(|name| {
                        (
                            name.to_string(),
                            Cause { node: name.to_string(), ..Cause::new("it has no block for it") },
                        )
                    })
                    .collect(),
            );
            drop(catalog);
            tokio::select! {
                _ = replaced => {}
                _ = changed => {}
            }
        }
    }
}

fn service_name(row: RowKey) -> Option<Text> {
    if let RowKey::Service(name) = row { Some(name) } else { None }
}
