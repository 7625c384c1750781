//! The Raft log on disk: a redb database and a write-ahead file, with one writer thread.
//!
//! The thread combines all waiting jobs into one transaction, syncs it, and then confirms the jobs. After a
//! failed sync nothing is tried again: the thread ends and reports the reason.
//!
//! ```text
//! append, vote ─────jobs──> writer thread ──one write, one sync──> `wal`, until it is full
//! truncate, purge ──jobs──> writer thread ──one transaction, with all that `wal` has──> redb
//! ```
//!
//! If the last transaction in either file is damaged, it looks like one that was never completed. To detect this,
//! each transaction has a number, and the number of the last synced one is also in the file `log.note`. A
//! log that is older than this number is rejected. So is a database that was not closed in order, if both other files are
//! missing.

mod file;
mod writer;

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io,
    ops::RangeInclusive,
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::Ordering},
};

use openraft::{Entry, LogId, Vote, storage::LogFlushed};
use redb::{Builder, Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, StorageBackend};
use tokio::sync::{oneshot, watch};

use self::writer::{
    COMMITTED, CONTINUED, Callback, ID, LOG, META, NUMBER, PURGED, SALT, SyncedMarker, VOTE, Writer,
};
pub use self::writer::{Job, Shared, Work};
#[cfg(test)]
use super::sim_disk;
use super::{
    activity::Activity,
    appends::Appends,
    damage::{Damage, DiskError},
    disk_space::{FreeSpace, Space},
    format,
    wal::{Update, Wal},
};
use crate::{
    Types,
    peer::{self, ServerId},
};
use lictor_io::{
    disk::sync_all,
    mutex::lock,
    random,
    task::spawn_blocking,
    telemetry::Summary,
    worker::{self, Worker},
};

/// The log file and its writer thread.
pub struct Disk {
    path: PathBuf,
    /// `None` after `close`.
    open: Mutex<Option<Open>>,
    shared: Shared,
    syncs: Arc<Summary>,
}

enum Open {
    File(OpenFile),
    #[cfg(test)]
    Simulated(sim_disk::Mounted),
}

struct OpenFile {
    database: Arc<Database>,
    /// The changes that only the write-ahead file has.
    ahead: Arc<Mutex<Update>>,
    jobs: worker::Sender<Job>,
    thread: Worker,
}

/// What the log file contained when it was opened.
#[derive(Debug, PartialEq)]
pub struct StoredState {
    /// ID of this server. It was created together with the log.
    pub id: ServerId,
    pub vote: Option<Vote<u64>>,
    pub committed: Option<LogId<u64>>,
    pub purged: Option<LogId<u64>>,
    pub last: Option<LogId<u64>>,
    /// Sizes of all entries in bytes, in order of their index.
    pub sizes: Vec<usize>,
}

/// Size of redb's cache. It is small because the whole log is read only at the start, and the newest entries
/// are also in memory.
const CACHE_BYTES: usize = 8 << 20;
/// Maximum number of waiting jobs. openraft waits for each job before it sends the next one; only a vote may
/// be sent in between.
const JOBS_MAX: usize = 8;

impl Disk {
    /// Opens the log in `folder`. Creates it if it does not exist.
    pub fn open(folder: &Path) -> Result<(Disk, StoredState), DiskError> {
        let open = |path: &Path| {
            let file = open_or_create(path, folder).and_then(file::LogFile::new);
            file.map_err(|error| DiskError::Io(path.into(), error))
        };
        let path = folder.join("log.redb");
        Self::open_with([open(&path)?, open(&path.with_extension("wal"))?], path, folder)
    }

