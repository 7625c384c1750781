//! Decides what `lictor reset` does with the backups of a server. They have the valid secrets of its datacenter, but they may also
//! have history that no other server has.

use std::path::{Path, PathBuf};

use chrono::{DateTime, Utc};
use clap::Args;
use uuid::Uuid;

use super::{departure::Departure, setup::entries};
use crate::output::{print_error, report};
use lictor_agent::backup::{SavedFile, Series};
use lictor_catalog::syntax::first_names;
use lictor_cluster::{followed_datacenter_id, node::data_dir::BACKUPS_DIRECTORY};
use lictor_config::Config;
use lictor_io::{atomic_file, host};

#[derive(Args, Clone, Copy)]
pub struct BackupFlags {
    /// keep the backups and undo files of this server, which have all secrets of its datacenter
    #[arg(long, conflicts_with = "delete_backups")]
    keep_backups: bool,
    /// delete them even if no other server has backups as old, or if the datacenter has no leader
    #[arg(long)]
    delete_backups: bool,
}

/// The backups in the directories of one host.
pub struct LeftBackups {
    data_dir: PathBuf,
    directories: Vec<PathBuf>,
    /// The current datacenter ID, and the names that this server's files have with it. `None` on a client agent.
    own: Option<(Uuid, Series)>,
}

/// What happens to a server's own files.
#[derive(Clone, Copy, PartialEq)]
pub enum BackupDecision {
    Keep,
    /// They are deleted if the datacenter has a leader without this server.
    DeleteIfReplaced,
    Delete,
}

/// Maximum number of other files that are named. Further ones are only counted.
const NAMED_MAX: usize = 10;

impl LeftBackups {
    pub fn find(data_dir: &Path, config: Option<&Config>) -> LeftBackups {
        let configured = config.and_then(|config| config.agent.reloadable.backup.as_ref());
        let mut directories = vec![data_dir.join(BACKUPS_DIRECTORY)];
        directories.extend(configured.map(|backup| backup.directory.clone()));
        directories.dedup();
        let own = config.filter(|config| config.server).zip(followed_datacenter_id(data_dir));
        let own = own.map(|(config, id)| (id, Series::new(&config.datacenter, &config.node_name, id)));
        LeftBackups { data_dir: data_dir.into(), directories, own }
    }

    /// Decides about the own files. If they have history that no other server has, the operator must decide.
    ///
    /// # Errors
    /// If the operator has not decided that.
    pub async fn decide(
        &self,
        flags: BackupFlags,
        departure: &Departure,
        may_ask: bool,
    ) -> Result<BackupDecision, String> {
        if flags.delete_backups {
            return Ok(BackupDecision::Delete);
        }
        let Departure::Planned { oldest_backup_elsewhere, .. } = departure else {
            return Ok(BackupDecision::Keep);
        };
        let Some(oldest) = self.own_files().iter().map(|file| file.time).min() else {
            return Ok(BackupDecision::Keep);
        };
        if flags.keep_backups || !self.has_leader(departure).await {
            return Ok(BackupDecision::Keep);
        }
        if oldest_backup_elsewhere.is_some_and(|other| other <= oldest.timestamp()) {
            return Ok(BackupDecision::DeleteIfReplaced);
        }
        let finding = format!(
            "this server has backups from {}, and its agent does not know of a running server with one as old. They also have the valid secrets of the datacenter",
            display_time(oldest)
        );
        let undecided =
            || format!("nothing was changed, because {finding}. Add -keep-backups or -delete-backups");
        if !may_ask {
            return Err(undecided());
        }
        print_error(format_args!("Warning: {finding}. Type keep or delete:"));
        match host::read_line().unwrap_or_default().trim() {
            "keep" => Ok(BackupDecision::Keep),
            "delete" => Ok(BackupDecision::DeleteIfReplaced),
            _ => Err(undecided()),
        }
    }

    /// Deletes the own files if the decision says so. The agent must have stopped.
    pub async fn carry_out(&self, decision: BackupDecision, departure: &Departure) -> Result<(), String> {
        if decision == BackupDecision::Keep
            || decision == BackupDecision::DeleteIfReplaced && !self.has_leader(departure).await
        {
            return Ok(());
        }
        let files = self.own_files();
        files.iter().try_for_each(|file| atomic_file::remove(&file.path))?;
        if let Some((_, series)) = &self.own {
            let directories = self.directories.iter().filter(|directory| self.is_in_data_dir(directory));
            directories.for_each(|directory| SavedFile::tidy_up(directory, series));
            report(format!("Deleted {} backups and undo files of this server.", files.len()));
        }
        Ok(())
    }

    /// Prints what remains in the directories.
    pub fn list_kept(&self) {
        for directory in &self.directories {
            let files = SavedFile::list(directory);
            if let (Some(first), Some(last)) = (files.first(), files.last()) {
                report(format!(
                    "Kept {} backups and undo files in {}, from {} to {}. Each has all secrets of its datacenter, including management tokens, so delete those that you do not need.",
                    files.len(),
                    directory.display(),
                    display_time(first.time),
                    display_time(last.time)
                ));
            }
            let is_hidden =
                |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            let others = entries(directory).filter(|path| !is_hidden(path) && SavedFile::of(path).is_none());
            let mut names = Vec::from_iter(others.map(|path| path.display().to_string()));
            names.sort();
            if !names.is_empty() {
                report(format!(
                    "Kept other files, which may also have secrets: {}.",
                    first_names(&names, NAMED_MAX)
                ));
            }
        }
    }

    /// Returns the files of this server with the current datacenter ID. Those outside of the data directory belong to the operator.
    fn own_files(&self) -> Vec<SavedFile> {
        let Some((_, series)) = &self.own else { return Vec::new() };
        let files = self.directories.iter().flat_map(|directory| SavedFile::list(directory));
        files.filter(|file| file.is_of(series) && self.is_in_data_dir(&file.path)).collect()
    }

    fn is_in_data_dir(&self, path: &Path) -> bool {
        let real_paths = path.canonicalize().ok().zip(self.data_dir.canonicalize().ok());
        real_paths.is_some_and(|(path, data_dir)| path.starts_with(data_dir))
    }

    /// Returns whether other servers can go on with this datacenter, and its leader responds.
    async fn has_leader(&self, departure: &Departure) -> bool {
        match (departure, &self.own) {
            (Departure::Planned { servers, is_only_server: false, .. }, Some((id, _))) => {
                servers.identify().await == Some(*id)
            }
            _ => false,
        }
    }
}

fn display_time(time: DateTime<Utc>) -> impl std::fmt::Display {
    time.format("%F %T UTC")
}
