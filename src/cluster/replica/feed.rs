//! Sends the changes of a catalog to the agents that have a replica. A server knows only the last index that
//! each of them has received. So it needs no queue, and an agent that receives slowly gets fewer and larger batches.
//!
//! Followers of all versions share the batches. The rows of each version are in parts of their own, and a follower
//! skips the parts that it cannot read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::stream;
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    coordinates::{CoordinateFeed, Sent},
    next_step::{FeedFacts, Position, SharedBatch, Step, next_step},
    pace::{self, Pace},
    source::Source,
    transfers::Transfers,
};
use lictor_catalog::{
    COMMAND_VERSION, Catalog, Digester, Indexes, OWN_ENCODINGS_VERSION, ReadScope, RowKey, Text, Topic,
};
use lictor_io::{
    health_timers::{REPLICA_LAG_MAX, REPLICA_REPORT_INTERVAL as REPORT_INTERVAL},
    mutex::lock,
    pace::RAPID,
    task::spawn_blocking,
    telemetry::{Counter, Metric},
};
use lictor_rpc::{Failure, ReplicaEnd, ReplicaPart, ReplicaParts, ReplicaRequest, StaleReason, pack_rows};

/// Sends changes to followers. Clones share their state.
#[derive(Clone)]
pub struct Feed(Arc<Shared>);

struct Shared {
    source: Arc<dyn Source>,
    /// See [`Source::scope`].
    scope: ReadScope,
    /// See [`Source::generation`].
    generation: u64,
    digester: Arc<Mutex<Digester>>,
    common: Arc<Common>,
    followers: AtomicU32,
    pace: std::sync::Mutex<Pace>,
    /// Notified when there is a new follower.
    joined: Notify,
    /// The newest changes, encoded once for all followers. The groups of followers receive them one after the other.
    newest: [watch::Sender<Option<Arc<Batch>>>; pace::GROUPS],
    /// The last complete copy. New followers receive it together with the changes since.
    complete: Mutex<Option<Arc<Batch>>>,
    /// The last changes for followers that were away, by their number of older changes. Others that have missed about as
    /// much share them.
    missed: Mutex<BTreeMap<u64, Arc<Batch>>>,
    coordinates: CoordinateFeed,
    stop: CancellationToken,
}

/// State that feeds of the same catalog share: that of the whole catalog, and those of the parts that tokens may read.
#[derive(Default)]
struct Common {
    /// Names of the other datacenters, which followers receive as well.
    datacenters: Arc<ArcSwap<Vec<Text>>>,
    /// Number of followers of all feeds.
    followers: AtomicU32,
    /// Number of complete copies that were sent.
    complete_copies: Counter,
    transfers: Transfers,
    /// See [`ReplicaEnd::lacks_failures`].
    lacks_failures: AtomicBool,
    /// See [`ReplicaEnd::stale_reason`].
    stale_reason: std::sync::Mutex<Option<StaleReason>>,
    /// See [`Feed::set_age_min`].
    age_millis_min: AtomicU64,
}

/// An agent that receives changes. Nothing happens for it while it does not read.
struct Follower {
    feed: Feed,
    /// Random number that identifies this follower.
    id: u64,
    newest: watch::Receiver<Option<Arc<Batch>>>,
    /// Datacenter and index of its replica. `None` if it has none.
    at: Option<(Uuid, u64)>,
    /// Whether it must receive a batch even if nothing has changed.
    is_report_due: bool,
    /// Time from which its next batch must have a digest.
    digest_due: Instant,
    /// The newest version of rows that both it and this server know.
    version: u32,
    /// Number of the last report that it has received.
    reported: u64,
    /// Names of the other datacenters that were sent last.
    sent_datacenters: Option<Arc<Vec<Text>>>,
    /// The coordinates that it has received. `None` if it wants none.
    coordinates: Option<Sent>,
    /// The batch that is being sent, and the number of parts sent.
    sending: Option<(Arc<Batch>, usize)>,
}

