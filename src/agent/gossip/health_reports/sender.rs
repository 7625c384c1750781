//! Decides when this agent reports the health of its instances by gossip, and which ones it lists.
//!
//! ```text
//! silent ─ cut off for OUTAGE_MIN, and an instance may differ ─> reporting
//!   ^                                                                │
//!   └── not cut off, and the catalog agrees or WRITE_WAIT is over ───┘
//! ```

use std::{collections::BTreeMap, time::Instant};

use uuid::Uuid;

use super::change::{Change, InstanceFacts, classify};
use lictor_catalog::{Health, HealthReport, Key, NodeEntry, ReportedCause, fold_key};
use lictor_io::health_timers::{OUTAGE_MIN, RECENT, WRITE_WAIT};

pub const TAG: &str = HealthReport::TAG;
/// Maximum number of instances that an agent lists in gossip. Beyond it, failures come before recoveries.
pub const LISTED_MAX: usize = 64;

pub struct Sender {
    node_id: Uuid,
    /// The instances of this agent, and those that it has removed recently, by their IDs in lower case.
    instances: BTreeMap<Key, Tracked>,
    /// The report from before a restart. Other agents still apply it, so it must be continued or corrected.
    saved: Option<HealthReport>,
    /// When this agent noticed the outage. `None` after the outage and its report have ended.
    outage_start: Option<Instant>,
    /// The end of the outage, while the report waits for the catalog.
    outage_end: Option<Instant>,
    is_reporting: bool,
    /// Whether other agents may have any of its instances as down, because the host has been away and has had no leader since.
    pub may_count_as_down: bool,
    /// Why instances would be critical, for those whose service lets DNS return failing ones.
    pub causes: BTreeMap<Key, ReportedCause>,
}

#[derive(Clone, Copy)]
struct Tracked {
    /// The last health that checks have found. A removed instance is critical.
    health: Health,
    /// When this health replaced another one that the catalog may have.
    changed: Option<Instant>,
    is_removed: bool,
    /// Whether it was registered during this outage, so that no catalog has it.
    is_new: bool,
}

/// The instances from which a report is made.
pub struct Draft {
    node_id: Uuid,
    /// The instances that are worth listing, the most important ones first.
    ranked: Vec<(Key, Health)>,
    /// Number of instances at the start of `ranked` that may differ from the catalog.
    differing: usize,
    /// All instances that are not critical.
    not_critical: Vec<(Key, Health)>,
    /// The known causes of critical instances.
    causes: Vec<(Key, ReportedCause)>,
}

impl Sender {
    pub fn new(node_id: Uuid, saved: Option<HealthReport>) -> Sender {
        let (instances, causes) = (BTreeMap::new(), BTreeMap::new());
        Sender {
            node_id,
            instances,
            saved,
            outage_start: None,
            outage_end: None,
            is_reporting: false,
            may_count_as_down: false,
            causes,
        }
    }

    /// Returns whether [`Sender::update`] is only needed after a change of an instance, or when this agent is cut off.
    pub fn is_idle(&self) -> bool {
        self.outage_start.is_none()
    }

    /// Returns what to report now. `own` is the health of the registered instances, `stored` this node in the last known
    /// catalog, and `is_cut_off` says whether this agent reaches no leader.
    pub fn update(
        &mut self,
        own: &BTreeMap<Key, Health>,
        stored: Option<&NodeEntry>,
        is_cut_off: bool,
        now: Instant,
    ) -> Option<Draft> {
        let stored = stored_health(stored);
        if is_cut_off {
            self.outage_start.get_or_insert(now);
            self.outage_end = None;
        }
        self.track(own, &stored, now);
        let Some(start) = self.outage_start else {
            self.end_outage(own);
            return None;
        };
        let draft = self.draft(&stored, start);
        if is_cut_off {
            // A saved report shows that the outage began before the start of this agent.
            self.is_reporting = draft.differing > 0 && (self.saved.is_some() || now >= start + OUTAGE_MIN);
        } else {
            // A replica that lacks an instance cannot confirm its health, because its token may not read it.
            let is_written = |(id, health): &(Key, Health)| {
                stored.get(id).map_or(!own.contains_key(id), |stored| stored == health)
            };
            let is_late = now >= *self.outage_end.get_or_insert(now) + WRITE_WAIT;
            self.is_reporting &= !is_late && !draft.ranked[..draft.differing].iter().all(is_written);
            if !self.is_reporting {
                self.end_outage(own);
            }
        }
        self.is_reporting.then_some(draft)
    }

    /// Forgets what only counts without a leader. With one, the catalog decides about instances without a result.
    fn end_outage(&mut self, own: &BTreeMap<Key, Health>) {
        (self.outage_start, self.outage_end, self.saved) = (None, None, None);
        self.may_count_as_down = false;
        for (id, tracked) in &mut self.instances {
            tracked.is_new = false;
            if own.get(id) == Some(&Health::Unknown) {
                (tracked.health, tracked.changed) = (Health::Unknown, None);
            }
        }
    }

