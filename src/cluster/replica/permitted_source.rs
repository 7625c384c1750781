//! Keeps the part of a server's catalog up to date that a token may read.
//!
//! A *narrow* part has only a few nodes, see [`PermittedCatalog::own_topics`]. Only changes of these wake it, so there
//! can be one for each agent. All changes wake a *wide* part. The more of those there are, the more changes each update
//! combines.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, sleep},
};
use uuid::Uuid;

use super::source::Source;
use lictor_catalog::{
    Catalog, Journal, Mismatch, PermittedCatalog, ReadScope, RowKey, Subscribe, Subscription, Topic,
    WakeReason,
};
use lictor_io::{mutex::lock, task::spawn_blocking};
use lictor_raft::{
    Raft,
    publish::{Published, Publisher, Waiters},
};

/// Publishes a part of the catalog.
pub(crate) struct PermittedSource {
    raft: Raft,
    scope: ReadScope,
    published: Published,
    waiters: Arc<Waiters>,
    /// The last changed rows of this part. Those of hidden objects are missing, because even their names are secret.
    journal: Mutex<Journal>,
    /// Notified when a caller needs the newest index.
    pub update_wanted: Arc<Notify>,
    /// Recent number of rows of a wide part. 0 for a narrow one.
    pub wide_rows: AtomicUsize,
}

/// Limits the CPU time of all wide parts together.
pub(crate) struct WideParts {
    pub count: AtomicUsize,
    updates: Semaphore,
}

/// A new version of a part, with its changed rows. These are `None` if all may have changed.
type Update = Result<(Catalog, Option<Vec<RowKey>>), Mismatch>;

/// Maximum time until a part has the indexes and coordinates of the catalog.
const INDEX_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after an update of a wide part, multiplied by the number of wide parts.
const PAUSE_PER_PART: Duration = Duration::from_micros(400);
/// Maximum number of wide parts that are updated at the same time. Others wait.
const UPDATES_MAX: usize = 2;

impl Default for WideParts {
    fn default() -> Self {
        WideParts { count: AtomicUsize::new(0), updates: Semaphore::new(UPDATES_MAX) }
    }
}

impl PermittedSource {
    pub(crate) fn new(raft: Raft, scope: ReadScope, journal: Journal, wide_rows: usize) -> PermittedSource {
        let (published, waiters, update_wanted) = Default::default();
        let (journal, wide_rows) = (Mutex::new(journal), wide_rows.into());
        PermittedSource { raft, scope, published, waiters, journal, update_wanted, wide_rows }
    }

    /// Publishes what a caller may read after each change of it. Returns only if the runtime stops.
    pub(crate) async fn follow(&self, mut permitted: PermittedCatalog, wide: &WideParts) {
        let mut publisher = Publisher::new(self.published.clone(), self.waiters.clone());
        let (own_topics, mut known, mut count_at) = (permitted.own_topics(), None::<u64>, Instant::now());
        loop {
            let permit = if own_topics.is_none() { wide.updates.acquire().await.ok() } else { None };
            let changed = self.raft.subscribe(own_topics.clone().unwrap_or_else(catalog_topics));
            let original = self.raft.published().load_full();
            if let Some(original) = original.filter(|original| known != Some(original.index())) {
                let since = known.filter(|known| *known <= original.index());
                let updated = if own_topics.is_some() {
                    update(&mut permitted, &original, since.map(|_| BTreeSet::new()))
                } else {
                    let rows = since.and_then(|since| self.raft.recent_changes().lock().since(since));
                    let work = move || (update(&mut permitted, &original, rows), permitted);
                    let Ok((updated, returned)) = spawn_blocking(work).await else { return };
                    permitted = returned;
                    updated
                };
                known = self.publish(updated, &mut publisher);
            }
            drop(permit);
            if own_topics.is_none() {
                if known.is_some() && count_at <= Instant::now() {
                    self.wide_rows.store(self.catalog().row_count(), Ordering::Relaxed);
                    count_at = Instant::now() + INDEX_INTERVAL;
                }
                let pause = PAUSE_PER_PART * wide.count.load(Ordering::Relaxed).saturating_sub(1) as u32;
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
            tokio::select! {
                biased;
                reason = changed => if reason == WakeReason::Replacement {
                    known = None;
                },
                () = self.update_wanted.notified() => {}
                () = sleep(INDEX_INTERVAL) => {}
            }
        }
    }

    /// Publishes a new version, and returns its index. Returns `None` if the update has failed.
    fn publish(&self, updated: Update, publisher: &mut Publisher) -> Option<u64> {
        let log = |error: &Mismatch| {
            tracing::error!(%error, "cannot update the part of the catalog that a token may read: DNS responses are outdated");
        };
        let (catalog, rows) = updated.inspect_err(log).ok()?;
        // All readers wait for one of these topics, because each change has a new index.
        let (index, topic) = (catalog.index(), if rows.is_some() { Topic::Nodes } else { Topic::Everything });
        match rows {
            Some(rows) => lock(&self.journal).add_rows(index, rows),
            None => lock(&self.journal).restart(index),
        }
        lock(&self.journal).fit_to(&catalog);
        publisher.publish(catalog, &[topic].into_iter().collect());
        Some(index)
    }
}

/// Updates a part with the changed rows. If these are not known or do not fit, it reads all rows.
fn update(permitted: &mut PermittedCatalog, original: &Catalog, changed: Option<BTreeSet<RowKey>>) -> Update {
    match changed.and_then(|changed| permitted.update(original, Some(changed)).ok()) {
        Some((catalog, rows)) => Ok((catalog, Some(rows))),
        None => permitted.update(original, None).map(|(catalog, _)| (catalog, None)),
    }
}

impl Subscribe for PermittedSource {
    fn catalog(&self) -> Arc<Catalog> {
        self.published.load_full().unwrap_or_default()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        let wait = self.waiters.register(topics);
        Box::pin(async move { wait.changed().await })
    }
}

impl Source for PermittedSource {
    fn published(&self) -> &Published {
        &self.published
    }

    fn datacenter_id(&self) -> Option<Uuid> {
        self.published.load().as_ref().and_then(|_| Source::datacenter_id(&self.raft))
    }

    fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        lock(&self.journal).since(index)
    }

    fn age(&self) -> Option<Duration> {
        Source::age(&self.raft)
    }

    fn scope(&self) -> ReadScope {
        self.scope
    }
}

/// Returns the changes after which a part of the catalog may differ.
pub fn catalog_topics() -> Vec<Topic> {
    [Topic::of_replicas(), vec![Topic::Coordinates]].concat()
}
