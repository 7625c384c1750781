//! Records whether the published catalog is fresh: whether it contains all writes that were confirmed before this
//! server found its leader.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::Leadership;
use lictor_io::{health_timers::LEADER_TRIAL_WAIT, mutex::lock};

/// Records whether the catalog is fresh. Clones share their state.
#[derive(Clone, Default)]
pub struct Freshness {
    is_fresh: Arc<AtomicBool>,
    /// Whether the catalog has been fresh since the start. From then on, only recent changes can be missing.
    is_complete: Arc<AtomicBool>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// The next log index that this server must have applied, and when the leader reported it in a heartbeat.
    target: Option<(u64, Instant)>,
    /// The catalog contains all writes that were confirmed before this time.
    confirmed_at: Option<Instant>,
    /// Since when this server knows that the leader cannot commit.
    stuck_since: Option<Instant>,
}

/// The catalog is not fresh any more if this server lacks entries for this time, for example because its disk is full.
const LAG_MAX: Duration = Duration::from_secs(5);

impl Freshness {
    /// Returns a flag that is set while the catalog is fresh.
    pub fn flag(&self) -> &Arc<AtomicBool> {
        &self.is_fresh
    }

    pub fn leadership_changed(&self, former: Leadership, leadership: Leadership) {
        match (former, leadership) {
            (_, Leadership::Leads { .. }) => self.set_fresh(),
            // A leader whose process was frozen lacks the writes of the next leader.
            (Leadership::Leads { .. }, _) | (_, Leadership::None) => {
                lock(&self.progress).target = None;
                self.is_fresh.store(false, Ordering::Release);
            }
            (_, Leadership::Follows { .. }) => {}
        }
    }

    /// Compares the log index that the leader had applied at a heartbeat with that of this server.
    pub fn heartbeat(&self, leader_applied: u64, own_applied: u64, now: Instant) {
        let mut progress = lock(&self.progress);
        let (target, reported_at) = *progress.target.get_or_insert((leader_applied, now));
        if own_applied < target {
            if now - reported_at > LAG_MAX {
                self.is_fresh.store(false, Ordering::Release);
            }
            return;
        }
        let is_current = own_applied >= leader_applied;
        progress.confirmed_at = Some(if is_current { now } else { reported_at });
        progress.target = (!is_current).then_some((leader_applied, now));
        self.set_fresh();
    }

    /// Returns the time before which all confirmed writes are in the catalog.
    pub fn confirmed_at(&self) -> Option<Instant> {
        lock(&self.progress).confirmed_at
    }

    /// Records whether the leader has been unable to commit for [`LEADER_TRIAL_WAIT`].
    pub fn set_stuck(&self, is_stuck: bool, now: Instant) {
        let since = &mut lock(&self.progress).stuck_since;
        *since = is_stuck.then(|| since.unwrap_or(now));
    }

    pub fn stuck_for(&self) -> Option<Duration> {
        lock(&self.progress).stuck_since.map(|since| since.elapsed() + LEADER_TRIAL_WAIT)
    }

    fn set_fresh(&self) {
        self.is_complete.store(true, Ordering::Release);
        self.is_fresh.store(true, Ordering::Release);
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_leader_is_fresh_after_it_has_caught_up() {
        let follows =
            Leadership::Follows { term: 2, node_id: Default::default(), address: ([10, 0, 0, 2], 1).into() };
        let freshness = Freshness::default();
        let is_fresh = || freshness.flag().load(Ordering::Acquire);
        freshness.leadership_changed(Leadership::None, Leadership::Leads { term: 1 });
        assert!(is_fresh());
        freshness.leadership_changed(Leadership::Leads { term: 1 }, follows);
        let first = Instant::now();
        let at = |secs| first + Duration::from_secs(secs);
        freshness.heartbeat(20, 10, first);
        assert!(!is_fresh() && freshness.is_complete());
        assert_eq!(freshness.confirmed_at(), None);
        freshness.heartbeat(25, 20, at(1));
        assert!(is_fresh());
        assert_eq!(freshness.confirmed_at(), Some(first), "it lacks the writes since the first heartbeat");
        freshness.heartbeat(30, 24, at(2));
        assert_eq!(freshness.confirmed_at(), Some(first));
        freshness.heartbeat(30, 30, at(3));
        assert_eq!(freshness.confirmed_at(), Some(at(3)));
        freshness.heartbeat(40, 30, at(4));
        freshness.heartbeat(50, 30, at(8));
        assert!(is_fresh());
        freshness.heartbeat(60, 30, at(10));
        assert!(!is_fresh(), "it lacks entries for six seconds");
    }
}
