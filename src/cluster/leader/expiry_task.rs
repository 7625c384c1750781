//! Ends expired sessions, lock delays and tombstones. [`Timers`] decides when; this file does the I/O.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{expiry::Timers, term::Term};
use crate::time::clock::now;
use lictor_catalog::{Subscribe, Topic, Watcher};
use lictor_io::{mutex::lock, task::SpawnBoxed};
use lictor_raft::ProposeError;

/// Minimum time between two checks of the catalog for new or removed entries.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of commands that are written at the same time.
const WRITES_MAX: usize = 64;

/// Ends expired entries of the catalog while this server leads. Clones share the same timers.
#[derive(Clone, Debug, Default)]
pub struct ExpiryTask(Arc<Mutex<Timers>>);

impl ExpiryTask {
    /// Restarts the timer of a session, because its client renewed it.
    pub fn renew(&self, session: Uuid) {
        self.timers().renew(session, now());
    }

    /// Ends expired entries until `ended` is cancelled. All timers start with this call.
    pub async fn run(self, term: Term, ended: CancellationToken) {
        let mut catalog_replaced = Watcher::new(&term, vec![Topic::Everything]);
        while ended.run_until_cancelled(self.step(&term, &mut catalog_replaced)).await.is_some() {}
        self.timers().clear();
    }

    async fn step(&self, term: &Term, catalog_replaced: &mut Watcher<'_>) {
        let changed = term.subscribe(vec![Topic::Sessions, Topic::LockDelays, Topic::Tombstones]);
        let next = {
            let mut timers = self.timers();
            timers.follow(&term.catalog(), now());
            timers.next()
        };
        let earliest = now() + FOLLOW_INTERVAL;
        let next_expiry = async {
            match next {
                Some(next) => tokio::time::sleep_until(next.max(earliest).into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            // A restored snapshot may have the same indexes as the catalog before. Start all timers again, as
            // under a new leader.
            _ = catalog_replaced.changed() => return self.timers().clear(),
            _ = changed => tokio::time::sleep_until(earliest.into()).await,
            () = next_expiry => {}
        }
        let due = self.timers().due(now());
        let mut writes = JoinSet::new();
        for command in due {
            if writes.len() == WRITES_MAX {
                writes.join_next().await;
            }
            let term = term.clone();
            writes.spawn_boxed(async move {
                match term.propose(command).await {
                    Ok(_) | Err(ProposeError::NoLeader) => {}
                    // The timer returns the command again later.
                    Err(error) => {
                        tracing::warn!(%error, "failed to end expired entries of the catalog, will retry");
                    }
                }
            });
        }
        writes.join_all().await;
    }

    pub(super) fn timers(&self) -> MutexGuard<'_, Timers> {
        lock(&self.0)
    }
}
