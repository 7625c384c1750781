//! The Raft log as openraft uses it. All entries are on disk, and the newest ones also in memory. With `-dev`
//! there is no disk, and all entries stay in memory.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    ops::{Bound, Range, RangeBounds},
    sync::{Arc, Mutex},
};

use openraft::{
    AnyError, CommittedLeaderId, Entry, EntryPayload, LogId, LogState, OptionalSend, RaftLogReader,
    StorageError, StorageIOError, Vote,
    storage::{LogFlushed, RaftLogStorage},
};
use tokio::sync::watch;

use super::{
    activity::Activity,
    appends::Appends,
    disk::{Disk, StoredState},
    entry_sizes::EntrySizes,
    format,
};
use crate::{
    Types,
    peer::{self, ServerId},
    writes::entry_cost::{INLINE_BYTES_MAX, command_bytes},
};
use lictor_io::{mutex::lock, task::spawn_blocking, telemetry::Summary};

/// The Raft log. Clones share the same log.
#[derive(Clone)]
pub struct Log(Arc<Shared>);

struct Shared {
    id: ServerId,
    rows: Mutex<Rows>,
    disk: Option<Disk>,
    activity: Activity,
}

#[derive(Default)]
struct Rows {
    /// The newest entries: all that are not yet durable, and others up to `TAIL_BYTES_MAX`. Without a disk,
    /// all entries.
    tail: BTreeMap<u64, Arc<Entry<Types>>>,
    /// Sizes of all entries.
    sizes: EntrySizes,
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    last: Option<LogId<u64>>,
    /// See [`Log::voters_changed_at`].
    voters_changed_at: u64,
}

/// Maximum size of durable entries that stay in memory.
const TAIL_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the entries that are sent to another server in one message. Further ones follow in the next
/// message. A larger entry is sent alone.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Runs work on entries of this size: at once if they are small, otherwise on another thread.
async fn run_by_size<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> StorageResult<T> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    spawn_blocking(work).await.map_err(|error| StorageIOError::write_logs(AnyError::new(&error)).into())
}

/// Frees entries of this size: at once if they are small, otherwise on another thread.
fn free(entries: impl Send + 'static, bytes: usize) {
    if bytes > INLINE_BYTES_MAX {
        drop(spawn_blocking(move || drop(entries)));
    }
}

type StorageResult<T> = Result<T, StorageError<u64>>;

impl Log {
    /// Creates an empty log without a disk.
    pub fn in_memory() -> Self {
        let activity = Activity::default();
        Log(Arc::new(Shared { id: peer::random_id(), rows: Mutex::default(), disk: None, activity }))
    }

    /// Creates a log whose entries are stored on `disk`. `found` is what the disk contained when it was
    /// opened.
    pub fn on_disk(disk: Disk, found: StoredState) -> Self {
        let StoredState { id, vote, committed, purged, last, sizes } = found;
        // A leader that restarts must be elected again, so its own vote no longer counts as won. A vote for
        // another server stays, because that server still relies on it until its lease ends.
        let vote = vote.map(|vote| {
            let is_own = vote.leader_id.node_id == id;
            Vote { committed: vote.committed && !is_own, ..vote }
        });
        let sizes = EntrySizes::new(last.map(|last| last.index), sizes);
        let rows = Rows { tail: BTreeMap::new(), sizes, vote, committed, purged, last, voters_changed_at: 0 };
        Log(Arc::new(Shared { id, rows: Mutex::new(rows), activity: disk.activity(), disk: Some(disk) }))
    }

    /// Returns the ID of this server, which was created together with the log.
    pub fn id(&self) -> ServerId {
        self.0.id
    }

    /// Returns the log index of the last applied entry that has changed the voters, even if a snapshot has replaced it.
    pub(crate) fn voters_changed_at(&self) -> u64 {
        lock(&self.0.rows).voters_changed_at
    }

    pub(crate) fn set_voters_changed_at(&self, index: u64) {
        lock(&self.0.rows).voters_changed_at = index;
    }

