//! Knows which checks fail or flap, and limits the lines that each check adds to the history. It does no I/O.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use imbl::OrdMap;

use lictor_catalog::{ChangeCause, HealthChange, Level, MergedChanges, Text};
use lictor_client::routes::Time;

/// The checks that fail, or have changed recently. Cloning is cheap.
#[derive(Clone, Default)]
pub struct Checks {
    all: OrdMap<CheckKey, Tracked>,
    /// Changes that exceed the rate of their check, merged into one for each check.
    held: OrdMap<CheckKey, HealthChange>,
}

/// Node, ID of the instance, service, and ID of the check.
pub type CheckKey = [Text; 4];

#[derive(Clone, Default)]
pub struct Tracked {
    pub last: HealthChange,
    /// The numbers of recent changes, each with the start of its [`SLOT`].
    recent: Vec<(i64, u32)>,
    /// Each line moves this time by [`LINE_INTERVAL`] into the future.
    paid_until: Option<Instant>,
}

/// Number of changes of one check that get a line each, however fast they follow each other.
const LINES_AT_ONCE: u32 = 100;
/// A check that has used up its lines gets one in this time, which counts its changes.
pub const LINE_INTERVAL: Duration = Duration::from_secs(300);
/// A check flaps if it has changed this many times in 10 minutes.
const FLAPS_MIN: u32 = 6;
const FLAP_TIME: i64 = 10 * Time::MINUTE;
/// Recent changes are counted in slots of this many milliseconds.
const SLOT: i64 = 10 * Time::SECOND;

impl Checks {
    /// Records a change, and adds those to `written` that must be written now.
    pub fn add(&mut self, change: HealthChange, now: Instant, written: &mut Vec<HealthChange>) {
        let key = key_of(&change);
        if !change.check.is_empty() {
            self.remember(&change);
            if self.held.contains_key(&key) || !self.pay(&key, now) {
                let merged = match self.held.remove(&key) {
                    Some(earlier) => merge(&earlier, change),
                    None => change,
                };
                self.held.insert(key, merged);
                return;
            }
        }
        // The lines of one instance or node must stay in their order.
        let first = [key[0].clone(), key[1].clone(), Text::default(), Text::default()];
        let keys = self.held.range(first..).map(|(other, _)| other);
        let of_owner = Vec::from_iter(keys.take_while(|other| other[..2] == key[..2]).cloned());
        written.extend(of_owner.iter().filter_map(|other| self.held.remove(other)));
        written.push(change);
    }

    /// Records a change of a check that needs no line, because a file has it.
    pub fn remember(&mut self, change: &HealthChange) {
        let tracked = self.all.entry(key_of(change)).or_default();
        tracked.last = HealthChange { merged: None, ..change.clone() };
        if change.is_approximate || matches!(change.cause, ChangeCause::Registration | ChangeCause::Removal) {
            return;
        }
        let slot = change.time - change.time % SLOT;
        let count = change.merged.map_or(1, |merged| merged.count);
        tracked.recent.retain(|(start, _)| is_recent(*start, change.time));
        match tracked.recent.iter_mut().find(|(start, _)| *start == slot) {
            Some((_, sum)) => *sum = sum.saturating_add(count),
            None => tracked.recent.push((slot, count)),
        }
    }

    /// Returns the held changes whose checks may have a line again, and forgets the checks that have been calm.
    pub fn release_due(&mut self, time: i64, now: Instant) -> Vec<HealthChange> {
        let mut due = Vec::from_iter(self.held.keys().cloned());
        due.retain(|key| self.pay(key, now));
        let is_calm = |tracked: &Tracked| {
            !tracked.last.is_failure() && tracked.changes(time) == 0 && tracked.paid_until <= Some(now)
        };
        let calm = self.all.iter().filter(|(_, tracked)| is_calm(tracked)).map(|(key, _)| key.clone());
        for key in Vec::from_iter(calm) {
            self.all.remove(&key);
        }
        due.iter().filter_map(|key| self.held.remove(key)).collect()
    }

