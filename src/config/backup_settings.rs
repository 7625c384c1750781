//! Settings of scheduled backups.

use std::{path::PathBuf, time::Duration};

/// Text in an argument of the upload command that is replaced by the path of the backup.
pub const FILE_PLACEHOLDER: &str = "{file}";

/// The block `lictor.backup`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub interval: Duration,
    pub directory: PathBuf,
    /// Number of backups that stay, at least 1.
    pub keep: usize,
    pub upload: Option<Upload>,
}

/// The command that copies a backup to another place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    pub program: String,
    pub arguments: Vec<String>,
    pub timeout: Duration,
}