    /// Opens a database and a write-ahead file in any storage. Error messages show `path`. The file `log.note` is in `folder`.
    ///
    /// # Errors
    /// If the log cannot be read, is damaged, or lacks synced transactions.
    pub fn open_with(
        [backend, wal_backend]: [impl StorageBackend; 2],
        path: PathBuf,
        folder: &Path,
    ) -> Result<(Disk, StoredState), DiskError> {
        let mut builder = Builder::new();
        let database = builder
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(true)
            .create_with_backend(backend);
        let database = Arc::new(database.map_err(|error| redb_error(&path, error))?);
        let wal_path = path.with_extension("wal");
        let has_wal = wal_backend.len().map_err(|error| DiskError::Io(wal_path.clone(), error.into()))? > 0;
        // A server must start on a full disk. The next transaction in the database then sets the mark.
        let has_space = FreeSpace::new(folder.into(), MARK_BYTES_MIN).level() == Space::Enough;
        let was_continued =
            prepare(&database, has_wal && has_space).map_err(|error| redb_error(&path, error))?;
        let (mut state, mut number, salt) = read_state(&database, &path)?;
        let (marker, synced_number) = SyncedMarker::open(folder)?;
        if was_continued && !has_wal && synced_number == 0 {
            let fault = "its server was not stopped in order, so its last writes are in log.wal, which is missing or empty";
            return Err(DiskError::Damaged(Damage { path, fault: fault.into() }));
        }
        let (wal, ahead) = Wal::open(Box::new(wal_backend), &wal_path, salt, &mut number, synced_number)?;
        state.add(&ahead).map_err(|fault| DiskError::Damaged(Damage { path: wal_path, fault }))?;
        if !has_wal && has_space && wal.is_usable() {
            // The database must not refer to a file that a power failure can remove.
            let synced = File::open(folder).and_then(|folder| sync_all(&folder));
            synced.map_err(|error| DiskError::Io(folder.into(), error))?;
            prepare(&database, true).map_err(|error| redb_error(&path, error))?;
        }
        let ahead = Arc::new(Mutex::new(ahead));
        let (jobs, jobs_receiver) = worker::queue(JOBS_MAX);
        let (shared, syncs) = (Shared::new(state.last), Arc::default());
        let writer = Writer {
            database: database.clone(),
            wal,
            ahead: ahead.clone(),
            is_marker_ahead: false,
            jobs: jobs_receiver,
            shared: shared.clone(),
            number,
            marker,
            syncs: Arc::clone(&syncs),
        };
        let thread = Worker::start("raft-log", Box::pin(writer.run()));
        let thread = thread.map_err(|error| DiskError::Io(path.clone(), error))?;
        let open = Mutex::new(Some(Open::File(OpenFile { database, ahead, jobs, thread })));
        Ok((Disk { path, open, shared, syncs }, state))
    }

    /// Opens the log on a simulated disk.
    #[cfg(test)]
    pub fn simulated(disk: sim_disk::Mounted) -> (Disk, StoredState) {
        let state = disk.stored_state();
        let (path, shared, syncs) = (PathBuf::from("simulated"), Shared::new(state.last), Arc::default());
        (Disk { path, open: Mutex::new(Some(Open::Simulated(disk))), shared, syncs }, state)
    }

    /// Returns the index below which all entries are durable.
    pub fn durable_end(&self) -> u64 {
        self.shared.durable_end.load(Ordering::Acquire)
    }

    /// Returns a channel that receives the reason if writing fails.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.failure.subscribe()
    }

    /// Returns the times that transactions took, in nanoseconds.
    pub fn syncs(&self) -> Arc<Summary> {
        self.syncs.clone()
    }

    /// Returns the measurements of the transactions with entries.
    pub fn appends(&self) -> Arc<Appends> {
        self.shared.appends.clone()
    }

    /// Returns the measurements of the current and the last write.
    pub fn activity(&self) -> Activity {
        self.shared.activity.clone()
    }

    /// Appends entries, encoded by [`format::entry_bytes`]. `done` is called when they are durable.
    pub fn append(
        &self,
        entries: Vec<(u64, Vec<u8>)>,
        has_commands: bool,
        done: LogFlushed<Types>,
    ) -> Result<(), String> {
        self.send(Job { work: Work::Append { entries, has_commands }, done: Callback::Flushed(done) })
    }

    pub async fn save_vote(&self, vote: &Vote<u64>) -> Result<(), String> {
        self.write(Work::Vote(format::vote_bytes(vote).map_err(|fault| fault.to_string())?)).await
    }

    /// Writes and syncs a transaction without data.
    pub async fn test_write(&self) -> Result<(), String> {
        self.write(Work::Test).await
    }

    pub async fn truncate(&self, from: u64) -> Result<(), String> {
        self.write(Work::Truncate(from)).await
    }

    pub async fn purge(&self, upto: LogId<u64>) -> Result<(), String> {
        let bytes = format::log_id_bytes(upto).map_err(|fault| fault.to_string())?;
        self.write(Work::Purge(upto.index, bytes)).await
    }

    pub fn save_committed(&self, committed: Option<LogId<u64>>) {
        *lock(&self.shared.committed) = committed;
    }

    /// Reads entries.
    pub async fn read(&self, range: RangeInclusive<u64>) -> Result<Vec<Entry<Types>>, String> {
        let (database, ahead) = match lock(&self.open).as_ref().ok_or(CLOSED)? {
            Open::File(file) => (file.database.clone(), file.ahead.clone()),
            #[cfg(test)]
            Open::Simulated(disk) => return decode(disk.read(range)),
        };
        let path = self.path.clone();
        let read = move || {
            decode(read(&database, &ahead, range).map_err(|error| redb_error(&path, error).to_string())?)
        };
        spawn_blocking(read).await.unwrap_or_else(|error| Err(error.to_string()))
    }

    /// Waits until all jobs are written, and closes the file.
    pub async fn close(&self) {
        let open = lock(&self.open).take();
        match open {
            None => {}
            Some(Open::File(file)) => {
                if let Ok(thread) = spawn_blocking(|| file.close()).await {
                    thread.ended().await;
                }
            }
            #[cfg(test)]
            Some(Open::Simulated(disk)) => disk.write_waiting(&self.shared, usize::MAX),
        }
    }

    async fn write(&self, work: Work) -> Result<(), String> {
        let (done, reply) = oneshot::channel();
        self.send(Job { work, done: Callback::Reply(done) })?;
        reply.await.unwrap_or_else(|_| Err(self.failure_text()))
    }

    fn send(&self, job: Job) -> Result<(), String> {
        let open = lock(&self.open);
        let open = open.as_ref().ok_or(CLOSED)?;
        // The job is counted first, because the writer may complete it at once.
        self.shared.activity.job_added();
        let sent = match open {
            Open::File(file) => file.jobs.try_send(job).is_ok(),
            #[cfg(test)]
            Open::Simulated(disk) => disk.write(job, &self.shared),
        };
        if !sent {
            self.shared.activity.jobs_ended(1);
            return Err(self.failure_text());
        }
        Ok(())
    }

    fn failure_text(&self) -> String {
        self.shared
            .failure
            .borrow()
            .clone()
            .unwrap_or_else(|| "too many writes to the Raft log are waiting".into())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some(Open::File(file)) = lock(&self.open).take() {
            file.close().join();
        }
    }
}

