//! The feeds that one stream reads. It keeps their last values, and starts failed feeds again.

use std::{future::pending, sync::Arc, time::Duration};

use ahash::AHashMap;
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture, abortable},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::{Kind, Mesh, MeshError, Reader, Snapshot, Subject, Wait};
use lictor_catalog::Secret;
use lictor_io::backoff::Backoff;

/// The feeds of one stream, all read with its token.
pub(super) struct Inputs {
    mesh: Arc<Mesh>,
    token: Secret,
    all: AHashMap<Arc<Subject>, Input>,
    /// One wait for each input. A change wakes only its own, so its cost does not depend on their number.
    waits: FuturesUnordered<Abortable<BoxFuture<'static, Arc<Subject>>>>,
}

/// What a stream knows about a subject.
#[derive(Clone)]
pub(super) struct Reading {
    pub subject: Arc<Subject>,
    /// The last value. It stays after an error, unless the token has lost its right or the subject is gone.
    pub snapshot: Option<Snapshot>,
    /// Why the last attempt has failed.
    pub error: Option<MeshError>,
    /// Number of attempts that have failed since the last value.
    pub failures: u32,
    /// Whether there is no value [`PATIENCE`] after the first attempt.
    pub is_late: bool,
}

struct Input {
    reading: Reading,
    /// `None` until the next attempt, if the feed has ended.
    reader: Option<Reader>,
    late_at: Instant,
    /// Whether the input was requested since [`Inputs::remove_unused`].
    is_used: bool,
    wait: Option<AbortHandle>,
}

/// Pauses after a feed has failed.
const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(100), Duration::from_secs(5)).with_jitter(0.5, 1.5);
/// Number of failed attempts after which an input counts as unreadable. The attempts continue.
pub(super) const FAILURES_MAX: u32 = 8;
/// Time after which an input without a value is late.
const PATIENCE: Duration = Duration::from_secs(2);
/// Interval at which the token is checked while no server responds, because it may expire.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Inputs {
    pub fn new(mesh: Arc<Mesh>, token: Secret) -> Inputs {
        Inputs { mesh, token, all: AHashMap::new(), waits: FuturesUnordered::new() }
    }

    /// Returns what is known about a subject, and follows it from now on.
    pub fn get(&mut self, subject: Subject) -> Reading {
        if let Some(input) = self.all.get_mut(&subject) {
            input.is_used = true;
            return input.reading.clone();
        }
        let reading =
            Reading { subject: subject.into(), snapshot: None, error: None, failures: 0, is_late: false };
        let late_at = Instant::now() + PATIENCE;
        let mut input = Input { reading, reader: None, late_at, is_used: true, wait: None };
        self.waits.push(input.update(&self.mesh, &self.token));
        let reading = input.reading.clone();
        self.all.insert(reading.subject.clone(), input);
        reading
    }

    /// Stops following the subjects that were not requested since the last call.
    pub fn remove_unused(&mut self) {
        self.all.retain(|_, input| std::mem::take(&mut input.is_used));
    }

    /// Waits for a change, and returns the new reading. It is safe to cancel.
    pub async fn changed(&mut self) -> Reading {
        loop {
            let Some(woken) = self.waits.next().await else { return pending().await };
            let Some(input) = woken.ok().and_then(|subject| self.all.get_mut(&subject)) else { continue };
            let before = input.reading.summary();
            self.waits.push(input.update(&self.mesh, &self.token));
            if input.reading.summary() != before {
                return input.reading.clone();
            }
        }
    }
}

impl Reading {
    /// Returns whether there is a value, and a server sends its changes.
    pub fn is_confirmed(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.age.is_none())
    }

    /// Returns a value that changes whenever the configuration may change.
    fn summary(&self) -> impl PartialEq + use<> {
        let index = self.snapshot.as_ref().map(|snapshot| snapshot.index);
        let is_forbidden = matches!(self.error, Some(MeshError::Forbidden(..)));
        (index, self.is_confirmed(), self.failures.min(FAILURES_MAX), is_forbidden, self.is_late)
    }

    /// Records an error. Returns the pause before the next attempt.
    fn fail(&mut self, error: MeshError) -> Duration {
        // A shared feed also ends if the token of another proxy is deleted.
        let is_own = self.subject.scope.is_none();
        self.snapshot
            .take_if(|_| is_own && matches!(error, MeshError::Forbidden(..) | MeshError::Missing(_)));
        // No server sends changes of the value that stays.
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.age = snapshot.age.or(Some(Duration::ZERO)));
        let pause = RETRY.random_pause(self.failures, fastrand::f64());
        (self.error, self.failures) = (Some(error), self.failures.saturating_add(1));
        pause
    }
}

impl Input {
    /// Reads the feed. Returns a future that completes when it must be read again.
    fn update(&mut self, mesh: &Mesh, token: &Secret) -> Abortable<BoxFuture<'static, Arc<Subject>>> {
        let now = Instant::now();
        let mut wake_at = self.read(mesh, token, now).unwrap_or_else(|error| {
            self.reader.take_if(|reader| reader.is_ended());
            Some(now + self.reading.fail(error))
        });
        let is_missing = self.reading.snapshot.is_none();
        self.reading.is_late = is_missing && now >= self.late_at;
        if is_missing && now < self.late_at {
            wake_at = Some(wake_at.map_or(self.late_at, |at| at.min(self.late_at)));
        }
        let subject = self.reading.subject.clone();
        let (wait, handle) = abortable(match (self.reader.as_ref().map(Reader::changed), wake_at) {
            (Some(changed), None) => changed.map(|()| subject).boxed(),
            (Some(changed), Some(at)) => timeout_at(at, changed).map(|_| subject).boxed(),
            (None, at) => sleep_until(at.unwrap_or(now)).map(|()| subject).boxed(),
        });
        self.wait = Some(handle);
        wait
    }

    /// Takes the value of the feed, if it has one. Returns when to do that again without a change.
    fn read(&mut self, mesh: &Mesh, token: &Secret, now: Instant) -> Result<Option<Instant>, MeshError> {
        let reading = &mut self.reading;
        let reader = match &mut self.reader {
            Some(reader) => reader,
            none => none.insert(mesh.reader(Subject::clone(&reading.subject), token, Wait::Cached)?),
        };
        if let Some(deadline) = reader.refresh_deadline(now).filter(|deadline| *deadline > now) {
            return Ok(Some(deadline));
        }
        (reading.snapshot, reading.error, reading.failures) =
            (Some(reader.read(mesh.settings.clock)?), None, 0);
        let checks_token = reading.subject.kind == Kind::Proxy && !reading.is_confirmed();
        Ok(checks_token.then(|| now + TOKEN_CHECK_INTERVAL))
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        self.wait.iter().for_each(AbortHandle::abort);
    }
}
