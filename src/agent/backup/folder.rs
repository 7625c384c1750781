//! The files of one series of backups. All functions block, and none touches a file of another series or program.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufWriter, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use super::{
    memory,
    name::{Entry, NUMBER_MAX, Series, parse_any, surplus},
};
use lictor_catalog::Catalog;
use lictor_io::{
    atomic_file::{self, with_path},
    disk, host,
};
use lictor_raft::{ArchiveForm, ArchiveHead, inspect_archive, read_archive_part, write_archive_as};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folder {
    pub directory: PathBuf,
    pub series: Series,
}

/// The size of a backup on the disk, and after decompression.
pub struct Size {
    pub bytes: u64,
    pub catalog_bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The disk lacks at least `missing_bytes`.
    #[error("{text}")]
    NoSpace { text: String, missing_bytes: u64 },
    #[error("{0}")]
    Other(String),
}

/// Number of bytes after which the free space is measured again.
const PIECE_BYTES: usize = 256 << 10;

impl Folder {
    pub fn path(&self, entry: Entry) -> PathBuf {
        self.directory.join(self.series.name(entry))
    }

    /// Returns the newest backup with its size in bytes, also if the upload command has moved it.
    pub fn newest(&self) -> Result<Option<(Entry, u64)>, String> {
        let Some(entry) = self.entries()?.into_iter().max() else { return Ok(self.moved()) };
        let path = self.path(entry);
        Ok(Some((entry, fs::metadata(&path).map_err(with_path(&path))?.len())).max(self.moved()))
    }

    /// Returns the highest number in the directory, also of other servers and of former datacenter IDs.
    pub fn highest_number(&self) -> Result<u64, String> {
        let mut names = self.names()?;
        names.extend(self.read_hidden("uploaded"));
        // Each number of this series counts, because a new backup with a lower one would be deleted first.
        let counts =
            |name: &str, entry: &Entry| entry.number <= NUMBER_MAX || self.series.parse(name).is_some();
        let entries = names.iter().filter_map(|name| parse_any(name).filter(|entry| counts(name, entry)));
        Ok(entries.map(|entry| entry.number).max().unwrap_or(0))
    }

    pub fn has(&self, entry: Entry) -> bool {
        self.path(entry).is_file()
    }

    /// Writes a backup and reads it back. Only then does it get its name.
    ///
    /// # Errors
    /// Also if less than `reserve` bytes and twice the size of the catalog would stay free. No incomplete file remains.
    pub fn write(
        &self,
        entry: Entry,
        content: (&ArchiveHead, &Catalog),
        reserve: u64,
    ) -> Result<Size, WriteError> {
        self.write_as(&self.series.name(entry), content, reserve, verify)
    }

    /// Works like [`Folder::write`] with any name. `verify` reads the file back, and returns its uncompressed size.
    pub fn write_as(
        &self,
        name: &str,
        (head, catalog): (&ArchiveHead, &Catalog),
        reserve: u64,
        verify: fn(&Path, &ArchiveHead) -> io::Result<u64>,
    ) -> Result<Size, WriteError> {
        atomic_file::create_directory(&self.directory).map_err(WriteError::Other)?;
        let unverified = self.hidden("unverified");
        // An agent that was killed may have left this file.
        atomic_file::remove(&unverified).map_err(WriteError::Other)?;
        let write = || {
            let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&unverified)?;
            let out = ReserveWriter { file: &file, directory: &self.directory, reserve };
            let mut out = BufWriter::with_capacity(PIECE_BYTES, out);
            write_archive_as(ArchiveForm::Plain, &mut out, head, catalog)?;
            disk::sync_all(&file)?;
            // The server needs space for snapshots of its own, which are not compressed.
            let catalog_bytes = verify(&unverified, head)?;
            check_space(&self.directory, reserve.saturating_add(2 * catalog_bytes))?;
            let bytes = file.metadata()?.len();
            fs::rename(&unverified, self.directory.join(name)).map(|()| Size { bytes, catalog_bytes })
        };
        let written = write().inspect_err(|_| drop(fs::remove_file(&unverified)));
        let size = written.map_err(|error| {
            let shortage = error.get_ref().and_then(|inner| inner.downcast_ref::<Shortage>());
            let missing = shortage.map(|shortage| shortage.needed - shortage.free);
            let text = with_path(&self.directory)(error);
            match missing {
                Some(missing_bytes) => WriteError::NoSpace { text, missing_bytes },
                None => WriteError::Other(text),
            }
        })?;
        atomic_file::sync_directory(&self.directory).map(|()| size).map_err(WriteError::Other)
    }

    /// Deletes all backups except the `keep` newest ones.
    pub fn delete_surplus(&self, keep: usize) -> Result<(), String> {
        surplus(self.entries()?, keep).into_iter().try_for_each(|it| atomic_file::remove(&self.path(it)))
    }

    /// Returns whether this backup is the last one that was uploaded.
    pub fn is_uploaded(&self, entry: Entry) -> bool {
        self.read_hidden("uploaded") == Some(self.series.name(entry)) || self.is_moved(entry)
    }

    /// Returns whether this backup is the last one that the upload command has moved away.
    pub fn is_moved(&self, entry: Entry) -> bool {
        self.moved().is_some_and(|(moved, _)| moved == entry)
    }

    /// Records that the upload command has succeeded, and whether it has moved the file, which has this size.
    pub fn set_uploaded(&self, entry: Entry, bytes: u64) -> Result<(), String> {
        let name = self.series.name(entry);
        if !self.has(entry) {
            atomic_file::write(&self.hidden("moved"), format!("{name} {bytes}").as_bytes())?;
        }
        atomic_file::write(&self.hidden("uploaded"), name.as_bytes())
    }

    fn moved(&self) -> Option<(Entry, u64)> {
        let text = self.read_hidden("moved")?;
        let (name, bytes) = text.rsplit_once(' ')?;
        self.series.parse(name).zip(bytes.parse().ok())
    }

    /// Returns `None` if the file is missing or cannot be read.
    fn read_hidden(&self, purpose: &str) -> Option<String> {
        String::from_utf8(atomic_file::read(&self.hidden(purpose)).ok()??).ok()
    }

    fn hidden(&self, purpose: &str) -> PathBuf {
        self.directory.join(self.series.hidden_name(purpose))
    }

    pub fn entries(&self) -> Result<Vec<Entry>, String> {
        Ok(self.names()?.iter().filter_map(|name| self.series.parse(name)).collect())
    }

    /// Returns the names of all regular files in the directory.
    pub fn names(&self) -> Result<Vec<String>, String> {
        let files = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let files = files.map_err(with_path(&self.directory))?.into_iter();
        let regular = files.filter(|file| file.file_type().is_ok_and(|kind| kind.is_file()));
        Ok(regular.filter_map(|file| file.file_name().into_string().ok()).collect())
    }
}

