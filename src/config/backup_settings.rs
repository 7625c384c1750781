//! Settings of scheduled backups.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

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

/// Syntax of another program in `directory`, which the agent takes as part of a local path.
///
/// The message omits the value of `directory`, because a URL can contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryMistake {
    /// Such as `s3://bucket/x`, `remote:x` or `user@host:/x`.
    #[error("it looks like a remote address, but names a local directory")]
    Remote,
    /// Such as `~/x` or `~lictor/x`.
    #[error("its ~ is not expanded, so it names a local directory with that character")]
    Home,
    /// Such as `$HOME/x`, `/mnt/${HOST}`, `/mnt/$(hostname)` or systemd's `%h/x`.
    #[error("its variable is not expanded, so it names a local directory with those characters")]
    Variable,
}

impl DirectoryMistake {
    /// Returns `None` for an ordinary path.
    pub fn find(directory: &Path) -> Option<DirectoryMistake> {
        let text = directory.to_string_lossy();
        let first_part = text.split('/').next().unwrap_or_default();
        let starts_variable =
            |rest: &str| rest.starts_with(|next: char| next.is_alphabetic() || "_{(".contains(next));
        if text.starts_with('~') {
            Some(DirectoryMistake::Home)
        } else if text.starts_with('%') || text.contains('`') || text.split('$').skip(1).any(starts_variable)
        {
            Some(DirectoryMistake::Variable)
        } else if first_part.contains(':') || text.contains("://") || text.starts_with(r"\\") {
            Some(DirectoryMistake::Remote)
        } else {
            None
        }
    }
}
