//! Decides when the replica is stored, and whether a stored one may be used.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Replica, position};
use crate::replica::file;
use lictor_io::{atomic_file, mutex::lock, supervisor::Job, task::spawn_blocking};

/// Shortest pause between two writes of a replica that has changed.
const SAVE_PAUSE_MIN: Duration = Duration::from_secs(30);
/// The pause is one second for each this many bytes of the replica in memory, so that the load on the disk is bounded.
const SAVED_BYTES_PER_SEC: u64 = 10_000;
/// Longest pause between two writes of a replica that has changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// Pause after the replica could not be stored.
const SAVE_RETRY: Duration = Duration::from_secs(15);
/// Pause before the replica is stored after a server was reached. Often, several agents start together.
const SETTLE_WAIT: Duration = Duration::from_secs(1);

impl Replica {
    /// Publishes the stored replica, unless it was received with another token. [`Replica::open`] cannot do this,
    /// because the tokens of this agent are not loaded yet. Only the first call has an effect.
    pub fn use_stored(&self) {
        let mut data = self.data();
        let Some(label) = data.label.take() else { return };
        let token = self.0.token.get();
        if !label.is_of(&self.0.token, &token) {
            drop(data);
            let datacenter = &*self.0.settings.datacenter;
            tracing::info!(
                datacenter,
                "the stored replica of the catalog was received with another token: queries are forwarded until a server sends a new one"
            );
            return self.drop_received(None);
        }
        data.token = token.clone();
        let catalog = data.received.clone();
        let saved = position(&catalog).map(|position| (position, data.generation, token));
        data.publisher.publish(catalog, &Default::default());
        drop(data);
        *lock(&self.0.saved) = saved;
    }

    /// Stores the first replica soon, and later ones after a change and when no server can be reached.
    pub(super) async fn save_regularly(&self, job: &Job) {
        let mut state = self.state();
        loop {
            // `self` owns the sender, so this cannot fail.
            drop(state.wait_for(|state| state.server.is_some()).await);
            sleep(SETTLE_WAIT).await;
            loop {
                let index = self.data().received.index();
                let generation = self.generation();
                let is_followed = state.borrow().server.is_some();
                self.save_until_done(job).await;
                if !is_followed {
                    break;
                }
                tokio::select! {
                    _ = state.wait_for(|state| state.server.is_none()) => {}
                    _ = timeout(SAVE_INTERVAL, self.wait_for_new_rows(index, generation)) => {}
                }
            }
        }
    }

    /// Pauses, and then waits until a row has changed. A new index alone does not count, because each write of a key has one.
    async fn wait_for_new_rows(&self, index: u64, generation: u64) {
        let mut state = self.state();
        let pause = SAVE_PAUSE_MIN.max(Duration::from_secs(state.borrow().bytes / SAVED_BYTES_PER_SEC));
        sleep(pause).await;
        while self.generation() == generation && self.changed_rows(index).is_some_and(|rows| rows.is_empty())
        {
            // `self` owns the sender, so this cannot fail.
            drop(state.changed().await);
        }
    }

    async fn save_until_done(&self, job: &Job) {
        while !self.save(job).await {
            sleep(SAVE_RETRY).await;
        }
    }

    /// Stores the replica if it has changed. Returns `false` if that fails.
    pub(super) async fn save(&self, job: &Job) -> bool {
        let Some(path) = self.0.settings.file.clone() else { return true };
        let (catalog, generation, scope, secret) = {
            let data = self.data();
            (data.received.clone(), data.generation, data.scope, data.token.clone())
        };
        let (saved, token) = (self.0.saved.clone(), self.0.token.clone());
        let save = move || {
            let mut saved = lock(&saved);
            let now = position(&catalog).map(|position| (position, generation, secret.clone()));
            if now.is_some() && now != *saved {
                file::save(&path, &catalog, scope, &token, &secret)?;
                *saved = now;
            }
            Ok(())
        };
        let done = spawn_blocking(save).await.unwrap_or_else(|error| Err(error.to_string()));
        if let Err(error) = &done {
            let datacenter = &*self.0.settings.datacenter;
            tracing::warn!(datacenter, error, "cannot store the replica of the catalog, will retry");
        }
        job.report(&done);
        done.is_ok()
    }

    /// Deletes the stored replica.
    pub(super) async fn remove_file(&self) {
        let Some(path) = self.0.settings.file.clone() else { return };
        let saved = self.0.saved.clone();
        let remove = move || {
            let mut saved = lock(&saved);
            *saved = None;
            atomic_file::remove(&path)
        };
        if let Ok(Err(error)) = spawn_blocking(remove).await {
            tracing::warn!(error, "cannot delete the stored replica of the catalog");
        }
    }
}
