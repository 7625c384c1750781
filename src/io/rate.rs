//! Limits a rate with a token bucket.

use std::time::{Duration, Instant};

/// How quickly a bucket is filled, and how much it holds.
#[derive(Clone, Copy)]
pub struct Rate {
    pub per_sec: f64,
    pub burst: f64,
}

/// A bucket that starts full. Each call gets the rate, because a reload can change it.
#[derive(Default)]
pub struct Bucket {
    /// The available amount, which is negative after more was taken, and the time at which it was computed.
    level: Option<(f64, Instant)>,
}

impl Bucket {
    /// Returns the time until an amount is available. It is zero if the amount is available now.
    pub fn wait(&self, amount: f64, rate: Rate, now: Instant) -> Duration {
        let missing = amount - self.level(rate, now);
        if missing <= 0.0 {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64(missing / rate.per_sec).unwrap_or(Duration::MAX)
    }

    /// Takes an amount, also if it is not available yet.
    pub fn take(&mut self, amount: f64, rate: Rate, now: Instant) {
        self.level = Some((self.level(rate, now) - amount, now));
    }

    /// Takes one unit if it is available within `wait_max`, and returns the time until then.
    pub fn admit(&mut self, rate: Rate, wait_max: Duration, now: Instant) -> Option<Duration> {
        Some(self.wait(1.0, rate, now))
            .filter(|wait| *wait <= wait_max)
            .inspect(|_| self.take(1.0, rate, now))
    }

    fn level(&self, rate: Rate, now: Instant) -> f64 {
        let (before, updated) = self.level.unwrap_or((rate.burst, now));
        // Callers read the clock before they take a lock, so `now` can be the earlier time.
        let secs = |from, to: Instant| to.saturating_duration_since(from).as_secs_f64();
        rate.burst.min(before + (secs(updated, now) - secs(now, updated)) * rate.per_sec)
    }
}
