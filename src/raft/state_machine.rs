//! Applies committed entries to the catalog, publishes the result once for each batch of entries, and wakes
//! the waiting readers. What a command does is defined in `catalog`.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ahash::AHashSet;
use openraft::{
    AnyError, Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta,
    StorageError, StorageIOError, StoredMembership, storage::RaftStateMachine,
};

use super::{
    Types,
    erasure::{Candidate, ErasureHandler},
    health_journal::HealthJournal,
    peer::{ServerId, VersionedPeer},
    snapshots::{
        snapshot::Meta,
        snapshot_store::{SnapshotError, Snapshots},
    },
    storage::log::Log,
    types::SnapshotData,
    writes::entry_cost::{INLINE_BYTES_MAX, changes_only_single_records},
};
use crate::publish::{Published, Publisher, Waiters};
use lictor_catalog::{Catalog, Command, Journal, Reply, Restore, RowKey, Topic};
use lictor_io::{
    mutex::lock,
    supervisor::{Job, ProblemName, Supervisor},
    task::spawn_blocking,
    telemetry::Counter,
};

pub struct StateMachine {
    catalog: Catalog,
    applied: Option<LogId<u64>>,
    membership: StoredMembership<ServerId, VersionedPeer>,
    publisher: Publisher,
    changes: RecentChanges,
    /// Number of snapshots written.
    snapshots_written: Arc<Counter>,
    saves: Job,
    pub(crate) supervisor: Supervisor,
    snapshots: Snapshots,
    log: Log,
}

/// The rows that were changed last, for agents that have a replica. Clones share their state.
#[derive(Clone, Default)]
pub struct RecentChanges(Arc<Mutex<Journal>>, HealthJournal, Arc<OnceLock<ErasureHandler>>);

/// The problem of a snapshot that cannot be saved.
pub const SNAPSHOT_NOT_SAVED: ProblemName = ProblemName("snapshot_not_saved");

impl RecentChanges {
    /// Returns a lock on the journal. It may contain changes that are not published yet.
    pub fn lock(&self) -> MutexGuard<'_, Journal> {
        lock(&self.0)
    }

    /// Returns the changes of health that wait for the history of this server.
    pub fn health(&self) -> &HealthJournal {
        &self.1
    }

    /// Passes all later restores and large deletions to `handler`. Only the first call has an effect.
    pub fn on_erasure(&self, handler: ErasureHandler) {
        self.2.get_or_init(|| handler);
    }
}

/// A catalog at one position of the log. Creating one is cheap, because it shares memory with the current
/// catalog.
pub struct CatalogSnapshot {
    meta: Meta,
    catalog: Catalog,
    snapshots: Snapshots,
    snapshots_written: Arc<Counter>,
    saves: Job,
}

/// Result of applying log entries.
struct Applied {
    replies: Vec<Vec<Reply>>,
    topics: AHashSet<Topic>,
    last: Option<LogId<u64>>,
    /// The configurations in the entries.
    memberships: Vec<StoredMembership<ServerId, VersionedPeer>>,
}

/// Precedes [`Log::voters_changed_at`] in the ID of a snapshot, which is the only free field in openraft's metadata.
const VOTERS_CHANGED_AT: &str = "-voters-";

/// Log entries of this size are applied outside the async worker threads, because it takes a few milliseconds.
const LARGE_BYTES: usize = 64 << 10;

type StorageResult<T> = Result<T, StorageError<u64>>;

impl StateMachine {
    /// Creates a state machine that continues from the newest of these snapshots, and publishes its catalog. `log`
    /// contains the entries that will be applied.
    ///
    /// # Errors
    /// If the snapshot is damaged. Then nothing is published.
    pub async fn open(
        log: Log,
        snapshots: Snapshots,
        published: Published,
        waiters: Arc<Waiters>,
    ) -> Result<Self, SnapshotError> {
        let (newest, supervisor) = (snapshots.newest().await?, Supervisor::default());
        let mut state_machine = StateMachine {
            catalog: Catalog::default(),
            applied: None,
            membership: StoredMembership::default(),
            publisher: Publisher::new(published, waiters),
            changes: RecentChanges::default(),
            snapshots_written: Arc::default(),
            saves: supervisor.job(SNAPSHOT_NOT_SAVED),
            supervisor,
            snapshots,
            log,
        };
        if let Some(Snapshot { meta, snapshot }) = newest {
            state_machine.replace(&meta, snapshot.into_catalog().await?);
        }
        Ok(state_machine)
    }

