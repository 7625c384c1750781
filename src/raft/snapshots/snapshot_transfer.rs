//! Sends and receives snapshots as a stream of bytes.
//!
//! A received snapshot is durable before openraft learns of it, because openraft then removes the log entries that
//! it replaces:
//!
//! ```text
//! write to a temporary file ──> verify ──> sync, rename ──> Raft::install_full_snapshot ──> cut the log
//! ```
//!
//! After a crash before the renaming, the server has its old state. After the renaming, it has the new one.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Seek},
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
};

use openraft::Snapshot;

use super::{
    snapshot::{self, FRAME_BYTES, Fault, Meta},
    snapshot_store::{SYNCED_BYTES, SnapshotError, Snapshots, encode, run_blocking, run_in_background},
};
use crate::{Types, types::SnapshotData};
use lictor_catalog::Catalog;
use lictor_io::disk;

/// Receives a snapshot from another server. If it is dropped before the end, the received part is deleted.
pub struct Receiver {
    snapshots: Snapshots,
    /// Received bytes that are not yet in the file.
    buffer: Vec<u8>,
    /// `None` if this server stores its snapshots only in memory.
    file: Option<Arc<PartialFile>>,
}

/// A file that is deleted when this is dropped, unless it was renamed.
struct PartialFile {
    path: PathBuf,
    file: File,
}

/// Reads the bytes of a snapshot in parts, to send them to another server.
pub struct Reader {
    data: Data,
    position: u64,
    length: u64,
}

enum Data {
    File(PathBuf, Arc<File>),
    Bytes(Arc<[u8]>),
}

impl Receiver {
    /// # Errors
    /// If no file can be created.
    pub async fn new(snapshots: &Snapshots) -> Result<Self, SnapshotError> {
        let file = match snapshots.folder() {
            None => None,
            Some(folder) => {
                let path = folder.path().join(format!("received-{:016x}.tmp", fastrand::u64(..)));
                Some(Arc::new(run_blocking(move || PartialFile::create(path)).await?))
            }
        };
        Ok(Receiver { snapshots: snapshots.clone(), buffer: Vec::new(), file })
    }

    /// Adds the next bytes.
    ///
    /// # Errors
    /// If the disk has too little free space, or cannot be written. Then the snapshot cannot be completed.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.buffer.extend_from_slice(bytes);
        let Some(file) = &self.file else { return Ok(()) };
        self.snapshots.check_space(self.buffer.len() as u64)?;
        if self.buffer.len() >= SYNCED_BYTES {
            let (file, buffer) = (file.clone(), std::mem::take(&mut self.buffer));
            run_blocking(move || file.write(&buffer)).await?;
        }
        Ok(())
    }

    /// Verifies the whole snapshot and makes it durable. The caller then passes it to
    /// [`openraft::Raft::install_full_snapshot`].
    ///
    /// # Errors
    /// If the snapshot is incomplete or damaged, or cannot be written. Then nothing has changed.
    pub async fn finish(self) -> Result<Snapshot<Types>, SnapshotError> {
        let Receiver { snapshots, buffer, file } = self;
        let (meta, catalog) = match (snapshots.folder(), file) {
            (Some(folder), Some(partial)) => {
                let folder = folder.clone();
                let finish = move || {
                    partial.write(&buffer)?;
                    (&partial.file).rewind().map_err(|error| partial.io_error(error))?;
                    let received = verify(BufReader::with_capacity(FRAME_BYTES, &partial.file))?;
                    folder.add_received(&received.0, &partial.path, &partial.file)?;
                    Ok(received)
                };
                run_in_background(finish).await?
            }
            _ => {
                let received = verify(&*buffer)?;
                #[cfg(test)]
                snapshots.simulate_received(&received.0, buffer).await?;
                received
            }
        };
        Ok(Snapshot { meta, snapshot: Box::new(SnapshotData::Catalog(catalog)) })
    }
}

/// Reads and checks a whole snapshot.
fn verify(from: impl Read) -> Result<(Meta, Catalog), SnapshotError> {
    snapshot::read(from).map_err(|fault| match fault {
        Fault::Io(error) => SnapshotError::Received(error.to_string()),
        Fault::Damaged(fault) => SnapshotError::Received(fault),
    })
}

impl PartialFile {
    fn create(path: PathBuf) -> Result<Self, SnapshotError> {
        match File::options().read(true).write(true).create_new(true).open(&path) {
            Ok(file) => Ok(PartialFile { path, file }),
            Err(error) => Err(SnapshotError::Io(path, error)),
        }
    }

    fn write(&self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let write = || {
            disk::append(&self.file, bytes)?;
            disk::sync_data(&self.file)
        };
        write().map_err(|error| self.io_error(error))
    }

    fn io_error(&self, error: io::Error) -> SnapshotError {
        SnapshotError::Io(self.path.clone(), error)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // If this fails, the next start deletes the file.
        let _best_effort = fs::remove_file(&self.path);
    }
}

impl Reader {
    /// # Errors
    /// If the snapshot is not stored in a file, and cannot be encoded.
    pub async fn new(snapshot: Snapshot<Types>) -> Result<Self, SnapshotError> {
        let (data, length) = match *snapshot.snapshot {
            SnapshotData::File(path, file) => {
                let length = file.metadata().map_err(|error| SnapshotError::Io(path.clone(), error))?.len();
                (Data::File(path, file), length)
            }
            #[cfg(test)]
            SnapshotData::Bytes(bytes) => {
                let length = bytes.len() as u64;
                (Data::Bytes(bytes), length)
            }
            SnapshotData::Catalog(catalog) => {
                let bytes = run_in_background(move || encode(&snapshot.meta, &catalog)).await?;
                let length = bytes.len() as u64;
                (Data::Bytes(bytes), length)
            }
        };
        Ok(Reader { data, position: 0, length })
    }

    /// Returns the next part, with at most `bytes_max` bytes. Returns `None` at the end.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub async fn next(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, SnapshotError> {
        let start = self.position;
        let length = (self.length - start).min(bytes_max as u64) as usize;
        if length == 0 {
            return Ok(None);
        }
        self.position += length as u64;
        match &self.data {
            Data::Bytes(bytes) => Ok(Some(bytes[start as usize..][..length].to_vec())),
            Data::File(path, file) => {
                let (path, file) = (path.clone(), file.clone());
                let read = move || {
                    let mut part = vec![0; length];
                    file.read_exact_at(&mut part, start).map_err(|error| SnapshotError::Io(path, error))?;
                    Ok(Some(part))
                };
                run_blocking(read).await
            }
        }
    }
}
