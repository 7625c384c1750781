//! Runs background work: one function, after each change that concerns it, at a period, and again after a failure.
//!
//! The supervisor gets the start and the result of each run, so work that hangs or keeps failing is a problem of the agent.

use std::{fmt::Display, future::pending, time::Duration};

use futures_util::{
    FutureExt,
    future::{BoxFuture, select_all},
};
use tokio::{sync::watch, time::sleep};

use crate::{
    backoff::Backoff,
    clock::next_round,
    supervisor::{Job, ProblemName, Supervisor},
};

/// The schedule of one piece of background work.
#[must_use]
#[derive(Default)]
pub struct Driver {
    supervisor: Supervisor,
    name: &'static str,
    changes: Vec<Subscribe>,
    period: Option<Duration>,
    rest: Option<Duration>,
    retries: Option<Backoff>,
    results: Option<Job>,
}

/// Returns a future that ends with the next change.
type Subscribe = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

/// The result of a run.
pub enum Run {
    Done,
    /// The work is due again after this time, even without a change.
    Again(Duration),
    Failed(String),
}

/// The problem of a run of background work that does not end.
pub const WORK_HANGS: ProblemName = ProblemName("work_hangs");
/// Time after which a run of background work is a problem. It is not cancelled, because it may be halfway through a change.
const RUN_TIME_MAX: Duration = Duration::from_secs(120);

impl Driver {
    /// `name` describes the work to an operator, such as "deleting expired tokens".
    pub fn new(supervisor: &Supervisor, name: &'static str) -> Driver {
        Driver { supervisor: supervisor.clone(), name, ..Driver::default() }
    }

    /// Runs the work at the start and after each change. `subscribe` is called before each run, so no change is missed.
    pub fn on<F: Future + Send + 'static>(mut self, subscribe: impl Fn() -> F + Send + 'static) -> Driver {
        self.changes.push(Box::new(move || subscribe().map(drop).boxed()));
        self
    }

    /// Runs the work at the start and after each change of a watched value.
    pub fn on_change<T: Send + Sync + 'static>(self, value: watch::Receiver<T>) -> Driver {
        self.on(move || {
            let mut value = value.clone();
            value.mark_unchanged();
            async move {
                let Ok(()) = value.changed().await else { return pending().await };
            }
        })
    }

    /// Runs the work at this period. If it follows no changes, the first run waits for the period, too.
    pub fn every(self, period: Duration) -> Driver {
        Driver { period: Some(period), ..self }
    }

    /// Sets the least time between two runs, so that many changes cause few runs.
    pub fn resting(self, rest: Duration) -> Driver {
        Driver { rest: Some(rest), ..self }
    }

    /// Repeats a failed run by one of the policies in [`crate::pace`]. Otherwise it waits for a change or its period.
    pub fn retrying(self, retries: Backoff) -> Driver {
        Driver { retries: Some(retries), ..self }
    }

    /// Makes runs that keep failing a problem with this code.
    pub fn reporting(self, code: impl Into<ProblemName>) -> Driver {
        Driver { results: Some(self.supervisor.job(code)), ..self }
    }

    /// Never returns. The compiler can prove that the future is `Send` only if `work` owns all that it captures.
    pub async fn run<R: Into<Run>>(self, mut work: impl AsyncFnMut() -> R) {
        let hangs = self.supervisor.job(WORK_HANGS);
        let mut failures = 0;
        if let Some(period) = self.period.filter(|_| self.changes.is_empty()) {
            next_round(period).await;
        }
        loop {
            let mut wakers = Vec::from_iter(self.changes.iter().map(|subscribe| subscribe()));
            hangs.started(self.name, RUN_TIME_MAX);
            let run = work().await.into();
            hangs.succeeded();

            let timer = self.record(run, &mut failures);
            wakers.push(timer.map_or(pending().boxed(), |time| sleep(time).boxed()));
            wakers.extend(self.period.map(|period| next_round(period).boxed()));
            if let Some(rest) = self.rest {
                sleep(rest).await;
            }
            select_all(wakers).await;
        }
    }

    /// Reports the result of a run, and returns the time after which it demands another one.
    fn record(&self, run: Run, failures: &mut u32) -> Option<Duration> {
        let Run::Failed(error) = run else {
            self.results.iter().for_each(Job::succeeded);
            *failures = 0;
            return if let Run::Again(time) = run { Some(time) } else { None };
        };
        tracing::debug!(work = self.name, error, "background work has failed");
        self.results.iter().for_each(|job| job.failed(&error));
        *failures = failures.saturating_add(1);
        Some(self.retries?.random_pause(*failures - 1, fastrand::f64()))
    }
}

