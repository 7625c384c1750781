//! The undo files of one server. All functions block.
//!
//! They are in a hidden directory below the scheduled backups, so that a script never takes one for the newest backup.

use std::{cmp::Reverse, collections::BTreeMap, fs, path::PathBuf};

use chrono::{DateTime, SubsecRound, Utc};

use super::{
    folder::{Folder, WriteError, measure},
    name::Entry,
    number,
};
use lictor_io::atomic_file;
use lictor_raft::{ArchiveHead, Erasure, ErasureKind};

pub struct UndoFolder(Folder);

/// A file with the name `LABEL.BACKUP`, where `BACKUP` has the form of a scheduled backup's name.
struct Stored {
    label: String,
    entry: Entry,
    path: PathBuf,
}

pub const DIRECTORY: &str = ".undo";
const RESTORE: &str = "before-restore";
const ALL_KEYS: &str = "before-delete-all";
/// Start of the label for a deletion of many keys. Their area and their size follow.
const MANY_KEYS: &str = "before-delete-keys";
/// The starts of the labels, and how many files with each are kept. Each size is counted separately.
const KEPT: [(&str, usize); 3] = [(RESTORE, 4), (ALL_KEYS, 4), (MANY_KEYS, 8)];

impl UndoFolder {
    pub fn below(backups: &Folder) -> UndoFolder {
        UndoFolder(Folder { directory: backups.directory.join(DIRECTORY), series: backups.series.clone() })
    }

    /// Saves the catalog from before an erasure, deletes surplus files, and returns the path of the new one.
    pub fn save(&self, erasure: &Erasure, time: DateTime<Utc>, reserve: u64) -> Result<PathBuf, WriteError> {
        let label = match erasure.kind {
            ErasureKind::Restore => RESTORE.into(),
            ErasureKind::AllKeys => ALL_KEYS.into(),
            ErasureKind::ManyKeys { area, size } => format!("{MANY_KEYS}-{area:08x}-{size}"),
        };
        let number = number::next(self.0.highest_number().map_err(WriteError::Other)?, time);
        let name = format!("{label}.{}", self.0.series.name(Entry { number, time: time.trunc_subsecs(0) }));
        let term = erasure.term;
        let index = erasure.log_index.saturating_sub(1);
        let head = ArchiveHead { id: format!("{term}-{index}-{number}"), term, index };
        // All servers do this at the same moment, so the verification must not need memory for another catalog.
        self.0.write_as(&name, (&head, &erasure.before), reserve, |path, _| measure(path))?;
        if let Err(error) = self.delete_surplus() {
            tracing::warn!(error, "failed to delete an old undo file");
        }
        Ok(self.0.directory.join(name))
    }

    /// Deletes files until they have freed this many bytes, and returns whether they have. If all files together are too
    /// small, none is deleted.
    pub fn free(&self, mut bytes: u64) -> bool {
        let mut files = self.files().unwrap_or_default();
        let size = |file: &Stored| fs::metadata(&file.path).map_or(0, |metadata| metadata.len());
        if files.iter().map(size).sum::<u64>() < bytes {
            return false;
        }
        while let Some(file) = take_least_needed(&mut files) {
            bytes = bytes.saturating_sub(size(&file));
            if atomic_file::remove(&file.path).is_err() {
                return false;
            }
            tracing::warn!(file = %file.path.display(), "deleted an undo file, because a scheduled backup needs its space");
            if bytes == 0 {
                return true;
            }
        }
        false
    }

    fn delete_surplus(&self) -> Result<(), String> {
        for (start, keep) in KEPT {
            let mut by_size: BTreeMap<Option<String>, Vec<Stored>> = BTreeMap::new();
            for file in self.files()? {
                let Some(area_and_size) = file.label.strip_prefix(start) else { continue };
                let size = area_and_size.split('-').nth(2).map(String::from);
                by_size.entry(size).or_default().push(file);
            }
            for mut files in by_size.into_values() {
                while files.len() > keep
                    && let Some(file) = take_least_needed(&mut files)
                {
                    atomic_file::remove(&file.path)?;
                }
            }
        }
        Ok(())
    }

    fn files(&self) -> Result<Vec<Stored>, String> {
        let parse = |name: &String| {
            let (label, backup) = split_label(name)?;
            let entry = self.0.series.parse(backup)?;
            Some(Stored { label: label.into(), entry, path: self.0.directory.join(name) })
        };
        Ok(self.0.names()?.iter().filter_map(parse).collect())
    }
}

/// Returns the label in the name of an undo file, and the rest of the name. `None` for another file.
pub fn split_label(name: &str) -> Option<(&str, &str)> {
    name.split_once('.').filter(|(label, _)| KEPT.iter().any(|(start, _)| label.starts_with(start)))
}

/// Takes the oldest file of the most frequent label. A program that deletes keys all day thus replaces its own files.
fn take_least_needed(files: &mut Vec<Stored>) -> Option<Stored> {
    let frequency = |file: &Stored| files.iter().filter(|other| other.label == file.label).count();
    let (position, _) =
        files.iter().enumerate().min_by_key(|(_, file)| (Reverse(frequency(file)), file.entry))?;
    Some(files.swap_remove(position))
}
