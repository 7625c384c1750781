//! Renews this node's identity after it was declared failed, and resolves conflicts between two agents with
//! the same name.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{Machine, PoolEvent, TimerEvent, join_leave::Stage};
use crate::{
    identity::Id,
    settings::JournalEntry,
    wire::{
        item::Item,
        packet::{Body, Packet},
        stream::{Row, State},
    },
};

/// Number of former identities to whose packets this node still responds.
const FORMER_IDENTITIES_MAX: usize = 8;
/// Number of probe intervals for which a new identity waits for a response, before this node probes the others again.
const UNANSWERED_PROBES: u32 = 5;

impl Machine {
    /// Handles what another member's table contains about this node.
    pub(super) fn on_own_row(&mut self, row: &Row, now: Instant) {
        let me = self.me();
        if row.id.address != me.address {
            self.on_name_conflict(row.id, now);
        } else if row.id.generation > me.generation || (row.id == me && !row.state.is_present()) {
            self.renew(row.id.generation, now);
        }
        let own = self.table.get(me.key).and_then(|it| it.record.as_ref()).map_or(0, |record| record.version);
        if let Some(record) = &row.record
            && row.id.address == me.address
            && record.version > own
        {
            // An earlier run of this agent published this version while its clock was ahead.
            self.update_own_record(record.version);
            self.schedule_push(now);
        }
    }

    /// Changes this node's generation to one larger than `generation`, in a single step.
    pub(super) fn renew(&mut self, generation: u64, now: Instant) {
        let me = self.me();
        if self.local.stage != Stage::Running || generation < me.generation {
            return;
        }
        let next = Id::new(me.key, me.address, generation.saturating_add(1));
        if next != me {
            self.run_foca(now, |foca, out| foca.change_identity(next, out));
        }
    }

    /// Handles that foca has changed this node's identity.
    pub(super) fn on_identity_renewed(&mut self, old: Id, me: Id, now: Instant) {
        self.local.former_identities.push_back(old.short());
        if self.local.former_identities.len() > FORMER_IDENTITIES_MAX {
            self.local.former_identities.pop_front();
        }
        self.counters.renewed.add(1);
        self.incarnation = 0;
        self.local.has_peers = false;
        self.local.renewed_at = now;
        self.probe = None;
        if let Some(mut entry) = self.table.get(me.key).cloned() {
            entry.id = me;
            entry.state = State::Alive;
            // The others have missed the tags that were set while they had this node as failed. They must get them with the
            // new identity, and not at the next comparison of tables. A member that has them does not pass them on.
            if let Some(stored) = &entry.record {
                self.broadcast(&Item::Record { id: me, record: stored.record() });
            }
            self.table.insert(entry);
        }
        if self.is_controlled() {
            self.update_own_record(0);
        }
        self.emit(PoolEvent::Save(JournalEntry::Generation(me.generation)));
        self.timers.schedule(now + self.settings.timing.gossip_interval, TimerEvent::SpreadIdentity);
    }

    /// Sends gossip until another member responds to the new identity. foca announces it only once, to three
    /// members, and those packets may be lost.
    pub(super) fn spread_identity(&mut self, now: Instant) {
        if !self.local.has_peers && self.local.stage == Stage::Running && self.foca.num_members() > 0 {
            self.run_foca(now, |foca, out| foca.gossip(out));
            // foca resumes its probes only after an update. Without them, this node would keep dead members for ever.
            if now >= self.local.renewed_at + UNANSWERED_PROBES * self.settings.timing.probe_interval {
                self.run_foca(now, |foca, out| foca.apply_many(std::iter::empty(), false, out));
            }
            self.timers.schedule(now + self.settings.timing.gossip_interval, TimerEvent::SpreadIdentity);
        }
    }

    pub(super) fn on_down(&mut self, from: Id, of: u64, generation: u64, now: Instant) {
        let me = self.me();
        if of == me.key && generation >= me.generation && self.local.stage == Stage::Running {
            self.renew(generation, now);
            // The sender is informed first, and then forwards the new identity.
            self.run_foca(now, |foca, out| foca.announce(from, out));
        }
    }

    /// Handles that another agent has this node's name. The one that started later stops.
    pub(super) fn on_name_conflict(&mut self, other: Id, now: Instant) {
        let me = self.me();
        if other.address == me.address {
            if other.generation > me.generation {
                self.renew(other.generation, now);
            }
            return;
        }
        self.counters.conflicts.add(1);
        self.send_conflict(&other, now);
    }

    fn send_conflict(&mut self, other: &Id, now: Instant) {
        let last = self.local.last_conflict_sent;
        if last.is_none_or(|last| now.saturating_duration_since(last) >= Duration::from_millis(200)) {
            self.local.last_conflict_sent = Some(now);
            let packet = Packet::to_any(Body::Conflict {
                other: self.me(),
                first_generation: Some(self.first_generation),
            });
            self.send(other, &packet);
        }
    }

    pub(super) fn on_conflict(&mut self, other: Id, first_generation: Option<u64>, now: Instant) {
        let me = self.me();
        if other.key != me.key || other.address == me.address || self.local.stage != Stage::Running {
            return;
        }
        match first_generation {
            None => self.send_conflict(&other, now),
            Some(first_generation)
                if (first_generation, other.address) < (self.first_generation, me.address) =>
            {
                self.send_conflict(&other, now);
                self.stop_for_conflict(conflict_message(&self.settings.name, me.address, other.address));
            }
            Some(_) => {
                self.send_conflict(&other, now);
                self.renew(other.generation.max(me.generation), now);
            }
        }
    }
}

pub(super) fn conflict_message(name: &str, mine: SocketAddr, theirs: SocketAddr) -> String {
    format!("Conflicting address for {name}. Mine: {mine} Theirs: {theirs} Old state: 0")
}