/// What a follower receives next.
enum Next {
    Batch(Arc<Batch>),
    /// An empty part, because the follower has waited long for a complete copy.
    KeepAlive,
    /// The end of the stream, because this server lags behind the follower.
    End,
}

/// All rows that have changed after `from`, in their state at the indexes.
struct Batch {
    from: u64,
    is_complete: bool,
    datacenter_id: Uuid,
    indexes: Indexes,
    /// Encoded rows, and the version that a follower needs to read them.
    parts: Vec<(u32, Bytes)>,
    rows: usize,
    /// Whether the catalog has a prepared query with `Near`.
    needs_coordinates: bool,
    /// The rows include all writes that were confirmed before this time. `None` if this is not known.
    confirmed: Option<Instant>,
    /// Number of this report, if the batch was sent only because nothing had changed for a while. Otherwise 0.
    report: u64,
    /// Digest of the catalog at the indexes for each version of followers, if they must compare it.
    digests: Option<BTreeMap<u32, u64>>,
}

/// Minimum interval between batches that change no DNS response, for example only the output of a check.
const INDEX_INTERVAL: Duration = Duration::from_secs(1);
/// The batch for a reconnected follower also has older changes, so that others can use it. They are about as many as it
/// has missed, up to this number.
const SHARED_CHANGES: u64 = 1024;
/// Interval at which followers compare their replicas with the catalog. They also do that when they connect.
const DIGEST_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which the confirmation in an encoded batch is checked again before the batch is sent.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(1);
/// Batches with more rows are encoded outside the runtime's worker threads.
const INLINE_ROWS_MAX: usize = 500;
/// If a server is up to date and still behind a follower after this time, it will never reach the follower's index with
/// the same writes. For example, its data directory was replaced by an older copy.
const BEHIND_MAX: Duration = Duration::from_secs(1);

impl Feed {
    /// `datacenters` has the names of the other datacenters.
    pub fn new(source: Arc<dyn Source>, datacenters: Arc<ArcSwap<Vec<Text>>>) -> Feed {
        Feed::with(source, Arc::new(Common { datacenters, ..Common::default() }))
    }

    /// Returns an object that sends changes of a part of the same catalog.
    pub fn of_part(&self, source: Arc<dyn Source>) -> Feed {
        Feed::with(source, self.0.common.clone())
    }

    fn with(source: Arc<dyn Source>, common: Arc<Common>) -> Feed {
        Feed(Arc::new(Shared {
            scope: source.scope(),
            generation: source.generation(),
            digester: Arc::default(),
            source,
            common,
            followers: AtomicU32::new(0),
            pace: std::sync::Mutex::default(),
            joined: Notify::new(),
            newest: std::array::from_fn(|_| watch::Sender::new(None)),
            complete: Mutex::default(),
            missed: Mutex::default(),
            coordinates: CoordinateFeed::default(),
            stop: CancellationToken::new(),
        }))
    }

    /// Sets [`ReplicaEnd::lacks_failures`] for this feed and those of all parts.
    pub(crate) fn set_lacks_failures(&self, lacks_failures: bool) {
        self.0.common.lacks_failures.store(lacks_failures, Ordering::Relaxed);
    }

    /// Sets [`ReplicaEnd::stale_reason`] for this feed and those of all parts.
    pub(crate) fn set_stale_reason(&self, reason: Option<StaleReason>) {
        *lock(&self.0.common.stale_reason) = reason;
    }

