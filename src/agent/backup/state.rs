//! The settings of backups, and the state that their tasks share with the API and the metrics.

use std::{path::PathBuf, sync::Mutex, time::Duration};

use tokio::{sync::watch, time::Instant};

use super::{folder::Folder, name::Entry, undo_queue::UndoQueue};
use lictor_api::http::{BackupStatus, LastBackup, UploadStatus};
use lictor_client::routes::UndoState;
use lictor_config::backup_settings::Settings;
use lictor_io::{mutex::lock, telemetry::Metric};

/// The backups of one agent.
pub struct Backups {
    /// `None` if this agent makes none. Each reload sends them, so that failed work is repeated at once.
    pub settings: watch::Sender<Option<Settings>>,
    pub(super) last: watch::Sender<Option<Last>>,
    /// Why the backup that is due has not been made.
    pub(super) error: Mutex<Option<String>>,
    /// Path of the last backup that was uploaded.
    pub(super) uploaded: Mutex<Option<PathBuf>>,
    /// Path of the backup for which the upload command runs, and which it may have moved already.
    pub(super) uploading: Mutex<Option<PathBuf>>,
    pub(super) upload_error: Mutex<Option<String>>,
    pub(super) undo: Mutex<UndoQueue>,
}

/// The newest backup.
#[derive(Clone)]
pub(super) struct Last {
    pub folder: Folder,
    pub entry: Entry,
    pub bytes: u64,
    /// Size after decompression. It is 0 if the file could not be read after a restart.
    pub catalog_bytes: u64,
    /// Its age at an instant. From there on, only the monotonic clock counts.
    pub age: (Duration, Instant),
    /// Whether the file is gone, although the upload command has not moved it.
    pub is_deleted: bool,
}

impl Last {
    pub fn age(&self) -> Duration {
        self.age.0 + self.age.1.elapsed()
    }

    pub fn path(&self) -> PathBuf {
        self.folder.path(self.entry)
    }
}

impl Backups {
    pub fn new(settings: Option<Settings>) -> Backups {
        Backups {
            settings: watch::Sender::new(settings),
            last: watch::Sender::new(None),
            error: Mutex::default(),
            uploaded: Mutex::default(),
            uploading: Mutex::default(),
            upload_error: Mutex::default(),
            undo: Mutex::default(),
        }
    }

    /// Returns `None` if this agent makes no backups.
    pub fn status(&self) -> Option<BackupStatus> {
        let Settings { interval, directory, keep, upload } = self.settings.borrow().clone()?;
        let last = self.last.borrow().clone();
        let is_done = last.as_ref().is_some_and(|last| *lock(&self.uploaded) == Some(last.path()));
        let upload = upload.map(|_| UploadStatus { is_done, error: lock(&self.upload_error).clone() });
        let last = last.map(|last| LastBackup {
            file: last.folder.series.name(last.entry),
            time: last.entry.time.format("%FT%TZ").to_string(),
            age: last.age(),
            bytes: last.bytes,
        });
        Some(BackupStatus { directory, interval, keep, last, error: lock(&self.error).clone(), upload })
    }

    /// Returns the state of the undo file for the write that leads to `index`. `applied` is the index of the catalog.
    pub fn undo_state(&self, index: u64, applied: u64) -> Option<UndoState> {
        let is_expected = index > applied && self.settings.borrow().is_some();
        lock(&self.undo).state(index).or(is_expected.then_some(UndoState::Saving))
    }

    pub fn metrics(&self) -> Vec<Metric> {
        let Some(last) = self.last.borrow().clone() else { return Vec::new() };
        let (age, bytes) = (last.age().as_secs_f64(), last.bytes as f64);
        vec![
            Metric::gauge("lictor.backup.age", "Seconds since the last backup of this server.", age),
            Metric::gauge("lictor.backup.bytes", "Size of the last backup of this server.", bytes),
        ]
    }
}
