//! Notices that many agents start together. It does no I/O.
//!
//! Their handshakes make all servers slow. An agent that took a slow server for a frozen one would add further handshakes
//! at the others, until no server completes any in time.

use std::time::Duration;

/// Number of starts within `PERIOD` that count as a mass start.
const STARTS: usize = 32;
const PERIOD: Duration = Duration::from_secs(30);

/// Returns how long the current mass start lasts without further starts, or zero if there is none. The generation of a
/// member is the time of its start in milliseconds since 1970. Those after `now` come from wrong clocks, and do not count.
pub fn time_left(generations: impl Iterator<Item = u64>, now: Duration) -> Duration {
    let ages = generations.filter_map(|millis| now.checked_sub(Duration::from_millis(millis)));
    let mut ages = Vec::from_iter(ages.filter(|age| *age < PERIOD));
    if ages.len() < STARTS {
        return Duration::ZERO;
    }
    PERIOD - *ages.select_nth_unstable(STARTS - 1).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_recent_starts_count() {
        // The start and the size of two groups of members, and the time that is left at second 100.
        for (groups, secs) in [
            ([(10, 500), (100, 1)], 0),
            ([(70, 500), (100, 31)], 0),
            ([(80, 1), (100, 31)], 10),
            ([(80, 500), (99, 32)], 29),
            ([(101, 500), (100, 1)], 0),
        ] {
            let generations = groups.into_iter().flat_map(|(start, count)| vec![start * 1000; count]);
            assert_eq!(time_left(generations, Duration::from_secs(100)).as_secs(), secs, "{groups:?}");
        }
    }
}