    /// Makes the catalog count as at least this old, for this feed and those of all parts.
    pub(crate) fn set_age_min(&self, age: Duration) {
        self.0.common.age_millis_min.store(age.as_millis().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the number of agents that receive changes.
    pub fn followers(&self) -> u32 {
        self.0.followers.load(Ordering::SeqCst)
    }

    /// Returns the metrics of this feed and those of all parts.
    pub fn metrics(&self) -> [Metric; 2] {
        let followers = "Client agents that receive changes of the catalog from this server.";
        let copies = "Complete copies of the catalog that were sent to client agents.";
        [
            Metric::gauge(
                "lictor.replica.followers",
                followers,
                f64::from(self.0.common.followers.load(Ordering::Relaxed)),
            ),
            Metric::count("lictor.replica.complete_copies", copies, self.0.common.complete_copies.get()),
        ]
    }

    /// Starts to send changes to a follower. The stream ends when this server stops.
    ///
    /// # Errors
    /// If this server does not have a complete catalog yet, or if it lags and the follower may have a newer one.
    pub fn serve(&self, request: &ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let datacenter_id = self.0.source.datacenter_id().filter(|_| !self.0.stop.is_cancelled());
        let Some(datacenter_id) = datacenter_id else { return Err(Failure::NoLeader) };
        let is_newer = |(id, index)| id != datacenter_id || index > self.0.source.catalog().index();
        if request.known.is_some_and(is_newer) && self.is_lagging(self.confirmed()) {
            return Err(Failure::NoLeader);
        }
        self.0.followers.fetch_add(1, Ordering::SeqCst);
        self.0.common.followers.fetch_add(1, Ordering::Relaxed);
        lock(&self.0.pace).follower_connected(Instant::now());
        self.0.joined.notify_one();
        let id = fastrand::u64(..);
        let newest = self.0.newest[id as usize % pace::GROUPS].subscribe();
        let reported = newest.borrow().as_ref().map_or(0, |newest| newest.report);
        let follower = Follower {
            feed: self.clone(),
            id,
            newest,
            // A replica that was received with other rights must be replaced.
            at: request.known.filter(|(id, _)| *id == datacenter_id && request.scope == self.0.scope),
            // The first message says that the follower is up to date.
            is_report_due: true,
            digest_due: Instant::now(),
            version: request.version.clamp(OWN_ENCODINGS_VERSION, COMMAND_VERSION),
            reported,
            sent_datacenters: None,
            coordinates: request.wants_coordinates.then_some(None),
            sending: None,
        };
        let next = |mut follower: Follower| async move { Some((follower.next_part().await?, follower)) };
        Ok(Box::pin(stream::unfold(follower, next)))
    }

    /// Returns whether this object sends nothing any more.
    pub fn has_ended(&self) -> bool {
        self.0.stop.is_cancelled()
    }

    /// Encodes changes as long as there are followers. Ends all streams after `stop`.
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.encode_changes()).await;
        self.0.stop.cancel();
    }

    async fn encode_changes(&self) {
        let (mut sent, mut compared) = (Instant::now(), Instant::now());
        let catalog = self.0.source.catalog();
        let (datacenter_id, mut from) = (catalog.datacenter_id(), catalog.index());
        // The changes until this index were examined, and responses show one of them.
        let (mut examined, mut is_visible, mut reports) = (from, false, 0);
        let mut has_rows = false;
        loop {
            let changed = self.0.source.subscribe(Topic::of_replicas());
            let catalog = self.0.source.catalog();
            if datacenter_id.is_some() && catalog.datacenter_id() != datacenter_id {
                // Another datacenter was created again with the same name. Its changes do not fit to earlier replicas.
                return;
            }
            if self.0.source.scope() != self.0.scope || self.0.source.generation() != self.0.generation {
                return;
            }
            if self.followers() == 0 {
                // Followers that connect later ask for the changes since their own index.
                (from, examined, is_visible) = (catalog.index(), catalog.index(), false);
                tokio::select! {
                    _ = changed => {}
                    () = self.0.joined.notified() => {}
                }
                continue;
            }
            let is_report_due = sent.elapsed() >= REPORT_INTERVAL;
            if catalog.index() == from && !is_report_due {
                drop(timeout_at(sent + REPORT_INTERVAL, changed).await);
                continue;
            }
            let rows = self.rows_since(&catalog, examined);
            has_rows |= rows.as_ref().is_none_or(|rows| !rows.is_empty());
            is_visible |= rows.is_none_or(|rows| !rows.iter().all(RowKey::is_only_index));
            examined = catalog.index();
            let interval = lock(&self.0.pace).interval(self.followers(), Instant::now()).min(REPORT_INTERVAL);
            // Writes to other tables, such as keys, must not cost a further message for each follower.
            let unseen_interval = if has_rows { INDEX_INTERVAL } else { REPORT_INTERVAL };
            let next = sent + if is_visible { interval } else { interval.max(unseen_interval) };
            if Instant::now() < next {
                // A visible change may follow sooner.
                match is_visible {
                    true => sleep_until(next).await,
                    false => drop(timeout_at(next, changed).await),
                }
                continue;
            }
            let needs_digest = compared.elapsed() >= DIGEST_INTERVAL;
            if needs_digest {
                compared = Instant::now();
            }
            match self.batch(catalog, from, needs_digest).await {
                Ok(mut batch) => {
                    if is_report_due && let Some(batch) = Arc::get_mut(&mut batch) {
                        reports += 1;
                        batch.report = reports;
                    }
                    (from, examined, is_visible) = (batch.indexes.index, batch.indexes.index, false);
                    has_rows = false;
                    sent = Instant::now();
                    self.send(&batch, sent).await;
                }
                Err(error) => {
                    tracing::error!(error, "cannot send changes to client agents");
                    changed.await;
                    sent = Instant::now();
                }
            }
        }
    }

