//! Estimates the round trip to a server, so that a slow link is not mistaken for a frozen server. It does no I/O.

use std::time::Duration;

/// The longest recent round trip. It rises at once and falls gradually, because the delay of a slow link varies.
#[derive(Clone, Copy, Default)]
pub struct RoundTrip(Duration);

/// Longest round trip to a server to which requests adapt. A later response counts as the end of an outage.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);

impl RoundTrip {
    pub fn record(&mut self, measured: Duration) {
        if measured <= ROUND_TRIP_MAX {
            self.0 = measured.max((self.0 + measured) / 2);
        }
    }

    /// Returns the time in which a working server responds to a ping.
    pub fn time_limit(self) -> Duration {
        2 * self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_follows_the_link_but_not_an_outage() {
        // The measured round trips and the time limit, in milliseconds.
        let cases: [(&[u64], u128); 5] =
            [(&[], 0), (&[1, 800], 1600), (&[800, 400], 1200), (&[800, 0, 0, 0], 200), (&[10, 2001], 20)];
        for (measured, expected) in cases {
            let mut round_trip = RoundTrip::default();
            measured.iter().for_each(|millis| round_trip.record(Duration::from_millis(*millis)));
            assert_eq!(round_trip.time_limit().as_millis(), expected, "after {measured:?}");
        }
    }
}
