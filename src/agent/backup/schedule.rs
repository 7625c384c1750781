//! The task that makes a backup whenever the newest one is as old as the interval.

use std::{path::PathBuf, pin::pin, sync::Arc, time::Duration};

use chrono::SubsecRound;
use tokio::time::{Instant, sleep, timeout};

use super::{
    folder::Folder,
    name::{Entry, Series},
    state::{Backups, Last},
};
use lictor_catalog::Subscribe;
use lictor_cluster::{Cluster, Server};
use lictor_config::backup_settings::Settings;
use lictor_io::{
    backoff::Backoff,
    clock,
    mutex::lock,
    supervisor::{GRACE, Job, Kind, Work},
    task::spawn_blocking,
};
use lictor_raft::ArchiveHead;
use lictor_rpc::REPLICA_LAG_MAX;

/// What the task needs of its server.
pub struct Schedule {
    pub backups: Arc<Backups>,
    pub cluster: Arc<Cluster>,
    pub server: Arc<Server>,
    /// The value of `lictor.free_bytes_min`.
    pub free_bytes_min: u64,
    /// File that exists while the first server of `lictor init` completes its datacenter. `lictor init -restore` could not
    /// use a backup of that time.
    pub seed_file: Option<PathBuf>,
}

/// Why a backup was not made.
enum Obstacle {
    /// The catalog is incomplete or outdated.
    NotCurrent,
    Failed(String),
}

const WORK: Work = Work {
    kind: Kind::BackupOverdue,
    failure: "the backup of this server is overdue",
    advice: "a reload tries again at once",
};
const NOT_CURRENT: &str =
    "this server has no complete and current catalog, for example because it has no leader";
/// Interval at which a server with a due backup checks whether its catalog is current.
const CURRENT_INTERVAL: Duration = Duration::from_secs(1);
const RETRIES: Backoff = Backoff::doubling(Duration::from_secs(5), Duration::from_secs(300));
/// Time after which a backup that is still being written is reported as overdue.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);

impl Schedule {
    /// Never returns.
    pub async fn run(self) {
        let job = self.cluster.supervisor().job(&WORK);
        let (mut settings, mut failures) = (self.backups.settings.subscribe(), 0_u32);
        loop {
            let current = settings.borrow_and_update().clone();
            let Some(current) = current else {
                self.backups.last.send_replace(None);
                self.report(&job, None);
                let _sender_lives_longer = settings.changed().await;
                continue;
            };
            let pause = match self.make_if_due(&job, &current).await {
                Ok(pause) => {
                    failures = 0;
                    self.report(&job, None);
                    pause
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
            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = settings.changed() => {}
            }
        }
    }

    /// Returns the time until the next backup is due.
    async fn make_if_due(&self, job: &Job, settings: &Settings) -> Result<Duration, Obstacle> {
        let (raft, identity) = (self.server.raft(), self.cluster.identity());
        let id = raft.catalog().datacenter_id().ok_or(Obstacle::NotCurrent)?;
        let series = Series::new(&identity.datacenter, &identity.node_name, id);
        let folder = Folder { directory: settings.directory.clone(), series };
        if self.last().is_none_or(|last| last.folder != folder) {
            self.backups.last.send_replace(None);
            let own = folder.clone();
            let newest = self.on_disk(job, move || own.newest()).await?;
            self.backups.last.send_replace(newest.map(|(entry, bytes)| {
                // A time in the future says nothing about the age, so a backup is due.
                let age = (clock::utc() - entry.time).to_std().unwrap_or(settings.interval);
                Last { folder: folder.clone(), entry, bytes, age: (age, Instant::now()) }
            }));
        }
        let remaining =
            || self.last().map_or(Duration::ZERO, |it| settings.interval.saturating_sub(it.age()));
        if remaining().is_zero() {
            self.make(job, folder, settings.keep).await?;
        }
        Ok(remaining())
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
        let head = ArchiveHead { id: format!("{term}-{index}-{}", time.timestamp_millis()), term, index };
        // A backup must leave more than Raft's reserve, or the server would soon reject writes.
        let reserve = self.free_bytes_min.saturating_mul(2);
        // An upload command may have moved the last backup away.
        let last_number = self.last().map_or(0, |last| last.entry.number);
        let write = move || {
            // Lowering `keep` must help on a full disk.
            folder.delete_surplus(keep)?;
            let number = folder.newest()?.map_or(0, |(entry, _)| entry.number).max(last_number);
            let entry = Entry { number: number.saturating_add(1), time: time.trunc_subsecs(0) };
            let bytes = folder.write(entry, (&head, &catalog), reserve)?;
            // If this keeps failing, the next backup reports it.
            if let Err(error) = folder.delete_surplus(keep) {
                tracing::warn!(error, "failed to delete an old backup");
            }
            Ok(Last { folder, entry, bytes, age: (Duration::ZERO, start) })
        };
        let last = self.on_disk(job, write).await?;
        tracing::info!(file = %last.path().display(), bytes = last.bytes, "saved and verified a backup");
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
            (Some(error), Some(last)) => {
                job.failed(format_args!("{error}; the last one is from {}", last.entry.time));
            }
        }
        *lock(&self.backups.error) = error;
    }
}