    /// Passes a batch to each group of followers in turn.
    async fn send(&self, batch: &Arc<Batch>, start: Instant) {
        let followers = self.followers();
        for (group, newest) in self.0.newest.iter().enumerate() {
            let due = start + pace::delay_of_group(group, followers);
            if due > Instant::now() {
                sleep_until(due).await;
            }
            newest.send_replace(Some(batch.clone()));
        }
    }

    /// Returns the rows that have changed since an index. `None` if they are not known any more.
    fn rows_since(&self, catalog: &Catalog, index: u64) -> Option<BTreeSet<RowKey>> {
        (index <= catalog.index()).then(|| self.0.source.rows_since(index)).flatten()
    }

    /// Returns the time before which all confirmed writes are in the catalog.
    fn confirmed(&self) -> Option<Instant> {
        let age_min = Duration::from_millis(self.0.common.age_millis_min.load(Ordering::Relaxed));
        Instant::now().checked_sub(self.0.source.age()?.max(age_min))
    }

    /// Returns whether a catalog that was confirmed at this time is stale.
    fn is_lagging(&self, confirmed: Option<Instant>) -> bool {
        confirmed.is_none_or(|confirmed| confirmed.elapsed() > self.0.source.usual_age() + REPLICA_LAG_MAX)
    }

    /// Returns the end of a batch. The batch may have been encoded long ago, for another follower.
    fn end_of(&self, batch: &Batch, version: u32) -> ReplicaEnd {
        let (mut confirmed, mut is_lagging) = (batch.confirmed, false);
        if confirmed.is_none_or(|confirmed| confirmed.elapsed() > CONFIRMATION_AGE_MAX) {
            let current = self.confirmed();
            is_lagging = self.is_lagging(current);
            if self.0.source.catalog().index() == batch.indexes.index {
                confirmed = confirmed.max(current);
            }
        }
        let millis = |duration: Duration| duration.as_millis().try_into().unwrap_or(u64::MAX);
        ReplicaEnd {
            datacenter_id: batch.datacenter_id,
            indexes: batch.indexes.clone(),
            age_millis: confirmed.map_or(u64::MAX, |confirmed| millis(confirmed.elapsed())),
            datacenters: None,
            scope: self.0.scope,
            report_millis: millis(self.0.source.usual_age() + REPORT_INTERVAL),
            is_lagging,
            lacks_failures: self.0.common.lacks_failures.load(Ordering::Relaxed)
                || self.0.source.lacks_failures(),
            stale_reason: self.0.source.stale_reason().or(*lock(&self.0.common.stale_reason)),
            digest: batch.digests.as_ref().map(|digests| digests[&version]),
            coordinates: Bytes::new(),
        }
    }

