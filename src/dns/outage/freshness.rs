//! How up to date a catalog is.

use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::Notify;

/// How up to date the catalog is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CatalogState {
    /// The catalog contains all confirmed writes, except those of the last moment.
    #[default]
    Current,
    /// The catalog may lack recent changes, because there is no leader, or because this client agent
    /// receives no changes. Responses are marked as stale.
    Stale,
    /// The catalog is being rebuilt after a start, so names may be missing that exist. Queries for missing names wait.
    Incomplete,
    /// Queries are forwarded to a server. The catalog of this agent is used only if none responds.
    Forwarded,
}

/// The published [`CatalogState`]. Reading it is cheap.
#[derive(Debug, Default)]
pub struct Freshness {
    state: AtomicU8,
    changed: Notify,
}

impl Freshness {
    pub fn new(state: CatalogState) -> Freshness {
        Freshness { state: AtomicU8::new(state as u8), changed: Notify::new() }
    }

    pub fn get(&self) -> CatalogState {
        let states = [CatalogState::Current, CatalogState::Stale, CatalogState::Incomplete];
        states
            .get(usize::from(self.state.load(Ordering::Acquire)))
            .copied()
            .unwrap_or(CatalogState::Forwarded)
    }

    pub fn set(&self, state: CatalogState) {
        self.state.store(state as u8, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Waits until the catalog is no longer incomplete.
    pub async fn complete(&self) {
        loop {
            let changed = self.changed.notified();
            if self.get() != CatalogState::Incomplete {
                return;
            }
            changed.await;
        }
    }
}