impl OpenFile {
    /// Returns the writer, which ends when all jobs are written. If it panics, that is reported as a failure. This may block.
    fn close(self) -> Worker {
        drop((self.database, self.jobs));
        self.thread
    }
}

const CLOSED: &str = "the Raft log is closed";

/// Opens a file for reading and writing. If root creates it, it gets the owner of its folder, who runs the server.
fn open_or_create(path: &Path, folder: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    let (owner, created_by) = (folder.metadata()?, file.metadata()?.uid());
    if is_new && created_by == 0 && owner.uid() != 0 {
        // Without the privilege, the file is still usable for this process.
        let _is_denied = fchown(&file, Some(owner.uid()), Some(owner.gid()));
    }
    Ok(file)
}

/// Decodes entries, given with their index.
fn decode(rows: Vec<(u64, Vec<u8>)>) -> Result<Vec<Entry<Types>>, String> {
    let decode = |(index, bytes): (u64, Vec<u8>)| {
        format::entry(index, &bytes).map_err(|fault| format!("entry {index}: {fault}"))
    };
    rows.into_iter().map(decode).collect()
}

fn read(
    database: &Database,
    ahead: &Mutex<Update>,
    range: RangeInclusive<u64>,
) -> Result<Vec<(u64, Vec<u8>)>, redb::Error> {
    // These are read first, because the writer may move them to the database in the meantime.
    let newest: Vec<_> =
        lock(ahead).entries.iter().filter(|(index, _)| range.contains(index)).cloned().collect();
    let table = database.begin_read()?.open_table(LOG)?;
    let rows = table.range(range)?;
    let rows = rows.map(|row| row.map(|(index, bytes)| (index.value(), bytes.value().to_vec())));
    let mut rows: BTreeMap<u64, Vec<u8>> = rows.collect::<Result<_, _>>()?;
    rows.extend(newest.into_iter().map(|(index, bytes)| (index, bytes.to_vec())));
    Ok(rows.into_iter().collect())
}

/// Free space that is needed to mark the database at the start.
const MARK_BYTES_MIN: u64 = 1 << 20;

/// Creates what the database lacks. With `has_wal`, marks it as continued in the write-ahead file. Returns whether it had
/// this mark before.
fn prepare(database: &Database, has_wal: bool) -> Result<bool, redb::Error> {
    let write = database.begin_write()?;
    let was_continued = {
        let (log, mut meta) = (write.open_table(LOG)?, write.open_table(META)?);
        let is_new = log.is_empty()? && meta.is_empty()?;
        if meta.get(ID)?.is_none() {
            let id = if is_new { peer::random_id() } else { peer::FIRST_ID };
            meta.insert(ID, id.to_le_bytes().as_slice())?;
        }
        if meta.get(SALT)?.is_none() {
            meta.insert(SALT, &random::id().as_bytes()[8..])?;
        }
        let number = meta.get(NUMBER)?.map_or(vec![0; 8], |number| number.value().to_vec());
        let was_continued = meta.get(CONTINUED)?.is_some_and(|mark| mark.value() == number);
        if has_wal && !was_continued {
            meta.insert(CONTINUED, number.as_slice())?;
        }
        was_continued
    };
    write.commit()?;
    Ok(was_continued)
}

