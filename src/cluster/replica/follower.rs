//! Keeps a replica of a datacenter's catalog: that of its own datacenter on a client agent, or that of another one on a
//! server. Nothing that a server sends can stop the agent: if the replica cannot be updated, the old one stays, and DNS
//! queries are forwarded to a server.

mod receive;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    choice::ServerChoice,
    file::{self, Label, Stored},
    retention::{RETENTION_TIME, Retention},
};
use crate::{
    client::node_cache::NodeCache,
    tokens::dns::{DnsToken, MissingRights},
};
use lictor_catalog::{
    COMMAND_VERSION, Catalog, Command, CoordinatesVersion, Digester, Journal, Key, ReadScope, RowKey, Secret,
    Subscribe, Subscription, Target, Text, Topic, fold,
};
use lictor_io::{
    atomic_file,
    backoff::Backoff,
    mutex::lock,
    supervisor::{Job, Kind, Supervisor, Work},
    task::spawn_blocking,
    telemetry::Metric,
};
use lictor_raft::{
    encoded::replica_row_bytes,
    publish::{Published, Publisher, Waiters},
};
use lictor_rpc as rpc;
use lictor_rpc::{CallError, REPLICA_LAG_MAX, ReplicaRequest};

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
    /// Interval at which the replica is confirmed. `None` if the server has an older version, which does not say it.
    pub report_interval: Option<Duration>,
}

impl ReplicaState {
    /// Returns the time since the replica was confirmed to be up to date. Servers confirm this every 3 s.
    pub fn age(&self) -> Option<Duration> {
        self.confirmed.map(|confirmed| confirmed.elapsed())
    }

    /// Returns until when the replica counts as current without a further message from its server. `None` if no
    /// server sends changes, or the replica cannot be used.
    pub fn current_until(&self) -> Option<Instant> {
        let is_followed = self.server.is_some() && !self.is_unusable;
        let age_max = self.report_interval.map_or(SERVER_TIMEOUT, |interval| interval + REPLICA_LAG_MAX);
        self.confirmed.filter(|_| is_followed).map(|confirmed| confirmed + age_max)
    }
}

/// Why this agent stopped receiving changes from a server.
enum Fault {
    Disconnected(CallError),
    /// The servers do not accept the token. They may have sent the ID of their datacenter.
    Rejected(CallError, Option<Uuid>),
    /// The rows do not fit, or cannot be decoded.
    Invalid(String),
    TooLarge(u64),
}

/// Interval at which servers of older versions confirm a replica.
pub(super) const OLD_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Longest wait for a message from a server that has an older version, or that has sent no batch yet.
const SERVER_TIMEOUT: Duration = Duration::from_secs(25);
/// Pauses between attempts to reach a server.
const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(100), Duration::from_secs(1)).with_jitter(0.5, 1.0);
/// Number of failed attempts after which a warning is logged. They take about three seconds.
const FAILURES_UNTIL_WARNING: u32 = 6;
/// Pauses until this agent asks again whether the catalog has become small enough. They grow only while it has no
/// replica, because each attempt then transfers much more than the changes.
const TOO_LARGE_RETRY: Backoff = Backoff::doubling(Duration::from_secs(30), Duration::from_secs(3600));
/// Pause after a server has sent a replica that this agent cannot use.
const UNUSABLE_PAUSE: Duration = Duration::from_secs(40);
/// Number of consecutive rejections after which the token is considered invalid. A server may receive a new token later
/// than others.
const REJECTIONS_MAX: u32 = 3;
/// Pause until a rejected token is sent again.
const REJECTED_PAUSE: Duration = Duration::from_secs(10);
/// The same pause while a former replica is in use, because a restore makes the token valid again.
const RESTORE_PAUSE: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// Pause after the replica could not be stored.
const SAVE_RETRY: Duration = Duration::from_secs(15);
/// Pause before the replica is stored after a server was reached. Often, several agents start together.
const SETTLE_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of rows in the journal of a replica that no other agent follows. After more changes within a second,
/// events summarize them.
const OWN_ROWS_MAX: usize = 4096;
/// How much more memory a row needs than its size before compression, measured with `cargo bench --bench cluster -- replica`.
const MEMORY_FACTOR: u64 = 2;

