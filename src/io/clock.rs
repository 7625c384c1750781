//! The clocks of this host. Logic takes the time as an argument, so only the loops around it read them.

#![expect(clippy::disallowed_methods, reason = "only this file reads the wall clock of the system")]

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};

use chrono::{DateTime, Utc};
use rustls::{pki_types::UnixTime, time_provider::TimeProvider};
use tokio::time::{self, Sleep};

/// Returns the monotonic time. It is that of tokio's timers.
#[inline]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The time from which all rounds count.
static START: LazyLock<Instant> = LazyLock::new(now);

/// Length of a slot in the second level of tokio's timer wheel. A timer wakes its thread twice, unless it ends at the
/// start of a slot.
const SLOT: Duration = Duration::from_millis(64);

/// Sets the time from which rounds count. Call it just before the runtime is built, so that they align with its timer slots.
pub fn start_rounds() {
    LazyLock::force(&START);
}

/// Waits for the next round of periodic work. Rounds are `interval` apart on average, and each is less than 64 ms late.
///
/// All rounds of this process count from one start, so tasks wake together if one interval is a multiple of the other.
/// Waking up is most of the CPU time of an idle agent.
pub fn next_round(interval: Duration) -> Sleep {
    // Simulated hosts share a process, but no clock.
    if_simulated!(|_world| time::sleep(interval));
    time::sleep_until(next_round_at(*START, now(), interval).into())
}

/// Returns the time of the next round, delayed to the start of a slot.
fn next_round_at(start: Instant, now: Instant, interval: Duration) -> Instant {
    let round = round_after(start, now, interval);
    round_after(start, round - Duration::from_nanos(1), SLOT)
}

/// Returns the first time after `now` that is a multiple of `interval` from `start`.
fn round_after(start: Instant, now: Instant, interval: Duration) -> Instant {
    let passed_nanos = now.saturating_duration_since(start).as_nanos() % interval.as_nanos().max(1);
    now + interval - Duration::from_nanos(passed_nanos as u64)
}

/// Returns the time of the wall clock. It can jump, so it is only for times that are stored, shown or sent.
#[inline]
pub fn wall() -> SystemTime {
    if_simulated!(|world| world.wall_clock());
    SystemTime::now()
}

/// Returns [`wall`] as a date and time.
pub fn utc() -> DateTime<Utc> {
    wall().into()
}

/// Returns [`wall`] as the time since 1970. It is zero if the clock shows an earlier time.
#[inline]
pub fn since_1970() -> Duration {
    wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns [`wall`] for rustls, which compares it with the dates of certificates.
pub fn for_tls() -> Arc<dyn TimeProvider> {
    #[derive(Debug)]
    struct Wall;

    impl TimeProvider for Wall {
        fn current_time(&self) -> Option<UnixTime> {
            Some(UnixTime::since_unix_epoch(since_1970()))
        }
    }
    Arc::new(Wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_that_start_at_different_times_wake_together() {
        let start = now();
        let at = |millis| start + Duration::from_millis(millis);
        // The current time, the interval and the next round, in milliseconds.
        for (now, interval, expected) in
            [(0, 500, 500), (1501, 500, 2000), (1017, 1000, 2000), (3, 2000, 2000), (2000, 2000, 4000)]
        {
            assert_eq!(
                round_after(start, at(now), Duration::from_millis(interval)),
                at(expected),
                "at {now}"
            );
        }
    }

    #[test]
    fn rounds_begin_with_slots_and_keep_their_rate() {
        let start = now();
        let next = |now: &Instant| Some(next_round_at(start, *now, Duration::from_millis(250)));
        let rounds = std::iter::successors(Some(start), next).map(|round| (round - start).as_millis());
        for (round, millis) in (0..1000).zip(rounds) {
            assert!(millis % 64 == 0 && millis - 250 * round < 64, "round {round} at {millis} ms");
        }
    }
}
