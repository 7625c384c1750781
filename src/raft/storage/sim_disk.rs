//! A simulated disk for the log and the snapshots of a server. It needs no threads and no files, and its syncs
//! take time only on tokio's clock. So tests can simulate hours within a second, and repeat them from a seed.
//!
//! The simulated disk in `tests::simulated` works on a lower level: it stores the bytes that redb writes.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::RangeInclusive,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use super::{
    disk::{Disk, Job, Shared, StoredState, Work},
    disk_space::FreeSpace,
    format,
    log::Log,
    open::Storage,
};
use crate::{
    peer::ServerId,
    snapshots::snapshot_store::{SnapshotError, Snapshots},
};
use lictor_io::mutex::lock;

/// A simulated disk. Clones share the same state. It outlives the server that uses it.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    /// What survives a crash.
    durable: Contents,
    /// Changes to the log that are not yet durable, in order.
    waiting: VecDeque<Job>,
    is_syncing: bool,
    /// Number of crashes so far. A server that was started before the last crash has no access any more.
    crashes: u64,
    sync_delay: Duration,
    free_bytes: u64,
}

/// Everything on a disk.
#[derive(Clone, Default)]
pub struct Contents {
    id: ServerId,
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
    purged: Option<Vec<u8>>,
    entries: BTreeMap<u64, Vec<u8>>,
    /// The bytes of the newest snapshot, by name.
    snapshots: BTreeMap<String, Arc<[u8]>>,
}

/// Access to a disk by one server, until the next crash.
#[derive(Clone)]
pub struct Mounted {
    disk: SimDisk,
    crashes: u64,
}

impl SimDisk {
    /// Creates an empty disk for the server with this ID.
    pub fn new(id: ServerId) -> Self {
        SimDisk(Arc::new(Mutex::new(State {
            durable: Contents { id, ..Contents::default() },
            waiting: VecDeque::new(),
            is_syncing: false,
            crashes: 0,
            sync_delay: Duration::ZERO,
            free_bytes: u64::MAX,
        })))
    }

    /// Returns the ID of the server whose data is on the disk.
    pub fn id(&self) -> ServerId {
        self.state().durable.id
    }

    /// Sets how long each sync takes from now on.
    pub fn set_sync_delay(&self, delay: Duration) {
        self.state().sync_delay = delay;
    }

