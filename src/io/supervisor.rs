//! Knows which work of an agent keeps failing. A loop that keeps something current needs a [`Job`], which only the
//! [`Supervisor`] creates, and reports the result of each attempt. What has failed for [`GRACE`] is a problem of the
//! agent, without any further code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use chrono::{DateTime, Utc};
use tokio::time::Instant;

use crate::{clock, mutex::lock};

/// The jobs of one agent. Clones share them.
#[derive(Clone, Default)]
pub struct Supervisor(Arc<Mutex<Vec<Weak<JobState>>>>);

/// The name of a row in the table of problems, which the crate `cluster` has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProblemName(pub &'static str);

/// The handle with which one loop reports its results. Clones share it. Its failures end with the last clone.
#[derive(Clone)]
pub struct Job(Arc<JobState>);

struct JobState {
    code: ProblemName,
    /// By the part of the work that fails. The key is empty if the work has no parts.
    failing: Mutex<BTreeMap<String, Failing>>,
}

/// Why an attempt has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause {
    pub text: String,
    /// Name of the service that is affected, if there is one.
    pub service: String,
    /// Name of the node that has the fault, if it is not that of this agent.
    pub node: String,
}

/// Work that has failed for long enough.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: ProblemName,
    pub since: DateTime<Utc>,
    /// The latest cause.
    pub cause: Cause,
}

struct Failing {
    failure: Failure,
    /// Time from which the failure is a problem.
    due: Instant,
    /// Time of the latest attempt, if the failure counts only while attempts are repeated.
    attempted: Option<Instant>,
}

/// Time for which work may fail before it is a problem. An election or a restart of a server takes less.
pub const GRACE: Duration = Duration::from_secs(20);
/// Time without a further attempt after which a failed attempt is forgotten, because it is not needed any more.
const ATTEMPT_AGE_MAX: Duration = Duration::from_secs(35);

impl Supervisor {
    /// Returns a job whose failures are problems with this code.
    pub fn job(&self, code: impl Into<ProblemName>) -> Job {
        let job = Arc::new(JobState { code: code.into(), failing: Mutex::default() });
        let mut jobs = lock(&self.0);
        jobs.retain(|job| job.strong_count() > 0);
        jobs.push(Arc::downgrade(&job));
        Job(job)
    }

    /// Takes over the jobs of a part that was started before this supervisor.
    pub fn include(&self, part: &Supervisor) {
        let jobs = lock(&part.0).clone();
        lock(&self.0).extend(jobs);
    }

    /// Returns the work that has failed for [`GRACE`], and has not succeeded since. Of several jobs with the same work
    /// and the same cause, only the first is returned.
    pub fn failures(&self) -> Vec<Failure> {
        let (now, mut failures) = (Instant::now(), Vec::new());
        for job in lock(&self.0).iter().filter_map(Weak::upgrade) {
            let failing = lock(&job.failing);
            let is_due = |it: &&Failing| !it.is_over(now) && it.due <= it.attempted.unwrap_or(now);
            failures.extend(failing.values().filter(is_due).map(|it| it.failure.clone()));
        }
        let mut seen = BTreeSet::new();
        failures.retain(|it: &Failure| seen.insert((it.code, it.cause.clone())));
        failures
    }
}

impl Job {
    /// Records the result of an attempt. A failure lasts until the next success.
    pub fn report<T>(&self, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
    }

    pub fn succeeded(&self) {
        lock(&self.0.failing).clear();
    }

    pub fn failed(&self, cause: impl Display) {
        self.set([(String::new(), Cause::new(cause))].into());
    }

    /// Records the start of work that is a problem unless it succeeds within `time_limit`.
    pub(crate) fn started(&self, name: &str, time_limit: Duration) {
        self.failed(name);
        lock(&self.0.failing).values_mut().for_each(|failing| failing.due = Instant::now() + time_limit);
    }

    /// Makes the current failures problems at once, because waiting will not end them.
    pub fn escalate(&self) {
        lock(&self.0.failing).values_mut().for_each(|failing| failing.due = Instant::now());
    }

    /// Sets all parts of the work that fail now. Each has its own start.
    pub fn set(&self, parts: BTreeMap<String, Cause>) {
        let mut failing = lock(&self.0.failing);
        failing.retain(|part, _| parts.contains_key(part));
        parts.into_iter().for_each(|(part, cause)| self.add(&mut failing, part, cause, None));
    }

    /// Records an attempt that may never be repeated. It is a problem only while attempts for this part keep failing.
    pub fn attempted(&self, part: impl FnOnce() -> String, error: Option<String>) {
        let (mut failing, now) = (lock(&self.0.failing), Instant::now());
        failing.retain(|_, failing| !failing.is_over(now));
        match error {
            Some(error) => self.add(&mut failing, part(), Cause::new(error), Some(now)),
            None if failing.is_empty() => {}
            None => drop(failing.remove(&part())),
        }
    }

