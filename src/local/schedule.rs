//! Decides when an agent compares all its registrations with the catalog.

use std::time::{Duration, Instant};

/// Result of a comparison. Of several results, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Written,
    /// The servers rejected a request. They will probably do so again.
    Rejected,
    /// A request failed for a reason that may end at any moment, such as an election.
    Failed,
}

/// Time of the next full comparison.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    due: Instant,
    /// Time of the first failure since all registrations were written, or since the servers changed.
    failing_since: Option<Instant>,
}

const PERIOD: Duration = Duration::from_secs(60);
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// The pause before a retry is the time for which requests have failed, divided by this number.
const RETRY_DIVISOR: u32 = 8;
/// Longest delay of a comparison after a server joined or the leader changed, in a small datacenter.
const STAGGER: Duration = Duration::from_secs(3);

impl Schedule {
    /// Creates a schedule whose first comparison is due now.
    pub fn new(now: Instant) -> Self {
        Schedule { due: now, failing_since: None }
    }

    pub fn due(&self) -> Instant {
        self.due
    }

    /// Sets the next time after a comparison that began at `start`. `random` is between 0 and 1 and spreads the load of
    /// agents that started together.
    pub fn done(&mut self, outcome: Outcome, start: Instant, now: Instant, random: f64, members: usize) {
        let was_full = self.due <= start;
        if was_full && outcome != Outcome::Failed {
            self.failing_since = None;
        }
        let pause = match outcome {
            Outcome::Written if !was_full => return,
            Outcome::Written => PERIOD,
            Outcome::Rejected => RETRY_MAX,
            Outcome::Failed => {
                let failing = now.saturating_duration_since(*self.failing_since.get_or_insert(now));
                (failing / RETRY_DIVISOR).clamp(RETRY_MIN, RETRY_MAX)
            }
        };
        let next = now + pause + (pause * scale(members)).mul_f64(random);
        // Frequent local changes that fail must not postpone the retry.
        self.due = if was_full { next } else { self.due.min(next) };
    }

    /// Brings the next comparison forward, because a server joined or the leader changed. An agent whose writes have
    /// failed goes first.
    pub fn servers_changed(&mut self, now: Instant, random: f64, members: usize) {
        let delay_max = if self.failing_since.take().is_some() { RETRY_MIN } else { STAGGER };
        self.by(now + (delay_max * scale(members)).mul_f64(random));
    }

    /// Makes the next comparison due at `then` at the latest.
    pub fn by(&mut self, then: Instant) {
        self.due = self.due.min(then);
    }
}

/// Returns the factor by which random delays grow with the number of members, as in Consul.
fn scale(members: usize) -> u32 {
    const UNSCALED_MEMBERS_MAX: usize = 128;
    if members <= UNSCALED_MEMBERS_MAX {
        1
    } else {
        (members - 1).ilog2() + 1 - UNSCALED_MEMBERS_MAX.ilog2() + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_cluster::now;

    /// Lets all comparisons fail until `end`, with the longest random delays. Returns their number.
    fn fail_until(schedule: &mut Schedule, end: Instant) -> usize {
        let mut attempts = 0;
        while schedule.due() < end {
            schedule.done(Outcome::Failed, schedule.due(), schedule.due(), 1.0, 6);
            attempts += 1;
        }
        attempts
    }

    #[test]
    fn full_comparisons_are_due_after_one_to_two_minutes() {
        let start = now();
        for (outcome, random, members, secs) in [
            (Outcome::Written, 0.0, 1, 60),
            (Outcome::Written, 1.0, 1, 120),
            (Outcome::Written, 0.5, 1000, 180),
            (Outcome::Rejected, 0.0, 1, 15),
            (Outcome::Rejected, 1.0, 1, 30),
            (Outcome::Rejected, 1.0, 300, 60),
        ] {
            let mut schedule = Schedule::new(start);
            schedule.done(outcome, start, start, random, members);
            assert_eq!(schedule.due(), start + Duration::from_secs(secs));
        }
    }

    #[test]
    fn failed_write_is_repeated_soon_after_a_short_outage() {
        let start = now();
        for (outage_millis, delay_millis) in [(1, 500), (2_000, 500), (10_000, 2_500)] {
            let (mut schedule, end) = (Schedule::new(start), start + Duration::from_millis(outage_millis));
            fail_until(&mut schedule, end);
            assert!(schedule.due() <= end + Duration::from_millis(delay_millis), "{outage_millis} ms");
        }
    }

    #[test]
    fn long_outage_has_few_retries_and_ends_with_the_new_leader() {
        let start = now();
        let (mut schedule, end) = (Schedule::new(start), start + Duration::from_secs(600));
        assert!(fail_until(&mut schedule, end) < 45);
        schedule.servers_changed(end, 1.0, 6);
        assert!(schedule.due() <= end + RETRY_MIN);
        let due = schedule.due();
        schedule.done(Outcome::Failed, due, due, 1.0, 6);
        assert_eq!(schedule.due(), due + 2 * RETRY_MIN, "the pauses are short again");
    }

    #[test]
    fn further_local_changes_do_not_postpone_a_retry() {
        let start = now();
        let mut schedule = Schedule::new(start);
        schedule.done(Outcome::Written, start, start, 0.0, 1);
        for (millis, outcome) in [(0, Outcome::Failed), (100, Outcome::Failed), (200, Outcome::Written)] {
            let time = start + Duration::from_millis(millis);
            schedule.done(outcome, time, time, 0.0, 1);
            assert_eq!(schedule.due(), start + RETRY_MIN);
        }
    }

    #[test]
    fn random_delays_grow_with_the_number_of_members() {
        for (members, factor) in
            [(0, 1), (1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (8192, 7), (8193, 8)]
        {
            assert_eq!(scale(members), factor, "{members}");
        }
        let start = now();
        let mut schedule = Schedule::new(start + PERIOD);
        schedule.servers_changed(start, 1.0, 300);
        assert_eq!(schedule.due(), start + Duration::from_secs(9));
    }
}
