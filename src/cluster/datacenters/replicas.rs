//! Replicas of other datacenters, from which queries are answered, even while a datacenter cannot be reached. The
//! first query for a datacenter starts its replica. A client agent receives it from its own servers.
//!
//! The folder `datacenters` has the replicas (`NAME.snapshot`), and the names of all known datacenters (`names.json`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{datacenter::Datacenter, known::Datacenters};
use crate::{
    problems::Code,
    replica::{Action, Observed, Replica, ReplicaSettings, Selection},
    tokens::dns::DnsToken,
};
use lictor_catalog::Text;
use lictor_io::{
    atomic_file,
    supervisor::{Job, Supervisor},
    task::{spawn, spawn_blocking},
};
use lictor_rpc as rpc;

/// Starts and drops replicas of other datacenters.
pub struct DatacenterReplicas {
    datacenters: Arc<Datacenters>,
    /// Replica of the own datacenter on a client agent. It also receives the names of the other datacenters.
    own: Option<Replica>,
    /// Client for requests to the other servers of the own datacenter.
    rpc: rpc::Client,
    /// Token with which the replicas are received.
    token: DnsToken,
    /// For each datacenter, the number of queries and the time when the other servers were asked to follow it, too.
    announced: BTreeMap<Text, (u64, Instant)>,
    selection: Selection,
    /// Maximum size of all replicas together.
    bytes_max: u64,
    /// Folder in which replicas are stored. `None` without a data directory.
    folder: Option<PathBuf>,
    running: BTreeMap<Text, Running>,
    /// The names in `names.json`.
    stored_names: BTreeSet<Text>,
    /// Time since which the server of a client agent does not report all known datacenters.
    missing_since: Option<Instant>,
    supervisor: Supervisor,
}

/// A replica that receives changes.
struct Running {
    datacenter: Arc<Datacenter>,
    replica: Replica,
    task: JoinHandle<()>,
    stop: CancellationToken,
}

/// Interval at which the usage and the size of all replicas are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which this server asks the others to keep replicas of the datacenters in use. It is shorter than the
/// time after which they drop an unused replica. A server that has just joined gets its replicas within this interval.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(300);
/// Time after which a client agent removes a datacenter that its server does not report. A server that has just joined
/// may not know all of them yet.
const MISSING_MAX: Duration = Duration::from_secs(600);
const NAMES: &str = "names.json";

impl DatacenterReplicas {
    /// Adds the datacenters that were known before the start. `folder` is the data directory, if there is one.
    /// `own` is the replica of the own datacenter on a client agent.
    pub fn new(
        datacenters: Arc<Datacenters>,
        own: Option<Replica>,
        rpc: rpc::Client,
        token: DnsToken,
        bytes_max: u64,
        folder: Option<PathBuf>,
    ) -> Self {
        let mut replicas = DatacenterReplicas {
            datacenters,
            own,
            rpc,
            token,
            announced: BTreeMap::new(),
            selection: Selection::new(bytes_max),
            bytes_max,
            folder: folder.map(|folder| folder.join("datacenters")),
            running: BTreeMap::new(),
            stored_names: BTreeSet::new(),
            missing_since: None,
            supervisor: Supervisor::default(),
        };
        let Some(folder) = replicas.folder.clone() else { return replicas };
        replicas.stored_names = read_names(&folder);
        replicas.datacenters.restore(replicas.stored_names.iter().cloned());
        replicas
    }

    /// Loads the stored replicas, starts and drops replicas until `stop`, and then stores them.
    pub async fn run(mut self, supervisor: Supervisor, stop: CancellationToken) {
        let stores = supervisor.job(Code::DatacenterNamesNotSaved);
        self.supervisor = supervisor;
        for datacenter in self.datacenters.by_distance() {
            if self.path(datacenter.name()).is_some_and(|path| path.exists()) {
                self.start(datacenter).await;
            }
        }
        self.datacenters.set_loaded();
        let mut changes = self.datacenters.changes();
        let mut names = self.own.as_ref().map(Replica::datacenters);
        while !stop.is_cancelled() {
            changes.mark_unchanged();
            self.store_names(&stores).await;
            self.update().await;
            let wait = if self.datacenters.by_distance().is_empty() { Duration::MAX } else { CHECK_INTERVAL };
            let new_names = async {
                match &mut names {
                    // `self.own` owns the sender, so this cannot fail.
                    Some(names) => drop(names.changed().await),
                    None => std::future::pending().await,
                }
            };
            let event = async {
                tokio::select! {
                    () = new_names => {}
                    () = self.datacenters.forwarded() => {}
                    // `self.datacenters` owns the sender, so this cannot fail.
                    changed = changes.changed() => drop(changed),
                }
            };
            stop.run_until_cancelled(timeout(wait, event)).await;
            let received = names.as_mut().and_then(|names| names.borrow_and_update().clone());
            if let Some(names) = received {
                self.use_names(names.into_iter().collect(), Instant::now());
            }
        }
        for (_, running) in std::mem::take(&mut self.running) {
            running.stop().await;
        }
    }

    /// Adds and removes datacenters on a client agent according to the names that its server has sent.
    fn use_names(&mut self, mut names: BTreeSet<Text>, now: Instant) {
        let known: BTreeSet<Text> = self.datacenters.names().load().iter().cloned().collect();
        if known.is_subset(&names) {
            self.missing_since = None;
        } else if now - *self.missing_since.get_or_insert(now) < MISSING_MAX {
            names.extend(known.iter().cloned());
        }
        if names != known {
            self.datacenters.set_names(&names.into_iter().collect::<Vec<_>>());
        }
    }

