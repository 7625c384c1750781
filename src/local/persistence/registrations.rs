//! Files with the saved registrations. Each entry that changes as a whole has its own file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use super::file_format;
use crate::registry::persisted::PersistedEntry;
use lictor_io::{atomic_file, threads::try_in_parallel};

pub struct RegistrationFiles {
    data_dir: PathBuf,
    /// Entry in each file, by its path below the data directory. `None` if a write failed, so that the content is
    /// unknown.
    entries: BTreeMap<String, Option<PersistedEntry>>,
    /// Highest sequence number that was written.
    sequence: u64,
}

/// New entry of each file, by its path below the data directory. `None` removes the file.
pub type Files = Vec<(String, Option<PersistedEntry>)>;

/// Maximum number of files that are written at the same time.
const WRITERS_MAX: usize = 16;

impl RegistrationFiles {
    /// Reads all entries, sorted from oldest to newest. Files that cannot be used are moved to the quarantine
    /// directory.
    ///
    /// # Errors
    /// Returns an error if a directory cannot be created or listed.
    pub fn open(data_dir: &Path) -> Result<(RegistrationFiles, Vec<PersistedEntry>), String> {
        let mut entries = Vec::new();
        for (name, kind) in [("services", "service"), ("checks", "check")] {
            let directory = data_dir.join(name);
            atomic_file::create_directory(&directory)?;
            for entry in fs::read_dir(&directory).map_err(atomic_file::with_path(&directory))? {
                let path = entry.map_err(atomic_file::with_path(&directory))?.path();
                let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                if path == data_dir.join("checks/state") {
                    continue;
                }
                if file.ends_with(".tmp") {
                    tracing::warn!(file, "Ignoring temporary {kind} file");
                    continue;
                }
                match read(&path, &format!("{name}/{file}")) {
                    Ok(entry) => entries.push(entry),
                    Err(reason) => quarantine(data_dir, &path, &reason),
                }
            }
        }
        entries.sort_by_key(|(sequence, _)| *sequence);
        let sequence = entries.last().map_or(0, |(sequence, _)| *sequence);
        let entries: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
        let by_path = entries.iter().map(|entry| (file_format::path_of(entry), Some(entry.clone())));
        let files = RegistrationFiles { data_dir: data_dir.into(), entries: by_path.collect(), sequence };
        Ok((files, entries))
    }

    /// Writes or removes the files that change, and returns once that is durable. Steps that are likely to fail come
    /// before the first file is replaced.
    ///
    /// # Errors
    /// Returns the reason. Some files may have the new content then.
    pub fn write(&mut self, mut files: Files) -> Result<(), String> {
        files.retain(|(path, entry)| match self.entries.get(path) {
            Some(Some(saved)) => entry.as_ref() != Some(saved),
            Some(None) => true,
            None => entry.is_some(),
        });
        let written = self.prepare(&files).and_then(|()| {
            self.entries.extend(files.iter().map(|(path, _)| (path.clone(), None)));
            self.replace(&files)
        });
        if written.is_err() {
            files.iter().for_each(|(path, _)| atomic_file::discard(&self.data_dir.join(path)));
            return written;
        }
        for (path, entry) in files {
            match entry {
                Some(_) => drop(self.entries.insert(path, entry)),
                None => drop(self.entries.remove(&path)),
            }
        }
        Ok(())
    }

    /// Tests whether these files could be written or removed now. It changes none of them.
    pub fn try_write(&mut self, files: &Files) -> Result<(), String> {
        let mut removed =
            files.iter().filter(|(path, entry)| entry.is_none() && self.entries.contains_key(path));
        removed.try_for_each(|(path, _)| atomic_file::try_write(&self.data_dir.join(path), &[]))?;
        let prepared = self.prepare(files);
        files.iter().for_each(|(path, _)| atomic_file::discard(&self.data_dir.join(path)));
        prepared
    }

    /// Writes the new content of all files to temporary files. Several threads do this, because they mostly wait for
    /// the disk.
    fn prepare(&mut self, files: &Files) -> Result<(), String> {
        let mut contents = Vec::new();
        for (path, entry) in files {
            let Some(entry) = entry else { continue };
            self.sequence += 1;
            contents.push((self.data_dir.join(path), file_format::encode(entry, self.sequence)));
        }
        let write = |some: &[(PathBuf, Vec<u8>)]| {
            some.iter().try_for_each(|(path, bytes)| atomic_file::prepare(path, bytes))
        };
        let share = contents.len().div_ceil(WRITERS_MAX);
        try_in_parallel(contents.chunks(share.max(1)), write)
    }

    /// Replaces files before it removes others. If a check moves to another file and the process dies in
    /// between, both files have it, and the higher sequence number wins.
    fn replace(&self, files: &Files) -> Result<(), String> {
        let path = |(path, _): &(String, _)| self.data_dir.join(path);
        let (changed, removed): (Vec<_>, Vec<_>) = files.iter().partition(|(_, entry)| entry.is_some());
        changed.into_iter().try_for_each(|file| atomic_file::replace(&path(file)))?;
        removed.into_iter().try_for_each(|file| atomic_file::remove(&path(file)))?;
        let directories: BTreeSet<PathBuf> =
            files.iter().filter_map(|file| Some(path(file).parent()?.into())).collect();
        directories.iter().try_for_each(|directory| atomic_file::sync_directory(directory))
    }
}

/// Reads an entry. `relative_path` is the path below the data directory, which must match the entry's ID.
fn read(path: &Path, relative_path: &str) -> Result<(u64, PersistedEntry), String> {
    let bytes = atomic_file::read(path)?.unwrap_or_default();
    let (sequence, entry) = file_format::decode(&bytes)?;
    match file_format::path_of(&entry) {
        expected if expected == relative_path => Ok((sequence, entry)),
        expected => Err(format!("its name does not match its ID: expected {expected}")),
    }
}

/// Moves a file that cannot be used to the quarantine directory, without replacing anything there. This
/// happens only at start, so the directory does not grow while the agent runs.
pub fn quarantine(data_dir: &Path, path: &Path, reason: &str) {
    let quarantine = data_dir.join("quarantine");
    let name = path.strip_prefix(data_dir).unwrap_or(path).to_string_lossy().replace('/', "-");
    let mut to = quarantine.join(&name);
    for number in 1.. {
        if to.symlink_metadata().is_err() {
            break;
        }
        to = quarantine.join(format!("{name}.{number}"));
    }
    let moved = atomic_file::create_directory(&quarantine)
        .and_then(|()| fs::rename(path, &to).map_err(atomic_file::with_path(path)));
    let file = path.display();
    match moved {
        Ok(()) => tracing::warn!(%file, to = %to.display(), "Moved a saved file to quarantine: {reason}"),
        Err(error) => {
            tracing::warn!(%file, error, "Ignored a saved file, which could not be moved to quarantine: {reason}")
        }
    }
}