    /// Returns all changes after `from`, or a complete copy if they are not known any more.
    async fn batch(
        &self,
        catalog: Arc<Catalog>,
        from: u64,
        needs_digest: bool,
    ) -> Result<Arc<Batch>, String> {
        let Some(rows) = self.rows_since(&catalog, from) else { return self.complete_copy(catalog).await };
        let mut batch =
            encode(catalog.clone(), self.confirmed(), from, Some(rows.into_iter().collect())).await?;
        if needs_digest {
            let mut digester = self.0.digester.clone().lock_owned().await;
            let of_version = move |version| (version, digester.digest_for(&catalog, version));
            let digests = move || (OWN_ENCODINGS_VERSION..=COMMAND_VERSION).map(of_version).collect();
            batch.digests = Some(spawn_blocking(digests).await.map_err(|error| error.to_string())?);
        }
        Ok(Arc::new(batch))
    }

    /// Returns changes for a follower that was away. They begin a little earlier, so that other followers can use them.
    async fn missed_changes(
        &self,
        catalog: Arc<Catalog>,
        known: u64,
        needs_digest: bool,
    ) -> Result<Arc<Batch>, String> {
        if self.rows_since(&catalog, known).is_some_and(|rows| rows.is_empty()) {
            return self.batch(catalog, known, needs_digest).await;
        }
        let older = catalog.index().saturating_sub(known).min(SHARED_CHANGES).next_power_of_two();
        let mut missed = self.0.missed.lock().await;
        let fits =
            |batch: &&Arc<Batch>| batch.continues(known) && (batch.ensures_equality() || !needs_digest);
        if let Some(batch) = missed.get(&older).filter(fits) {
            return Ok(batch.clone());
        }
        let earlier = known.saturating_sub(older);
        let from = if self.rows_since(&catalog, earlier).is_some() { earlier } else { known };
        let batch = self.batch(catalog, from, needs_digest).await?;
        // Complete copies have a cache of their own.
        if !batch.is_complete {
            missed.insert(older, batch.clone());
        }
        Ok(batch)
    }

    /// Returns a complete copy. It consists of an earlier one and the changes since, as long as these are few.
    async fn complete_copy(&self, catalog: Arc<Catalog>) -> Result<Arc<Batch>, String> {
        // Other followers wait here for the same copy.
        let mut copy = self.0.complete.lock().await;
        let is_same = |copy: &Arc<Batch>| Some(copy.datacenter_id) == catalog.datacenter_id();
        let since = |copy: &Arc<Batch>| {
            is_same(copy).then(|| self.rows_since(&catalog, copy.indexes.index)).flatten()
        };
        if let Some((earlier, rows)) = copy.as_ref().and_then(|copy| Some((copy.clone(), since(copy)?))) {
            if rows.is_empty() && earlier.indexes.index == catalog.index() {
                return Ok(earlier);
            }
            if rows.len() <= earlier.rows / 4 {
                let changes = encode(catalog, self.confirmed(), 0, Some(rows.into_iter().collect())).await?;
                return Ok(copy.insert(Arc::new(earlier.followed_by(&changes))).clone());
            }
        }
        Ok(copy.insert(Arc::new(encode(catalog, self.confirmed(), 0, None).await?)).clone())
    }
}

