//! The task that makes a backup whenever the newest one is as old as the interval, or was deleted.

use std::{
    path::{self, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use chrono::SubsecRound;
use tokio::time::{Instant, sleep, timeout};

use super::{
    folder::{Folder, Size, WriteError, measure},
    name::{Entry, Series},
    number::{self, Numbers},
    state::{Backups, Last},
    undo_folder::UndoFolder,
};
use lictor_api::http;
use lictor_catalog::Subscribe;
use lictor_cluster::{Cluster, Server, problems::Code};
use lictor_config::backup_settings::{DirectoryMistake, Settings};
use lictor_io::{
    backoff::Backoff,
    clock,
    health_timers::REPLICA_LAG_MAX,
    mutex::lock,
    supervisor::{GRACE, Job},
    task::spawn_blocking,
};
use lictor_raft::ArchiveHead;

/// What the task needs of its server.
pub struct Schedule {
    pub backups: Arc<Backups>,
    pub numbers: Arc<Numbers>,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    /// The value of `lictor.free_bytes_min`.
    pub free_bytes_min: u64,
    /// The settings with `lictor.snapshot_bytes_max`.
    pub http: Arc<ArcSwap<http::Settings>>,
    /// File that exists while the first server of `lictor init` completes its datacenter. `lictor init -restore` could not
    /// use a backup of that time.
    pub seed_file: Option<PathBuf>,
}

/// Why a backup was not made.
enum Obstacle {
    /// The catalog is incomplete or outdated.
    NotCurrent,
    /// Several backups in a row were deleted, so the next one waits for this time.
    Postponed(Duration),
    Failed(String),
}

const POSTPONED: &str = "backups keep disappearing, and only lictor.backup.upload may move them";
const NOT_CURRENT: &str =
    "this server has no complete and current catalog, for example because it has no leader";
/// Interval at which a server with a due backup checks whether its catalog is current.
const CURRENT_INTERVAL: Duration = Duration::from_secs(1);
const RETRIES: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(300));
/// Interval at which a server checks that its newest backup still exists.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(10);
/// Age from which a deleted backup is made again. It grows while they keep disappearing, so that a program that takes each
/// file away is not flooded.
const REMAKES: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(86_400));
/// Time after which a backup that is still being written is reported as overdue.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);

/// A backup from this time after the end of a rotation may still be from before it, by the clock of the leader.
const CLOCK_DIFFERENCE_SECS: i64 = 60;