const APPLY: Work = Work {
    kind: Kind::ReplicaUnusable,
    failure: "this agent cannot apply a row of the catalog to its replica, so DNS depends on the servers",
    advice: "upgrade this agent, or remove what was written at that time",
};
const FIT: Work = Work {
    kind: Kind::ReplicaUnusable,
    failure: "the catalog is too large for the replica of this agent, so DNS depends on the servers",
    advice: "raise that limit and restart this agent, or make the catalog smaller",
};
const SAVE: Work = Work {
    kind: Kind::NotSaved,
    failure: "this agent cannot store its replica of the catalog, so a restart needs a server",
    advice: "free some space in its data directory, or repair the disk",
};

impl Replica {
    /// Reads the stored replica, if there is one. [`Replica::run`] publishes it.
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
        };
        let state = ReplicaState {
            server: None,
            confirmed,
            is_unusable: position(&data.received).is_none(),
            is_filtered: !scope.services.is_nil(),
            bytes: data.memory(),
            report_interval: None,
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
            saved: Arc::default(),
        }))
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
    pub(crate) fn bytes_max(&self) -> u64 {
        self.0.settings.bytes_max
    }

    pub fn state(&self) -> watch::Receiver<ReplicaState> {
        self.0.state.subscribe()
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
    pub async fn run(self, stop: CancellationToken) {
        self.run_supervised(Supervisor::default(), stop).await;
    }

    pub(crate) async fn run_supervised(self, supervisor: Supervisor, stop: CancellationToken) {
        let saves = supervisor.job(&SAVE);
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

    /// Publishes the stored replica, unless it was received with another token. [`Replica::open`] cannot do this,
    /// because the tokens of this agent are not loaded yet.
    fn use_stored(&self) {
        let mut data = self.data();
        let Some(label) = data.label.take() else { return };
        let token = self.0.token.get();
        if !label.is_of(&self.0.token, &token) {
            drop(data);
            let datacenter = &*self.0.settings.datacenter;
            tracing::info!(
                datacenter,
                "the stored replica of the catalog was received with another token: queries are forwarded until a server sends a new one"
            );
            return self.drop_received(None);
        }
        data.token = token.clone();
        let catalog = data.received.clone();
        let saved = position(&catalog).map(|position| (position, data.generation, token));
        data.publisher.publish(catalog, &Default::default());
        drop(data);
        *lock(&self.0.saved) = saved;
    }

    async fn follow(&self, supervisor: &Supervisor) {
        let (mut retry, datacenter) = (Retry::default(), &*self.0.settings.datacenter);
        let (applies, fits, has_token) =
            (supervisor.job(&APPLY), supervisor.job(&FIT), self.0.token.job(supervisor));
        retry.jobs = vec![applies.clone(), fits.clone(), has_token.clone()];
        loop {
            let (token, (known, scope)) = (self.0.token.get(), {
                let data = self.data();
                (position(&data.received), data.scope)
            });
            let request = ReplicaRequest {
                datacenter: self.0.settings.datacenter.clone(),
                // After an invalid batch, a complete copy may help.
                known: known.filter(|_| !retry.needs_complete_copy),
                scope,
                token: token.clone(),
                compares_digests: true,
                version: COMMAND_VERSION,
                wants_coordinates: self.0.node_cache.is_some(),
                ..ReplicaRequest::default()
            };
            let avoided = retry.choice.avoided(Instant::now());
            let fault = match self.0.rpc.replica_avoiding(request, &avoided).await {
                Ok(stream) => match self.receive(stream, &token, &mut retry).await {
                    // Connect to the newly selected server, or with the new token.
                    Ok(()) => continue,
                    Err(fault) => fault,
                },
                Err(error @ CallError::Forbidden(_)) => Fault::Rejected(error, None),
                Err(error) => Fault::Disconnected(error),
            };
            self.0.state.send_modify(|state| state.server = None);
            if matches!(fault, Fault::Invalid(_) | Fault::TooLarge(_)) {
                has_token.succeeded();
            }
            match fault {
                Fault::Disconnected(error) => {
                    self.use_own_registrations();
                    retry.pause(&self.0.settings.datacenter, &error).await;
                }
                Fault::Rejected(error, datacenter_id) => {
                    retry.rejections += 1;
                    // Another datacenter may reject the token, and still answer forwarded queries.
                    if self.0.node_cache.is_some() {
                        has_token.failed(self.0.token.cause(&error));
                    }
                    match retry.rejections {
                        ..REJECTIONS_MAX => sleep(RETRY.first).await,
                        rejections => {
                            self.reject(&token, &error, datacenter_id, rejections == REJECTIONS_MAX).await
                        }
                    }
                    if self.0.token.get() != token {
                        retry.rejections = 0;
                    }
                }
                Fault::Invalid(error) if !retry.needs_complete_copy => {
                    tracing::warn!(
                        datacenter,
                        error,
                        "cannot use changes of the catalog: requesting a complete copy"
                    );
                    retry.needs_complete_copy = true;
                }
                Fault::Invalid(error) => {
                    tracing::error!(
                        datacenter,
                        error,
                        "cannot use the replica of the catalog from a server: DNS queries are forwarded"
                    );
                    applies.failed(format!("datacenter {datacenter}: {error}"));
                    self.set_unusable(UNUSABLE_PAUSE).await;
                }
                Fault::TooLarge(bytes) => {
                    let setting = if self.0.node_cache.is_some() { "bytes_max" } else { "others_bytes_max" };
                    let bytes_max = self.bytes_max();
                    fits.failed(format!(
                        "datacenter {datacenter} needs at least {bytes} bytes, and lictor.replica.{setting} is {bytes_max}"
                    ));
                    if retry.too_large == 0 {
                        tracing::warn!(
                            datacenter,
                            bytes,
                            bytes_max,
                            "the catalog is larger than lictor.replica.{setting}: this agent forwards DNS queries to servers"
                        );
                    }
                    // The last replica answers if no server responds. A stored one may be from a higher limit.
                    if self.data().memory() > bytes_max {
                        self.data().retention = Retention::default();
                        self.drop_received(None);
                    }
                    let has_replica = position(&self.data().received).is_some();
                    let pause = TOO_LARGE_RETRY.pause(if has_replica { 0 } else { retry.too_large });
                    retry.too_large = retry.too_large.saturating_add(1);
                    self.set_unusable(pause).await;
                }
            }
        }
    }

    /// Drops the replica, because the servers do not accept the token any more, and waits until it can be tried again.
    /// `datacenter_id` is that of the servers. `is_new` is false if this was done before.
    async fn reject(&self, token: &Secret, error: &CallError, datacenter_id: Option<Uuid>, is_new: bool) {
        if is_new {
            let datacenter = &*self.0.settings.datacenter;
            match self.0.node_cache {
                Some(_) => self.0.token.warn_of_rejection(error),
                None => {
                    tracing::info!(datacenter, %error, "the servers reject the request for a replica of another datacenter with the token for DNS of this agent: queries for that datacenter are forwarded")
                }
            }
            self.drop_received(datacenter_id);
            self.remove_file().await;
        }
        let pause = if self.data().retention.expiry().is_some() { RESTORE_PAUSE } else { REJECTED_PAUSE };
        drop(timeout(pause, self.0.token.changed(token)).await);
    }

    /// Drops the replica. DNS queries are then forwarded. It becomes the former replica if the servers are known to
    /// have another `datacenter_id`.
    fn drop_received(&self, datacenter_id: Option<Uuid>) {
        let mut data = self.data();
        match (data.received.datacenter_id(), datacenter_id) {
            (Some(own), Some(other)) if own != other => {
                // The published version also has the registrations that this agent cannot write now.
                data.retention.keep(&self.catalog(), Instant::now());
                self.former_kept();
            }
            (Some(_), _) => data.retention = Retention::default(),
            (None, _) => {}
        }
        (data.received, data.coordinates, data.scope) = Default::default();
        *self.digester() = Digester::default();
        self.publish(&mut data, vec![]);
        self.0.state.send_modify(|state| (state.is_unusable, state.bytes) = (true, 0));
    }

    fn former_kept(&self) {
        tracing::warn!(
            datacenter = &*self.0.settings.datacenter,
            minutes = RETENTION_TIME.as_secs() / 60,
            "the servers have lost their data: the former replica answers DNS queries for missing names for some minutes, or until a snapshot is restored"
        );
        self.0.retained.notify_one();
    }

    /// Drops each former replica when its time is over.
    async fn expire_former(&self) {
        loop {
            let expiry = self.data().retention.expiry();
            match expiry {
                Some(expiry) => sleep_until(expiry).await,
                None => self.0.retained.notified().await,
            }
            let mut data = self.data();
            if data.retention.expire(Instant::now()) {
                tracing::info!(
                    datacenter = &*self.0.settings.datacenter,
                    "dropping the replica from before the servers lost their data"
                );
                self.publish(&mut data, vec![]);
            }
        }
    }

    /// Deletes the stored replica.
    async fn remove_file(&self) {
        let Some(path) = self.0.settings.file.clone() else { return };
        let saved = self.0.saved.clone();
        let remove = move || {
            let mut saved = lock(&saved);
            *saved = None;
            atomic_file::remove(&path)
        };
        if let Ok(Err(error)) = spawn_blocking(remove).await {
            tracing::warn!(error, "cannot delete the stored replica of the catalog");
        }
    }

    async fn set_unusable(&self, pause: Duration) {
        self.0.state.send_modify(|state| state.is_unusable = true);
        sleep(pause.mul_f64(0.75 + fastrand::f64() / 2.0)).await;
    }

    /// Publishes the received rows, with this agent's own registrations if they may be newer. Without rows, only a
    /// former replica is published.
    fn publish(&self, copy: &mut ReplicaData, topics: Vec<Topic>) {
        let mut catalog =
            copy.received.clone().with_coordinates(&copy.coordinates).with_former(copy.retention.former());
        if position(&catalog).is_none() {
            return self.0.published.store(catalog.former().is_some().then(|| Arc::new(catalog)));
        }
        if let Some(node_cache) = self.0.node_cache.as_ref().filter(|_| copy.has_own_changes) {
            let (own, node) = (node_cache.catalog(), node_cache.own_node());
            let own =
                if copy.scope.services.is_nil() { own } else { readable_part(&copy.received, &own, node) };
            // Shortly after a start, the node cache is still empty.
            if own.node(node).is_some() {
                catalog.copy_node_from(&own, node);
            }
        }
        if let Some(node_cache) = self.0.node_cache.as_ref().filter(|_| !copy.left_out.is_empty()) {
            catalog.leave_out(node_cache.own_node(), &copy.left_out);
        }
        copy.publisher.publish(catalog, &topics.into_iter().collect());
    }

    /// Publishes this agent's own registrations instead of those received from servers.
    fn use_own_registrations(&self) {
        let mut copy = self.data();
        if !copy.has_own_changes {
            (copy.has_own_changes, copy.registrations_index) = (true, None);
            self.own_node_changed(&mut copy);
        }
    }

    /// Publishes a change of this agent's registrations, if no server may have received it.
    pub fn registrations_changed(&self) {
        let mut copy = self.data();
        copy.registrations_index = None;
        if copy.has_own_changes {
            self.own_node_changed(&mut copy);
        }
    }

    /// Publishes the replica without these instances of this agent.
    pub(crate) fn leave_out(&self, ids: BTreeSet<Key>) {
        let mut copy = self.data();
        if std::mem::replace(&mut copy.left_out, ids) != copy.left_out {
            self.own_node_changed(&mut copy);
        }
    }

    fn own_node_changed(&self, copy: &mut ReplicaData) {
        if let (Some(_), Some(node_cache)) = (position(&copy.received), &self.0.node_cache) {
            let node = node_cache.own_node().clone();
            self.publish(copy, vec![Topic::Node(node.clone()), Topic::NodeChecks(node)]);
        }
    }

    /// The servers have all registrations of this agent since this index.
    pub fn registrations_written(&self, index: u64) {
        if self.0.state.borrow().server.is_some() {
            self.data().registrations_index = Some(index);
        }
    }

    /// Stores the first replica soon, and later ones every ten minutes and when no server can be reached.
    async fn save_regularly(&self, job: &Job) {
        let mut state = self.state();
        loop {
            // `self` owns the sender, so this cannot fail.
            drop(state.wait_for(|state| state.server.is_some()).await);
            sleep(SETTLE_WAIT).await;
            self.save_until_done(job).await;
            let disconnected = state.wait_for(|state| state.server.is_none());
            drop(timeout(SAVE_INTERVAL.mul_f64(0.9 + fastrand::f64() / 5.0), disconnected).await);
            self.save_until_done(job).await;
        }
    }

    async fn save_until_done(&self, job: &Job) {
        while !self.save(job).await {
            sleep(SAVE_RETRY).await;
        }
    }

    /// Stores the replica if it has changed. Returns `false` if that fails.
    async fn save(&self, job: &Job) -> bool {
        let Some(path) = self.0.settings.file.clone() else { return true };
        let (catalog, generation, scope, secret) = {
            let data = self.data();
            (data.received.clone(), data.generation, data.scope, data.token.clone())
        };
        let (saved, token) = (self.0.saved.clone(), self.0.token.clone());
        let save = move || {
            let mut saved = lock(&saved);
            let now = position(&catalog).map(|position| (position, generation, secret.clone()));
            if now.is_some() && now != *saved {
                file::save(&path, &catalog, scope, &token, &secret)?;
                *saved = now;
            }
            Ok(())
        };
        let done = spawn_blocking(save).await.unwrap_or_else(|error| Err(error.to_string()));
        if let Err(error) = &done {
            let datacenter = &*self.0.settings.datacenter;
            tracing::warn!(datacenter, error, "cannot store the replica of the catalog, will retry");
        }
        job.report(&done);
        done.is_ok()
    }

    fn digester(&self) -> MutexGuard<'_, Digester> {
        lock(&self.0.digester)
    }

    fn data(&self) -> MutexGuard<'_, ReplicaData> {
        lock(&self.0.data)
    }
}

