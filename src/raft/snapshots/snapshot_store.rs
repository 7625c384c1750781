//! Stores the snapshots of this server: in files, or only in memory with `-dev`.
//!
//! A new snapshot is written to a temporary file, synced, and renamed. Only then is the previous one deleted.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Seek},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::Snapshot;

use super::snapshot::{self, FRAME_BYTES, Fault, Meta};
#[cfg(test)]
use crate::storage::sim_disk;
use crate::{
    storage::{damage::Damage, disk_space::FreeSpace},
    types::{SnapshotData, Types},
};
use lictor_catalog::Catalog;
use lictor_io::{disk, mutex::lock, task::spawn_blocking, threads::run_with_low_priority};

/// The snapshots of this server. There is one, or two for a short time. Clones share the same state.
#[derive(Clone)]
pub struct Snapshots {
    place: Place,
    space: FreeSpace,
}

#[derive(Clone)]
enum Place {
    Memory(Arc<Mutex<Option<(Meta, Catalog)>>>),
    Folder(Folder),
    #[cfg(test)]
    Simulated(sim_disk::Mounted),
}

/// A folder of snapshots.
#[derive(Clone)]
pub struct Folder {
    path: PathBuf,
    /// Size of the newest snapshot.
    bytes: Arc<AtomicU64>,
}

/// Reason why a snapshot cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{path}: {error}", path = .0.display(), error = .1)]
    Io(PathBuf, io::Error),
    #[error(transparent)]
    Damaged(Damage),
    #[error("the snapshot from another server is damaged: {0}")]
    Received(String),
    #[error("{0}; there is no space for a snapshot")]
    NoSpace(String),
}

/// Snapshots are written and synced in parts of about this size.
pub const SYNCED_BYTES: usize = 4 << 20;
const EXTENSION: &str = "snapshot";
/// End of the names of snapshots that another server has sent, before the extension. Only these may be newer than
/// the log.
const RECEIVED: &str = "-received";

impl Snapshots {
    /// Creates a store that keeps the last snapshot in memory.
    pub fn in_memory() -> Self {
        Snapshots { place: Place::Memory(Arc::default()), space: FreeSpace::unlimited() }
    }

    /// Opens the folder, or creates it. Deletes incomplete snapshots that a crash left behind.
    pub fn open(path: &Path, space: FreeSpace) -> Result<Self, SnapshotError> {
        let folder = Folder { path: path.into(), bytes: Arc::default() };
        fs::create_dir_all(path).map_err(|error| folder.io_error(error))?;
        for path in folder.files("tmp")? {
            remove(path)?;
        }
        if let Some(newest) = folder.files(EXTENSION)?.pop() {
            let metadata = fs::metadata(&newest).map_err(|error| SnapshotError::Io(newest, error))?;
            folder.bytes.store(metadata.len(), Ordering::Relaxed);
        }
        Ok(Snapshots { place: Place::Folder(folder), space })
    }

    #[cfg(test)]
    pub fn simulated(disk: sim_disk::Mounted, space: FreeSpace) -> Self {
        Snapshots { place: Place::Simulated(disk), space }
    }

