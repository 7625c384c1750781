//! Errors for damaged or unusable files of Raft, with advice for the operator.

use std::{io, path::PathBuf};

/// A file or folder with invalid or missing data. Its log cannot be trusted, so the advice must be right with and
/// without other servers.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} is damaged: {fault}. If other servers of this datacenter are running, move the folder \"raft\" out of \
     the data directory and start again: they have all data. Otherwise, restore the data directory from a backup",
    path = path.display()
)]
pub struct Damage {
    pub path: PathBuf,
    pub fault: String,
}

/// Reason why the log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("{path}: {error}", path = .0.display(), error = .1)]
    Redb(PathBuf, Box<redb::Error>),
    #[error("{path}: {error}", path = .0.display(), error = .1)]
    Io(PathBuf, io::Error),
    #[error(transparent)]
    Damaged(Damage),
}
