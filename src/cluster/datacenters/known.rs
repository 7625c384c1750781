//! The other datacenters and their servers. A client agent reaches them through its own servers. A datacenter that does
//! not respond never delays requests for another one: each has its own connections, and a limit for the requests in
//! progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use futures_util::{StreamExt, stream};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{
    datacenter::{Datacenter, RemoteServer},
    outages::{Outage, Outages, ProbeError},
};
use crate::replica::Replica;
use lictor_catalog::Text;
use lictor_io::{mutex::lock, supervisor, telemetry::Metric};
use lictor_rpc as rpc;
use lictor_rpc::{Failure, ReplicaParts, ReplicaRequest, ServerIdentity};

/// The other datacenters that this agent knows.
pub struct Datacenters {
    connections: Connections,
    known: ArcSwap<BTreeMap<Text, Arc<Datacenter>>>,
    /// Names of all known datacenters in alphabetical order. Replaced only if they change.
    names: Arc<ArcSwap<Vec<Text>>>,
    /// The datacenters with invited servers. A server holds this lock while it changes `known`.
    invited: Mutex<BTreeSet<Text>>,
    pub(super) outages: Mutex<Outages>,
    /// Whether further datacenters may exist, because this server has reached none of them yet.
    is_joining: AtomicBool,
    /// The time at which the stored replicas were loaded.
    loaded_at: OnceLock<Instant>,
    changes: watch::Sender<()>,
    /// Notified when a query was forwarded to a datacenter that has no replica here.
    forwarded: Arc<Notify>,
    stop: CancellationToken,
}

/// How an agent reaches the other datacenters.
enum Connections {
    /// A server connects to the servers there, with these settings.
    Direct(rpc::Settings),
    /// A client agent sends all requests to the servers of its own datacenter.
    OwnServers(rpc::Client),
}

/// Why a request cannot be sent to another datacenter. `Display` returns Consul's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatacenterError {
    #[error("No path to datacenter")]
    Unknown,
    #[error("Remote DC has no server currently reachable")]
    Unreachable,
}

impl DatacenterError {
    /// Returns Consul's text, followed by the name of the datacenter.
    pub fn naming(self, datacenter: &str) -> String {
        format!("{self} (datacenter {datacenter})")
    }
}

/// Value of `rpc::Settings::check_wait` for requests to other datacenters, whose round trips are longer.
pub(crate) const CHECK_WAIT: Duration = Duration::from_secs(2);
/// Longest time that a client agent waits until this server has a replica.
const REPLICA_WAIT: Duration = Duration::from_secs(10);
/// Time after a start in which a query waits until gossip has found the servers of another datacenter again.
const REJOIN_WAIT: Duration = Duration::from_secs(2);

impl Datacenters {
    pub fn new(settings: rpc::Settings, stop: CancellationToken) -> Datacenters {
        Datacenters::with(Connections::Direct(rpc::Settings { check_wait: CHECK_WAIT, ..settings }), stop)
    }

    /// Creates the list for a client agent. `rpc` is its client for requests to its own servers.
    pub(crate) fn of_client_agent(rpc: rpc::Client, stop: CancellationToken) -> Datacenters {
        Datacenters::with(Connections::OwnServers(rpc), stop)
    }

    fn with(connections: Connections, stop: CancellationToken) -> Datacenters {
        Datacenters {
            connections,
            known: ArcSwap::default(),
            names: Arc::default(),
            invited: Mutex::default(),
            outages: Mutex::default(),
            is_joining: AtomicBool::new(false),
            loaded_at: OnceLock::new(),
            changes: watch::Sender::new(()),
            forwarded: Arc::default(),
            stop,
        }
    }

    /// Sets whether this server has addresses of other datacenters and did not reach any of them yet. Further
    /// datacenters may exist until [`Datacenters::update`] is called with a server.
    pub fn set_joining(&self, is_joining: bool) {
        self.is_joining.store(is_joining, Ordering::Release);
        self.changes.send_replace(());
    }

    /// Returns whether further datacenters may exist.
    pub fn is_joining(&self) -> bool {
        self.is_joining.load(Ordering::Acquire)
    }

    pub(super) fn set_loaded(&self) {
        self.loaded_at.get_or_init(Instant::now);
    }

    /// Returns whether each datacenter with a stored replica has it again.
    pub fn is_loaded(&self) -> bool {
        self.loaded_at.get().is_some()
    }

