//! Lets servers ping suspected members over streams. The leader pings a failed member before it writes the failure, and
//! a host without power never responds. With these earlier pings, most of that wait is over when the suspicion ends.
//!
//! They are not votes, so they never shorten a suspicion. A response refutes it.

use std::time::{Duration, Instant};

use super::{Machine, join_leave::Stage, stream_requests::Purpose};
use crate::{identity::Id, member::is_server, settings::Kind};

/// Maximum number of suspected members that a server pings at the same time. Further ones get the full timeout later.
const PINGED_SUSPECTS_MAX: usize = 8;
/// Number of consecutive pings that must time out before a member counts as silent.
const TIMEOUTS_MIN: u8 = 2;
/// The timeout of a ping to a silent member is the probe interval divided by this number.
const SILENT_TIMEOUT_DIVISOR: u32 = 40;

impl Machine {
    /// Pings a member if it is suspected and this node is a server.
    pub(super) fn ping_suspect(&mut self, of: Id, now: Instant) {
        let may_lead = self.settings.kind == Kind::Lan
            && self.local.stage == Stage::Running
            && is_server(&self.settings.tags);
        if may_lead
            && self.pinged_suspects().count() < PINGED_SUSPECTS_MAX
            && self.pinged_suspects().all(|(pinged, _)| pinged != of)
            && self.suspected_incarnation(&of).is_some()
        {
            self.ping_by_request(of, Purpose::Suspect { of, timeouts: 0, is_last: false }, now);
        }
    }

    /// Sends the next ping. One more follows the end of the suspicion, because the leader needs a moment to react to it.
    pub(super) fn on_suspect_ping_timeout(&mut self, of: Id, earlier_timeouts: u8, now: Instant) {
        let timeouts = earlier_timeouts.saturating_add(1);
        let is_last = self.suspected_incarnation(&of).is_none();
        if self.local.stage == Stage::Running {
            self.ping_by_request(of, Purpose::Suspect { of, timeouts, is_last }, now);
        }
    }

    /// Returns the timeout of [`Machine::ping`]. It is short if the member has failed and was silent until now, because
    /// the ping then only has to notice a network that has just recovered.
    pub(super) fn check_timeout(&self, member: Id) -> Duration {
        let timeout = self.settings.timing.probe_interval;
        let is_silent =
            self.pinged_suspects().any(|(pinged, timeouts)| pinged == member && timeouts >= TIMEOUTS_MIN);
        let has_failed = self.table.get(member.key).is_some_and(|entry| !entry.state.is_present());
        if is_silent && has_failed { timeout / SILENT_TIMEOUT_DIVISOR } else { timeout }
    }

    /// Returns the members with a ping in progress, each with the number of pings that timed out before it.
    fn pinged_suspects(&self) -> impl Iterator<Item = (Id, u8)> {
        self.requests.values().filter_map(|request| match request.purpose {
            Purpose::Suspect { of, timeouts, .. } => Some((of, timeouts)),
            _ => None,
        })
    }
}