    async fn update(&mut self) {
        let known = self.datacenters.by_distance();
        // Client agents that follow a datacenter through this server need the replica, too.
        known.iter().filter(|it| it.followers() > 0).for_each(|it| it.queries().add(1));
        let observed: Vec<Observed> = known
            .iter()
            .map(|datacenter| Observed {
                name: datacenter.name().clone(),
                queries: datacenter.queries().get() + datacenter.requests().get(),
                bytes: datacenter.replica().map(|replica| replica.state().borrow().bytes),
            })
            .collect();
        let is_known = |running: &Running| known.iter().any(|it| Arc::ptr_eq(it, &running.datacenter));
        let removed = self.running.iter().filter(|(_, running)| !is_known(running));
        let mut actions: Vec<Action> = removed.map(|(name, _)| Action::Drop(name.clone())).collect();
        actions.extend(self.selection.judge(&observed, Instant::now()));
        for action in actions {
            match action {
                Action::Start(name) => {
                    if let Some(datacenter) = known.iter().find(|datacenter| *datacenter.name() == name) {
                        tracing::info!(datacenter = &*name, "following the catalog of another datacenter");
                        self.start(datacenter.clone()).await;
                    }
                }
                Action::Drop(name) => self.remove(&name).await,
            }
        }
        if self.own.is_none() {
            known.iter().for_each(|datacenter| self.announce(datacenter));
            known.iter().for_each(|datacenter| datacenter.report_contact());
        }
    }

    /// Asks the other servers of the own datacenter to have a replica, too, if this server has one that is used. Client
    /// agents may then use any server while the other datacenter cannot be reached.
    fn announce(&mut self, datacenter: &Datacenter) {
        let (name, queries, now) = (datacenter.name(), datacenter.queries().get(), Instant::now());
        let is_known = |(former, at): &(u64, Instant)| *former == queries || now - *at < ANNOUNCE_INTERVAL;
        if queries == 0 || datacenter.replica().is_none() || self.announced.get(name).is_some_and(is_known) {
            return;
        }
        self.announced.insert(name.clone(), (queries, now));
        self.rpc.prepare_replicas(name);
    }

    async fn start(&mut self, datacenter: Arc<Datacenter>) {
        let name = datacenter.name().clone();
        let settings = ReplicaSettings {
            datacenter: name.clone(),
            bytes_max: self.bytes_max,
            file: self.path(&name),
            has_followers: self.own.is_none(),
        };
        let replica = Replica::open(settings, datacenter.rpc().clone(), self.token.clone(), None).await;
        let stop = CancellationToken::new();
        let task = spawn(replica.clone().run(self.supervisor.clone(), stop.clone()));
        self.datacenters.set_replica(&datacenter, Some(replica.clone()));
        self.running.insert(name, Running { datacenter, replica, task, stop });
    }

    /// Drops a replica and its file. Queries are then forwarded.
    async fn remove(&mut self, name: &Text) {
        let Some(running) = self.running.remove(name) else { return };
        tracing::info!(datacenter = &**name, "dropping the replica of another datacenter");
        self.datacenters.set_replica(&running.datacenter, None);
        running.replica.published().store(None);
        running.stop().await;
        if let Some(Err(error)) = self.path(name).map(|path| atomic_file::remove(&path)) {
            tracing::warn!(error, "cannot delete the replica of another datacenter");
        }
    }

    /// Stores the names of the known datacenters if they have changed.
    async fn store_names(&mut self, job: &Job) {
        let known = self.datacenters.by_distance().into_iter();
        let names: BTreeSet<Text> = known.map(|datacenter| datacenter.name().clone()).collect();
        let Some(folder) = self.folder.clone().filter(|_| names != self.stored_names) else {
            return job.succeeded();
        };
        let text = serde_json::to_vec(&names).unwrap_or_default();
        let write = move || atomic_file::write(&folder.join(NAMES), &text);
        let written = spawn_blocking(write).await.unwrap_or_else(|error| Err(error.to_string()));
        job.report(&written);
        match written {
            Ok(()) => self.stored_names = names,
            Err(error) => tracing::warn!(error, "cannot store the names of the other datacenters"),
        }
    }

    /// Returns the file of a replica. `None` if the name cannot be part of a path.
    fn path(&self, name: &str) -> Option<PathBuf> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let folder = self.folder.as_ref().filter(|_| !name.is_empty() && name.bytes().all(is_valid))?;
        Some(folder.join(format!("{name}.snapshot")))
    }
}

impl Running {
    /// Stores the replica, and stops receiving changes.
    async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the task that follows another datacenter has failed");
        }
    }
}

fn read_names(folder: &Path) -> BTreeSet<Text> {
    match fs::read(folder.join(NAMES)) {
        Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the stored names of the other datacenters");
            BTreeSet::new()
        }),
        Err(_) => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn datacenter_that_a_server_does_not_report_is_removed_later() {
        let rpc = rpc::Client::new(rpc::Settings::default(), CancellationToken::new());
        let datacenters = Arc::new(Datacenters::of_client_agent(rpc.clone(), CancellationToken::new()));
        let mut replicas =
            DatacenterReplicas::new(datacenters.clone(), None, rpc, DnsToken::default(), 0, None);
        let start = Instant::now();
        for (secs, sent, expected) in [
            (0, "east south", "east south"),
            (1, "", "east south"),
            (2, "west", "east south west"),
            (400, "east south west", "east south west"),
            (700, "west", "east south west"),
            (1400, "west", "west"),
        ] {
            let names = sent.split_whitespace().map(Text::from).collect();
            replicas.use_names(names, start + Duration::from_secs(secs));
            assert_eq!(datacenters.names().load().join(" "), expected, "after {secs} s");
        }
    }
}