    /// Waits while a datacenter has no servers only because this server has just started.
    pub async fn wait_for_rejoin(&self, name: &str) {
        let Ok(datacenter) = self.find(name) else { return };
        let deadline = self.loaded_at.get().copied().unwrap_or_else(Instant::now) + REJOIN_WAIT;
        drop(timeout_at(deadline, self.changes().wait_for(|()| datacenter.has_servers())).await);
    }

    /// Returns a receiver that is notified when the datacenters or their replicas change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Notes that this client agent has forwarded a query. If that was for another datacenter, its replica starts at once.
    pub fn query_forwarded(&self) {
        let needs_replica = |other: &Arc<Datacenter>| other.queries().get() > 0 && other.replica().is_none();
        if self.known.load().values().any(needs_replica) {
            self.forwarded.notify_one();
        }
    }

    /// Returns once a query was forwarded to a datacenter of which there is no replica.
    pub(super) async fn forwarded(&self) {
        self.forwarded.notified().await;
    }

    /// Adds datacenters that were known before the start. They are removed if gossip does not report them for
    /// three days.
    pub(super) fn restore(&self, names: impl IntoIterator<Item = Text>) {
        let mut known = BTreeMap::clone(&self.known.load());
        for name in names {
            let datacenter = known.entry(name.clone()).or_insert_with(|| self.create(name));
            datacenter.set_restored(true);
        }
        self.replace(known);
    }

    /// Sets the other datacenters that have invited servers. They stay known even if gossip forgets them.
    pub fn set_invited(&self, names: BTreeSet<Text>) {
        let mut invited = lock(&self.invited);
        if *invited == names {
            return;
        }
        let mut known = BTreeMap::clone(&self.known.load());
        for name in &names {
            let datacenter = known.entry(name.clone()).or_insert_with(|| self.create(name.clone()));
            datacenter.set_restored(false);
        }
        known.retain(|name, other| names.contains(name) || other.has_servers() || other.is_restored());
        *invited = names;
        self.replace(known);
    }

    /// Returns the invited datacenters of which gossip knows no server.
    pub(super) fn invited_without_servers(&self) -> Vec<Text> {
        let lacks_servers = |name: &&Text| self.find(name).is_ok_and(|datacenter| !datacenter.has_servers());
        lock(&self.invited).iter().filter(lacks_servers).cloned().collect()
    }

    pub(super) fn outage(&self, name: &str) -> Option<Outage> {
        lock(&self.outages).get(name, Instant::now())
    }

    /// Records whether a datacenter has responded to its last probe. One that needs no probe counts as responding.
    pub(super) fn set_responding(&self, datacenter: &Datacenter, responds: bool) {
        if datacenter.set_responding(responds) {
            self.changes.send_replace(());
        }
    }

    /// Replaces the datacenters on a client agent by those that its servers know.
    pub(super) fn set_names(&self, names: &[Text]) {
        let before = self.known.load();
        let datacenter = |name: &Text| before.get(name).cloned().unwrap_or_else(|| self.create(name.clone()));
        self.replace(names.iter().map(|name| (name.clone(), datacenter(name))).collect());
    }

    fn replace(&self, known: BTreeMap<Text, Arc<Datacenter>>) {
        if !self.names.load().iter().eq(known.keys()) {
            self.names.store(Arc::new(known.keys().cloned().collect()));
        }
        self.known.store(Arc::new(known));
        self.changes.send_replace(());
    }

    /// Returns the names of all known datacenters.
    pub(crate) fn names(&self) -> &Arc<ArcSwap<Vec<Text>>> {
        &self.names
    }

    /// Sends the replica of another datacenter, and then its changes, to a client agent. The first request starts the
    /// replica.
    ///
    /// # Errors
    /// If there is no such datacenter.
    pub(crate) fn feed_replica(self: &Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let datacenter = self.find(&request.datacenter).map_err(|error| Failure::Other(error.to_string()))?;
        let datacenters = self.clone();
        datacenter.requests().add(1);
        self.forwarded.notify_one();
        if request.is_preparation {
            return Ok(Box::pin(tokio_stream::empty()));
        }
        let parts = async move {
            let mut changes = datacenters.changes();
            let ready = async {
                loop {
                    changes.mark_unchanged();
                    if let Some(replica) = datacenter.replica() {
                        // `replica` owns the sender, so this cannot fail.
                        drop(replica.state().wait_for(|state| !state.is_unusable).await);
                        return datacenter.feed(replica);
                    }
                    // `datacenters` owns the sender, so this cannot fail.
                    drop(changes.changed().await);
                }
            };
            let feed = timeout(REPLICA_WAIT, ready).await.ok();
            let parts = feed.and_then(|feed| feed.serve(&request).ok());
            parts.unwrap_or_else(|| Box::pin(tokio_stream::empty()))
        };
        Ok(Box::pin(stream::once(parts).flatten()))
    }

