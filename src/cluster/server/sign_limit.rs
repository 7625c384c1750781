//! Limits the rate at which a server signs certificates.

use std::time::{Duration, Instant};

use lictor_io::rate::{Bucket, Rate};

/// Gives each request the time at which it may be signed. The requests of one second may be signed at once.
#[derive(Default)]
pub(super) struct SignLimit(Bucket);

/// Longest wait of a request. One that would wait longer is rejected.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);
/// Lowest rate, whatever the settings say: one request in an hour.
const PER_SEC_MIN: f64 = 1.0 / 3600.0;

impl SignLimit {
    /// Returns how long a request must wait, or `None` if it is rejected. A rate of 0 means no limit.
    pub fn admit(&mut self, per_second: f64, now: Instant) -> Option<Duration> {
        if per_second <= 0.0 {
            return Some(Duration::ZERO);
        }
        self.0.admit(Rate { per_sec: per_second.max(PER_SEC_MIN), burst: per_second.max(1.0) }, WAIT_MAX, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::clock::now;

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
        assert_eq!([admit(4.0, 11), admit(4.0, 13)], [Some(0); 2], "a higher rate applies at once");
    }
}
