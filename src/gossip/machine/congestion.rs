//! Slows down gossip while this host is overloaded and there is much to forward.
//!
//! That happens if hundreds of agents start on one host. Their packets and comparisons would then leave no CPU time for
//! joins and probes, and the resulting suspicions would cause further packets.

use std::time::{Duration, Instant};

/// The last times at which something has happened.
#[derive(Default)]
pub(super) struct Congestion {
    late_timer: Option<Instant>,
    backlog: Option<Instant>,
    round: Option<Instant>,
    comparison: Option<Instant>,
}

/// Delay of a timer from which the host counts as overloaded.
const LAG_MIN: Duration = Duration::from_millis(25);
/// Number of updates to forward from which they are a backlog. So single failures always spread at full speed.
const BACKLOG_MIN: usize = 32;
/// A congestion lasts while both a late timer and a backlog were seen within this time.
const MEMORY: Duration = Duration::from_secs(10);
/// Pause between two rounds of packets during a congestion.
const ROUND_PAUSE: Duration = Duration::from_secs(3);
/// Pause between two comparisons of tables during a congestion.
const COMPARISON_PAUSE: Duration = Duration::from_secs(10);
/// Pause between two comparisons in a large pool. Otherwise each new member whose record is late would cause one.
const USUAL_COMPARISON_PAUSE: Duration = Duration::from_millis(500);
const LARGE_POOL: usize = 64;

impl Congestion {
    /// Records how late a timer has run, and the number of updates to forward.
    pub fn observe(&mut self, lag: Duration, updates: usize, now: Instant) {
        self.late_timer = (lag >= LAG_MIN).then_some(now).or(self.late_timer);
        self.backlog = (updates >= BACKLOG_MIN).then_some(now).or(self.backlog);
    }

    pub fn is_congested(&self, now: Instant) -> bool {
        [self.late_timer, self.backlog].iter().all(|seen| seen.is_some_and(|at| now < at + MEMORY))
    }

    /// Returns the time until which a round of packets must wait, or `None` if it starts now.
    pub fn start_round(&mut self, now: Instant) -> Option<Instant> {
        let until = self.round.map(|last| last + ROUND_PAUSE);
        let until = until.filter(|until| *until > now && self.is_congested(now));
        if until.is_none() {
            self.round = Some(now);
        }
        until
    }

    /// Returns whether a comparison may start now in a pool of this size. If so, it counts as started.
    pub fn start_comparison(&mut self, members: usize, now: Instant) -> bool {
        let pause = match self.is_congested(now) {
            true => COMPARISON_PAUSE,
            false if members >= LARGE_POOL => USUAL_COMPARISON_PAUSE,
            false => Duration::ZERO,
        };
        let may_start = self.comparison.is_none_or(|last| now >= last + pause);
        if may_start {
            self.comparison = Some(now);
        }
        may_start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn gossip_waits_only_after_a_late_timer_and_a_backlog() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        // The delay of a timer, the updates, the members, and the time that passes; whether a round and a comparison start.
        for (lag, updates, members, passed, expected) in [
            (24, 500, 63, 100, (true, true)),
            (24, 500, 64, 100, (true, false)),
            (900, 31, 500, 500, (true, true)),
            (25, 32, 500, 2_999, (false, false)),
            (25, 32, 500, 3_000, (true, false)),
            (25, 32, 500, 10_000, (true, true)),
        ] {
            let mut congestion = Congestion::default();
            assert!(congestion.start_round(start).is_none() && congestion.start_comparison(members, start));
            congestion.observe(millis(lag), 0, start);
            congestion.observe(Duration::ZERO, updates, start);
            let now = start + millis(passed);
            let found = (congestion.start_round(now).is_none(), congestion.start_comparison(members, now));
            assert_eq!(found, expected, "{lag} ms, {updates} updates, {members} members, after {passed} ms");
        }
    }
}