impl Follower {
    /// Returns the next part, when there is one. Returns `None` when the stream ends.
    async fn next_part(&mut self) -> Option<ReplicaPart> {
        if self.sending.is_none() {
            let stop = self.feed.0.stop.clone();
            match stop.run_until_cancelled(self.next_batch()).await? {
                Ok(Next::Batch(batch)) => self.sending = Some((batch, 0)),
                // Send an empty part, so that the follower's timeout does not expire while it waits.
                Ok(Next::KeepAlive) => return Some(ReplicaPart::default()),
                Ok(Next::End) => return None,
                Err(error) => {
                    tracing::error!(error, "cannot send the catalog to a client agent");
                    return None;
                }
            }
        }
        let (batch, sent) = self.sending.as_mut()?;
        let mut readable = batch.parts.iter().filter(|(version, _)| *version <= self.version).skip(*sent);
        let rows = readable.next().map(|(_, rows)| rows.clone()).unwrap_or_default();
        *sent += 1;
        if readable.next().is_some() {
            return Some(ReplicaPart { is_complete: batch.is_complete, rows, ..ReplicaPart::default() });
        }
        let (mut end, is_complete) = (self.feed.end_of(batch, self.version), batch.is_complete);
        if batch.ensures_equality() {
            // Usually, a batch for all followers has the next digest sooner. A slow follower may skip that one.
            self.digest_due = Instant::now() + 2 * DIGEST_INTERVAL;
        }
        let datacenters = self.feed.0.common.datacenters.load_full();
        if self.sent_datacenters.as_ref().is_none_or(|sent| !Arc::ptr_eq(sent, &datacenters)) {
            end.datacenters = Some(Vec::clone(&datacenters));
            self.sent_datacenters = Some(datacenters);
        }
        if let Some(sent) = self.coordinates.as_mut().filter(|_| batch.needs_coordinates) {
            let changes = self.feed.0.coordinates.changes(self.feed.0.source.catalog(), sent).await;
            let log = |error: &String| tracing::error!(error, "cannot send coordinates to a client agent");
            end.coordinates = changes.inspect_err(log).ok()?;
        }
        self.at = Some((batch.datacenter_id, batch.indexes.index));
        if batch.is_complete {
            self.feed.0.common.transfers.end(self.id);
            self.feed.0.common.complete_copies.add(1);
        }
        self.sending = None;
        Some(ReplicaPart { is_complete, rows, end: Some(end), ..ReplicaPart::default() })
    }

    /// Waits until there is something to send.
    async fn next_batch(&mut self) -> Result<Next, String> {
        let start = Instant::now();
        loop {
            let needs_digest = Instant::now() >= self.digest_due;
            let newest = self.newest.borrow_and_update().clone();
            let catalog = self.feed.0.source.catalog();
            let index = catalog.index();
            let step = next_step(&FeedFacts {
                position: self.position(index, start),
                shared: newest.as_ref().map(|batch| SharedBatch {
                    from: batch.from,
                    index: batch.indexes.index,
                    is_complete: batch.is_complete,
                    has_digest: batch.digests.is_some(),
                    is_new_report: batch.report > self.reported,
                }),
                needs_digest,
                is_report_due: self.is_report_due,
            });
            let batch = match step {
                Step::SendComplete => self.feed.complete_copy(catalog).await?,
                Step::SendAfter(known) => self.feed.missed_changes(catalog, known, needs_digest).await?,
                Step::SendShared => {
                    let shared = newest.expect("this step needs a shared batch");
                    self.is_report_due = false;
                    self.reported = self.reported.max(shared.report);
                    return Ok(Next::Batch(shared));
                }
                Step::WaitForBatch => {
                    self.newest.changed().await.map_err(|_| "the server stops")?;
                    continue;
                }
                Step::WaitForCatalog => {
                    sleep(RAPID).await;
                    continue;
                }
                Step::Compare => {
                    self.at = self.at.map(|(id, _)| (id, index));
                    self.is_report_due = true;
                    self.digest_due = start;
                    continue;
                }
                Step::End => return Ok(Next::End),
            };
            let transfers = &self.feed.0.common.transfers;
            if batch.is_complete && !transfers.start(self.id, Instant::now() + REPORT_INTERVAL).await {
                return Ok(Next::KeepAlive);
            }
            // The batch may have been encoded earlier for another follower.
            self.is_report_due = batch.indexes.index < index;
            return Ok(Next::Batch(batch));
        }
    }

