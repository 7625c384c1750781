//! Limits the cost of removed members. They are remembered for days, because a member that was cut off would bring them back.
//!
//! A tombstone is the record of such a member without its tags and its proof. It keeps the version, so that the digest of the
//! table is the same as on agents that still have the whole record.

use std::{cmp::Reverse, time::Instant};

use super::Machine;
use crate::{
    member_table::{Entry, StoredRecord},
    wire::stream::{Row, State},
};

/// Time for which a removed member keeps its whole record.
const WHOLE_RECORD_SECS: u32 = 600;

impl Machine {
    /// Replaces the records of members that were removed long ago, so that they need no verification.
    pub(super) fn shrink_rows(&self, rows: &mut [Row]) {
        for row in rows.iter_mut().filter(|row| self.becomes_tombstone(row.state, row.age_secs)) {
            row.record = row.record.take().map(|record| record.into_tombstone());
        }
    }

    /// Turns records into tombstones, and forgets the oldest removed members beyond the limit of members.
    pub(super) fn shrink_table(&mut self, now: Instant) {
        let at = self.age(now);
        let is_due = |entry: &&Entry| {
            self.becomes_tombstone(entry.state, entry.age_secs(at)) && entry.whole_record().is_some()
        };
        for entry in Vec::from_iter(self.table.entries().filter(is_due).cloned()) {
            let record =
                entry.record.as_ref().map(|stored| StoredRecord::new(stored.record().into_tombstone()));
            self.coordinates.forget(entry.id.key);
            self.table.insert(Entry { record, ..entry });
        }

        if self.table.pruned() > self.settings.members_max {
            let pruned = self.table.entries().filter(|entry| entry.state == State::Pruned);
            let mut pruned = Vec::from_iter(pruned.map(|entry| (entry.since, entry.id)));
            pruned.sort_by_key(|(since, _)| Reverse(*since));
            for (_, id) in pruned.into_iter().skip(self.settings.members_max) {
                self.forget_member(id, now);
            }
        }
    }

    /// Returns whether the table can take the row of an unknown member. Removed members have a limit of their own, at which
    /// only recent ones replace others.
    pub(super) fn has_space_for(&self, row: &Row) -> bool {
        let limit = self.settings.members_max;
        match row.state {
            State::Pruned if row.age_secs < WHOLE_RECORD_SECS => {
                self.table.pruned() < limit.saturating_mul(2)
            }
            State::Pruned => self.table.pruned() < limit,
            _ => !self.is_full(),
        }
    }

    /// Returns whether a record is due to lose its tags. Without proofs it keeps them, because its member can return with the
    /// same version.
    fn becomes_tombstone(&self, state: State, age_secs: u32) -> bool {
        state == State::Pruned && age_secs >= WHOLE_RECORD_SECS && self.table.requires_proof
    }
}