/// Reads the whole file and verifies each entry. Also returns the number of the last transaction, and the salt of the
/// write-ahead file.
fn read_state(database: &Database, path: &Path) -> Result<(StoredState, u64, u64), DiskError> {
    let damaged = |fault: String| DiskError::Damaged(Damage { path: path.into(), fault });
    let tables = || -> Result<_, redb::Error> {
        let read = database.begin_read()?;
        Ok((read.open_table(LOG)?, read.open_table(META)?))
    };
    let (log, meta) = tables().map_err(|error| redb_error(path, error))?;
    let value = |key: &str| meta.get(key).map_err(|error| redb_error(path, error));
    let log_id = |key: &str| -> Result<Option<LogId<u64>>, DiskError> {
        let bytes = value(key)?;
        let read = bytes.map(|bytes| format::log_id(bytes.value())).transpose();
        read.map_err(|fault| damaged(format!("{key}: {fault}")))
    };
    let vote = value(VOTE)?.map(|bytes| format::vote(bytes.value())).transpose();
    let vote = vote.map_err(|fault| damaged(format!("{VOTE}: {fault}")))?;
    let u64_value = |key: &str| -> Result<Option<u64>, DiskError> {
        let bytes = value(key)?.map(|bytes| <[u8; 8]>::try_from(bytes.value())).transpose();
        let bytes = bytes.map_err(|_| damaged(format!("{key}: expected 8 bytes")))?;
        Ok(bytes.map(u64::from_le_bytes))
    };
    let id = u64_value(ID)?.ok_or_else(|| damaged(format!("{ID} is missing")))?;
    let salt = u64_value(SALT)?.ok_or_else(|| damaged(format!("{SALT} is missing")))?;
    let number = u64_value(NUMBER)?.unwrap_or(0);
    let (committed, purged) = (log_id(COMMITTED)?, log_id(PURGED)?);
    let mut state = StoredState { id, vote, committed, purged, last: purged, sizes: Vec::new() };
    let mut next = purged.map(|purged| purged.index + 1);
    let mut last = None;
    for row in log.iter().map_err(|error| redb_error(path, error))? {
        let (index, bytes) = row.map_err(|error| redb_error(path, error))?;
        let index = index.value();
        if next.is_some_and(|next| next != index) {
            return Err(damaged(format!("entry {} is missing", next.unwrap_or_default())));
        }
        format::verify_checksum(index, bytes.value())
            .map_err(|fault| damaged(format!("entry {index}: {fault}")))?;
        state.sizes.push(bytes.value().len());
        next = Some(index + 1);
        last = Some((index, bytes));
    }
    if let Some((index, bytes)) = last {
        let entry = format::entry(index, bytes.value());
        state.last = Some(entry.map_err(|fault| damaged(format!("entry {index}: {fault}")))?.log_id);
    }
    Ok((state, number, salt))
}

impl StoredState {
    /// Adds the changes that only the write-ahead file has.
    fn add(&mut self, update: &Update) -> Result<(), String> {
        if let Some(vote) = &update.vote {
            self.vote = Some(format::vote(vote).map_err(|fault| format!("{VOTE}: {fault}"))?);
        }
        if let Some(committed) = &update.committed {
            self.committed =
                Some(format::log_id(committed).map_err(|fault| format!("{COMMITTED}: {fault}"))?);
        }
        for (index, bytes) in &update.entries {
            if let Some(last) = self.last.filter(|last| last.index + 1 != *index) {
                return Err(format!("entry {} is missing", last.index + 1));
            }
            let entry = format::entry(*index, bytes).map_err(|fault| format!("entry {index}: {fault}"))?;
            self.last = Some(entry.log_id);
            self.sizes.push(bytes.len());
        }
        Ok(())
    }
}

fn redb_error(path: &Path, error: impl Into<redb::Error>) -> DiskError {
    match error.into() {
        redb::Error::Corrupted(fault) => DiskError::Damaged(Damage { path: path.into(), fault }),
        other => DiskError::Redb(path.into(), Box::new(other)),
    }
}
