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
    /// The catalog contains all confirmed writes, but the leader holds back failures of hosts. Responses treat it as
    /// [`CatalogState::Stale`].
    LacksFailures,
}

/// The published [`CatalogState`]. Reading it is cheap.
#[derive(Debug, Default)]
pub struct Freshness {
    state: AtomicU8,
    changed: Notify,
}

/// The bits of [`Freshness::state`] that have the [`CatalogState`].
const STATE_BITS: u8 = 7;
/// Bit that [`Freshness::set_lacks_reports`] sets.
const LACKS_REPORTS: u8 = 8;
/// Bit that [`Freshness::set_has_corrections`] sets.
const HAS_CORRECTIONS: u8 = 16;

impl Freshness {
    pub fn new(state: CatalogState) -> Freshness {
        Freshness { state: AtomicU8::new(state as u8), changed: Notify::new() }
    }

    /// Returns the state that responses use. A complete catalog counts as stale while it lacks failures or
    /// reported changes.
    pub fn get(&self) -> CatalogState {
        self.load().0
    }

    /// Returns the result of [`Freshness::get`], and whether responses may depend on gossip.
    #[inline]
    pub(crate) fn load(&self) -> (CatalogState, bool) {
        let bits = self.state.load(Ordering::Acquire);
        let state = match state_in(bits) {
            CatalogState::Incomplete => CatalogState::Incomplete,
            state if state == CatalogState::LacksFailures || bits & LACKS_REPORTS != 0 => CatalogState::Stale,
            state => state,
        };
        (state, bits != CatalogState::Current as u8)
    }

    /// Returns the state that was last set, even if the catalog lacks reported changes.
    pub fn of_catalog(&self) -> CatalogState {
        state_in(self.state.load(Ordering::Acquire))
    }

    /// Returns whether the catalog has all confirmed writes, even if responses are stale.
    pub fn has_all_writes(&self) -> bool {
        matches!(self.of_catalog(), CatalogState::Current | CatalogState::LacksFailures)
    }

    pub fn set(&self, state: CatalogState) {
        let with_state = |bits: u8| Some(bits & !STATE_BITS | state as u8);
        let _never_fails = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, with_state);
        self.changed.notify_waiters();
    }

    /// Sets whether the catalog may lack changes that agents have reported by gossip. After an outage, a catalog is current
    /// before those agents have written to it, and their failed instances must not return in that moment.
    pub fn set_lacks_reports(&self, lacks_reports: bool) {
        self.set_bit(LACKS_REPORTS, lacks_reports);
        self.changed.notify_waiters();
    }

    /// Sets whether the published failed hosts have corrections or silent hosts. Without any, responses from a current catalog do not
    /// read them.
    pub fn set_has_corrections(&self, has_corrections: bool) {
        self.set_bit(HAS_CORRECTIONS, has_corrections);
    }

    fn set_bit(&self, bit: u8, is_set: bool) {
        match is_set {
            true => self.state.fetch_or(bit, Ordering::AcqRel),
            false => self.state.fetch_and(!bit, Ordering::AcqRel),
        };
    }

    /// Waits until the catalog is no longer incomplete.
    pub async fn complete(&self) {
        self.wait_until(|| self.get() != CatalogState::Incomplete).await;
    }

    /// Waits until the catalog is stale.
    pub async fn stale(&self) {
        self.wait_until(|| self.of_catalog() == CatalogState::Stale).await;
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }
}

fn state_in(bits: u8) -> CatalogState {
    use CatalogState::{Current, Forwarded, Incomplete, LacksFailures, Stale};
    [Current, Stale, Incomplete, Forwarded, LacksFailures][usize::from(bits & STATE_BITS)]
}
