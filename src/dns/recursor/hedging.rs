//! Decides when to query which recursor for one question.
//!
//! The next recursor is queried as soon as the previous one fails, or after a short delay. A lost packet
//! therefore costs less than a timeout, and a slow recursor may still respond. The first usable response
//! wins.
//!
//! ```text
//! query 1 ──delay──> query 2 ──failure──> query 3 … ──delay──> repeat queries without response ──> failed
//! ```

use std::time::{Duration, Instant};

use crate::settings::Recursor;

pub struct HedgedQuery {
    attempts: Vec<Attempt>,
    in_flight: usize,
    has_response: bool,
    /// Time at which the next recursor is queried, unless another one fails before.
    next_at: Instant,
    hedge_after: Duration,
}

struct Attempt {
    recursor: Recursor,
    queries: u8,
    failed: bool,
}

/// What the caller must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Query(Recursor),
    /// Wait for a response. Call `step` again at this time if further recursors can be queried.
    Wait(Option<Instant>),
    /// No recursor is left. `has_response`: at least one of them responded.
    Failed {
        has_response: bool,
    },
}

/// Maximum number of recursors that are queried at the same time.
const IN_FLIGHT_MAX: usize = 3;
/// Maximum number of queries to the same recursor, because packets may be lost.
const QUERIES_MAX: u8 = 2;

impl HedgedQuery {
    pub fn new(order: Vec<Recursor>, hedge_after: Duration, now: Instant) -> Self {
        let attempt = |recursor| Attempt { recursor, queries: 0, failed: false };
        let attempts = order.into_iter().map(attempt).collect();
        HedgedQuery { attempts, in_flight: 0, has_response: false, next_at: now, hedge_after }
    }

    /// Returns what to do now.
    pub fn step(&mut self, now: Instant) -> Step {
        let (in_flight, next_at, has_response) = (self.in_flight, self.next_at, self.has_response);
        match self.next().filter(|_| in_flight < IN_FLIGHT_MAX) {
            Some(attempt) if next_at <= now => {
                attempt.queries += 1;
                let recursor = attempt.recursor.clone();
                self.in_flight += 1;
                self.next_at = now + self.hedge_after;
                Step::Query(recursor)
            }
            Some(_) => Step::Wait(Some(next_at)),
            None if in_flight == 0 => Step::Failed { has_response },
            None => Step::Wait(None),
        }
    }

    /// Records that a recursor failed. `has_response`: it sent a response that cannot be used.
    pub fn record_failure(&mut self, recursor: &Recursor, has_response: bool, now: Instant) {
        self.in_flight -= 1;
        self.has_response |= has_response;
        self.next_at = now;
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.recursor == *recursor) {
            attempt.failed = true;
        }
    }

    /// Returns the recursors that were queried before `winner` and have not responded yet.
    pub fn slower_than(&self, winner: &Recursor) -> impl Iterator<Item = &Recursor> {
        let before = self.attempts.iter().take_while(move |attempt| attempt.recursor != *winner);
        before.filter(|attempt| attempt.queries > 0 && !attempt.failed).map(|attempt| &attempt.recursor)
    }

    /// Returns the next recursor: first those that were not queried yet, then those that have not responded.
    fn next(&mut self) -> Option<&mut Attempt> {
        let fewest =
            self.attempts.iter().filter(|attempt| !attempt.failed).map(|attempt| attempt.queries).min()?;
        let mut left =
            self.attempts.iter_mut().filter(|attempt| !attempt.failed && attempt.queries == fewest);
        left.next().filter(|_| fewest < QUERIES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const HEDGE: Duration = Duration::from_millis(250);

    fn addr(last: u8) -> Recursor {
        SocketAddr::from(([127, 0, 0, last], 53)).into()
    }

    fn hedged(count: u8) -> (HedgedQuery, Instant) {
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        (HedgedQuery::new((1..=count).map(addr).collect(), HEDGE, start), start)
    }

    #[test]
    fn next_recursor_is_queried_at_once_after_a_failure() {
        let (mut hedged, now) = hedged(2);
        assert_eq!(hedged.step(now), Step::Query(addr(1)));
        assert_eq!(hedged.step(now), Step::Wait(Some(now + HEDGE)));
        hedged.record_failure(&addr(1), true, now);
        assert_eq!(hedged.step(now), Step::Query(addr(2)));
        hedged.record_failure(&addr(2), false, now);
        assert_eq!(hedged.step(now), Step::Failed { has_response: true });
    }

    #[test]
    fn recursors_without_response_are_queried_twice_and_at_most_three_at_once() {
        let (mut hedged, start) = hedged(2);
        let mut asked = Vec::new();
        for tick in 0..10 {
            if let Step::Query(addr) = hedged.step(start + HEDGE * tick) {
                asked.push((tick, addr));
            }
        }
        assert_eq!(asked, [(0, addr(1)), (1, addr(2)), (2, addr(1))]);
        let later = start + HEDGE * 20;
        hedged.record_failure(&addr(1), false, later);
        assert_eq!(hedged.step(later), Step::Query(addr(2)), "a failed recursor is not queried again");
        hedged.record_failure(&addr(1), false, later);
        hedged.record_failure(&addr(2), false, later);
        assert_eq!(hedged.step(later), Step::Wait(None));
        hedged.record_failure(&addr(2), false, later);
        assert_eq!(hedged.step(later), Step::Failed { has_response: false });
    }

    #[test]
    fn earlier_recursors_without_response_are_slower_than_the_winner() {
        let (mut hedged, start) = hedged(3);
        for tick in 0..2 {
            hedged.step(start + HEDGE * tick);
        }
        assert_eq!(hedged.slower_than(&addr(2)).collect::<Vec<_>>(), [&addr(1)]);
        assert_eq!(hedged.slower_than(&addr(1)).count(), 0);
    }
}
