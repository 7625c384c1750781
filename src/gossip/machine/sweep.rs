//! Speeds up the detection of failures while many members are suspected. Regular probes are slow then: the members
//! that are asked to help are dead, too, and too few are left to confirm each suspicion by chance.

use std::time::Instant;

use foca::State;
use rand::seq::SliceRandom;

use super::{Machine, join_leave::Stage, stream_requests::Purpose};
use crate::{identity::Id, settings::Kind};

/// Other members must suspect this many members, and this percentage of all, before this node sends further pings.
const SUSPECTED_MIN: usize = 2;
const SUSPECTED_PERCENT_MIN: usize = 5;
/// Maximum number of further pings per second.
const PINGS_PER_SEC_MAX: usize = 4;

impl Machine {
    /// Pings some members over streams if other members suspect many, first those whose suspicion this node could
    /// confirm. Its own suspicions do not count, because they may be caused by its own network.
    pub(super) fn sweep(&mut self, now: Instant) {
        let needed = SUSPECTED_MIN.max(self.table.present() * SUSPECTED_PERCENT_MIN / 100);
        if self.votes.len() < needed || self.settings.kind == Kind::Wan || self.local.stage != Stage::Running
        {
            return;
        }
        let members = self.foca.iter_members().map(|member| {
            let has_vote = || self.votes.get(&member.id().key).is_some_and(|votes| votes.count() > 0);
            (*member.id(), member.state() == State::Suspect && has_vote())
        });
        let mut members: Vec<(Id, bool)> = members.collect();
        if members.iter().filter(|(_, is_suspected)| *is_suspected).count() < needed {
            return;
        }
        let is_pinged =
            |of: Id| self.requests.values().any(|request| request.purpose == Purpose::Sweep { of });
        members.retain(|(id, _)| !self.suspicions.contains_key(&id.key) && !is_pinged(*id));
        members.shuffle(&mut self.random);
        members.sort_by_key(|(_, is_suspected)| !is_suspected);
        for (of, _) in members.into_iter().take(PINGS_PER_SEC_MAX) {
            self.ping_by_request(of, Purpose::Sweep { of }, now);
        }
    }
}