    /// Records the changes of health since the last call.
    fn track(&mut self, own: &BTreeMap<Key, Health>, stored: &BTreeMap<Key, Health>, now: Instant) {
        let in_outage = self.outage_start.is_some();
        // Instances that only the catalog has were removed, perhaps before a restart.
        for id in own.keys().chain(stored.keys().filter(|_| in_outage)) {
            if !self.instances.contains_key(id) {
                let saved = self.saved.as_ref().and_then(|report| report.health(id));
                let is_new = in_outage && saved.is_none() && !stored.contains_key(id);
                let (health, changed) = (saved.unwrap_or(Health::Unknown), saved.map(|_| now));
                self.instances.insert(id.clone(), Tracked { health, changed, is_removed: false, is_new });
            }
        }

        for (id, tracked) in &mut self.instances {
            let current = own.get(id).copied();
            tracked.is_removed = current.is_none();
            let is_stored = stored.contains_key(id);
            let facts =
                InstanceFacts { current, last: tracked.health, in_outage, is_new: tracked.is_new, is_stored };
            tracked.changed = match classify(&facts) {
                Change::None => continue,
                Change::FirstResult => None,
                Change::Hidden | Change::Health | Change::Removal => Some(now),
            };
            tracked.health = current.unwrap_or(Health::Critical);
        }

        // A removed instance is kept while another agent may still return it.
        let start = self.outage_start.unwrap_or(now);
        self.instances.retain(|id, tracked| {
            let is_in_catalog = in_outage && stored.contains_key(id);
            let may_be_in_replicas = !tracked.is_new && tracked.has_changed(start);
            !tracked.is_removed || is_in_catalog || may_be_in_replicas
        });
    }

    fn draft(&self, stored: &BTreeMap<Key, Health>, outage_start: Instant) -> Draft {
        let known = self.instances.iter().filter(|(_, it)| it.health != Health::Unknown);
        let ranked = known.filter_map(|(id, it)| {
            let (is_stored, is_failing) = (stored.contains_key(id), it.health != Health::Passing);
            let differs = stored.get(id).is_some_and(|stored| *stored != it.health)
                || self.causes.get(id) == Some(&ReportedCause::Withdrawal);
            let may_differ =
                differs || self.may_count_as_down || it.has_changed(outage_start) || is_failing && !is_stored;
            // Known failures fill the remaining space, for agents whose replica is older than this one.
            let rank = (!may_differ, it.health != Health::Critical, !differs);
            (may_differ || is_failing).then(|| (rank, id.clone(), it.health))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort();
        let not_critical = self.instances.iter().filter(|(_, it)| it.health != Health::Critical);
        let is_critical = |id: &Key| self.instances.get(id).is_some_and(|it| it.health == Health::Critical);
        let causes = self.causes.iter().filter(|(id, _)| is_critical(id));
        Draft {
            node_id: self.node_id,
            causes: causes.map(|(id, cause)| (id.clone(), *cause)).collect(),
            differing: ranked.partition_point(|((is_known, ..), ..)| !is_known),
            ranked: ranked.into_iter().map(|(_, id, health)| (id, health)).collect(),
            not_critical: not_critical.map(|(id, it)| (id.clone(), it.health)).collect(),
        }
    }
}

impl Tracked {
    /// Returns whether replicas may have another health, because it has changed during an outage or shortly before.
    fn has_changed(&self, outage_start: Instant) -> bool {
        self.changed.is_some_and(|changed| changed + RECENT >= outage_start)
    }
}

impl Draft {
    /// Returns a report that lists at most this many instances, and the number of differing ones that it lacks. If many
    /// have failed, it lists the others instead.
    pub fn report(&self, listed_max: usize) -> (HealthReport, usize) {
        let is_inverted = self.differing > listed_max && self.not_critical.len() <= listed_max;
        let listed = if is_inverted { &self.not_critical } else { &self.ranked };
        let listed = listed.iter().take(listed_max).map(|(id, health)| (&**id, *health));
        let missing = if is_inverted { 0 } else { self.differing.saturating_sub(listed_max) };
        // Causes use only the remaining space. An instance without one is not returned.
        let space = listed_max - listed.len();
        let mut report = HealthReport::new(self.node_id, listed, is_inverted);
        self.causes.iter().take(space).for_each(|(id, cause)| report.add_cause(id, *cause));
        (report, missing)
    }
}

/// Returns the health of a node's instances in the catalog, without the checks that the leader writes.
fn stored_health(node: Option<&NodeEntry>) -> BTreeMap<Key, Health> {
    let instances = node.into_iter().flat_map(NodeEntry::instances);
    instances.map(|instance| (fold_key(&instance.service.id), instance.health_by_agent())).collect()
}
