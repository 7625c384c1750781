//! Keeps a replica of a datacenter's catalog: that of its own datacenter on a client agent, or that of another one on a
//! server. Nothing that a server sends can stop the agent: if the replica cannot be updated, the old one stays, and DNS
//! queries are forwarded to a server.

mod follow;
mod publish;
mod receive;
mod reception;
mod retry;
mod save;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    file::{self, Label, Stored},
    retention::Retention,
};
use crate::{
    client::node_cache::NodeCache,
    problems::Code,
    staleness::{Facts, ReplicaFacts, Staleness, judge},
    tokens::dns::{DnsToken, MissingRights},
};
use lictor_catalog::{
    Catalog, CoordinatesVersion, Digester, Journal, Key, ReadScope, RowKey, Secret, Subscribe, Subscription,
    Text, Topic,
};
use lictor_io::{
    health_timers::{REPLICA_LAG_MAX, REPLICA_REPORT_INTERVAL},
    mutex::lock,
    supervisor::Supervisor,
    task::spawn_blocking,
    telemetry::Metric,
};
use lictor_raft::{
    encoded::replica_row_bytes,
    publish::{Published, Publisher, Waiters},
};
use lictor_rpc as rpc;

/// Settings of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Name of the datacenter.
    pub datacenter: Text,
    /// Maximum size of the replica in memory. The agent holds no larger one, and forwards queries instead.
    pub bytes_max: u64,
    /// File in which the replica is stored. `None` without a data directory.
    pub file: Option<PathBuf>,
    /// Whether other agents receive changes from this replica. It then records which rows have changed.
    pub has_followers: bool,
}

/// A replica of a datacenter's catalog. Clones share it.
#[derive(Clone)]
pub struct Replica(Arc<Shared>);

struct Shared {
    settings: Settings,
    rpc: rpc::Client,
    /// Token with which the replica is requested. The replica contains only what this token may read.
    token: DnsToken,
    /// This agent's node with all registrations, also those that no server has received yet. `None` if the replica is
    /// of another datacenter.
    node_cache: Option<NodeCache>,
    published: Published,
    waiters: Arc<Waiters>,
    data: Mutex<ReplicaData>,
    /// Separate from `data`, because a digest takes long.
    digester: Mutex<Digester>,
    /// Notified when a former replica is kept.
    retained: Notify,
    state: watch::Sender<ReplicaState>,
    /// Names of the other datacenters, as the server has sent them. `None` if it has sent none.
    datacenters: watch::Sender<Option<Vec<Text>>>,
    /// Why no server sends changes. `None` if the last attempt has reached one, or is the first.
    interruption: Mutex<Option<rpc::CallError>>,
    /// Position of the stored replica. Locked while it is written.
    saved: Arc<Mutex<Option<SavedPosition>>>,
}

/// Datacenter and index of a replica, its generation, and the token with which it was received.
type SavedPosition = ((Uuid, u64), u64, Secret);

struct ReplicaData {
    /// What the servers have sent.
    received: Catalog,
    /// The network coordinates that the last server has sent. They are not stored.
    coordinates: CoordinatesVersion,
    /// Number of times that `received` was replaced, or that its index went back.
    generation: u64,
    retention: Retention,
    /// Token with which this was received.
    token: Secret,
    /// Label of the stored replica, until it is published.
    label: Option<Label>,
    /// See [`rpc::ReplicaEnd::scope`].
    scope: ReadScope,
    missing_rights: MissingRights,
    /// Number of rows that have arrived since the last complete copy, and their size before compression.
    rows: u64,
    bytes: u64,
    publisher: Publisher,
    /// The last changed rows.
    journal: Journal,
    /// Whether the registrations of this agent may be newer than those in `received`.
    has_own_changes: bool,
    /// Index of the original at which it has all registrations of this agent.
    registrations_index: Option<u64>,
    /// Instances of this agent that the published replica lacks.
    left_out: BTreeSet<Key>,
    /// See [`Replica::discard_rows`].
    discards_rows: bool,
}