    /// Returns the size of all entries when encoded.
    pub fn bytes(&self) -> usize {
        self.bytes_between(0..u64::MAX)
    }

    /// Returns the size of the entries with these indexes when encoded.
    pub fn bytes_between(&self, range: Range<u64>) -> usize {
        self.rows(|rows| rows.sizes.between(range))
    }

    /// Returns the start of the longest range of entries that ends before `end` and is not larger than `bytes`.
    pub fn start_of_range(&self, end: u64, bytes: usize) -> u64 {
        self.rows(|rows| rows.sizes.start_of_range(end, bytes))
    }

    pub fn last(&self) -> Option<LogId<u64>> {
        self.rows(|rows| rows.last)
    }

    /// Returns the last entry that this server knows to be committed.
    pub fn committed(&self) -> Option<LogId<u64>> {
        self.rows(|rows| rows.committed.max(rows.purged))
    }

    /// Returns the saved vote.
    pub fn vote(&self) -> Option<Vote<u64>> {
        self.rows(|rows| rows.vote)
    }

    /// Returns whether this server has a log, or has taken part in an election.
    pub fn has_data(&self) -> bool {
        self.rows(|rows| rows.last.is_some() || rows.vote.is_some_and(|vote| vote.leader_id.term > 0))
    }

    /// Returns the log ID of the last entry that was removed from the start of the log.
    pub fn purged(&self) -> Option<LogId<u64>> {
        self.rows(|rows| rows.purged)
    }

    /// Returns the measurements of the current and the last write. Without a disk, there are no writes.
    pub fn activity(&self) -> &Activity {
        &self.0.activity
    }

    /// Syncs a small write to disk, to measure how long the disk takes.
    pub async fn test_write(&self) -> Result<(), String> {
        match &self.0.disk {
            Some(disk) => disk.test_write().await,
            None => Ok(()),
        }
    }

    /// Checks at the start that the log and the newest snapshot belong together. The snapshot must contain all
    /// entries that were removed from the log, and the log must contain the last entry of the snapshot.
    ///
    /// Only a snapshot that another server has sent may replace entries of the log. If this server stopped before it
    /// had removed the replaced entries, they are removed now.
    ///
    /// # Errors
    /// Returns what is missing.
    pub async fn connect_snapshot(&self, end: Option<LogId<u64>>, is_received: bool) -> Result<(), String> {
        let purged = self.purged();
        if end < purged {
            let entry =
                |at: Option<LogId<u64>>| at.map_or("no entry".into(), |at| format!("entry {}", at.index));
            return Err(format!(
                "the log starts after {}, but the snapshot ends at {}",
                entry(purged),
                entry(end)
            ));
        }
        let Some(end) = end.filter(|_| end > purged) else { return Ok(()) };
        let mut log = self.clone();
        let last = log.try_get_log_entries(end.index..=end.index).await.map_err(|error| error.to_string())?;
        if last.first().is_some_and(|entry| entry.log_id == end) {
            return Ok(());
        }
        if !is_received {
            return Err(format!("the snapshot ends at entry {}, which the log does not contain", end.index));
        }
        log.replace_by_snapshot(end).await.map_err(|error| error.to_string())
    }

    /// Removes all entries, because a snapshot that ends at `end` replaces them.
    async fn replace_by_snapshot(&mut self, end: LogId<u64>) -> StorageResult<()> {
        let first = self.rows(|rows| rows.sizes.first());
        self.truncate(LogId::new(end.leader_id, first)).await?;
        self.purge(end).await?;
        // Servers never have entries of a later term than their vote. A vote for the leader that wrote the last
        // entry is safe, because this leader was elected.
        let CommittedLeaderId { term, node_id } = end.leader_id;
        if self.read_vote().await?.is_none_or(|vote| vote.leader_id.term < term) {
            self.save_vote(&Vote::new(term, node_id)).await?;
        }
        Ok(())
    }

