//! Suspicion of a member, and how long it lasts before the member is declared failed. The more members
//! confirm it, the sooner it ends. A member holds a suspicion only if its own probe failed.

use std::time::{Duration, Instant};

use super::{identity::Id, settings::Timing};

/// A suspicion that this node holds.
pub(crate) struct Suspicion {
    pub id: Id,
    pub incarnation: u16,
    /// foca's timer token. foca ignores timers that have an older one.
    pub token: u8,
    pub since: Instant,
    /// Whether the suspected member's host refused a connection from this node.
    pub refused: bool,
    /// Whether there is other evidence of the failure: another member has declared it, or an agent asks for the name
    /// or node ID of the suspected member.
    pub reported_failed: bool,
    /// Total time by which the end was postponed because this process was paused.
    pub postponed: Duration,
}

/// Other members that suspect the same member.
#[derive(Debug)]
pub(crate) struct Votes {
    pub generation: u64,
    pub incarnation: u16,
    from: Vec<(u64, bool)>,
    /// Number of votes that this node forwarded.
    pub forwarded: u8,
    pub at: Instant,
}

/// Number of other members that must agree before a suspicion has its shortest duration.
const CONFIRMATIONS: usize = 2;
/// Maximum number of votes stored for one member. Further votes make no difference.
const VOTES_MAX: usize = 8;

impl Votes {
    pub fn new(generation: u64, incarnation: u16, at: Instant) -> Votes {
        Votes { generation, incarnation, from: Vec::new(), forwarded: 0, at }
    }

    /// Returns whether the votes are about this identity, and it has not refuted them with a later incarnation.
    pub fn apply_to(&self, id: &Id, incarnation: u16) -> bool {
        self.generation == id.generation && self.incarnation >= incarnation
    }

    pub fn count(&self) -> usize {
        self.from.len()
    }

    /// Returns whether the host has refused the connection of a voter.
    pub fn has_refusal(&self) -> bool {
        self.from.iter().any(|(_, refused)| *refused)
    }

    /// Adds a vote, and returns whether it contains new information.
    pub fn add(&mut self, from: u64, refused: bool) -> bool {
        if let Some((_, known)) = self.from.iter_mut().find(|(voter, _)| *voter == from) {
            return !std::mem::replace(known, refused || *known) && refused;
        }
        let new = self.from.len() < VOTES_MAX;
        if new {
            self.from.push((from, refused));
        }
        new
    }
}

impl Suspicion {
    /// Returns when the suspicion ends and the member is declared failed. Votes for another generation or
    /// incarnation are ignored.
    pub fn deadline(&self, votes: Option<&Votes>, timing: &Timing, members: usize) -> Instant {
        let votes =
            votes.filter(|it| it.generation == self.id.generation && it.incarnation == self.incarnation);
        let others = votes.map_or(&[][..], |votes| &votes.from);
        let shortest = timing.suspicion_min(members);
        // In a pool this small, not enough other members could confirm.
        let confirmations = if members < CONFIRMATIONS + 2 { 0 } else { CONFIRMATIONS };
        let longest = shortest * timing.suspicion_max_mult;
        let mut duration = if confirmations == 0 {
            shortest
        } else {
            let confirmed =
                if self.reported_failed { confirmations } else { others.len().min(confirmations) };
            let confirmed = (confirmed + 1) as f64;
            let share = confirmed.ln() / ((confirmations + 1) as f64).ln();
            longest.saturating_sub((longest.saturating_sub(shortest)).mul_f64(share)).max(shortest)
        };
        if self.reported_failed {
            // The suspicion has already ended on another member. Here it needs to last only long enough to be
            // refuted.
            duration = duration.min(shortest / 2);
        }
        if self.refused && others.iter().filter(|(_, refused)| *refused).count() >= confirmations {
            duration = duration.min(timing.refused_min(members));
        }
        self.since + duration + self.postponed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_is_shorter_with_more_confirmations() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs some start time")]
        let now = Instant::now();
        let timing = Timing { refused_floor: Some(Duration::from_secs(5)), ..Timing::lan() };
        let id = Id::new(1, ([10, 0, 0, 1], 8301).into(), 7);
        let suspicion = |refused, reported_failed| Suspicion {
            id,
            incarnation: 3,
            token: 0,
            since: now,
            refused,
            reported_failed,
            postponed: Duration::ZERO,
        };
        let duration = |refused: bool, votes: &[(u64, bool)], members: usize| {
            let suspicion = suspicion(refused, false);
            let mut all = Votes::new(7, 3, now);
            for (from, refused) in votes {
                all.add(*from, *refused);
            }
            (suspicion.deadline(Some(&all), &timing, members) - now).as_secs_f64()
        };
        let assert_near =
            |value: f64, expected: f64| assert!((value - expected).abs() < 0.1, "{value}, not {expected}");
        assert_near(duration(false, &[], 1000), 72.0);
        assert_near(duration(false, &[(1, false)], 1000), 34.1);
        assert_near(duration(false, &[(1, false), (1, false)], 1000), 34.1);
        assert_near(duration(false, &[(1, false), (2, false)], 1000), 12.0);
        assert_near(duration(false, &[(1, false), (2, false), (3, false)], 1000), 12.0);
        // Several members report that the host refuses connections.
        assert_near(duration(true, &[(1, true), (2, true)], 1000), 5.0);
        assert_near(duration(true, &[(1, true), (2, false)], 1000), 12.0);
        assert_near(duration(false, &[(1, true), (2, true)], 1000), 12.0);
        assert_near(duration(true, &[(1, true), (2, true)], 10), 4.0);
        // There are not enough other members to confirm.
        assert_near(duration(false, &[], 3), 4.0);

        // Another member has declared this one failed.
        let reported_failed = suspicion(false, true);
        assert_near((reported_failed.deadline(None, &timing, 1000) - now).as_secs_f64(), 6.0);
        let old = Votes::new(7, 2, now);
        let suspicion = suspicion(false, false);
        assert_near((suspicion.deadline(Some(&old), &timing, 1000) - now).as_secs_f64(), 72.0);
    }

    #[test]
    fn each_vote_counts_once_up_to_the_limit() {
        #[expect(clippy::disallowed_methods, reason = "the test only needs some start time")]
        let mut votes = Votes::new(1, 0, Instant::now());
        assert!(votes.add(1, false) && !votes.add(1, false));
        assert!(
            votes.add(1, true) && !votes.add(1, true) && !votes.add(1, false),
            "a refused connection is new information"
        );
        assert_eq!((2..100).filter(|from| votes.add(*from, false)).count(), VOTES_MAX - 1);
    }
}