impl From<()> for Run {
    fn from((): ()) -> Run {
        Run::Done
    }
}

impl<T, E: Display> From<Result<T, E>> for Run {
    fn from(result: Result<T, E>) -> Run {
        result.map_or_else(|error| Run::Failed(error.to_string()), |_| Run::Done)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::{
        pace::{QUICK, SLOW, STEADY, URGENT_RETRIES},
        supervisor::GRACE,
    };

    fn driver() -> Driver {
        Driver::new(&Supervisor::default(), "testing")
    }

    /// Returns the starts of the runs within a minute, in milliseconds. `work` gets the number of each run.
    async fn starts(driver: Driver, work: impl Fn(usize) -> Run) -> Vec<u128> {
        let start = Instant::now();
        let mut times = Vec::new();
        let runs = driver.run(async || {
            times.push(start.elapsed().as_millis());
            assert!(times.len() < 100, "the driver spins");
            work(times.len())
        });
        timeout(6 * SLOW, runs).await.unwrap_err();
        times
    }

    #[tokio::test(start_paused = true)]
    async fn changes_during_a_run_cause_one_more_run_after_the_rest() {
        let value = watch::Sender::new(());
        let work = |number| {
            (number..3).for_each(|_| value.send_replace(()));
            Run::Done
        };
        assert_eq!(starts(driver().on_change(value.subscribe()).resting(QUICK), work).await, [0, 100, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn value_whose_sender_is_gone_causes_no_runs() {
        let (_, value) = watch::channel(());
        assert_eq!(starts(driver().on_change(value), |_| Run::Done).await, [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn periodic_work_waits_for_its_period_even_after_a_failure() {
        let times = starts(driver().every(SLOW), |_| Run::Failed("full".into())).await;
        assert!(times[0] > 0 && times.len() >= 5, "{times:?}");
        assert!(
            times.windows(2).all(|pair| (pair[1] - pair[0]).abs_diff(SLOW.as_millis()) < 64),
            "{times:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_between_retries_grow_until_a_success() {
        let work = |number| match number {
            1 | 2 | 3 | 5 => Run::Failed("full".into()),
            4 => Run::Again(SLOW),
            _ => Run::Done,
        };
        assert_eq!(
            starts(driver().retrying(URGENT_RETRIES), work).await,
            [0, 500, 1500, 3500, 13_500, 14_000]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn run_that_hangs_or_keeps_failing_is_a_problem_until_it_succeeds() {
        let supervisor = Supervisor::default();
        let result = watch::Sender::new(None);
        let driver =
            Driver::new(&supervisor, "testing").on_change(result.subscribe()).reporting(ProblemName("fails"));
        let mut runs =
            pin!(driver.run(async || result.subscribe().wait_for(Option::is_some).await.unwrap().unwrap()));
        for (next, time, expected) in [
            (None, RUN_TIME_MAX - STEADY, None),
            (None, STEADY, Some((WORK_HANGS, "testing"))),
            (Some(Err("full")), GRACE, Some((ProblemName("fails"), "full"))),
            (Some(Ok(())), 2 * RUN_TIME_MAX, None),
        ] {
            result.send_replace(next);
            timeout(time, &mut runs).await.unwrap_err();
            let failures = supervisor.failures();
            let found = Vec::from_iter(failures.iter().map(|failure| (failure.code, &*failure.cause.text)));
            assert_eq!(found, expected.as_slice());
        }
    }
}