    /// Returns the newest snapshot without reading its catalog. Returns `None` if there is none.
    ///
    /// # Errors
    /// If the snapshot cannot be read or is damaged. An older one would not help, because the log entries
    /// after it are deleted.
    pub async fn newest(&self) -> Result<Option<Snapshot<Types>>, SnapshotError> {
        let newest = match &self.place {
            Place::Memory(newest) => {
                let newest = lock(newest);
                newest.clone().map(|(meta, catalog)| (meta, SnapshotData::Catalog(catalog)))
            }
            Place::Folder(folder) => {
                let folder = folder.clone();
                run_blocking(move || folder.newest()).await?
            }
            #[cfg(test)]
            Place::Simulated(disk) => disk.newest_snapshot().map(|(_, bytes)| {
                let (head, _) = snapshot::open(&*bytes).expect("simulated disks do not damage data");
                (head.meta, SnapshotData::Bytes(bytes))
            }),
        };
        Ok(newest.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(data) }))
    }

    /// Returns whether another server has sent the newest snapshot.
    pub async fn is_newest_received(&self) -> Result<bool, SnapshotError> {
        let name = match &self.place {
            Place::Memory(_) => None,
            Place::Folder(folder) => {
                let folder = folder.clone();
                let newest = run_blocking(move || folder.files(EXTENSION)).await?.pop();
                newest.and_then(|path| Some(path.file_stem()?.to_string_lossy().into_owned()))
            }
            #[cfg(test)]
            Place::Simulated(disk) => disk.newest_snapshot().map(|(name, _)| name),
        };
        Ok(name.is_some_and(|name| name.ends_with(RECEIVED)))
    }

    /// Stores a snapshot, unless it is stored already. Returns when it is durable.
    ///
    /// # Errors
    /// If writing fails. Then the previous snapshot is still valid, and the incomplete file is deleted to
    /// free its space.
    pub async fn save(&self, meta: &Meta, catalog: &Catalog) -> Result<(), SnapshotError> {
        match &self.place {
            Place::Memory(newest) => {
                *lock(newest) = Some((meta.clone(), catalog.clone()));
                Ok(())
            }
            Place::Folder(folder) => {
                let (folder, meta, catalog) = (folder.clone(), meta.clone(), catalog.clone());
                run_in_background(move || folder.write(&meta, &catalog)).await
            }
            #[cfg(test)]
            Place::Simulated(disk) => {
                let newest = disk.newest_snapshot().map(|(name, _)| name);
                if newest.is_some_and(|newest| newest.trim_end_matches(RECEIVED) == name(meta)) {
                    return Ok(());
                }
                disk.save_snapshot(name(meta), encode(meta, catalog)?).await
            }
        }
    }

    /// Stores a snapshot that another server has sent, if the disk is simulated.
    #[cfg(test)]
    pub async fn simulate_received(&self, meta: &Meta, bytes: Vec<u8>) -> Result<(), SnapshotError> {
        match &self.place {
            Place::Simulated(disk) => disk.save_snapshot(name(meta) + RECEIVED, bytes.into()).await,
            Place::Memory(_) | Place::Folder(_) => Ok(()),
        }
    }

    /// Returns the folder. Returns `None` if the snapshots are only in memory.
    pub fn folder(&self) -> Option<&Folder> {
        if let Place::Folder(folder) = &self.place { Some(folder) } else { None }
    }

    /// Checks that the disk has enough space for this many bytes.
    pub fn check_space(&self, bytes: u64) -> Result<(), SnapshotError> {
        match self.space.is_insufficient_for(bytes) {
            true => Err(SnapshotError::NoSpace(self.space.to_string())),
            false => Ok(()),
        }
    }

    /// Returns whether this many bytes fit if the reserve of the disk is used.
    pub(crate) fn reserve_suffices_for(&self, bytes: u64) -> bool {
        self.space.reserve_suffices_for(bytes)
    }

    /// Returns the size of the newest snapshot. It is 0 if there is none, or if it is only in memory.
    pub fn bytes(&self) -> u64 {
        match &self.place {
            Place::Memory(_) => 0,
            Place::Folder(folder) => folder.bytes.load(Ordering::Relaxed),
            #[cfg(test)]
            Place::Simulated(disk) => disk.newest_snapshot().map_or(0, |(_, bytes)| bytes.len() as u64),
        }
    }
}

impl SnapshotData {
    /// Reads the whole catalog, unless it is in memory already.
    ///
    /// # Errors
    /// If any part of the snapshot is invalid.
    pub async fn into_catalog(self) -> Result<Catalog, SnapshotError> {
        match self {
            SnapshotData::Catalog(catalog) => Ok(catalog),
            SnapshotData::File(path, file) => {
                let read = move || {
                    (&*file).rewind().map_err(|error| SnapshotError::Io(path.clone(), error))?;
                    let read = snapshot::read(BufReader::with_capacity(FRAME_BYTES, &*file));
                    read.map_err(|fault| fault.at(path))
                };
                Ok(run_blocking(read).await?.1)
            }
            #[cfg(test)]
            SnapshotData::Bytes(bytes) => {
                let (_, catalog) = snapshot::read(&*bytes).map_err(|fault| fault.at("snapshot".into()))?;
                Ok(catalog)
            }
        }
    }
}

impl Folder {
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn newest(&self) -> Result<Option<(Meta, SnapshotData)>, SnapshotError> {
        loop {
            let Some(path) = self.files(EXTENSION)?.pop() else { return Ok(None) };
            let file = match File::open(&path) {
                // A newer snapshot has replaced this one after the folder was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(|error| SnapshotError::Io(path.clone(), error))?,
            };
            let (head, _) = snapshot::open(&file).map_err(|fault| fault.at(path.clone()))?;
            return Ok(Some((head.meta, SnapshotData::File(path, Arc::new(file)))));
        }
    }

