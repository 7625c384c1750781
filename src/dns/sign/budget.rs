//! Limits the share of a thread's time that new signatures take.

use std::time::{Duration, Instant};

/// Time that a thread may spend on new signatures.
pub struct Budget {
    /// Signatures may take one part in this many of the time.
    parts: u32,
    /// How far `earned_at` may be in the future. It allows a burst of signatures.
    advance_max: Duration,
    /// Time at which the signatures so far are within the share.
    earned_at: Option<Instant>,
}

/// Maximum time that counts for one signature. It takes longer only if the thread was interrupted.
const COST_MAX: Duration = Duration::from_millis(1);

impl Budget {
    /// `burst` is the time that signatures may take without a pause.
    pub fn new(parts: u32, burst: Duration) -> Budget {
        Budget { parts, advance_max: burst * parts, earned_at: None }
    }

    /// Returns the time until the next signature is allowed. `None` if it is allowed now.
    pub fn wait(&self, now: Instant) -> Option<Duration> {
        self.earned_at?.checked_duration_since(now + self.advance_max)
    }

    pub fn spend(&mut self, cost: Duration, now: Instant) {
        let start = self.earned_at.map_or(now, |at| at.max(now));
        self.earned_at = Some(start + cost.min(COST_MAX) * self.parts);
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
