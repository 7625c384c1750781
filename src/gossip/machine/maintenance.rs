//! Periodic tasks: contacting failed members, and removing expired members.

use std::time::{Duration, Instant};

use foca::Timer;
use rand::{RngExt, seq::IteratorRandom};

use super::{Machine, PoolEvent, TimerEvent, join_leave::Stage, stream_requests::Purpose};
use crate::{
    identity::Id,
    member_table::{Entry, StoredRecord},
    presence::Presence,
    settings::JournalEntry,
    wire::{
        item::RETENTION_TAG,
        stream::{Row, State},
    },
};
use lictor_catalog::syntax::parse_duration;

/// How long a `force-leave` for a live member is remembered. Serf uses the same time.
const LEAVE_INTENT_MILLIS: i64 = 300_000;
const REMOVAL_INTERVAL_MILLIS: i64 = 15_000;
pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Information about a departed member is ignored if it expires this soon.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

impl Machine {
    /// Occasionally contacts a failed member to see whether it is back. The more members have failed, the
    /// more often this happens.
    pub(super) fn reconnect(&mut self, now: Instant) {
        self.timers.schedule(now + self.settings.timing.reconnect_interval, TimerEvent::Reconnect);
        let (failed, present) = (self.table.failed(), self.table.present().max(1));
        if failed == 0 || self.local.stage != Stage::Running {
            return;
        }
        if self.random.random_range(0.0..1.0) < failed as f64 / present as f64 {
            let any = self.table.entries().filter(|it| it.state == State::Failed).choose(&mut self.random);
            if let Some(address) = any.map(Entry::address) {
                self.request_sync(address, Purpose::Sync, now);
            }
        }
    }

    /// Runs the tasks that are due every second.
    pub(super) fn run_maintenance(&mut self, now: Instant) {
        self.timers.schedule(now + MAINTENANCE_INTERVAL, TimerEvent::Maintenance);
        self.expire_requests(now);
        self.request_remaining_rows(now);
        self.verify_members(now);
        self.check_own_id(now);
        self.maintain_proofs(now);
        self.sweep(now);
        self.ping_neighbour(now);
        self.remove_expired(now);
        let at = self.age(now);
        self.local.leave_intents.retain(|_, it| at - it.at < LEAVE_INTENT_MILLIS);
        let longest = self.settings.timing.suspicion_min(self.table.size())
            * (self.settings.timing.suspicion_max_mult + 1);
        let suspicions = &self.suspicions;
        self.votes
            .retain(|key, it| suspicions.contains_key(key) || now.saturating_duration_since(it.at) < longest);
    }

    fn remove_expired(&mut self, now: Instant) {
        let at = self.age(now);
        if at < self.local.next_removal {
            return;
        }
        self.local.next_removal = at + REMOVAL_INTERVAL_MILLIS;
        let old = |entry: &&Entry| {
            !entry.state.is_present() && at - entry.since >= self.retention_millis(entry.state, entry)
        };
        let old: Vec<Entry> = self.table.entries().filter(old).cloned().collect();
        for entry in old {
            let id = entry.id;
            if entry.state == State::Left && at - entry.since < self.retention_millis(State::Pruned, &entry) {
                // The member is hidden but not removed yet, because a member that was cut off may still
                // report it as failed.
                self.update_member(Entry { state: State::Pruned, ..entry }, now);
                continue;
            }
            if let Some(record) = entry.record.filter(|_| entry.state == State::Failed) {
                self.emit(PoolEvent::Save(JournalEntry::Gone { name: record.name.clone() }));
            }
            self.forget_member(id, now);
        }
        self.shrink_table(now);
    }

    pub(super) fn forget_member(&mut self, id: Id, now: Instant) {
        self.table.remove(id.key);
        self.coordinates.forget(id.key);
        self.other_coordinates.remove(&id.key);
        self.run_foca(now, |foca, out| foca.handle_timer(Timer::RemoveDown(id), out));
    }

    /// Returns how long a departed member is remembered, in milliseconds.
    fn retention_millis(&self, state: State, entry: &Entry) -> i64 {
        let own = entry
            .record
            .as_ref()
            .and_then(|record| record.tags.get(RETENTION_TAG))
            .and_then(|text| parse_duration(text).ok());
        let timing = &self.settings.timing;
        let is_permanent = entry.record.as_ref().is_some_and(|record| Presence::of(&record.tags).is_some());
        let usual = match state {
            State::Left => timing.tombstone_timeout,
            State::Failed if is_permanent => Duration::MAX,
            _ => timing.reconnect_timeout,
        };
        own.map(|own| own.nanos / 1_000_000).filter(|millis| *millis > 0).unwrap_or(millis(usual))
    }

    /// Returns whether a row about a departed member is about to expire.
    pub(super) fn is_nearly_expired(&self, row: &Row) -> bool {
        let record = row.record.clone().map(StoredRecord::new);
        let entry = Entry { id: row.id, state: row.state, since: 0, record };
        i64::from(row.age_secs) * 1000 + millis(EXPIRY_MARGIN) >= self.retention_millis(row.state, &entry)
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
