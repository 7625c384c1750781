//! The task that saves undo files: the catalog from just before a restore or a large deletion.

use std::{
    path::{self, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use super::{folder::Folder, name::Series, state::Backups, undo_folder::UndoFolder};
use lictor_client::routes::UndoState;
use lictor_cluster::{Cluster, Server};
use lictor_io::{
    clock,
    driver::{Driver, Run},
    mutex::lock,
    task::spawn_blocking,
};
use lictor_raft::Erasure;

/// What the task needs of its server.
pub struct Undo {
    pub backups: Arc<Backups>,
    pub cluster: Arc<Cluster>,
    /// The value of `lictor.free_bytes_min`.
    pub free_bytes_min: u64,
    /// File that exists while `lictor init` sets the first server up. Its restore replaces an empty catalog.
    pub seed_file: Option<PathBuf>,
}

impl Undo {
    /// Collects the erasures of this server from now on, and returns the task that saves them. The task never ends.
    pub fn start(self, server: &Arc<Server>) -> impl Future<Output = ()> + use<> {
        let (added, additions) = watch::channel(());
        let backups = self.backups.clone();
        let own = Arc::downgrade(server);
        server.raft().recent_changes().on_erasure(Box::new(move |erasure| {
            // Until its catalog is complete, a server applies entries from before its start.
            let is_new = own.upgrade().is_some_and(|server| server.raft().is_complete());
            if is_new && backups.settings.borrow().is_some() {
                lock(&backups.undo).add(erasure, Instant::now().into_std());
                added.send_replace(());
            }
        }));
        let driver = Driver::new(self.cluster.supervisor(), "saving an undo file").on_change(additions);
        driver.run(async move || self.save_next().await)
    }

    async fn save_next(&self) -> Run {
        let Some(erasure) = lock(&self.backups.undo).take() else { return Run::Done };
        let index = erasure.index;
        let state = self.save(erasure).await;
        lock(&self.backups.undo).set_state(index, state);
        Run::Again(Duration::ZERO)
    }

    /// Saves an undo file without retries, because a waiting catalog takes memory. Scheduled backups report a failing disk.
    async fn save(&self, erasure: Erasure) -> UndoState {
        let Some(settings) = self.backups.settings.borrow().clone() else {
            return UndoState::Skipped("its backups are turned off".into());
        };
        let is_set_up = !self.seed_file.as_ref().is_some_and(|file| file.exists());
        let Some(id) = erasure.before.datacenter_id().filter(|_| is_set_up) else {
            return UndoState::Skipped("its datacenter is still being set up".into());
        };
        let identity = self.cluster.identity();
        let series = Series::new(&identity.datacenter, &identity.node_name, id);
        let folder = UndoFolder::below(&Folder { directory: settings.directory, series });
        let reserve = self.free_bytes_min.saturating_mul(2);
        let time = clock::utc();
        let write = move || folder.save(&erasure, time, reserve).map_err(|error| error.to_string());
        match spawn_blocking(write).await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(file) => {
                let file = path::absolute(&file).unwrap_or(file).display().to_string();
                tracing::info!(file, "saved an undo file");
                UndoState::Saved(file)
            }
            Err(error) => {
                tracing::warn!(error, "failed to save an undo file");
                UndoState::Skipped(error)
            }
        }
    }
}
