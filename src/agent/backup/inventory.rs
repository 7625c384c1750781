//! Lists the backups and undo files in a directory, for a command that runs beside the agent. All functions block.

use std::{
    fs,
    path::{Path, PathBuf},
};

use chrono::{DateTime, Utc};

use super::{
    name::{Series, parse_any},
    undo_folder::{DIRECTORY as UNDO_DIRECTORY, split_label},
};

/// A backup or an undo file.
pub struct SavedFile {
    pub path: PathBuf,
    pub time: DateTime<Utc>,
}

impl SavedFile {
    /// Returns `None` if no server has given this name to a file.
    pub fn of(path: &Path) -> Option<SavedFile> {
        let time = parse_any(path.file_name()?.to_str()?)?.time;
        Some(SavedFile { path: path.into(), time })
    }

    /// Removes the hidden files of a server, which include an incomplete backup, and then the directories that are empty.
    pub fn tidy_up(directory: &Path, series: &Series) {
        for directory in [&directory.join(UNDO_DIRECTORY), directory] {
            for purpose in ["unverified", "uploaded", "moved"] {
                let _may_be_missing = fs::remove_file(directory.join(series.hidden_name(purpose)));
            }
            let _may_have_files = fs::remove_dir(directory);
        }
    }

    /// Returns the backups of all servers in a directory, and the undo files below it. The oldest comes first.
    pub fn list(directory: &Path) -> Vec<SavedFile> {
        let directories = [directory.into(), directory.join(UNDO_DIRECTORY)].into_iter();
        let entries = directories
            .flat_map(|directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten());
        let mut files = Vec::from_iter(entries.filter_map(|entry| SavedFile::of(&entry.path())));
        files.sort_by_key(|file| file.time);
        files
    }

    /// Returns whether this file belongs to one server and one datacenter ID.
    pub fn is_of(&self, series: &Series) -> bool {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let backup = split_label(&name).map_or(&*name, |(_, backup)| backup);
        series.parse(backup).is_some()
    }
}
