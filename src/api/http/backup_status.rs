//! The state of an agent's scheduled backups, as the API shows it.

use std::{path::PathBuf, time::Duration};

/// The settings and the results of scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStatus {
    pub directory: PathBuf,
    pub interval: Duration,
    pub keep: usize,
    pub last: Option<LastBackup>,
    /// Why the backup that is due has not been made.
    pub error: Option<String>,
    /// `None` without a command for uploads.
    pub upload: Option<UploadStatus>,
}

/// The newest backup of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastBackup {
    /// Name of the file in the directory.
    pub file: String,
    /// Time in the format of RFC 3339.
    pub time: String,
    pub age: Duration,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadStatus {
    /// Whether the newest backup has been uploaded.
    pub is_done: bool,
    /// Why the last attempt has failed.
    pub error: Option<String>,
}