    /// Waits until everything is written, and closes the file.
    pub async fn close(&self) {
        if let Some(disk) = &self.0.disk {
            disk.close().await;
        }
    }

    /// Returns a channel that receives the reason if writing fails. Returns `None` if there is no disk.
    pub fn failure(&self) -> Option<watch::Receiver<Option<String>>> {
        self.0.disk.as_ref().map(Disk::failure)
    }

    /// Returns the times that disk transactions took, in nanoseconds. Returns `None` if there is no disk.
    pub fn syncs(&self) -> Option<Arc<Summary>> {
        self.0.disk.as_ref().map(Disk::syncs)
    }

    /// Returns the measurements of disk transactions with entries. Returns `None` if there is no disk.
    pub fn appends(&self) -> Option<Arc<Appends>> {
        self.0.disk.as_ref().map(Disk::appends)
    }

    /// Returns the indexes of the entries.
    pub fn indexes(&self) -> Range<u64> {
        let end = |at: Option<LogId<u64>>| at.map_or(0, |at| at.index + 1);
        self.rows(|rows| end(rows.purged)..end(rows.last))
    }

    fn rows<T>(&self, read: impl FnOnce(&mut Rows) -> T) -> T {
        read(&mut lock(&self.0.rows))
    }

    /// Adds entries to those in memory. If there is a disk, returns them encoded and with their indexes.
    fn put(&self, entries: Vec<Entry<Types>>) -> Result<Vec<(u64, Vec<u8>)>, String> {
        let mut encoded = Vec::new();
        for entry in entries {
            let length = if self.0.disk.is_some() {
                let bytes = format::entry_bytes(&entry).map_err(|fault| fault.to_string())?;
                let length = bytes.len();
                encoded.push((entry.log_id.index, bytes));
                length
            } else {
                command_bytes(std::slice::from_ref(&entry), usize::MAX)
            };
            self.rows(|rows| rows.put(entry, length));
        }
        Ok(encoded)
    }

    /// Reads entries from disk that are no longer in memory.
    async fn read(&self, from: u64, upto: u64) -> StorageResult<Vec<Entry<Types>>> {
        let read = match &self.0.disk {
            None => Err("the log is only in memory".into()),
            Some(disk) => disk.read(from..=upto).await,
        };
        read.map_err(|text| StorageIOError::read_logs(AnyError::error(text)).into())
    }
}

impl Rows {
    fn put(&mut self, entry: Entry<Types>, bytes: usize) {
        self.last = Some(entry.log_id);
        self.sizes.push(entry.log_id.index, bytes);
        self.tail.insert(entry.log_id.index, Arc::new(entry));
    }

    /// Removes the oldest durable entries from memory until the rest fits into `TAIL_BYTES_MAX`.
    fn evict(&mut self, durable_end: u64) {
        let (mut evicted, bytes) = (Vec::new(), self.tail_bytes());
        while let Some((index, _)) = self.tail.first_key_value().filter(|(index, _)| **index < durable_end)
            && self.sizes.between(*index..u64::MAX) > TAIL_BYTES_MAX
        {
            evicted.extend(self.tail.pop_first());
        }
        free(evicted, bytes - self.tail_bytes());
    }

    fn tail_bytes(&self) -> usize {
        self.tail.first_key_value().map_or(0, |(first, _)| self.sizes.between(*first..u64::MAX))
    }

    /// Removes all entries with index `from` or higher. `last` is the log ID of the entry before them.
    fn truncate(&mut self, from: u64, last: Option<LogId<u64>>) {
        free(self.tail.split_off(&from), self.sizes.between(from..u64::MAX));
        self.sizes.truncate(from);
        self.last = last.or(self.purged);
    }