    fn write(&self, meta: &Meta, catalog: &Catalog) -> Result<(), SnapshotError> {
        let name = name(meta);
        if [RECEIVED, ""].iter().any(|end| self.path.join(format!("{name}{end}.{EXTENSION}")).is_file()) {
            return Ok(());
        }
        let temporary = self.path.join(format!("{name}.tmp"));
        let write = || -> Result<File, Fault> {
            let file = PeriodicSyncFile { file: File::create(&temporary)?, unsynced: 0 };
            let mut out = BufWriter::with_capacity(FRAME_BYTES, file);
            snapshot::write(&mut out, meta, catalog)?;
            Ok(out.into_inner().map_err(io::IntoInnerError::into_error)?.file)
        };
        let written = write().map_err(|fault| fault.at(temporary.clone()));
        let added = written.and_then(|file| self.add(&name, &temporary, &file));
        if added.is_err() {
            let _best_effort = fs::remove_file(&temporary);
        }
        added
    }

    /// Adds a complete snapshot that another server has sent.
    pub fn add_received(&self, meta: &Meta, temporary: &Path, file: &File) -> Result<(), SnapshotError> {
        self.add(&(name(meta) + RECEIVED), temporary, file)
    }

    /// Syncs a complete snapshot, gives it its final name, and deletes older ones.
    fn add(&self, name: &str, temporary: &Path, file: &File) -> Result<(), SnapshotError> {
        let add = || {
            disk::sync_all(file)?;
            fs::rename(temporary, self.path.join(format!("{name}.{EXTENSION}")))?;
            disk::sync_all(&File::open(&self.path)?)
        };
        add().map_err(|error| SnapshotError::Io(temporary.into(), error))?;
        if let Err(error) = self.remove_old() {
            tracing::warn!(%error, "could not delete an old snapshot, will retry after the next one");
        }
        Ok(())
    }

    /// Deletes all snapshots except the newest one.
    fn remove_old(&self) -> Result<(), SnapshotError> {
        let mut files = self.files(EXTENSION)?;
        if let Some(newest) = files.pop() {
            let bytes = fs::metadata(&newest).map_err(|error| SnapshotError::Io(newest, error))?.len();
            self.bytes.store(bytes, Ordering::Relaxed);
        }
        files.into_iter().try_for_each(remove)
    }

    /// Returns all files with this extension, sorted by log index, because their names start with it.
    fn files(&self, extension: &str) -> Result<Vec<PathBuf>, SnapshotError> {
        let entries = fs::read_dir(&self.path).map_err(|error| self.io_error(error))?;
        let paths: io::Result<Vec<PathBuf>> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
        let mut paths = paths.map_err(|error| self.io_error(error))?;
        paths.retain(|path| path.extension().is_some_and(|own| own == extension));
        paths.sort();
        Ok(paths)
    }

    fn io_error(&self, error: io::Error) -> SnapshotError {
        SnapshotError::Io(self.path.clone(), error)
    }
}

/// Writes a file in parts that are synced. One sync of the whole file would delay the log on the same disk for too
/// long.
struct PeriodicSyncFile {
    file: File,
    /// Bytes written since the last sync.
    unsynced: usize,
}

impl io::Write for PeriodicSyncFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        disk::append(&self.file, bytes)?;
        self.unsynced += bytes.len();
        if self.unsynced >= SYNCED_BYTES {
            disk::sync_data(&self.file)?;
            self.unsynced = 0;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Fault {
    /// Adds the path of the file.
    fn at(self, path: PathBuf) -> SnapshotError {
        match self {
            Fault::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                SnapshotError::Damaged(Damage { path, fault: "it is incomplete".into() })
            }
            Fault::Io(error) => SnapshotError::Io(path, error),
            Fault::Damaged(fault) => SnapshotError::Damaged(Damage { path, fault }),
        }
    }
}

/// Returns the name of a snapshot, without an extension.
fn name(meta: &Meta) -> String {
    let last = meta.last_log_id.unwrap_or_default();
    format!("{:020}-{}", last.index, last.leader_id.term)
}

/// Returns the bytes that the file of a snapshot would have.
pub fn encode(meta: &Meta, catalog: &Catalog) -> Result<Arc<[u8]>, SnapshotError> {
    let mut bytes = Vec::new();
    snapshot::write(&mut bytes, meta, catalog).map_err(|fault| fault.at("a snapshot in memory".into()))?;
    Ok(bytes.into())
}

/// Deletes a file. It is not an error if the file does not exist.
fn remove(path: PathBuf) -> Result<(), SnapshotError> {
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(SnapshotError::Io(path, error)),
        _ => Ok(()),
    }
}

/// Runs long work in a thread with a low priority, so that requests do not wait for it.
pub async fn run_in_background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    let failed = |error| Err(SnapshotError::Io(PathBuf::from("snapshot"), error));
    run_blocking(move || run_with_low_priority("snapshot", Box::new(work)).unwrap_or_else(failed)).await
}

/// Runs work that accesses the disk outside the async worker threads.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(SnapshotError::Io(PathBuf::from("snapshot"), io::Error::other(error))))
}
