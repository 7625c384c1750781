//! Records the files and the units that `lictor init` manages, so that it can report whether it has changed any.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Metadata},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    time::SystemTime,
};

use super::{
    layout::{
        ADMIN_TOKEN, AUTHORITY, CONFIG, HOST, HOST_KEY, HOST_TOKEN, HTTPS, KEYS, KNOWN, Layout, SECRETS,
    },
    setup::entries,
    unit,
};

/// The state of a host at one time, without anything that a running agent changes.
#[derive(PartialEq)]
pub struct HostState {
    files: BTreeMap<PathBuf, FileState>,
    /// The users that own files in the data directory.
    data_owners: BTreeSet<u32>,
    /// Whether the unit is enabled, and which of its starts is running.
    unit: String,
}

#[derive(PartialEq)]
struct FileState {
    mode: u32,
    user: u32,
    group: u32,
    /// `None` for a directory.
    modified: Option<SystemTime>,
}

impl HostState {
    pub async fn read(layout: &Layout, has_unit: bool) -> HostState {
        let names = [CONFIG, SECRETS, HTTPS, KEYS, AUTHORITY, HOST, HOST_TOKEN, HOST_KEY, KNOWN, ADMIN_TOKEN];
        let mut paths = Vec::from(names.map(|name| layout.file(name)));
        paths.extend([layout.config.clone(), layout.data.clone()]);
        if has_unit {
            paths.extend(unit::files());
        }
        let with_state = |path: PathBuf| {
            let found = fs::metadata(&path).ok()?;
            Some((path, FileState::from(found)))
        };
        let owner = |path: PathBuf| Some(path.symlink_metadata().ok()?.uid());
        HostState {
            files: paths.into_iter().filter_map(with_state).collect(),
            data_owners: entries(&layout.data).filter_map(owner).collect(),
            unit: if has_unit { unit::show("UnitFileState,InvocationID").await } else { String::new() },
        }
    }
}

impl From<Metadata> for FileState {
    fn from(found: Metadata) -> FileState {
        let modified = found.modified().ok().filter(|_| found.is_file());
        FileState { mode: found.mode(), user: found.uid(), group: found.gid(), modified }
    }
}
