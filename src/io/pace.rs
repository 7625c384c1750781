//! The intervals and the policies for retries that background work and commands share, and the waits for a condition.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;

/// Interval for a state on this host that delays a start, a stop or a request.
pub const RAPID: Duration = Duration::from_millis(20);
/// Interval for a cheap request whose result is expected within seconds.
pub const QUICK: Duration = Duration::from_millis(100);
/// Interval for a request that makes the servers work, while a command waits for its result.
pub const MODERATE: Duration = Duration::from_millis(500);
/// Interval for work that reads all members or hosts, and must follow them closely.
pub const STEADY: Duration = Duration::from_secs(1);
/// Interval for work that can wait.
pub const SLOW: Duration = Duration::from_secs(10);

/// Retries of work whose failure sends nothing to other agents.
pub const LOCAL_RETRIES: Backoff = Backoff::doubling(RAPID, STEADY);
/// Retries of a request without which this host is cut off.
pub const URGENT_RETRIES: Backoff = Backoff::doubling(MODERATE, Duration::from_secs(8));
/// Retries of all other work. The jitter applies only to callers of [`Backoff::random_pause`], such as the driver.
pub const PATIENT_RETRIES: Backoff =
    Backoff::doubling(Duration::from_millis(250), Duration::from_secs(30)).with_jitter(0.5, 1.0);

/// Repeats an attempt until it succeeds. An attempt is never cancelled, so it needs a time limit of its own.
///
/// # Errors
/// Returns the error of the first attempt that ends after `time_limit`.
pub async fn wait_until<T, E>(
    time_limit: Duration,
    interval: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < time_limit => sleep(interval).await,
            result => return result,
        }
    }
}

/// Waits for a state that reports no changes, such as one that depends on the time. The caller sets the time limit.
pub async fn poll(interval: Duration, is_reached: impl Fn() -> bool) {
    while !is_reached() {
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_ends_with_the_first_success_or_the_last_error() {
        // The time limit in seconds, and the result if the fourth attempt succeeds.
        for (secs, expected) in [(0, Err(1)), (2, Err(3)), (3, Ok(4)), (u64::MAX, Ok(4))] {
            let mut count = 0;
            let attempt = async || {
                count += 1;
                if count < 4 { Err(count) } else { Ok(count) }
            };
            assert_eq!(wait_until(Duration::from_secs(secs), STEADY, attempt).await, expected);
        }
    }
}