    /// Removes all entries up to and including `upto`.
    fn purge(&mut self, upto: LogId<u64>) {
        let kept = self.tail.split_off(&(upto.index + 1));
        free(std::mem::replace(&mut self.tail, kept), self.sizes.between(0..upto.index + 1));
        self.sizes.purge(upto.index);
        self.purged = Some(upto);
        self.last = self.last.max(Some(upto));
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> StorageResult<Vec<Entry<Types>>> {
        let (tail, bytes, missing) = self.rows(|rows| {
            let from = match range.start_bound() {
                Bound::Included(from) => *from,
                Bound::Excluded(from) => from + 1,
                Bound::Unbounded => 0,
            };
            let tail: Vec<Arc<Entry<Types>>> =
                rows.tail.range(range.clone()).map(|(_, entry)| entry.clone()).collect();
            let in_memory =
                rows.tail.first_key_value().map_or(rows.last.map_or(0, |last| last.index + 1), |row| *row.0);
            let end = match range.end_bound() {
                Bound::Included(upto) => upto + 1,
                Bound::Excluded(end) => *end,
                Bound::Unbounded => u64::MAX,
            };
            let bytes = if tail.is_empty() { 0 } else { rows.sizes.between(from.max(in_memory)..end) };
            (tail, bytes, from.max(rows.sizes.first())..end.min(in_memory))
        });
        let tail = run_by_size(bytes, || tail.into_iter().map(Arc::unwrap_or_clone).collect()).await?;
        if missing.is_empty() {
            return Ok(tail);
        }
        let mut entries = self.read(missing.start, missing.end - 1).await?;
        entries.extend(tail);
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> StorageResult<Vec<Entry<Types>>> {
        let limit = self.rows(|rows| rows.sizes.end_of_range(start, MESSAGE_BYTES_MAX)).max(start + 1);
        self.try_get_log_entries(start..end.min(limit)).await
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> StorageResult<LogState<Types>> {
        Ok(self.rows(|rows| LogState { last_purged_log_id: rows.purged, last_log_id: rows.last }))
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> StorageResult<()> {
        if let Some(disk) = &self.0.disk {
            disk.save_vote(vote).await.map_err(|text| StorageIOError::write_vote(AnyError::error(text)))?;
        }
        self.rows(|rows| rows.vote = Some(*vote));
        Ok(())
    }

    async fn read_vote(&mut self) -> StorageResult<Option<Vote<u64>>> {
        Ok(self.rows(|rows| rows.vote))
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> StorageResult<()> {
        if let Some(disk) = &self.0.disk {
            disk.save_committed(committed);
        }
        self.rows(|rows| rows.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> StorageResult<Option<LogId<u64>>> {
        Ok(self.rows(|rows| rows.committed))
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<Types>) -> StorageResult<()>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry<Types>> = entries.into_iter().collect();
        let bytes = command_bytes(&entries, INLINE_BYTES_MAX);
        let has_commands = entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Normal(_)));
        let log = self.clone();
        let error = |text: String| StorageIOError::write_logs(AnyError::error(text));
        let encoded = run_by_size(bytes, move || log.put(entries)).await?.map_err(error)?;
        let Some(disk) = &self.0.disk else {
            flushed.log_io_completed(Ok(()));
            return Ok(());
        };
        disk.append(encoded, has_commands, flushed).map_err(error)?;
        self.rows(|rows| rows.evict(disk.durable_end()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> StorageResult<()> {
        let last = match from.index.checked_sub(1) {
            None => None,
            Some(index) => self.try_get_log_entries(index..=index).await?.pop().map(|entry| entry.log_id),
        };
        // Readers no longer see the removed entries, although they are still on disk until the next step.
        self.rows(|rows| rows.truncate(from.index, last));
        if let Some(disk) = &self.0.disk {
            let cut = disk.truncate(from.index).await;
            cut.map_err(|text| StorageIOError::write_logs(AnyError::error(text)))?;
        }
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> StorageResult<()> {
        self.rows(|rows| rows.purge(upto));
        if let Some(disk) = &self.0.disk {
            let cut = disk.purge(upto).await;
            cut.map_err(|text| StorageIOError::write_logs(AnyError::error(text)))?;
        }
        Ok(())
    }
}
