//! Computes pauses between attempts that grow with the number of failures. The caller counts the failures, draws the
//! random number and waits.

use std::time::Duration;

/// A rule for the pauses between attempts.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The pause before the first retry.
    pub first: Duration,
    /// The longest pause, before jitter.
    pub max: Duration,
    /// Returns the multiple of `first` after this number of retries.
    growth: fn(u32) -> u32,
    /// The least and the greatest factor of [`Backoff::random_pause`].
    jitter: (f64, f64),
}

impl Backoff {
    /// Returns a rule whose pauses are 1, 2, 4, 8, … times `first`.
    pub const fn doubling(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, growth: |retries| 2u32.saturating_pow(retries), jitter: (1.0, 1.0) }
    }

    /// Returns a rule whose pauses are 1, 4, 9, 16, … times `first`.
    pub const fn quadratic(first: Duration, max: Duration) -> Backoff {
        Backoff {
            growth: |retries| retries.saturating_add(1).saturating_pow(2),
            ..Backoff::doubling(first, max)
        }
    }

    /// Sets the range of the random factor, so that agents that have failed together do not retry together.
    pub const fn with_jitter(self, least: f64, greatest: f64) -> Backoff {
        Backoff { jitter: (least, greatest), ..self }
    }

    /// Returns the next pause without jitter. `retries` is the number of pauses since the last success.
    pub fn pause(&self, retries: u32) -> Duration {
        self.first.saturating_mul((self.growth)(retries)).min(self.max)
    }

    /// Returns the next pause with jitter. `random` is between 0 and 1.
    pub fn random_pause(&self, retries: u32, random: f64) -> Duration {
        let (least, greatest) = self.jitter;
        self.pause(retries).mul_f64(least + (greatest - least) * random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_grow_up_to_the_maximum() {
        let secs =
            |backoff: Backoff| [0, 1, 2, 3, 5, 32, u32::MAX].map(|retries| backoff.pause(retries).as_secs());
        assert_eq!(secs(Backoff::doubling(SECOND, SECOND * 30)), [1, 2, 4, 8, 30, 30, 30]);
        assert_eq!(secs(Backoff::quadratic(SECOND, SECOND * 30)), [1, 4, 9, 16, 30, 30, 30]);
        assert_eq!(secs(Backoff::doubling(Duration::MAX, SECOND)), [1; 7], "also the first pause is limited");
    }

    #[test]
    fn jitter_applies_after_the_maximum() {
        let backoff = Backoff::doubling(SECOND, SECOND * 4);
        assert_eq!(backoff.random_pause(9, 0.3), SECOND * 4, "there is no jitter by default");
        let pauses = [0.0, 0.5, 1.0].map(|random| backoff.with_jitter(0.5, 1.5).random_pause(9, random));
        assert_eq!(pauses, [SECOND * 2, SECOND * 4, SECOND * 6]);
    }
}