/// Pauses between attempts to reach a server, and logs longer interruptions once.
#[derive(Default)]
struct Retry {
    failures: u32,
    /// Number of times that the servers have rejected the token since they last accepted it.
    rejections: u32,
    /// Whether the last changes did not fit. A complete copy may help.
    needs_complete_copy: bool,
    /// Number of times in a row that the catalog was too large.
    too_large: u32,
    choice: ServerChoice,
    /// The jobs that succeed with each batch that is applied.
    jobs: Vec<Job>,
}

impl Retry {
    async fn pause(&mut self, datacenter: &str, error: &CallError) {
        let pause = RETRY.random_pause(self.failures, fastrand::f64());
        self.failures += 1;
        if self.failures == FAILURES_UNTIL_WARNING {
            tracing::warn!(datacenter, %error, "cannot receive catalog changes from any server, will retry: DNS responses may be outdated");
        }
        sleep(pause).await;
    }

    fn succeeded(&mut self, datacenter: &str) {
        (self.needs_complete_copy, self.rejections, self.too_large) = (false, 0, 0);
        self.jobs.iter().for_each(Job::succeeded);
        if std::mem::take(&mut self.failures) >= FAILURES_UNTIL_WARNING {
            tracing::info!(datacenter, "catalog changes are received again");
        }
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

/// Returns the registrations of this agent without those that its token may not read. These are the services that are
/// not in the replica, and the whole node if it is not there either.
fn readable_part(replica: &Catalog, own: &Arc<Catalog>, node: &Key) -> Arc<Catalog> {
    let (Some(entry), Some(_)) = (own.node(node), replica.node(node)) else { return Arc::default() };
    let hidden =
        entry.instances().filter(|instance| replica.service(&fold(&instance.service.name)).is_none());
    let mut part = Catalog::clone(own);
    for instance in hidden {
        let target = Target::Service(instance.service.id.clone());
        let _never_refused = part.apply(Command::Deregister { node: entry.node().name.clone(), target });
    }
    Arc::new(part)
}

/// Returns the datacenter and the index of a replica. `None` if there is none.
fn position(catalog: &Catalog) -> Option<(Uuid, u64)> {
    Some((catalog.datacenter_id()?, catalog.index()))
}