/// Checks that a file has a valid catalog, and is the archive with this head. Returns its uncompressed size in bytes.
///
/// Without the memory for that catalog, it checks only the checksums, because the kernel would kill the server.
fn verify(path: &Path, head: &ArchiveHead) -> io::Result<u64> {
    if !memory::fits_twice(host::system_file) {
        tracing::info!(
            "verifying only the checksums of a backup, because a second catalog would not fit into memory"
        );
        return measure(path);
    }
    let fault = match inspect_archive(File::open(path)?) {
        Ok(summary) if summary.head == *head => return Ok(summary.bytes),
        Ok(summary) => format!("found the snapshot {}; expected {}", summary.head.id, head.id),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("the new file cannot be read back: {fault}")))
}

fn check_space(directory: &Path, needed: u64) -> io::Result<()> {
    let Some(free) = disk::free_bytes(directory).filter(|free| *free < needed) else { return Ok(()) };
    Err(io::Error::other(Shortage { free, needed }))
}

/// Returns the uncompressed size of an archive in bytes. It verifies the checksums, but needs no memory for the catalog.
pub fn measure(path: &Path) -> io::Result<u64> {
    let (_, bytes) = read_archive_part(&mut File::open(path)?, &mut |_| false).map_err(io::Error::other)?;
    Ok(bytes)
}

/// The free and the needed bytes of a disk that is too full.
#[derive(Debug, thiserror::Error)]
#[error("the disk has {} MiB free; expected at least {} MiB after a backup", .free >> 20, .needed.div_ceil(1 << 20))]
struct Shortage {
    free: u64,
    needed: u64,
}

/// Writer that fails before it uses the reserve of its disk.
struct ReserveWriter<'a> {
    file: &'a File,
    directory: &'a Path,
    reserve: u64,
}

impl Write for ReserveWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_space(self.directory, self.reserve.saturating_add(bytes.len() as u64))?;
        disk::append(self.file, bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use chrono::DateTime;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn damaged_or_exchanged_file_is_not_verified() {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::new("dc1", "oak", Uuid::nil());
        let folder = Folder { directory: directory.path().into(), series };
        let entry = Entry { number: 1, time: DateTime::UNIX_EPOCH };
        let head = ArchiveHead { id: "2-7-1".into(), term: 2, index: 7 };
        fs::write(folder.hidden("unverified"), "left by a killed agent").unwrap();
        let bytes = folder.write(entry, (&head, &Catalog::default()), 0).unwrap().bytes;
        assert_eq!(folder.newest(), Ok(Some((entry, bytes))));
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        let path = folder.path(entry);
        assert!(verify(&path, &ArchiveHead::default()).unwrap_err().to_string().contains("2-7-1"));
        File::options().write(true).open(&path).unwrap().set_len(bytes - 1).unwrap();
        assert!(verify(&path, &head).unwrap_err().to_string().contains("unexpected EOF"));
    }
}
