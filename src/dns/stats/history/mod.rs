//! The queries of the last hour: their number by minute and response code, and the most frequent names.

mod disclosure;
mod names;

use std::{array, collections::VecDeque, sync::Mutex, time::Duration};

pub use disclosure::Disclosure;
pub(crate) use disclosure::NameReader;
pub use names::NameCount;
use names::{INTERVALS, NameCounter};

use crate::protocol::Rcode;
use lictor_io::{clock, mutex::lock};

/// Length of an interval. Intervals start at multiples of it on the wall clock.
pub const INTERVAL_SECS: u64 = 60;

/// History of the queries of an agent. `CODES` is the number of response codes that are counted separately.
#[derive(Default)]
pub struct History<const CODES: usize> {
    intervals: Mutex<Intervals<CODES>>,
    /// Names whose response was not NXDOMAIN.
    names: NameCounter,
    /// Names whose response was NXDOMAIN. They have their own table, because most floods consist of them.
    missing_names: NameCounter,
}

#[derive(Default)]
struct Intervals<const CODES: usize> {
    /// Start of the current interval in seconds since 1970. `None` until the time is known.
    start_secs: Option<u64>,
    /// Number of all responses by code at the end of each past interval, the latest first.
    totals: VecDeque<[u64; CODES]>,
}

/// The responses of one interval.
#[derive(Debug, PartialEq)]
pub struct Interval {
    /// Seconds since 1970.
    pub start_secs: u64,
    /// Number of responses for each code that has occurred.
    pub responses: Vec<(&'static str, u64)>,
}

/// The history at one time.
pub struct Report {
    /// The oldest interval is first. The last one is not complete.
    pub intervals: Vec<Interval>,
    /// The most frequent name is first, as in `missing_names`.
    pub names: Vec<NameCount>,
    pub missing_names: Vec<NameCount>,
}

impl<const CODES: usize> History<CODES> {
    /// Counts the name in the question of a response.
    #[inline]
    pub fn count_name(&self, response: &[u8]) {
        let is_missing = response.get(3).is_some_and(|flags| flags & 0xf == Rcode::NxDomain as u8);
        let counter = if is_missing { &self.missing_names } else { &self.names };
        counter.count(response, fastrand::u32(..));
    }

    /// Ends the intervals that have passed. `now` is the time since 1970, and `totals` are the numbers of all responses
    /// since the agent started. If the clock was set back, one interval ends, and the past ones get earlier times.
    pub fn advance(&self, now: Duration, totals: [u64; CODES]) {
        let (mut intervals, start_secs) = (lock(&self.intervals), interval_start(now));
        let before = intervals.start_secs.unwrap_or(start_secs);
        // Another caller may have read the clock later than this one, and taken the lock first.
        if before == start_secs + INTERVAL_SECS {
            return;
        }
        intervals.start_secs = Some(start_secs);
        let passed = start_secs.checked_sub(before).map_or(1, |secs| secs / INTERVAL_SECS);
        for _ in 0..passed.min(INTERVALS as u64) {
            intervals.totals.push_front(totals);
            intervals.totals.truncate(INTERVALS);
            self.names.next_interval();
            self.missing_names.next_interval();
        }
    }

    /// Returns the history until the last call of `advance`, and the responses since. `codes` has the names of the codes.
    pub(crate) fn report(&self, totals: [u64; CODES], codes: [&'static str; CODES]) -> Report {
        let past = lock(&self.intervals);
        let totals_before = |age: usize| past.totals.get(age).copied().unwrap_or([0; CODES]);
        let interval = |age: usize| {
            let (start, end) = (totals_before(age), age.checked_sub(1).map_or(totals, totals_before));
            let counts: [_; CODES] = array::from_fn(|at| (codes[at], end[at].saturating_sub(start[at])));
            Interval {
                start_secs: past.start_secs.unwrap_or(0).saturating_sub(age as u64 * INTERVAL_SECS),
                responses: counts.into_iter().filter(|(_, count)| *count > 0).collect(),
            }
        };
        Report {
            intervals: (0..INTERVALS).rev().map(interval).collect(),
            names: self.names.by_frequency(),
            missing_names: self.missing_names.by_frequency(),
        }
    }
}

fn interval_start(now: Duration) -> u64 {
    now.as_secs() / INTERVAL_SECS * INTERVAL_SECS
}

/// Returns the time until the next interval starts. `now` is the time since 1970.
pub fn until_next_interval(now: Duration) -> Duration {
    Duration::from_secs(interval_start(now) + INTERVAL_SECS) - now
}

/// Returns the time since 1970.
pub fn wall_clock() -> Duration {
    clock::since_1970()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_SECS: u64 = 6_000_000;

    /// Returns the position, the start relative to `START_SECS`, and the responses of each interval that has any.
    fn used(history: &History<2>, totals: [u64; 2]) -> Vec<String> {
        let intervals = history.report(totals, ["a", "b"]).intervals;
        assert_eq!(intervals.len(), 60);
        let used = intervals.iter().enumerate().filter(|(_, interval)| !interval.responses.is_empty());
        used.map(|(at, it)| format!("{at} {} {:?}", it.start_secs as i64 - START_SECS as i64, it.responses))
            .collect()
    }

    #[test]
    fn responses_stay_in_their_minute_for_an_hour() {
        let history = History::<2>::default();
        let advance = |secs, totals| history.advance(Duration::from_secs(START_SECS + secs), totals);
        advance(20, [1, 0]);
        advance(59, [2, 0]);
        assert_eq!(used(&history, [3, 0]), [r#"59 0 [("a", 3)]"#]);
        advance(60, [3, 1]);
        advance(59, [3, 2]);
        advance(200, [3, 5]);
        let expected = [r#"56 0 [("a", 3), ("b", 1)]"#, r#"57 60 [("b", 4)]"#, r#"59 180 [("a", 1)]"#];
        assert_eq!(used(&history, [4, 5]), expected);
        advance(3600, [4, 5]);
        assert_eq!(used(&history, [4, 5]), [r#"0 60 [("b", 4)]"#, r#"2 180 [("a", 1)]"#]);
        advance(1_000_000, [9, 9]);
        assert!(used(&history, [9, 9]).is_empty());
    }

    #[test]
    fn clock_that_is_set_back_loses_no_responses() {
        let history = History::<2>::default();
        history.advance(Duration::from_secs(START_SECS), [0, 0]);
        history.advance(Duration::from_secs(START_SECS - 600), [2, 0]);
        assert_eq!(used(&history, [2, 1]), [r#"58 -660 [("a", 2)]"#, r#"59 -600 [("b", 1)]"#]);
    }

    #[test]
    fn next_interval_starts_at_the_next_minute() {
        assert_eq!(until_next_interval(Duration::from_millis(119_750)), Duration::from_millis(250));
        assert_eq!(until_next_interval(Duration::from_secs(120)), Duration::from_secs(60));
    }
}