    /// Sets the free space. Without any, all writes fail.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.state().free_bytes = bytes;
    }

    /// Ends the access of the running server. Of the changes that were not yet synced, only the first few
    /// survive. Call it before the server is stopped, because a server that stops in order syncs everything.
    pub fn crash(&self, random: &mut fastrand::Rng) {
        let mut state = self.state();
        let survivors = random.usize(..=state.waiting.len());
        let lost = state.waiting.split_off(survivors);
        let written = std::mem::take(&mut state.waiting);
        written.iter().for_each(|job| state.durable.write(&job.work));
        state.crashes += 1;
        state.is_syncing = false;
        drop(state);
        // Dropping the jobs wakes tasks of the server, so the disk must not be locked.
        drop((written, lost));
    }

    /// Returns a copy of everything that is durable.
    pub fn contents(&self) -> Contents {
        self.state().durable.clone()
    }

    /// Replaces everything on the disk, for example by an earlier copy. Call it while no server is running.
    pub fn replace(&self, contents: Contents) {
        let mut state = self.state();
        state.durable = contents;
        state.crashes += 1;
    }

    fn mount(&self) -> Mounted {
        Mounted { disk: self.clone(), crashes: self.state().crashes }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl Storage {
    /// Opens the log and the snapshots on a simulated disk.
    pub fn simulated(disk: &SimDisk, free_bytes_min: u64) -> Storage {
        let mounted = disk.mount();
        let (log, found) = Disk::simulated(mounted.clone());
        let disk = disk.clone();
        let space = FreeSpace::simulated(free_bytes_min, move || disk.state().free_bytes);
        let snapshots = Snapshots::simulated(mounted, space.clone());
        Storage { log: Log::on_disk(log, found), snapshots, space, folder: PathBuf::from("simulated") }
    }
}

impl Mounted {
    /// Returns the disk, unless this server has crashed.
    fn state(&self) -> Result<MutexGuard<'_, State>, String> {
        let state = self.disk.state();
        if state.crashes == self.crashes { Ok(state) } else { Err("the server has crashed".into()) }
    }

    pub fn stored_state(&self) -> StoredState {
        let contents = self.disk.contents();
        let log_id = |bytes: Option<Vec<u8>>| bytes.map(|bytes| format::log_id(&bytes).expect(VALID));
        let purged = log_id(contents.purged);
        let last = contents.entries.last_key_value();
        let last = last.map(|(index, bytes)| format::entry(*index, bytes).expect(VALID).log_id);
        StoredState {
            id: contents.id,
            vote: contents.vote.map(|bytes| format::vote(&bytes).expect(VALID)),
            committed: log_id(contents.committed),
            purged,
            last: last.or(purged),
            sizes: contents.entries.values().map(Vec::len).collect(),
        }
    }

    pub fn read(&self, range: RangeInclusive<u64>) -> Vec<(u64, Vec<u8>)> {
        let state = self.disk.state();
        state.durable.entries.range(range).map(|(index, bytes)| (*index, bytes.clone())).collect()
    }

    /// Writes a change to the log with the next sync. Returns `false` if the server has crashed.
    pub fn write(&self, job: Job, shared: &Shared) -> bool {
        let Ok(mut state) = self.state() else { return false };
        state.waiting.push_back(job);
        if !std::mem::replace(&mut state.is_syncing, true) {
            tokio::spawn(self.clone().sync(shared.clone()));
        }
        true
    }

    /// Syncs all changes. Those that arrive during a sync wait for the next one.
    async fn sync(self, shared: Shared) {
        loop {
            let (delay, count) = match self.state() {
                Ok(mut state) if state.waiting.is_empty() => {
                    state.is_syncing = false;
                    return;
                }
                Ok(state) => (state.sync_delay, state.waiting.len()),
                Err(_) => return,
            };
            tokio::time::sleep(delay).await;
            self.write_waiting(&shared, count);
        }
    }

    /// Makes this many waiting changes durable, and notifies their callers.
    pub fn write_waiting(&self, shared: &Shared, count: usize) {
        let Ok(mut state) = self.state() else { return };
        let count = count.min(state.waiting.len());
        let jobs: Vec<Job> = state.waiting.drain(..count).collect();
        let written = state.check_space();
        if written.is_ok() {
            jobs.iter().for_each(|job| state.durable.write(&job.work));
            if let Some(committed) = shared.take_committed() {
                state.durable.committed = Some(committed);
            }
        }
        drop(state);
        shared.complete(jobs, written);
    }

    /// Returns the name and the bytes of the newest snapshot.
    pub fn newest_snapshot(&self) -> Option<(String, Arc<[u8]>)> {
        let state = self.disk.state();
        let (name, bytes) = state.durable.snapshots.last_key_value()?;
        Some((name.clone(), bytes.clone()))
    }

    /// Writes a snapshot, and deletes older ones.
    pub async fn save_snapshot(&self, name: String, bytes: Arc<[u8]>) -> Result<(), SnapshotError> {
        let error = |error: String| SnapshotError::Io("simulated".into(), io::Error::other(error));
        let delay = self.state().map_err(error)?.sync_delay;
        tokio::time::sleep(delay).await;
        let mut state = self.state().map_err(error)?;
        state.check_space().map_err(error)?;
        state.durable.snapshots.insert(name, bytes);
        while state.durable.snapshots.len() > 1 {
            state.durable.snapshots.pop_first();
        }
        Ok(())
    }
}

const VALID: &str = "simulated disks do not damage data";

impl State {
    fn check_space(&self) -> Result<(), String> {
        if self.free_bytes == 0 { Err("the disk is full".into()) } else { Ok(()) }
    }
}

impl Contents {
    fn write(&mut self, work: &Work) {
        match work {
            Work::Test => {}
            Work::Append { entries, .. } => self.entries.extend(entries.iter().cloned()),
            Work::Vote(vote) => self.vote = Some(vote.clone()),
            Work::Truncate(from) => drop(self.entries.split_off(from)),
            Work::Purge(upto, log_id) => {
                self.entries = self.entries.split_off(&(upto + 1));
                self.purged = Some(log_id.clone());
            }
        }
    }
}
