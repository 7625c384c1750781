//! Detects changed files by their metadata.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// State of each file. `None` if the file does not exist.
pub type FileStates = BTreeMap<PathBuf, Option<FileState>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileState {
    modified: Option<SystemTime>,
    /// Time of the last change of the content, the owner or the permissions, in seconds and nanoseconds.
    changed: (i64, i64),
    bytes: u64,
    /// Device and inode.
    file: (u64, u64),
}

/// Decides when changed files are loaded.
#[derive(Default)]
pub struct FileWatch {
    /// State of the files at the last check.
    seen: FileStates,
    /// Whether this state was already loaded, or rejected.
    is_handled: bool,
}

pub fn file_state(path: &Path) -> Option<FileState> {
    let found = fs::metadata(path).ok()?;
    Some(FileState {
        modified: found.modified().ok(),
        changed: (found.ctime(), found.ctime_nsec()),
        bytes: found.len(),
        file: (found.dev(), found.ino()),
    })
}

pub fn file_states(paths: impl IntoIterator<Item = PathBuf>) -> FileStates {
    let with_state = |path: PathBuf| {
        let state = file_state(&path);
        (path, state)
    };
    paths.into_iter().map(with_state).collect()
}

impl FileState {
    /// Returns whether the file was not written between both states. Its owner and its permissions may differ.
    pub fn has_content_of(&self, other: &FileState) -> bool {
        FileState { changed: other.changed, ..*self } == *other
    }
}

impl FileWatch {
    /// Returns whether the files must be loaded. `loaded` is their state when they were loaded last. A change is loaded
    /// by the second check that sees it, so that all files are complete, and only once, even if it is faulty.
    pub fn must_load(&mut self, files: FileStates, loaded: &FileStates) -> bool {
        if files != self.seen {
            *self = FileWatch { seen: files, is_handled: false };
            return false;
        }
        !std::mem::replace(&mut self.is_handled, true) && self.seen != *loaded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operator may correct the permissions after the agent could not read a file.
    #[test]
    fn new_permissions_are_a_change() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("watch");
        fs::write(&path, "a").unwrap();
        let before = file_state(&path);
        let mut permissions = fs::metadata(&path).unwrap().permissions();
        permissions.set_readonly(true);
        fs::set_permissions(&path, permissions).unwrap();
        assert_ne!(file_state(&path), before);
    }
}
