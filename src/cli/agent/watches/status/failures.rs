//! The recent failures of one cause, from which a watch tells a crash loop from a deployment. It does no I/O.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use lictor_io::pace::SLOW;

#[derive(Default)]
pub struct Failures {
    /// The first and the last observation of each failure, oldest first.
    periods: Vec<RangeInclusive<Instant>>,
    /// Whether the last failure continues.
    is_current: bool,
}

/// Longest recovery that does not restart the timer of a failure.
const FLAP_TIME: Duration = Duration::from_secs(15);
/// Number of separate failures of an instance that are reported even if each is short. Two deployments cause fewer.
const REPEATS_MIN: usize = 3;
/// Time in which these failures must occur. Earlier ones are forgotten.
pub const REPEAT_TIME: Duration = Duration::from_secs(10 * 60);

impl Failures {
    /// Records that the cause fails now, and returns for how long it has failed.
    pub fn add(&mut self, now: Instant) -> Duration {
        let current = self.periods.pop_if(|_| self.is_current);
        let start = current.map_or(now, |period| *period.start());
        self.periods.push(start..=now);
        self.is_current = true;
        now - start
    }

    /// Ends a failure that is no longer observed, and forgets old ones. Returns whether any is left.
    pub fn expire(&mut self, now: Instant) -> bool {
        self.periods.retain(|period| now <= *period.end() + REPEAT_TIME);
        self.is_current &= self.periods.last().is_some_and(|period| now <= *period.end() + FLAP_TIME);
        !self.periods.is_empty()
    }

    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns the longest recovery between the failures, if there are enough of them and they add up to `total_min`.
    pub fn longest_pause(&self, total_min: Duration) -> Option<Duration> {
        // Each observation counts as one round.
        let total: Duration = self.periods.iter().map(|period| *period.end() - *period.start() + SLOW).sum();
        if self.periods.len() < REPEATS_MIN || total < total_min {
            return None;
        }
        self.periods.windows(2).map(|pair| *pair[1].start() - *pair[0].end()).max()
    }
}
