//! Decides when this agent lists the failures that it has already written to the catalog. Only a member that is cut off
//! from the servers needs that list, because its replica lacks them. This file does no I/O.
//!
//! The list has a tag of its own, which no other agent applies. So it can be late without harm to them, and that limits its
//! rate: every member verifies and forwards each change of a tag.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use uuid::Uuid;

use lictor_catalog::{Health, HealthReport, Key};

pub const TAG: &str = "lictor_failed";

pub struct WrittenFailures {
    node_id: Uuid,
    /// The instances of this agent and the removed ones, each with the time of its failure or removal.
    instances: BTreeMap<Key, Tracked>,
    /// When this agent has started. It does not know the removals before that. `None` once no member can have missed them.
    started_at: Option<Instant>,
    /// The list that the tag has.
    sent: Option<HealthReport>,
    sent_at: Option<Instant>,
    /// Since when the tag should have another list.
    differs_since: Option<Instant>,
    /// The part of each delay that this agent waits, between 0 and 1. It keeps the hosts from sending at once.
    turn: f64,
}

#[derive(Default)]
struct Tracked {
    failed_at: Option<Instant>,
    is_removed: bool,
}

/// Maximum number of listed instances, so that other tags have space. Beyond it, the latest failures come first.
pub const LISTED_MAX: usize = 24;
/// Longest delay of a new failure or a recovery, for each member.
const URGENT_DELAY_PER_MEMBER: Duration = Duration::from_millis(10);
/// Longest delay of any other change, and shortest time before a list without a recovery, for each member.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(60);
/// Time for which a failure counts as new, and a removal is remembered. Even among 5,000 members, an agent that has missed it
/// announces its fault sooner.
const NEW_FOR: Duration = Duration::from_secs(300);

impl WrittenFailures {
    pub fn new(node_id: Uuid, turn: f64, now: Instant) -> WrittenFailures {
        WrittenFailures {
            node_id,
            instances: BTreeMap::new(),
            started_at: Some(now),
            sent: None,
            sent_at: None,
            differs_since: None,
            turn,
        }
    }

    /// Records the health of the registered instances.
    pub fn track(&mut self, own: &BTreeMap<Key, Health>, now: Instant) {
        for id in own.keys() {
            self.instances.entry(id.clone()).or_default();
        }
        for (id, tracked) in &mut self.instances {
            tracked.is_removed = !own.contains_key(id);
            match own.get(id) {
                None | Some(Health::Critical) => tracked.failed_at = tracked.failed_at.or(Some(now)),
                Some(Health::Passing | Health::Warning) => tracked.failed_at = None,
                // A check without a result leaves the last health in place.
                Some(Health::Unknown) => {}
            }
        }

        // No more removals are kept than a list can have, and one that shows that they are too many.
        let removed = self.failed().into_iter().filter(|(id, _)| !own.contains_key(*id));
        let forgotten = Vec::from_iter(removed.skip(LISTED_MAX + 1).map(|(id, _)| id.clone()));
        for id in forgotten {
            self.instances.remove(&id);
        }
    }

    /// Returns whether there is nothing to list and nothing to withdraw.
    pub fn is_idle(&self) -> bool {
        self.sent.is_none()
            && self.started_at.is_none()
            && self.instances.values().all(|tracked| tracked.failed_at.is_none())
    }

    /// Returns whether the tag must be set to [`WrittenFailures::sent`] now. `is_wanted` says whether a member is cut off.
    pub fn update(&mut self, is_wanted: bool, members: usize, now: Instant) -> bool {
        if !is_wanted {
            let is_new = |at: Instant| now < at + NEW_FOR;
            self.instances.retain(|_, tracked| !tracked.is_removed || tracked.failed_at.is_some_and(is_new));
            self.started_at = self.started_at.filter(|at| is_new(*at));
        }
        let wanted = if is_wanted { self.list() } else { None };
        if wanted == self.sent {
            self.differs_since = None;
            return false;
        }
        let since = *self.differs_since.get_or_insert(now);
        let [urgent_delay, delay] =
            [URGENT_DELAY_PER_MEMBER, DELAY_PER_MEMBER].map(|each| each * members as u32);
        let has_waited = |since: Instant, longest: Duration| now >= since + longest.mul_f64(self.turn);
        let has_paused = |pause: Duration| self.sent_at.is_none_or(|at| now >= at + pause);
        let is_due = if is_wanted && self.lists_healthy_instance() {
            has_paused(urgent_delay) && has_waited(since, urgent_delay)
        } else {
            let urgent_since = if is_wanted { self.first_unlisted_failure(now) } else { None };
            let is_urgent = urgent_since.is_some_and(|at| has_waited(at.max(since), urgent_delay));
            has_paused(delay) && (is_urgent || has_waited(since, delay))
        };
        if !is_due {
            return false;
        }
        self.sent = wanted;
        self.sent_at = Some(now);
        self.differs_since = None;
        true
    }

    pub fn sent(&self) -> Option<&HealthReport> {
        self.sent.as_ref()
    }

    /// Forgets the list, because a report replaces it. Returns whether the tag must be removed.
    pub fn withdraw(&mut self) -> bool {
        self.sent.take().is_some()
    }

    fn is_listed(&self, id: &Key) -> bool {
        self.sent.as_ref().is_some_and(|sent| sent.health(id).is_some())
    }

    fn lists_healthy_instance(&self) -> bool {
        self.instances.iter().any(|(id, tracked)| tracked.failed_at.is_none() && self.is_listed(id))
    }

    /// Returns the time of the earliest new failure that the tag lacks. A start counts as one.
    fn first_unlisted_failure(&self, now: Instant) -> Option<Instant> {
        let unlisted = self.instances.iter().filter(|(id, _)| !self.is_listed(id));
        let start = if self.sent.is_none() { self.started_at } else { None };
        unlisted
            .filter_map(|(_, tracked)| tracked.failed_at)
            .chain(start)
            .filter(|at| now < *at + NEW_FOR)
            .min()
    }

    /// Returns the failed and removed instances, the latest first.
    fn failed(&self) -> Vec<(&Key, Instant)> {
        let failed = self.instances.iter().filter_map(|(id, tracked)| Some((id, tracked.failed_at?)));
        let mut failed = Vec::from_iter(failed);
        failed.sort_by_key(|(_, at)| Reverse(*at));
        failed
    }

    /// Returns the list of the failed instances. If they are too many, or some may be unknown, it lists the others instead.
    fn list(&self) -> Option<HealthReport> {
        let failed = self.failed();
        let needs_others = failed.len() > LISTED_MAX || self.started_at.is_some();
        if needs_others && self.instances.len() - failed.len() <= LISTED_MAX {
            let others = self.instances.iter().filter(|(_, tracked)| tracked.failed_at.is_none());
            return Some(HealthReport::new(
                self.node_id,
                others.map(|(id, _)| (&**id, Health::Unknown)),
                true,
            ));
        }
        let latest = failed.iter().take(LISTED_MAX).map(|(id, _)| (&***id, Health::Critical));
        (!failed.is_empty()).then(|| HealthReport::new(self.node_id, latest, false))
    }
}