/// How up to date the replica is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    /// The server that sends changes. `None` while this agent is not connected.
    pub server: Option<SocketAddr>,
    /// The replica has all writes that were confirmed before this time.
    pub confirmed: Option<Instant>,
    /// Whether queries must be forwarded, because there is no replica or it cannot be updated.
    pub is_unusable: bool,
    /// Whether the replica lacks nodes or services, because the token of this agent may not read them.
    pub is_filtered: bool,
    /// Size of the replica in memory.
    pub bytes: u64,
    /// Interval at which the replica is confirmed.
    pub report_interval: Duration,
    /// Set in the replica of another datacenter while its new leader has yet to write that hosts have failed.
    pub lacks_failures_since: Option<Instant>,
    /// Whether that is set, and the replica has not been current since.
    pub awaits_failures: bool,
    /// Why the catalog of the server was stale when it sent the last batch.
    pub reason_of_server: Option<rpc::StaleReason>,
}

impl ReplicaState {
    /// Returns the time since the replica was confirmed to be up to date. Servers confirm this every 3 s.
    pub fn age(&self) -> Option<Duration> {
        self.confirmed.map(|confirmed| confirmed.elapsed())
    }

    /// Returns the age. `None` if the replica cannot be used.
    pub fn usable_age(&self) -> Option<Duration> {
        if self.is_unusable { None } else { self.age() }
    }

    pub fn staleness(&self, now: Instant) -> Staleness {
        judge(&Facts::Replica(ReplicaFacts {
            is_followed: self.server.is_some() && !self.is_unusable,
            is_overdue: self.current_until().is_none_or(|until| until <= now),
            reason_of_server: self.reason_of_server,
            awaits_failures: self.awaits_failures,
        }))
    }

    /// Returns until when the replica counts as current without a further message from its server. `None` if no
    /// server sends changes, or the replica cannot be used.
    pub fn current_until(&self) -> Option<Instant> {
        let is_followed = self.server.is_some() && !self.is_unusable;
        let age_max = self.report_interval + REPLICA_LAG_MAX;
        self.confirmed.filter(|_| is_followed).map(|confirmed| confirmed + age_max)
    }
}

/// Longest wait for a message from a server that has sent no batch yet.
const SERVER_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum number of rows in the journal of a replica that no other agent follows. After more changes within a second,
/// events summarize them.
const OWN_ROWS_MAX: usize = 4096;
/// How much more memory a row needs than its size before compression, measured with `cargo bench --bench cluster -- replica`.
const MEMORY_FACTOR: u64 = 2;

impl Replica {
    /// Reads the stored replica, if there is one. [`Replica::use_stored`] or [`Replica::run`] publishes it.
    pub async fn open(
        settings: Settings,
        rpc: rpc::Client,
        token: DnsToken,
        node_cache: Option<NodeCache>,
    ) -> Replica {
        let file = settings.file.clone().filter(|_| settings.bytes_max > 0);
        let load = move || {
            let stored = file::load(&file?)?;
            Some((encoded_bytes(&stored.catalog), stored))
        };
        let stored = spawn_blocking(load).await.unwrap_or_default();
        let confirmed = stored.as_ref().and_then(|(_, stored)| Instant::now().checked_sub(stored.age));
        let (bytes, received, label) = match stored {
            Some((bytes, Stored { catalog, label, .. })) => (bytes, catalog, Some(label)),
            None => Default::default(),
        };
        let scope = label.as_ref().map_or_else(ReadScope::default, |label| label.scope);
        let (published, waiters) = (Published::default(), Arc::<Waiters>::default());
        let publisher = Publisher::new(published.clone(), waiters.clone());
        let mut journal =
            if settings.has_followers { Journal::default() } else { Journal::new(OWN_ROWS_MAX) };
        journal.restart(received.index());
        let data = ReplicaData {
            rows: received.row_count() as u64,
            received,
            coordinates: CoordinatesVersion::default(),
            generation: 0,
            retention: Retention::default(),
            token: Secret::default(),
            label,
            scope,
            missing_rights: MissingRights::default(),
            bytes,
            publisher,
            journal,
            has_own_changes: false,
            registrations_index: None,
            left_out: BTreeSet::new(),
            discards_rows: false,
        };
        let state = ReplicaState {
            server: None,
            confirmed,
            is_unusable: position(&data.received).is_none(),
            is_filtered: !scope.services.is_nil(),
            bytes: data.memory(),
            report_interval: REPLICA_REPORT_INTERVAL,
            ..ReplicaState::default()
        };
        Replica(Arc::new(Shared {
            settings,
            rpc,
            token,
            node_cache,
            published,
            waiters,
            data: Mutex::new(data),
            digester: Mutex::default(),
            retained: Notify::new(),
            state: watch::Sender::new(state),
            datacenters: watch::Sender::new(None),
            interruption: Mutex::default(),
            saved: Arc::default(),
        }))
    }

