//! Pings the same member every second, because random probes can miss a dead host for several seconds. A `probe_interval`
//! of more than a second also applies to these pings.
//!
//! The neighbour is the living member with the next key. Keys are hashes of names, so no rack watches only itself.

use std::time::Instant;

use super::{Machine, join_leave::Stage, ping_series::Role};
use crate::{
    identity::Id,
    settings::Kind,
    suspicion::Votes,
    wire::item::{Item, Vote},
};

#[derive(Default)]
pub(super) struct Neighbour {
    id: Option<Id>,
    /// Whether it has responded since the last ping.
    has_responded: bool,
    /// Seconds in which no ping is sent, because the operator has raised `probe_interval`.
    pause_secs: u64,
}

impl Neighbour {
    pub fn on_ack(&mut self, from: Id) {
        self.has_responded |= self.id == Some(from);
    }
}

impl Machine {
    /// Pings the neighbour. Call it every second.
    ///
    /// A vote can only follow if it has responded last time, so a lasting fault causes only one.
    pub(super) fn ping_neighbour(&mut self, now: Instant) {
        if self.settings.kind != Kind::Lan || self.local.stage != Stage::Running {
            return;
        }
        if self.neighbour.pause_secs > 0 {
            self.neighbour.pause_secs -= 1;
            return;
        }

        let id = self.table.next_alive(self.me().key);
        let pause_secs = self.settings.timing.probe_interval.as_secs().saturating_sub(1);
        let last = std::mem::replace(&mut self.neighbour, Neighbour { id, has_responded: false, pause_secs });
        let Some(id) = id else { return };
        if last.id == Some(id) && last.has_responded {
            self.start_series(id, Role::Neighbour, now);
        } else {
            self.send_ping(id, Role::Neighbour);
        }
    }

    /// Reports to all members that a host is silent. The vote confirms a suspicion, but starts none: only a probe with the
    /// help of other members can lead to a failure.
    pub(super) fn vote_without_suspicion(&mut self, id: Id, now: Instant) {
        let Some(incarnation) = self.incarnation_of(&id) else { return };
        if self.table.announces_restart(id.key) {
            return;
        }
        let Id { key: target, generation, .. } = id;
        // The entry shows that the member is suspected. It lists only the votes of other members.
        if !self.votes.get(&target).is_some_and(|votes| votes.apply_to(&id, incarnation)) {
            self.votes.insert(target, Votes::new(generation, incarnation, now));
        }
        let from = self.me().key;
        self.broadcast(&Item::Vote(Vote { target, generation, incarnation, from, refused: false }));
        self.schedule_push(now);
        self.schedule_review(now);
    }
}