    /// Sets or removes the replica of a datacenter.
    pub(super) fn set_replica(&self, datacenter: &Datacenter, replica: Option<Replica>) {
        datacenter.set_replica(replica);
        self.changes.send_replace(());
    }

    fn create(&self, name: Text) -> Arc<Datacenter> {
        let rpc = match &self.connections {
            Connections::Direct(settings) => {
                let tls = settings.tls.as_ref().map(|tls| tls.of_datacenter(&name));
                rpc::Client::new(rpc::Settings { tls, ..settings.clone() }, self.stop.clone())
            }
            Connections::OwnServers(rpc) => rpc.clone(),
        };
        Arc::new(Datacenter::new(name, rpc, self.names.clone(), self.forwarded.clone()))
    }

    /// Replaces the servers of all other datacenters. Connections to servers that remain stay open.
    /// `ids` has the ID that gossip shows for each datacenter. A server with another ID is not used, because it may have the
    /// address of a former server before gossip has noticed the change.
    pub fn update(&self, servers: &[RemoteServer], ids: &BTreeMap<Text, ServerIdentity>) {
        let mut by_datacenter = BTreeMap::<&Text, Vec<&RemoteServer>>::new();
        for server in servers {
            by_datacenter.entry(&server.datacenter).or_default().push(server);
        }
        let invited = lock(&self.invited);
        let before = self.known.load();
        let mut known = BTreeMap::clone(&before);
        known.retain(|name, datacenter| invited.contains(name) || datacenter.is_restored());
        for (name, datacenter) in &known {
            if datacenter.has_servers() && !by_datacenter.contains_key(name) {
                datacenter.update(&[]);
            }
        }
        for (name, servers) in by_datacenter {
            let datacenter = before.get(name).cloned().unwrap_or_else(|| self.create(name.clone()));
            if let Some(identity) = ids.get(name) {
                datacenter.rpc().set_identity(identity.clone());
                datacenter.rpc().expect_datacenter(Some(identity.datacenter_id));
            }
            datacenter.update(&servers);
            known.insert(name.clone(), datacenter);
        }
        if !servers.is_empty() {
            self.is_joining.store(false, Ordering::Release);
        }
        self.replace(known);
    }

    /// Returns a datacenter by its name, which is case-sensitive.
    ///
    /// # Errors
    /// If there is no such datacenter, or if neither gossip nor a probe reaches one of its servers.
    pub fn get(&self, name: &str) -> Result<Arc<Datacenter>, DatacenterError> {
        let datacenter = self.find(name)?;
        match datacenter.is_reachable() {
            true => Ok(datacenter),
            false => {
                datacenter.report_failure(ProbeError::Failed);
                Err(DatacenterError::Unreachable)
            }
        }
    }

    /// Returns a datacenter by its name, even if it cannot be reached.
    pub(crate) fn find(&self, name: &str) -> Result<Arc<Datacenter>, DatacenterError> {
        self.known.load().get(name).cloned().ok_or(DatacenterError::Unknown)
    }

    /// Returns the failures of the datacenters that this server cannot reach.
    pub(crate) fn failures(&self) -> Vec<supervisor::Failure> {
        if matches!(self.connections, Connections::OwnServers(_)) {
            return Vec::new();
        }
        let known = self.known.load();
        known.iter().filter_map(|(name, datacenter)| datacenter.failure(self.outage(name))).collect()
    }

    /// Returns all known datacenters, the nearest first, including those without a server that is alive.
    pub fn by_distance(&self) -> Vec<Arc<Datacenter>> {
        let mut all: Vec<_> = self.known.load().values().cloned().collect();
        all.sort_by_key(|datacenter| datacenter.round_trip().unwrap_or(Duration::MAX));
        all
    }

    /// Returns the state of the replicas, and on a server that of the connections.
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let mut metrics = Vec::new();
        for datacenter in self.by_distance() {
            let connection = matches!(self.connections, Connections::Direct(_)).then(|| datacenter.metrics());
            let all = connection.into_iter().chain(datacenter.replica().map(|replica| replica.metrics()));
            metrics.extend(all.flatten().map(|metric| metric.with("datacenter", &**datacenter.name())));
        }
        metrics
    }

    /// Returns the names of all known datacenters, the nearest first.
    pub fn names_by_distance(&self) -> Vec<Text> {
        self.by_distance().iter().map(|datacenter| datacenter.name().clone()).collect()
    }
}
