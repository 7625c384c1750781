//! Slows down gossip while this host is overloaded and there is much to forward.
//!
//! That happens if hundreds of agents start on one host. Their packets would then leave no CPU time for joins and probes,
//! and the resulting suspicions would cause further packets. Comparisons of tables spread what is not forwarded.

use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct Congestion {
    /// The greatest recent delay of a timer.
    lag: Duration,
    last_round: Option<Instant>,
}

/// Minimum number of updates to forward. Fewer are never delayed, so that single failures spread as fast as always.
const BACKLOG_MIN: usize = 32;
/// Delay of timers on an idle host.
const USUAL_LAG: Duration = Duration::from_millis(3);
/// Pause between two rounds of gossip, as a multiple of the further delay of timers.
const PAUSE_FACTOR: u32 = 100;
/// Longest pause between two rounds of gossip.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Number of times that a record is sent during a congestion.
pub(super) const RECORD_TRANSMISSIONS: u8 = 2;

impl Congestion {
    /// Records how late a timer has run.
    pub fn add_lag(&mut self, lag: Duration) {
        self.lag = lag.min(USUAL_LAG + PAUSE_MAX / PAUSE_FACTOR).max(self.lag * 7 / 8);
    }

    /// Returns whether gossip is slowed down. `backlog` is the number of updates to forward.
    pub fn is_congested(&self, backlog: usize) -> bool {
        backlog >= BACKLOG_MIN && self.lag > USUAL_LAG
    }

    /// Returns the time until which a round of gossip must wait, or `None` if it starts now.
    pub fn start_round(&mut self, backlog: usize, now: Instant) -> Option<Instant> {
        let pause = self.lag.saturating_sub(USUAL_LAG) * PAUSE_FACTOR;
        let until = self.last_round.map(|last| last + pause);
        let until = until.filter(|until| *until > now && self.is_congested(backlog));
        if until.is_none() {
            self.last_round = Some(now);
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn rounds_wait_only_with_late_timers_and_a_backlog() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        // The delay of a timer, the number of punctual ones after it, and the backlog; the pause.
        for (lag, punctual, backlog, pause) in [
            (3, 0, 500, None),
            (13, 0, 31, None),
            (13, 0, 32, Some(1000)),
            (9000, 0, 32, Some(3000)),
            (9000, 18, 32, None),
        ] {
            let mut congestion = Congestion::default();
            assert_eq!(congestion.start_round(backlog, start), None);
            congestion.add_lag(millis(lag));
            (0..punctual).for_each(|_| congestion.add_lag(Duration::ZERO));
            let until = congestion.start_round(backlog, start + millis(100));
            assert_eq!(until, pause.map(|pause| start + millis(pause)), "{lag} ms with {backlog} updates");
            assert_eq!(congestion.start_round(backlog, until.unwrap_or(start)), None);
        }
    }
}
