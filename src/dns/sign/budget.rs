//! Limits the share of a thread's time that new signatures take.

use std::time::{Duration, Instant};

use lictor_io::rate::{Bucket, Rate};

/// Time that a thread may spend on new signatures.
pub struct Budget {
    /// Both count seconds.
    bucket: Bucket,
    rate: Rate,
}

/// Maximum time that counts for one signature. It takes longer only if the thread was interrupted.
const COST_MAX: Duration = Duration::from_millis(1);

impl Budget {
    /// Signatures may take one part in `parts` of the time. `burst` is the time that signatures may take without a pause.
    pub fn new(parts: u32, burst: Duration) -> Budget {
        Budget {
            bucket: Bucket::default(),
            rate: Rate { per_sec: f64::from(parts).recip(), burst: burst.as_secs_f64() },
        }
    }

    /// Returns the time until the next signature is allowed. `None` if it is allowed now.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        Some(self.bucket.wait(0.0, self.rate, now)).filter(|wait| !wait.is_zero())
    }

    pub fn spend(&mut self, cost: Duration, now: Instant) {
        self.bucket.take(cost.min(COST_MAX).as_secs_f64(), self.rate, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_get_their_share_of_a_busy_thread() {
        const COST: Duration = Duration::from_micros(25);
        let mut budget = Budget::new(4, Duration::from_millis(5));
        let (start, mut signing) = (crate::sign::now().instant, Duration::ZERO);
        let mut now = start;
        while now < start + Duration::from_secs(1) {
            if budget.wait(now).is_none() {
                budget.spend(COST, now);
                (now, signing) = (now + COST, signing + COST);
            }
            now += Duration::from_micros(3);
        }
        assert!((250..=256).contains(&signing.as_millis()), "{signing:?}");
        assert_eq!(budget.wait(now + COST * 5), None);
    }
}
