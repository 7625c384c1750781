//! Saves the members in the journal. A separate thread writes the file, so that a slow disk does not delay
//! packets.

use std::{
    future::pending,
    mem::take,
    panic::resume_unwind,
    time::{Duration, Instant},
};

use tokio::{task::JoinError, time::timeout_at};

use super::{Driver, TaskResult, now};
use crate::{driver::interface::EndReason, member_journal::MemberJournal, settings::JournalEntry};
use lictor_io::task::{SpawnBoxed, spawn_blocking};

/// Interval at which changes are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of unsaved changes while the disk does not respond; further ones are dropped.
const UNSAVED_MAX: usize = 1 << 16;
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Driver {
    /// Starts work that accesses the disk. The driver receives its result or its panic.
    pub(super) fn start_blocking(&mut self, work: impl FnOnce() -> TaskResult + Send + 'static) {
        let done = spawn_blocking(work);
        self.tasks.spawn_boxed(async {
            match done.await.map_err(JoinError::try_into_panic) {
                Ok(result) => result,
                Err(Ok(panic)) => resume_unwind(panic),
                // The runtime shuts down, and cancels this task too.
                Err(Err(_)) => pending().await,
            }
        });
    }

    pub(super) fn add_unsaved(&mut self, entry: JournalEntry) {
        if self.has_journal && self.unsaved.len() < UNSAVED_MAX {
            self.unsaved.push(entry);
            // After a failed write, the time of the next attempt may be later.
            let save_at = now() + SAVE_INTERVAL;
            self.save_at = Some(self.save_at.map_or(save_at, |at| at.min(save_at)));
        }
    }

    pub(super) fn save_journal(&mut self, now: Instant) {
        if self.save_at.is_some_and(|at| at <= now)
            && let Some(mut journal) = self.journal.take()
        {
            let entries = take(&mut self.unsaved);
            self.save_at = None;
            self.start_blocking(move || {
                let outcome = journal.append(&entries);
                TaskResult::JournalSaved(journal, outcome)
            });
        }
    }

    pub(super) fn on_journal_saved(&mut self, journal: MemberJournal, outcome: Result<(), String>) {
        self.saves.report(&outcome);
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot save the members of the gossip pool; the next start may not find them");
            // The journal keeps its entries in memory, so the next write saves them, too.
            self.save_at.get_or_insert(now() + RETRY_DELAY);
        }
        self.journal = Some(journal);
    }

    /// Saves the last changes and ends the pool. It does not wait longer than the timeout.
    pub(super) async fn finish(mut self) -> EndReason {
        let deadline = now() + FINAL_SAVE_TIMEOUT;
        while self.has_journal && self.journal.is_none() {
            match timeout_at(deadline.into(), self.tasks.join_next()).await {
                Ok(Some(Ok(TaskResult::JournalSaved(journal, outcome)))) => {
                    self.on_journal_saved(journal, outcome);
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => break,
            }
        }
        if let Some(mut journal) = self.journal.take()
            && self.save_at.is_some()
        {
            let entries = take(&mut self.unsaved);
            let save = spawn_blocking(move || journal.append(&entries));
            if let Ok(Ok(Err(error))) = timeout_at(deadline.into(), save).await {
                tracing::warn!(%error, "cannot save the members of the gossip pool; the next start may not find them");
            }
        }
        let end = self.end.take().unwrap_or(EndReason::Stopped);
        if let EndReason::Conflict(why) = &end {
            tracing::error!(why, "gossip has stopped: another agent has the same name or node ID");
        }
        self.ended.send_replace(Some(end.clone()));
        end
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, net::Ipv4Addr};

    use tokio::sync::mpsc;
    use tokio_util::sync::CancellationToken;
    use uuid::Uuid;

    use super::*;
    use crate::{
        driver::interface::{Encryption, Settings},
        keyring::Keyring,
        settings::{self, Kind, SavedState, Timing},
    };

    fn settings(journal: &std::path::Path) -> Settings {
        let bind = (Ipv4Addr::LOCALHOST, 0).into();
        let node = settings::Settings {
            kind: Kind::Lan,
            name: "oak".into(),
            id: Uuid::new_v4(),
            datacenter: "dc1".into(),
            advertise: bind,
            tags: [].into(),
            timing: Timing::lan(),
            generation: 0,
            saved_state: SavedState::default(),
            members_max: 10,
            event_bytes_max: 512,
            coordinates: true,
        };
        Settings {
            node,
            bind,
            encryption: Encryption::default(),
            journal: Some(journal.into()),
            rejoin_after_leave: false,
            allowed: Vec::new(),
        }
    }

    /// Writes to the journal as if the time of the next write had come.
    async fn write(driver: &mut Driver) {
        driver.save_journal(driver.save_at.expect("a write is planned"));
        let result = driver.tasks.join_next().await.expect("a task writes the journal");
        driver.on_task_result(result.expect("the task does not panic"));
    }

    #[tokio::test]
    async fn failed_write_is_repeated_without_further_changes() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("persist");
        let path = folder.join("local.snapshot");
        // A folder with the name of the temporary file makes the write fail.
        let obstacle = folder.join("local.snapshot.tmp");
        fs::create_dir_all(&obstacle).unwrap();
        let (_requests, received) = mpsc::channel(1);
        let (mut driver, _shared) =
            Driver::new(settings(&path), Keyring::default(), None, received, CancellationToken::new())
                .unwrap();
        driver.add_unsaved(JournalEntry::Clock(7));
        write(&mut driver).await;
        assert!(!path.exists());
        let retry_at = driver.save_at;
        driver.add_unsaved(JournalEntry::Clock(8));
        assert!(driver.save_at < retry_at, "a further change is saved soon");
        fs::remove_dir(obstacle).unwrap();
        write(&mut driver).await;
        assert_eq!(MemberJournal::open(&path, false).saved_state().clock, 8);
        assert_eq!(driver.save_at, None, "a successful write is not repeated");
    }
}
