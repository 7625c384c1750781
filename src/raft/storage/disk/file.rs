//! A file of the Raft log. It works like the file backend of redb, but writes and syncs through [`lictor_io::disk`].

use std::{fs::File, io, ops::Bound};

use redb::{BackendError, StorageBackend, backends::FileBackend};

use lictor_io::disk;

#[derive(Debug)]
pub(super) struct LogFile {
    backend: FileBackend,
    /// The same file, because the backend does not share its own.
    file: File,
}

impl LogFile {
    pub(super) fn new(file: File) -> io::Result<LogFile> {
        Ok(LogFile { backend: FileBackend::new(file.try_clone()?), file })
    }
}

impl StorageBackend for LogFile {
    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        // Growing a file is atomic and changes no bytes, so the range is empty in that case.
        disk::before_write(&self.file, length..self.len()?.max(length))?;
        self.backend.set_len(length)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        disk::before_write(&self.file, offset..offset + bytes.len() as u64)?;
        self.backend.write(offset, bytes)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(disk::sync_data(&self.file)?)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