impl Schedule {
    /// Never returns.
    pub async fn run(self) {
        let job = self.cluster.supervisor().job(Code::BackupOverdue);
        let (mut settings, mut failures) = (self.backups.settings.subscribe(), 0_u32);
        let directory_job = self.cluster.supervisor().job(Code::BackupDirectoryMisleading);
        let size_job = self.cluster.supervisor().job(Code::BackupTooLarge);
        let (mut remakes, mut saved_rotation) = (0, 0);
        loop {
            let current = settings.borrow_and_update().clone();
            let mistake = current.as_ref().and_then(|current| DirectoryMistake::find(&current.directory));
            directory_job.report(&mistake.map_or(Ok(()), Err));
            directory_job.escalate();
            let Some(current) = current else {
                self.backups.last.send_replace(None);
                self.report(&job, None);
                size_job.succeeded();
                let _sender_lives_longer = settings.changed().await;
                continue;
            };
            let pause = match self.make_if_due(&job, &current, &mut remakes, &mut saved_rotation).await {
                Ok(pause) => {
                    failures = 0;
                    self.report(&job, None);
                    pause.min(PRESENCE_INTERVAL)
                }
                Err(Obstacle::Postponed(pause)) => {
                    self.report(&job, Some(POSTPONED.into()));
                    pause.min(PRESENCE_INTERVAL)
                }
                Err(Obstacle::NotCurrent) => {
                    self.report(&job, Some(NOT_CURRENT.into()));
                    CURRENT_INTERVAL
                }
                Err(Obstacle::Failed(error)) => {
                    tracing::error!(error, "failed to make a backup; will retry");
                    self.report(&job, Some(error));
                    // A restart must not hide a backup that has been overdue for long.
                    if self.last().is_some_and(|last| last.age() > current.interval + GRACE) {
                        job.escalate();
                    }
                    failures = failures.saturating_add(1);
                    RETRIES.pause(failures - 1).min(current.interval)
                }
            };
            self.check_size(&size_job);
            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Returns the time until the next backup is due. `remakes` counts the backups in a row that have replaced a deleted one.
    /// `saved_rotation` is the number of the last rotation after which this process has made a backup.
    async fn make_if_due(
        &self,
        job: &Job,
        settings: &Settings,
        remakes: &mut u32,
        saved_rotation: &mut u64,
    ) -> Result<Duration, Obstacle> {
        let (raft, identity) = (self.server.raft(), self.cluster.identity());
        let id = raft.catalog().datacenter_id().ok_or(Obstacle::NotCurrent)?;
        let series = Series::new(&identity.datacenter, &identity.node_name, id);
        let folder = Folder { directory: settings.directory.clone(), series };
        if self.last().is_none_or(|last| last.folder != folder) {
            self.backups.last.send_replace(None);
            let own = folder.clone();
            let find = move || {
                let newest = own.newest()?;
                Ok((newest, newest.and_then(|(entry, _)| measure(&own.path(entry)).ok()).unwrap_or(0)))
            };
            let (newest, catalog_bytes) = self.on_disk(job, find).await?;
            self.backups.last.send_replace(newest.map(|(entry, bytes)| {
                self.numbers.record(entry.number);
                // A time in the future says nothing about the age, so a backup is due.
                let age = (clock::utc() - entry.time).to_std().unwrap_or(settings.interval);
                Last {
                    folder: folder.clone(),
                    entry,
                    bytes,
                    catalog_bytes,
                    age: (age, Instant::now()),
                    is_deleted: false,
                }
            }));
        }
        let is_deleted = self.check_presence(job).await?;
        let age_max =
            if is_deleted { REMAKES.pause(*remakes).min(settings.interval) } else { settings.interval };
        let time_until =
            |age: Duration| self.last().map_or(Duration::ZERO, |last| age.saturating_sub(last.age()));
        let pause = time_until(age_max);
        // After a rotation, the earlier backups have only secrets that have ended.
        let rotation =
            Some(raft.catalog().rotation()).filter(|it| !it.is_running() && it.number > *saved_rotation);
        let is_outdated = rotation.as_ref().zip(self.last()).is_some_and(|(rotation, last)| {
            last.entry.time.timestamp() <= (rotation.ended_at / 1_000_000_000) as i64 + CLOCK_DIFFERENCE_SECS
        });
        if !pause.is_zero() && !is_outdated {
            return if is_deleted { Err(Obstacle::Postponed(pause)) } else { Ok(pause) };
        }
        self.make(job, folder, settings.keep).await?;
        *saved_rotation = rotation.map_or(*saved_rotation, |rotation| rotation.number);
        if is_deleted {
            tracing::warn!("made a new backup, because the last one was deleted");
        }
        *remakes = if is_deleted { remakes.saturating_add(1) } else { 0 };
        Ok(time_until(settings.interval))
    }

    /// Reports whether this server would refuse to restore its newest backup.
    fn check_size(&self, job: &Job) {
        let bytes = self.last().map_or(0, |last| last.catalog_bytes);
        let bytes_max = self.http.load().limits.archive_bytes_max;
        if bytes > bytes_max {
            job.failed(format_args!(
                "it has {bytes} bytes after decompression, but lictor.snapshot_bytes_max is {bytes_max}"
            ));
            job.escalate();
        } else {
            job.succeeded();
        }
    }

    /// Records and returns whether the newest backup was deleted.
    async fn check_presence(&self, job: &Job) -> Result<bool, Obstacle> {
        let Some(last) = self.last() else { return Ok(false) };
        let backups = self.backups.clone();
        let check = move || {
            // The order matters: an upload moves the file, records that, and only then ends.
            let is_safe = last.folder.has(last.entry)
                || *lock(&backups.uploading) == Some(last.path())
                || last.folder.is_moved(last.entry);
            Ok(!is_safe)
        };
        let is_deleted = self.on_disk(job, check).await?;
        self.backups.last.send_if_modified(|last| {
            last.as_mut()
                .is_some_and(|last| std::mem::replace(&mut last.is_deleted, is_deleted) != is_deleted)
        });
        Ok(is_deleted)
    }

    async fn make(&self, job: &Job, folder: Folder, keep: usize) -> Result<(), Obstacle> {
        let raft = self.server.raft();
        if raft.catalog_age().is_none_or(|age| age > REPLICA_LAG_MAX)
            || self.seed_file.as_ref().is_some_and(|file| file.exists())
        {
            return Err(Obstacle::NotCurrent);
        }
        // The status must be read first: the catalog may then be newer than the status, but never older.
        let (status, catalog) = (raft.status(), raft.catalog());
        let (term, index, time, start) =
            (status.last_term, status.applied_index, clock::utc(), Instant::now());
        // A backup must leave more than Raft's reserve, or the server would soon reject writes.
        let reserve = self.free_bytes_min.saturating_mul(2);
        let highest = self.numbers.highest();
        let write = move || {
            // Lowering `keep` must help on a full disk.
            folder.delete_surplus(keep)?;
            let number = number::next(folder.highest_number()?.max(highest), time);
            let entry = Entry { number, time: time.trunc_subsecs(0) };
            // Servers that restore the backup read its number from this ID.
            let head = ArchiveHead { id: format!("{term}-{index}-{number}"), term, index };
            let Size { bytes, catalog_bytes } = loop {
                match folder.write(entry, (&head, &catalog), reserve) {
                    Err(WriteError::NoSpace { missing_bytes, .. })
                        if UndoFolder::below(&folder).free(missing_bytes) => {}
                    written => break written.map_err(|error| error.to_string())?,
                }
            };
            // If this keeps failing, the next backup reports it.
            if let Err(error) = folder.delete_surplus(keep) {
                tracing::warn!(error, "failed to delete an old backup");
            }
            Ok(Last { folder, entry, bytes, catalog_bytes, age: (Duration::ZERO, start), is_deleted: false })
        };
        let last = self.on_disk(job, write).await?;
        self.numbers.record(last.entry.number);
        let file = path::absolute(last.path()).unwrap_or_else(|_| last.path());
        tracing::info!(file = %file.display(), bytes = last.bytes, "saved and verified a backup");
        self.backups.last.send_replace(Some(last));
        Ok(())
    }

    /// Runs blocking work. If the disk hangs, this reports it and waits on, because further threads would only hang, too.
    async fn on_disk<T: Send + 'static>(
        &self,
        job: &Job,
        work: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, Obstacle> {
        let mut work = pin!(spawn_blocking(work));
        let ended = match timeout(DISK_TIMEOUT, &mut work).await {
            Ok(ended) => ended,
            Err(_) => {
                self.report(job, Some(format!("the disk has not completed it within {DISK_TIMEOUT:?}")));
                work.await
            }
        };
        ended.unwrap_or_else(|error| Err(error.to_string())).map_err(Obstacle::Failed)
    }

    fn last(&self) -> Option<Last> {
        self.backups.last.borrow().clone()
    }

    fn report(&self, job: &Job, error: Option<String>) {
        match (&error, self.last()) {
            (None, _) => job.succeeded(),
            (Some(error), None) => job.failed(format_args!("{error}; there is no earlier one")),
            (Some(error), Some(last)) if last.is_deleted => {
                job.failed(format_args!("{error}; the last one, from {}, was deleted", last.entry.time));
            }
            (Some(error), Some(last)) => {
                job.failed(format_args!("{error}; the last one is from {}", last.entry.time));
            }
        }
        *lock(&self.backups.error) = error;
    }
}