    /// Makes the replica of a light host of `benches/fleet` keep only its position in the stream.
    pub fn discard_rows(&self) {
        self.data().discards_rows = true;
    }

    pub fn is_of_light_host(&self) -> bool {
        self.data().discards_rows
    }

    /// Returns the published replica. It is empty until there is one.
    pub fn published(&self) -> &Published {
        &self.0.published
    }

    /// Returns what the servers have sent, without the registrations of this agent that they may lack.
    pub fn received(&self) -> Catalog {
        self.data().received.clone()
    }

    /// Returns the maximum size of this replica in memory. 0 if it is turned off.
    pub fn bytes_max(&self) -> u64 {
        self.0.settings.bytes_max
    }

    pub fn state(&self) -> watch::Receiver<ReplicaState> {
        self.0.state.subscribe()
    }

    /// Returns why no server sends changes, if the last attempt to follow one has failed.
    pub(crate) fn interruption(&self) -> Option<rpc::CallError> {
        let is_followed = self.0.state.borrow().server.is_some();
        lock(&self.0.interruption).clone().filter(|_| !is_followed)
    }

    /// Returns the names of the other datacenters that the server knows. `None` until it has sent them.
    pub fn datacenters(&self) -> watch::Receiver<Option<Vec<Text>>> {
        self.0.datacenters.subscribe()
    }

    /// Returns the rows that have changed after this index. `None` if they are not known any more.
    pub fn changed_rows(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        self.data().journal.since(index)
    }

    /// See [`rpc::ReplicaEnd::scope`].
    pub(super) fn scope(&self) -> ReadScope {
        self.data().scope
    }

    /// Returns a number that changes when the replica is replaced.
    pub(super) fn generation(&self) -> u64 {
        self.data().generation
    }

    /// Returns whether the servers of the replica's datacenter send it. A client agent follows other datacenters
    /// through its own servers instead.
    fn is_direct(&self) -> bool {
        self.0.node_cache.is_some() || self.0.settings.has_followers
    }

    /// Receives changes until `stop`, and stores the replica regularly and at the end.
    pub async fn run(self, supervisor: Supervisor, stop: CancellationToken) {
        let saves = supervisor.job(Code::ReplicaNotSaved);
        if self.0.settings.bytes_max > 0 {
            self.use_stored();
            tokio::select! {
                () = stop.cancelled() => {}
                () = self.follow(&supervisor) => {}
                () = self.save_regularly(&saves) => {}
                () = self.expire_former() => {}
            }
            self.save(&saves).await;
        }
        stop.cancelled().await;
    }

    fn digester(&self) -> MutexGuard<'_, Digester> {
        lock(&self.0.digester)
    }

    fn data(&self) -> MutexGuard<'_, ReplicaData> {
        lock(&self.0.data)
    }
}

impl ReplicaData {
    fn memory(&self) -> u64 {
        memory_of(&self.received, (self.rows, self.bytes))
    }
}

/// Returns the estimated size of a catalog in memory, if its rows are as large as those that have arrived.
fn memory_of(catalog: &Catalog, (rows, bytes): (u64, u64)) -> u64 {
    bytes * MEMORY_FACTOR * catalog.row_count() as u64 / rows.max(1)
}

impl Replica {
    pub fn metrics(&self) -> Vec<Metric> {
        let state = *self.0.state.borrow();
        let age = "Seconds since the replica of the catalog was confirmed to be up to date.";
        let age = state.age().map(|past| Metric::gauge("lictor.replica.age", age, past.as_secs_f64()));
        let bytes = "Size of the replica of the catalog in memory.";
        age.into_iter().chain([Metric::gauge("lictor.replica.bytes", bytes, state.bytes as f64)]).collect()
    }
}

impl Subscribe for Replica {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.published.load_full().unwrap_or_default()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        let wait = self.0.waiters.register(topics);
        Box::pin(async move { wait.changed().await })
    }
}

/// Returns the size of all rows before compression.
fn encoded_bytes(copy: &Catalog) -> u64 {
    copy.row_keys().filter_map(|key| copy.replica_row(&key)).map(|row| replica_row_bytes(&row) as u64).sum()
}

/// Returns the datacenter and the index of a replica. `None` if there is none.
fn position(catalog: &Catalog) -> Option<(Uuid, u64)> {
    Some((catalog.datacenter_id()?, catalog.index()))
}