    /// Returns the counter of snapshots written.
    pub fn snapshots_written(&self) -> &Arc<Counter> {
        &self.snapshots_written
    }

    /// Returns the log ID of the last applied entry.
    pub fn applied(&self) -> Option<LogId<u64>> {
        self.applied
    }

    pub fn changes(&self) -> &RecentChanges {
        &self.changes
    }

    fn replace(&mut self, meta: &Meta, catalog: Catalog) {
        self.changes.lock().restart(catalog.index());
        self.changes.health().replace(&catalog);
        self.catalog = catalog;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        // A snapshot from before 0.4.0 has only the index of its last configuration.
        let stored = meta.snapshot_id.split_once(VOTERS_CHANGED_AT).and_then(|(_, index)| index.parse().ok());
        let configured_at = self.membership.log_id().map_or(0, |entry| entry.index);
        self.log.set_voters_changed_at(stored.unwrap_or(configured_at));
        self.publish(&[Topic::Everything].into_iter().collect());
    }

    /// Returns whether applying these entries is so little work that it cannot delay a heartbeat.
    pub(super) fn is_quick(&self, entries: &[Entry<Types>]) -> bool {
        self.bytes_of(entries) <= INLINE_BYTES_MAX && changes_only_single_records(entries)
    }

    /// Applies entries for which `is_quick` is true. If publishing the result could take long, also returns the topics,
    /// which the caller must pass to `publish`.
    pub(super) fn apply_quick(
        &mut self,
        entries: Vec<Entry<Types>>,
    ) -> (Vec<Vec<Reply>>, Option<AHashSet<Topic>>) {
        let Applied { replies, topics, last, .. } = apply(&mut self.catalog, &self.changes, entries);
        self.applied = last.or(self.applied);
        let is_done = topics.is_empty() || self.publisher.publish_if_quick(&self.catalog, &topics);
        (replies, (!is_done).then_some(topics))
    }

    pub(super) fn publish(&mut self, topics: &AHashSet<Topic>) {
        self.publisher.publish(self.catalog.clone(), topics);
    }

    fn bytes_of(&self, entries: &[Entry<Types>]) -> usize {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return 0 };
        self.log.bytes_between(first.log_id.index..last.log_id.index + 1)
    }

    fn is_large(&self, entries: &[Entry<Types>]) -> bool {
        let may_take_long = |command: &Command| {
            matches!(command, Command::Restore(Restore::End { .. } | Restore::EndWith { .. }))
                || self.catalog.is_slow_to_check(command)
        };
        self.bytes_of(entries) >= LARGE_BYTES
            || entries.iter().any(|entry| match &entry.payload {
                EntryPayload::Normal(commands) => commands.iter().any(may_take_long),
                EntryPayload::Blank | EntryPayload::Membership(_) => false,
            })
    }
}