    /// Compares the replica with a catalog at `index`. The follower has waited since `start`.
    fn position(&self, index: u64, start: Instant) -> Position {
        match self.at {
            None => Position::NoReplica,
            Some((_, known)) if known <= index => Position::At(known),
            Some(_) => {
                let confirmed = self.feed.confirmed();
                let has_waited = confirmed >= Some(start + BEHIND_MAX);
                Position::Ahead { server_lags: self.feed.is_lagging(confirmed), has_waited }
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.feed.0.common.transfers.end(self.id);
        self.feed.0.followers.fetch_sub(1, Ordering::SeqCst);
        self.feed.0.common.followers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Batch {
    /// Returns a complete copy with later changes.
    fn followed_by(&self, changes: &Batch) -> Batch {
        Batch {
            from: 0,
            is_complete: true,
            datacenter_id: changes.datacenter_id,
            indexes: changes.indexes.clone(),
            parts: self.parts.iter().chain(&changes.parts).cloned().collect(),
            // The changed rows come twice, so a replica with many changes is encoded again.
            rows: self.rows.saturating_sub(4 * changes.rows),
            needs_coordinates: changes.needs_coordinates,
            confirmed: changes.confirmed,
            report: 0,
            digests: None,
        }
    }

    /// Returns whether a follower that accepts this batch has the same rows as the catalog, whatever it had before.
    fn ensures_equality(&self) -> bool {
        self.is_complete || self.digests.is_some()
    }

    /// Whether this has all changes for a follower that has received those up to `index`.
    fn continues(&self, index: u64) -> bool {
        self.from <= index && index < self.indexes.index
    }
}

/// Encodes these rows of a catalog, or all if `rows` is `None`.
async fn encode(
    catalog: Arc<Catalog>,
    confirmed: Option<Instant>,
    from: u64,
    rows: Option<Vec<RowKey>>,
) -> Result<Batch, String> {
    let is_small = rows.as_ref().is_some_and(|rows| rows.len() <= INLINE_ROWS_MAX);
    let encode = move || {
        let (is_complete, count) =
            (rows.is_none(), rows.as_ref().map_or_else(|| catalog.row_count(), Vec::len));
        let parts = match rows {
            Some(rows) => pack_by_version(&catalog, &mut rows.into_iter()),
            None => pack_by_version(&catalog, &mut catalog.row_keys()),
        };
        Ok(Batch {
            from,
            is_complete,
            datacenter_id: catalog.datacenter_id().unwrap_or_default(),
            indexes: catalog.indexes(),
            parts: parts?,
            rows: count,
            needs_coordinates: catalog.queries().any(|query| !query.service.near.is_empty()),
            report: 0,
            digests: None,
            confirmed,
        })
    };
    match is_small {
        true => encode(),
        false => spawn_blocking(encode).await.unwrap_or_else(|error| Err(error.to_string())),
    }
}

/// Encodes rows in parts that each have only rows of one version.
fn pack_by_version(
    catalog: &Catalog,
    keys: &mut dyn Iterator<Item = RowKey>,
) -> Result<Vec<(u32, Bytes)>, String> {
    let pack = |version, keys: &mut dyn Iterator<Item = RowKey>| {
        let parts = pack_rows(keys.filter_map(|key| catalog.replica_row(&key)))?;
        Ok::<_, String>(parts.into_iter().map(move |part| (version, part)))
    };
    let mut newer: BTreeMap<u32, Vec<RowKey>> = BTreeMap::new();
    let mut oldest = keys.filter_map(|key| match key.version() {
        OWN_ENCODINGS_VERSION => Some(key),
        version => {
            newer.entry(version).or_default().push(key);
            None
        }
    });
    let mut parts: Vec<_> = pack(OWN_ENCODINGS_VERSION, &mut oldest)?.collect();
    for (version, keys) in newer {
        parts.extend(pack(version, &mut keys.into_iter())?);
    }
    Ok(parts)
}
