//! Finds the suspected members whose hosts are silent, so that DNS can avoid them long before they are declared failed.
//!
//! ```text
//! suspected ─ own pings time out, or a large pool has enough votes ─> silent ─ fails ─> silent for FAILED_MILLIS
//!     ^                                                                  │
//!     └───────────────────────────── responds ───────────────────────────┘
//! ```
//!
//! In a small pool, each member pings the suspects that it has returned to clients. In a large pool, that would be too many
//! pings for one host. A few random witnesses ping there, and send their results as votes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use rand::RngExt;

use super::{Machine, PoolEvent, TimerEvent, ping_series::Role};
use crate::{identity::Id, settings::Kind, wire::stream::State};
use lictor_catalog::Key;

/// Returns whether this agent has returned a host to clients. Its argument is the name of the member in lower case.
pub type IsReturned = Box<dyn Fn(&str) -> bool + Send + Sync>;

#[derive(Default)]
pub(super) struct SilentHosts {
    /// `None` if this node answers no queries.
    is_returned: Option<IsReturned>,
    /// The suspected members, and the silent ones that have failed recently.
    suspects: BTreeMap<u64, Suspect>,
    /// The names in the last event.
    reported: BTreeSet<Key>,
    has_timer: bool,
}

struct Suspect {
    id: Id,
    incarnation: u16,
    next_round: Instant,
    /// Whether this node pings it in the current round.
    is_pinged: bool,
    /// Whether a series of this node has found silence, and no response has arrived since.
    has_timed_out: bool,
    /// Whether the pool is large, and has enough votes.
    is_confirmed: bool,
}

/// Largest pool in which each member may ping a suspect. With three pings in a round, a host gets fewer than 500 a second.
const SMALL_POOL_MAX: usize = 100;
/// Average number of members in a large pool that ping a suspect in each round.
const WITNESSES: f64 = 32.0;
/// Number of other members whose votes replace the own pings in a large pool.
const VOTES_MIN: usize = 3;
/// Maximum number of suspects that this node pings in the same round. Its own pings find no further silent host.
const PINGED_MAX: usize = 16;
const ROUND: Duration = Duration::from_secs(1);
/// Interval at which the suspects are examined while there are any. Each review reads all members.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a silent host stays silent after its failure. It would otherwise return until the leader has written that.
const FAILED_MILLIS: i64 = 30_000;

impl SilentHosts {
    pub fn on_ack(&mut self, from: Id) {
        if let Some(suspect) = self.suspects.get_mut(&from.key) {
            suspect.has_timed_out = false;
        }
    }
}

impl Suspect {
    fn new(id: Id, incarnation: u16, next_round: Instant) -> Suspect {
        Suspect { id, incarnation, next_round, is_pinged: false, has_timed_out: false, is_confirmed: false }
    }

    fn is_silent(&self) -> bool {
        self.has_timed_out || self.is_confirmed
    }
}

impl Machine {
    /// Sets which suspects this node pings in a small pool.
    pub fn set_returned_hosts(&mut self, is_returned: IsReturned) {
        self.silent_hosts.is_returned = Some(is_returned);
    }

    /// Schedules a review of the suspects, unless one is due soon.
    pub(super) fn schedule_review(&mut self, at: Instant) {
        if self.settings.kind == Kind::Lan && !std::mem::replace(&mut self.silent_hosts.has_timer, true) {
            self.timers.schedule(at, TimerEvent::ReviewSuspects);
        }
    }

    pub(super) fn review_suspects(&mut self, now: Instant) {
        self.silent_hosts.has_timer = false;
        let mut suspected = self.suspected_members();
        let has_suspected = !suspected.is_empty();
        let sees_majority = 2 * self.table.present().saturating_sub(suspected.len()) > self.table.size();
        if !sees_majority {
            // This node may be the one that is cut off, so it examines no further hosts. Those that it has already found
            // silent remain so, or a dead host would return to DNS whenever others die with it.
            let suspects = &self.silent_hosts.suspects;
            suspected.retain(|(id, _)| suspects.get(&id.key).is_some_and(Suspect::is_silent));
        }
        self.update_suspects(&suspected, now);
        self.start_rounds(now);
        self.report_silent_hosts();
        if has_suspected || !self.silent_hosts.suspects.is_empty() {
            self.schedule_review(now + REVIEW_INTERVAL);
        }
    }

