//! Measures how long writes of the Raft log take, also while one has not returned.

use std::time::Duration;

use tokio::{sync::watch, time::Instant};

/// The writes of one log. Clones share their state.
#[derive(Clone, Default)]
pub struct Activity(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// Number of jobs that are being written or wait for it.
    jobs: usize,
    /// Start of the current write.
    since: Option<Instant>,
    /// Duration and end of the last write.
    last: Option<(Duration, Instant)>,
}

/// Time after which an unfinished write of the Raft log counts as hanging. The server then reports a problem, and
/// supports no candidate.
pub const HANG_TIME: Duration = Duration::from_secs(10);
/// Minimum duration of a write that is used instead of a test write, because tests would delay entries on such a slow disk.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// Time for which a slow write replaces test writes.
const SLOW_WRITE_VALIDITY: Duration = Duration::from_secs(4);

impl Activity {
    /// Records that a job waits for the disk.
    pub fn job_added(&self) {
        self.0.send_if_modified(|state| {
            state.jobs += 1;
            state.since.get_or_insert_with(Instant::now);
            false
        });
    }

    /// Records the end of a write with this number of jobs.
    pub fn jobs_ended(&self, count: usize) {
        self.0.send_if_modified(|state| {
            let Some(since) = state.since else { return false };
            let now = Instant::now();
            state.jobs -= count;
            state.since = (state.jobs > 0).then_some(now);
            // A write without jobs began before `since`, so it would make the disk look faster than it is.
            if count > 0 {
                state.last = Some((now - since, now));
            }
            count > 0
        });
    }

    /// Returns how long the current write has taken so far. `None` if the disk is idle.
    pub fn writing_for(&self) -> Option<Duration> {
        self.0.borrow().since.map(|since| since.elapsed())
    }

    /// Returns whether the current write has lasted for [`HANG_TIME`].
    pub fn hangs(&self) -> bool {
        self.writing_for() >= Some(HANG_TIME)
    }

    /// Returns whether the current or the last write has taken longer than `limit`.
    pub fn is_slower_than(&self, limit: Duration) -> bool {
        let last = self.0.borrow().last.map(|(took, _)| took);
        self.writing_for().max(last) > Some(limit)
    }

    /// Returns the duration of the current write when it has ended, or that of a recent slow one. `None` if only a test
    /// write can tell how long the disk takes.
    pub async fn observe(&self) -> Option<Duration> {
        let mut state = self.0.subscribe();
        let is_writing = state.borrow_and_update().since.is_some();
        if is_writing {
            state.changed().await.ok()?;
        }
        let (took, ended) = state.borrow().last?;
        (is_writing || (took >= SLOW_WRITE && ended.elapsed() < SLOW_WRITE_VALIDITY)).then_some(took)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rest_of_a_write_without_jobs_does_not_count_as_a_fast_write() {
        let activity = Activity::default();
        activity.job_added();
        let disk = async {
            for (millis, jobs) in [(100, 0), (3000, 1)] {
                advance(Duration::from_millis(millis)).await;
                activity.jobs_ended(jobs);
            }
        };
        assert_eq!(tokio::join!(activity.observe(), disk).0, Some(Duration::from_secs(3)));
    }
}