    /// Records a fault that has done harm. It is a problem at once, and until it has not occurred for
    /// [`ATTEMPT_AGE_MAX`]. Returns whether that problem begins now.
    pub fn occurred(&self, part: &str, cause: impl Display) -> bool {
        let now = Instant::now();
        let mut failing = lock(&self.0.failing);
        let since =
            failing.get(part).filter(|former| !former.is_over(now)).map(|former| former.failure.since);
        let failure =
            Failure { code: self.0.code, since: since.unwrap_or_else(clock::utc), cause: Cause::new(cause) };
        failing.insert(part.into(), Failing { failure, due: now, attempted: Some(now) });
        since.is_none()
    }

    fn add(
        &self,
        all: &mut BTreeMap<String, Failing>,
        part: String,
        cause: Cause,
        attempted: Option<Instant>,
    ) {
        let former = all.get(&part).map(|former| (former.failure.since, former.due));
        let (since, due) = former.unwrap_or_else(|| (clock::utc(), Instant::now() + GRACE));
        all.insert(part, Failing { failure: Failure { code: self.0.code, since, cause }, due, attempted });
    }
}

impl Cause {
    pub fn new(text: impl Display) -> Cause {
        Cause { text: text.to_string(), ..Cause::default() }
    }
}

impl Failing {
    fn is_over(&self, now: Instant) -> bool {
        self.attempted.is_some_and(|attempted| attempted + ATTEMPT_AGE_MAX <= now)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const CODE: ProblemName = ProblemName("testing");
    const SECOND: Duration = Duration::from_secs(1);

    fn causes(supervisor: &Supervisor) -> Vec<String> {
        supervisor.failures().into_iter().map(|failure| failure.cause.text).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn equal_failures_of_several_jobs_are_one_problem() {
        let supervisor = Supervisor::default();
        let jobs = ["same", "other", "same"].map(|cause| (supervisor.job(CODE), cause));
        jobs.iter().for_each(|(job, cause)| job.failed(cause));
        advance(GRACE).await;
        assert_eq!(causes(&supervisor), ["same", "other"]);
        jobs[0].0.succeeded();
        assert_eq!(causes(&supervisor), ["other", "same"]);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_is_a_problem_after_the_grace_and_until_a_success() {
        let supervisor = Supervisor::default();
        let job = supervisor.job(CODE);
        job.failed("first");
        advance(GRACE - SECOND).await;
        job.failed("second");
        assert!(causes(&supervisor).is_empty());
        advance(SECOND).await;
        assert_eq!(causes(&supervisor), ["second"]);
        advance(100 * GRACE).await;
        assert_eq!(causes(&supervisor), ["second"], "a loop that hangs stays a problem");
        job.report(&Ok::<_, String>(()));
        job.report(&Err::<(), _>("third"));
        assert!(causes(&supervisor).is_empty(), "the grace starts again");
        job.escalate();
        assert_eq!(causes(&supervisor), ["third"]);
        drop(job);
        assert!(causes(&supervisor).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn fault_that_has_occurred_is_a_problem_at_once_and_ends_by_itself() {
        let supervisor = Supervisor::default();
        let job = supervisor.job(CODE);
        for _ in 0..2 {
            assert!(job.occurred("total", "first") && !job.occurred("total", "second"));
            assert_eq!(causes(&supervisor), ["second"]);
            advance(ATTEMPT_AGE_MAX).await;
            assert!(causes(&supervisor).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_part_has_its_own_start() {
        let supervisor = Supervisor::default();
        let job = supervisor.job(CODE);
        let set = |parts: &[&str]| job.set(parts.iter().map(|it| (it.to_string(), Cause::new(it))).collect());
        set(&["db", "web"]);
        advance(GRACE).await;
        set(&["mail", "web"]);
        assert_eq!(causes(&supervisor), ["web"]);
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_are_a_problem_only_while_they_keep_failing() {
        let supervisor = Supervisor::default();
        let job = supervisor.job(CODE);
        let attempt = |part: &str, error: Option<&str>| job.attempted(|| part.into(), error.map(Into::into));
        attempt("sessions", Some("full"));
        advance(GRACE).await;
        assert!(causes(&supervisor).is_empty(), "it has failed only once");
        attempt("sessions", Some("still full"));
        attempt("members", None);
        assert_eq!(causes(&supervisor), ["still full"]);
        advance(ATTEMPT_AGE_MAX).await;
        assert!(causes(&supervisor).is_empty());
        attempt("sessions", Some("full again"));
        assert!(causes(&supervisor).is_empty());
    }
}