    /// Records that a series has found silence. The next review reports that, unless the suspicion is refuted by then.
    pub(super) fn on_silent_suspect(&mut self, id: Id, now: Instant) {
        let Some(suspect) = self.silent_hosts.suspects.get_mut(&id.key).filter(|suspect| suspect.id == id)
        else {
            return;
        };
        suspect.has_timed_out = true;
        let lacks_votes = !suspect.is_confirmed;
        let incarnation = suspect.incarnation;
        // A vote for a later incarnation would make the member refute once more.
        if lacks_votes && self.is_large_pool() && self.incarnation_of(&id) == Some(incarnation) {
            self.vote_without_suspicion(id, now);
        }
    }

    /// Returns the members that have not refuted a suspicion or a vote, each with its incarnation.
    fn suspected_members(&self) -> Vec<(Id, u16)> {
        let suspected = self.foca.iter_members().filter(|member| {
            let votes = self.votes.get(&member.id().key);
            member.state() == foca::State::Suspect
                || votes.is_some_and(|votes| votes.apply_to(member.id(), member.incarnation()))
        });
        suspected.map(|member| (*member.id(), member.incarnation())).collect()
    }

    /// Replaces the suspects by those suspected members that may be silent, and the silent ones that have just failed.
    fn update_suspects(&mut self, suspected: &[(Id, u16)], now: Instant) {
        let mut before = std::mem::take(&mut self.silent_hosts.suspects);
        // A dead host fails long before this. If the member is still suspected, this node has missed the refutation.
        let votes_age_max = 2 * self.settings.timing.suspicion_min(self.table.size());
        for &(id, incarnation) in suspected {
            let known =
                before.remove(&id.key).filter(|known| (known.id, known.incarnation) == (id, incarnation));
            let votes = self.votes.get(&id.key).filter(|votes| votes.apply_to(&id, incarnation));
            if votes.is_some_and(|votes| votes.has_refusal()) || self.table.announces_restart(id.key) {
                continue;
            }
            let is_confirmed = self.is_large_pool()
                && votes.is_some_and(|votes| votes.count() >= VOTES_MIN && now < votes.at + votes_age_max);
            let suspect = known.unwrap_or_else(|| Suspect::new(id, incarnation, now));
            self.silent_hosts.suspects.insert(id.key, Suspect { is_confirmed, ..suspect });
        }

        for (key, suspect) in before {
            let has_just_failed = self.table.get(key).is_some_and(|entry| {
                entry.id == suspect.id
                    && entry.state == State::Failed
                    && self.age(now) < entry.since + FAILED_MILLIS
            });
            if suspect.is_silent() && has_just_failed {
                let next_round = now + ROUND;
                self.silent_hosts.suspects.insert(key, Suspect { is_pinged: false, next_round, ..suspect });
            }
        }
    }

    /// Pings the suspects whose next round is due. One packet is enough to notice that a silent host has returned.
    fn start_rounds(&mut self, now: Instant) {
        let mut suspects = std::mem::take(&mut self.silent_hosts.suspects);
        let mut pinged = suspects.values().filter(|suspect| suspect.is_pinged).count();
        for suspect in suspects.values_mut().filter(|suspect| suspect.next_round <= now) {
            pinged -= usize::from(suspect.is_pinged);
            suspect.next_round = now + ROUND;
            suspect.is_pinged = pinged < PINGED_MAX && self.should_ping(suspect);
            pinged += usize::from(suspect.is_pinged);

            let role = Role::Suspect(suspect.incarnation);
            if !suspect.is_pinged {
                suspect.has_timed_out = false;
            } else if suspect.is_silent() {
                self.send_ping(suspect.id, role);
            } else {
                self.start_series(suspect.id, role, now);
            }
        }
        self.silent_hosts.suspects = suspects;
    }

    fn should_ping(&mut self, suspect: &Suspect) -> bool {
        if suspect.has_timed_out && !suspect.is_confirmed {
            return true;
        }
        if self.is_large_pool() {
            return self.random.random_bool(WITNESSES / self.table.size() as f64);
        }
        let name = self.table.folded_name(suspect.id.key);
        name.zip(self.silent_hosts.is_returned.as_ref()).is_some_and(|(name, is_returned)| is_returned(name))
    }

    fn report_silent_hosts(&mut self) {
        let silent = self.silent_hosts.suspects.iter().filter(|(_, suspect)| suspect.is_silent());
        let names: BTreeSet<Key> =
            silent.filter_map(|(key, _)| self.table.folded_name(*key).cloned()).collect();
        if names != self.silent_hosts.reported {
            self.silent_hosts.reported.clone_from(&names);
            self.emit(PoolEvent::SilentHosts(names));
        }
    }

    fn is_large_pool(&self) -> bool {
        self.table.size() > SMALL_POOL_MAX
    }
}