    pub fn release_all(&mut self) -> Vec<HealthChange> {
        std::mem::take(&mut self.held).into_iter().map(|(_, change)| change).collect()
    }

    /// Returns the changes that have no line yet.
    pub fn held(&self) -> impl Iterator<Item = &HealthChange> {
        self.held.values()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Tracked> {
        self.all.values()
    }

    /// Returns the last change of each check that fails.
    pub fn failures(&self) -> impl Iterator<Item = &HealthChange> {
        self.iter().map(|tracked| &tracked.last).filter(|last| last.is_failure())
    }

    /// Returns the changes after which exactly the checks in `actual` fail. `end_of` returns the end of a failure.
    pub fn differences(
        &self,
        actual: impl Iterator<Item = HealthChange>,
        end_of: impl Fn(&HealthChange) -> HealthChange,
    ) -> Vec<HealthChange> {
        let (mut changes, mut failing) = (Vec::new(), BTreeSet::new());
        for mut change in actual {
            let key = key_of(&change);
            if let Some(Tracked { last, .. }) = self.all.get(&key).filter(|known| known.last.is_failure()) {
                (change.status[0], change.health[0]) = (last.status[1], last.health[1]);
            }
            failing.insert(key);
            changes.extend((change.status[0] != change.status[1]).then_some(change));
        }
        changes.extend(self.failures().filter(|last| !failing.contains(&key_of(last))).map(end_of));
        changes.sort_by_cached_key(key_of);
        changes
    }

    /// Takes one line from the allowance of a check. Returns whether it had one.
    fn pay(&mut self, key: &CheckKey, now: Instant) -> bool {
        let Some(tracked) = self.all.get_mut(key) else { return true };
        let paid_until = tracked.paid_until.map_or(now, |until| until.max(now)) + LINE_INTERVAL;
        let is_allowed = paid_until <= now + LINE_INTERVAL * LINES_AT_ONCE;
        if is_allowed {
            tracked.paid_until = Some(paid_until);
        }
        is_allowed
    }
}

impl Tracked {
    /// Returns the number of changes in the last 10 minutes if the check flaps, and otherwise 0.
    pub fn flaps(&self, time: i64) -> u32 {
        Some(self.changes(time)).filter(|changes| *changes >= FLAPS_MIN).unwrap_or(0)
    }

    fn changes(&self, time: i64) -> u32 {
        let recent = self.recent.iter().filter(|(start, _)| is_recent(*start, time));
        recent.fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }
}

pub fn key_of(change: &HealthChange) -> CheckKey {
    [&change.node, &change.instance, &change.service, &change.check].map(Text::clone)
}

/// Returns the time of a change, or of the first one that it replaces.
pub fn first_time(change: &HealthChange) -> i64 {
    change.merged.map_or(change.time, |merged| merged.from)
}

fn is_recent(slot: i64, time: i64) -> bool {
    (-SLOT..FLAP_TIME).contains(&(time - slot))
}

/// Returns one change for two that follow each other. It has the output of the last failure.
fn merge(earlier: &HealthChange, later: HealthChange) -> HealthChange {
    let single = MergedChanges { count: 1, from: earlier.time, worst: earlier.status[1].unwrap_or_default() };
    let MergedChanges { count, from, worst } = earlier.merged.unwrap_or(single);
    let worst = worst.max(later.status[1].unwrap_or(Level::Passing));
    HealthChange {
        status: [earlier.status[0], later.status[1]],
        health: [earlier.health[0], later.health[1]],
        output: if later.is_failure() { &later.output } else { &earlier.output }.clone(),
        is_approximate: earlier.is_approximate || later.is_approximate,
        merged: Some(MergedChanges { count: count.saturating_add(1), from, worst }),
        ..later
    }
}
