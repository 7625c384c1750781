//! Decides how long the program may run without a confirmation that the lock is held.
//!
//! A session can end at any moment, for example when the servers find that its node has failed. No other client gets
//! the lock during the lock delay that follows. So the lock is safe for this time after each confirmation:
//!
//! ```text
//! 0 s: a request is sent that confirms the lock    9 s: SIGTERM    14 s: SIGKILL    15 s: end of the lock delay
//! ```

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::child::EXIT_LIMIT;
use lictor_client::ClientError;

/// The time for which no other client can have the lock.
pub struct Lease {
    /// Time at which the last request was sent that confirmed the lock.
    confirmed: Instant,
}

/// Time after the end of a session in which the servers give its locks to no other session.
pub const LOCK_DELAY: Duration = Duration::from_secs(15);
/// Maximum time of a blocking query that confirms the lock.
pub const CONFIRM_WAIT: Duration = Duration::from_secs(1);
/// Time between SIGKILL and the end of the lock delay.
const KILL_MARGIN: Duration = Duration::from_secs(1);
/// Time after which a request is sent again, because it may wait for a server that is frozen or cut off.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between a request that fails and the next one.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Lease {
    /// `sent` is the time at which the request was sent that acquired the lock.
    pub fn new(sent: Instant) -> Lease {
        Lease { confirmed: sent }
    }

    /// Returns the time at which the program must be killed.
    pub fn kill_at(&self) -> Instant {
        self.confirmed + LOCK_DELAY - KILL_MARGIN
    }

    /// Returns the time at which the program must be asked to end.
    pub fn stop_at(&self) -> Instant {
        self.kill_at() - EXIT_LIMIT
    }

    /// Extends the lease, and returns when the program must end: the lock is lost, `retries` retries have failed, or
    /// there was no confirmation in time. `is_held` is [`super::Protocol::is_held`].
    pub async fn watch(
        &mut self,
        retries: u64,
        mut is_held: impl AsyncFnMut(u64) -> Result<(bool, u64), ClientError>,
    ) {
        let (mut index, mut failures) = (0, 0);
        while Instant::now() < self.stop_at() {
            let sent = Instant::now();
            let Ok(response) = timeout_at(self.stop_at(), timeout(RESPONSE_TIMEOUT, is_held(index))).await
            else {
                return;
            };
            match response {
                Ok(Ok((true, new_index))) => {
                    (self.confirmed, index, failures) =
                        (sent, lictor_client::next_index(index, new_index), 0);
                }
                Ok(Err(_)) if failures < retries => {
                    (index, failures) = (0, failures + 1);
                    sleep_until(self.stop_at().min(sent + RETRY_PAUSE)).await;
                }
                Ok(Ok((false, _)) | Err(_)) => return,
                Err(_no_response) => index = 0,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use tokio::time::sleep;

    use super::*;

    /// Watches a lock for a minute. During `outage`, requests fail after `error_after`. Returns the time of SIGKILL
    /// since the start of the outage, or `None` if the program keeps running.
    async fn kill_time(outage: Range<Duration>, error_after: Duration, retries: u64) -> Option<Duration> {
        let start = Instant::now();
        let mut lease = Lease::new(start);
        let is_held = async |index| {
            if index > 0 && !outage.contains(&start.elapsed()) {
                sleep(CONFIRM_WAIT).await;
            }
            if outage.contains(&start.elapsed()) {
                sleep(error_after).await;
                return Err(ClientError::Failed("no response".into()));
            }
            Ok((true, 7))
        };
        timeout(Duration::from_secs(60), lease.watch(retries, is_held)).await.ok()?;
        assert!(Instant::now() <= lease.stop_at(), "the program has all its time after SIGTERM");
        Some(lease.kill_at() - (start + outage.start))
    }

    /// Returns starts of an outage, and times after which requests fail. The last one is that of a frozen agent.
    fn cases() -> impl Iterator<Item = (Duration, Duration)> {
        let starts = (0..30).map(|step| Duration::from_millis(step * 170));
        starts
            .flat_map(|start| [0, 600, 2_500, 7_000, 3_600_000].map(|ms| (start, Duration::from_millis(ms))))
    }

    #[tokio::test(start_paused = true)]
    async fn program_is_killed_before_the_lock_delay_can_end() {
        for (start, error_after) in cases() {
            for retries in [0, 3, 1000] {
                let killed = kill_time(start..Duration::MAX, error_after, retries).await;
                assert!(killed.unwrap() <= LOCK_DELAY - KILL_MARGIN, "{start:?}, {error_after:?}, {retries}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn program_keeps_running_during_an_election() {
        for (start, error_after) in cases() {
            let killed = kill_time(start..start + Duration::from_secs(4), error_after, 3).await;
            assert_eq!(killed, None, "{start:?}, {error_after:?}");
        }
    }
}
