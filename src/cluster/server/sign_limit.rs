//! Limits the rate at which a server signs certificates.

use std::time::{Duration, Instant};

/// Gives each request the time at which it may be signed. The requests of one second may be signed at once.
#[derive(Default)]
pub(super) struct SignLimit {
    /// Time at which the accepted requests have been paid for.
    paid_until: Option<Instant>,
}

/// Longest wait of a request. One that would wait longer is rejected.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);
const BURST: Duration = Duration::from_secs(1);
/// Longest time between two requests, whatever the rate is.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

impl SignLimit {
    /// Returns how long a request must wait, or `None` if it is rejected. A rate of 0 means no limit.
    pub fn admit(&mut self, per_second: f64, now: Instant) -> Option<Duration> {
        if per_second <= 0.0 {
            return Some(Duration::ZERO);
        }
        let interval =
            Duration::try_from_secs_f64(per_second.recip()).map_or(INTERVAL_MAX, |it| it.min(INTERVAL_MAX));
        // The upper bound applies after the rate was raised.
        let start = self.paid_until.unwrap_or(now).clamp(now, now + BURST + WAIT_MAX + interval);
        let wait = (start - now).saturating_sub(BURST.saturating_sub(interval));
        self.paid_until = Some(if wait <= WAIT_MAX { start + interval } else { start });
        Some(wait).filter(|wait| *wait <= WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now;

    #[test]
    fn requests_beyond_the_rate_wait_and_are_then_rejected() {
        let (mut limit, start) = (SignLimit::default(), now());
        let mut admit =
            |rate, secs| limit.admit(rate, start + Duration::from_secs(secs)).map(|it| it.as_millis());
        assert_eq!(
            [0; 8].map(|_| admit(4.0, 0)),
            [0, 0, 0, 0, 250, 500].map(Some).into_iter().chain([None; 2]).collect::<Vec<_>>()[..]
        );
        assert_eq!([admit(4.0, 1), admit(0.0, 1)], [Some(0); 2]);
        assert_eq!([admit(1e-300, 9), admit(1e-300, 10)], [Some(0), None]);
        assert_eq!([admit(4.0, 11), admit(4.0, 13)], [None, Some(0)], "a higher rate applies soon");
    }
}