/// Applies the commands of these entries to the catalog.
fn apply(catalog: &mut Catalog, recent: &RecentChanges, entries: Vec<Entry<Types>>) -> Applied {
    let mut applied =
        Applied { replies: Vec::new(), topics: AHashSet::new(), last: None, memberships: Vec::new() };
    for Entry { log_id, payload } in entries {
        applied.last = Some(log_id);
        let commands = match payload {
            EntryPayload::Normal(commands) => commands,
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                applied.memberships.push(StoredMembership::new(Some(log_id), membership));
                Vec::new()
            }
        };
        let (mut rows, mut is_replaced) = (Vec::new(), false);
        let replies = commands.into_iter().map(|command| {
            let candidate = Candidate::new(catalog, &command);
            let (reply, changes) = catalog.apply(command);
            if let Some(candidate) = candidate
                && let Some(handler) = recent.2.get()
                && let Some(erasure) =
                    candidate.confirm(catalog, &changes, log_id.leader_id.term, log_id.index)
            {
                handler(erasure);
            }
            // Keys are not in the journal. Writing one must not wait for this lock, which readers may hold for long.
            if !changes.rows.is_empty() || changes.topics.contains(&Topic::Everything) {
                let mut journal = recent.lock();
                journal.add(&changes);
                journal.fit_to(catalog);
            }
            is_replaced |= changes.topics.contains(&Topic::Everything);
            rows.extend(
                changes
                    .rows
                    .into_iter()
                    .filter(|row| matches!(row, RowKey::Node(_) | RowKey::Instance(..) | RowKey::Record(_))),
            );
            applied.topics.extend(changes.topics);
            reply
        });
        applied.replies.push(replies.collect());
        if is_replaced {
            recent.health().replace(catalog);
        } else if !rows.is_empty() {
            recent.health().add(catalog, rows);
        }
    }
    applied
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = CatalogSnapshot;

    async fn applied_state(
        &mut self,
    ) -> StorageResult<(Option<LogId<u64>>, StoredMembership<ServerId, VersionedPeer>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<Vec<Reply>>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry<Types>> = entries.into_iter().collect();
        let Applied { replies, topics, last, memberships } = if self.is_large(&entries) {
            let (mut catalog, recent) = (std::mem::take(&mut self.catalog), self.changes.clone());
            let work = move || {
                let applied = apply(&mut catalog, &recent, entries);
                (catalog, applied)
            };
            let (catalog, applied) = spawn_blocking(work)
                .await
                .map_err(|error| StorageIOError::write_state_machine(AnyError::new(&error)))?;
            self.catalog = catalog;
            applied
        } else {
            apply(&mut self.catalog, &self.changes, entries)
        };
        self.applied = last.or(self.applied);
        for membership in memberships {
            if membership.membership().get_joint_config() != self.membership.membership().get_joint_config() {
                self.log.set_voters_changed_at(membership.log_id().map_or(0, |entry| entry.index));
            }
            self.membership = membership;
        }
        if !topics.is_empty() {
            self.publish(&topics);
        }
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> CatalogSnapshot {
        let id = self.applied.map_or_else(String::new, |applied| {
            format!("{applied}{VOTERS_CHANGED_AT}{}", self.log.voters_changed_at())
        });
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id: id,
        };
        let (snapshots, snapshots_written) = (self.snapshots.clone(), self.snapshots_written.clone());
        CatalogSnapshot {
            meta,
            catalog: self.catalog.clone(),
            snapshots,
            snapshots_written,
            saves: self.saves.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<SnapshotData>> {
        Ok(Box::new(SnapshotData::Catalog(Catalog::default())))
    }

    async fn install_snapshot(&mut self, meta: &Meta, data: Box<SnapshotData>) -> StorageResult<()> {
        let install = async {
            let catalog = data.into_catalog().await?;
            self.snapshots.save(meta, &catalog).await?;
            Ok::<_, SnapshotError>(catalog)
        };
        let catalog = install
            .await
            .map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), AnyError::new(&error)))?;
        self.replace(meta, catalog);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        let newest = self.snapshots.newest().await;
        Ok(newest.map_err(|error| StorageIOError::read_snapshot(None, AnyError::new(&error)))?)
    }
}

impl RaftSnapshotBuilder<Types> for CatalogSnapshot {
    /// Stores the snapshot. If this fails, returns an empty snapshot, because an error would stop
    /// openraft. openraft ignores the empty snapshot as outdated, and does not truncate the log, so nothing
    /// is lost.
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        let saved = self.snapshots.save(&self.meta, &self.catalog).await;
        self.saves.report(&saved);
        let meta = match saved {
            Ok(()) => {
                self.snapshots_written.add(1);
                self.meta.clone()
            }
            Err(error) => {
                tracing::error!(%error, "the Raft log keeps growing until a snapshot can be written");
                Meta::default()
            }
        };
        Ok(Snapshot { meta, snapshot: Box::new(SnapshotData::Catalog(self.catalog.clone())) })
    }
}
