//! Saves what an agent needs after a restart: registrations over the API, the last status of TTL checks, and the ID of
//! the node. `docs/reference/formats.md` describes the files.
//!
//! One thread owns the files. It applies each change to a copy of the registrations, writes the files, and only then
//! changes the registrations. A registration is confirmed once it is durable. If it cannot be saved, nothing changes.
//! Only maintenance mode takes effect in any case, and is saved later.
//!
//! ```text
//! change by HTTP or reload ─> queue ─> apply to a copy ─> write files ─> apply ─> respond
//! status of a TTL check ─> apply ─> queue ─> append to the journal ─> respond
//! ```

mod file_format;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod import;
mod node_id;
mod registrations;
#[cfg(test)]
mod tests;
mod ttl_journal;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::replace,
    path::Path,
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, TrySendError},
    },
    time::{Duration, Instant},
};

use tokio::{sync::oneshot, task::JoinHandle};

use super::{
    causes::Cause,
    registry::{Ids, Local, change::Change},
    state::{ChangeError, LocalState},
};
use lictor_catalog::Key;
use lictor_check::{Kind, Resumption};
use lictor_cluster::{now, problems::Code};
use lictor_io::{
    clock,
    mutex::lock,
    supervisor::{self, Supervisor},
    task::spawn_blocking,
    worker::{self, Receiver},
};
use registrations::{Files, RegistrationFiles};
use ttl_journal::TtlJournal;

pub use import::import;
pub use node_id::node_id;
pub use ttl_journal::TtlState;

/// All saved files. One thread owns this.
pub struct Store {
    files: RegistrationFiles,
    journal: TtlJournal,
    /// Time at which the journal must be synced to disk.
    sync_due: Option<Instant>,
    /// Why the last write to the journal has failed. Only the first of several failures is logged.
    journal_error: Option<String>,
    /// Entries whose files are outdated.
    unsaved: Ids,
    /// The files of the last refused change and the error, until they could be written.
    refused: Option<(Files, String)>,
    /// The checks that continue from before a restart, until the start.
    pub(super) resumed: BTreeMap<Key, Resumption>,
}

/// Sends jobs to the thread that owns the files.
pub struct StoreHandle {
    jobs: Arc<worker::Sender<Job>>,
}

enum Job {
    Change(Box<Change>, Cause, Reply),
    /// Saves the current status of a TTL check.
    TtlUpdate(Key, oneshot::Sender<()>),
    /// Saves a service again, because the catalog has received its tags.
    SaveService(Key),
    Stop,
}

type Reply = oneshot::Sender<Result<(), ChangeError>>;

/// Maximum number of jobs that wait for the thread that owns the files. Further ones fail at once.
const JOBS_MAX: usize = 1024;
/// Maximum number of jobs that are written together.
const BATCH_MAX: usize = 256;
/// How long a client waits for the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until a status in the journal is synced to disk.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

impl StoreHandle {
    /// Saves a change, applies it, and returns its result.
    pub async fn change(&self, change: Change, cause: Cause) -> Result<(), ChangeError> {
        let done = self.send(|reply| Job::Change(change.into(), cause, reply))?;
        match tokio::time::timeout(DISK_TIMEOUT, done).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(ChangeError::NotSaved("this agent is stopping".into())),
            Err(_) => {
                let text = format!(
                    "the disk did not respond within {DISK_TIMEOUT:?}: the change may still be applied later"
                );
                Err(ChangeError::NotSaved(text))
            }
        }
    }

    /// Requests a change without waiting for its result.
    pub fn change_later(&self, change: Change) {
        if let Err(failure) = self.send(|reply| Job::Change(change.into(), Cause::default(), reply)) {
            tracing::warn!(%failure, "failed to change the registrations of this agent");
        }
    }

    /// Saves a service again without waiting. If that fails, its tags are written to the catalog again after a restart.
    pub fn save_service_later(&self, id: Key) {
        let _queue_is_full = self.jobs.try_send(Job::SaveService(id));
    }

    /// Saves the current status of a TTL check. Returns also if that fails, because the status is valid in
    /// any case.
    pub async fn save_ttl_status(&self, id: Key) {
        if let Ok(done) = self.send(|reply| Job::TtlUpdate(id, reply)) {
            let _saved_or_not = tokio::time::timeout(DISK_TIMEOUT, done).await;
        }
    }

    fn send<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<T>) -> Job,
    ) -> Result<oneshot::Receiver<T>, ChangeError> {
        let (reply, done) = oneshot::channel();
        self.jobs.try_send(job(reply)).map_err(|error| match error {
            TrySendError::Full(_) => {
                ChangeError::NotSaved("too many changes are waiting for the disk, try again later".into())
            }
            TrySendError::Disconnected(_) => ChangeError::NotSaved("this agent is stopping".into()),
        })?;
        Ok(done)
    }

    /// Waits until all jobs so far are done and the thread has ended.
    pub async fn stop(&self, thread: JoinHandle<()>) {
        let jobs = self.jobs.clone();
        // This waits while the queue is full, and fails if the thread has already ended.
        let stopped = spawn_blocking(move || drop(jobs.send(Job::Stop)));
        let ended = async { tokio::join!(stopped, thread) };
        if tokio::time::timeout(DISK_TIMEOUT, ended).await.is_err() {
            tracing::warn!("the registrations of this agent were not saved in time before it stopped");
        }
    }
}

/// Receiver of the jobs that a [`StoreHandle`] sends.
pub struct Queue(Receiver<Job>);

pub fn queue() -> (StoreHandle, Queue) {
    let (jobs, queue) = worker::queue(JOBS_MAX);
    (StoreHandle { jobs: jobs.into() }, Queue(queue))
}

impl Store {
    /// Reads the saved files and restores their registrations into `local`, which already has the definitions
    /// from configuration files. Damaged files are moved away and do not stop the agent.
    ///
    /// # Errors
    /// Returns an error if a directory cannot be created or listed.
    pub fn open(data_dir: &Path, local: &mut Local) -> Result<Store, String> {
        let (files, entries) = RegistrationFiles::open(data_dir)?;
        let (journal, unsaved) = (TtlJournal::open(data_dir), Ids::default());
        let mut store = Store {
            files,
            journal,
            sync_due: None,
            journal_error: None,
            unsaved,
            refused: None,
            resumed: BTreeMap::new(),
        };
        local.restore(entries);
        let unsaved = local.take_unsaved();
        if let Err(error) = store.files.write(files_of(local, &unsaved)) {
            tracing::warn!(error, "failed to update the saved registrations");
            store.unsaved = unsaved;
        }
        let unix_secs = unix_time_secs();
        store.journal.retain(|id, state| {
            local.saves_ttl_state(id) && state.expires > unix_secs && !local.has_booted()
        });
        for TtlState { check, status, output, .. } in store.journal.states().values() {
            local.restore_state(check, status.clone(), output.clone(), now());
        }
        let ttl_left =
            |id: &Key| Some(Duration::from_secs(store.journal.states().get(id)?.expires - unix_secs));
        store.resumed = local.resume_checks(ttl_left, now());
        store.sync();
        Ok(store)
    }

    /// Starts the thread that owns the files. TTL checks continue with their saved status.
    pub fn start(
        mut self,
        mut queue: Queue,
        state: Arc<LocalState>,
        supervisor: &Supervisor,
    ) -> JoinHandle<()> {
        let mut locked = state.lock();
        let resumed = std::mem::take(&mut self.resumed);
        for (id, saved) in self.journal.states().iter().filter(|(id, _)| !resumed.contains_key(*id)) {
            locked.runner.record_report(id, &saved.output);
        }
        drop(locked);
        let job = supervisor.job(Code::RegistrationsNotSaved);
        let refusals = supervisor.job(Code::RegistrationsRefused);
        worker::spawn(Box::pin(async move {
            while self.next(&mut queue.0, &state, &refusals).await {
                job.report(
                    &lock(&state.unsaved).as_ref().or(self.journal_error.as_ref()).map_or(Ok(()), Err),
                );
            }
        }))
    }

    /// Waits for jobs and does them. Returns `false` if the thread must end.
    async fn next(
        &mut self,
        queue: &mut Receiver<Job>,
        state: &LocalState,
        refusals: &supervisor::Job,
    ) -> bool {
        let timeout = self.sync_due.map_or(Duration::MAX, |due| due.saturating_duration_since(now()));
        let first = queue.recv(timeout).await;
        let mut continues = !matches!(first, Err(RecvTimeoutError::Disconnected));
        let (mut changes, mut ttl_updates) = (Vec::new(), Vec::new());
        for job in first.into_iter().chain(queue.try_iter()).take(BATCH_MAX) {
            match job {
                Job::Change(change, cause, reply) => changes.push((*change, cause, reply)),
                Job::TtlUpdate(id, reply) => ttl_updates.push((id, reply)),
                Job::SaveService(id) => drop(self.unsaved.services.insert(id)),
                Job::Stop => {
                    continues = false;
                    break;
                }
            }
        }
        if !changes.is_empty() {
            // A write that hangs cannot report itself.
            refusals.failed("the disk does not respond");
            self.change(changes, state);
            self.report_refusal(refusals);
        }
        self.save_unsaved(state);
        if !ttl_updates.is_empty() {
            self.save_ttl_updates(ttl_updates, state);
        }
        if !continues || self.sync_due.is_some_and(|due| due <= now()) {
            self.try_refused();
            self.report_refusal(refusals);
            self.sync();
        }
        continues
    }

    /// Tests whether the last refused change could be saved now. Its client may never repeat it.
    fn try_refused(&mut self) {
        let Some((files, _)) = self.refused.take() else { return };
        self.refused = self.files.try_write(&files).err().map(|error| (files, error));
    }

    fn report_refusal(&self, refusals: &supervisor::Job) {
        let Some((_, error)) = &self.refused else { return refusals.succeeded() };
        refusals.failed(error);
        refusals.escalate();
    }

    /// Saves and applies several changes with one write. If that fails, tries each change separately.
    fn change(&mut self, changes: Vec<(Change, Cause, Reply)>, state: &LocalState) {
        let before = state.lock().local.clone();
        let mut tried = before.clone();
        let outcomes: Vec<_> = changes.iter().map(|(change, ..)| tried.apply(change.clone())).collect();
        let unsaved = tried.take_unsaved();
        let written = self.files.write(files_of(&tried, &unsaved));
        if written.is_err() && changes.iter().all(|(change, ..)| change.is_maintenance()) {
            self.unsaved.services.extend(unsaved.services);
            self.unsaved.checks.extend(unsaved.checks);
        } else if let Err(error) = written {
            // Some files may have the new content already.
            if let Err(error) = self.files.write(files_of(&before, &unsaved)) {
                tracing::error!(
                    error,
                    "failed to restore the previous files: a rejected change may apply after a restart"
                );
            }
            if changes.len() > 1 {
                changes.into_iter().for_each(|change| self.change(vec![change], state));
                return;
            }
            tracing::error!(error, "a registration was not changed, because it cannot be saved");
            self.refused = Some((files_of(&tried, &unsaved), error.clone()));
            self.sync_due.get_or_insert_with(|| now() + SYNC_INTERVAL);
            let failure =
                ChangeError::NotSaved(format!("nothing was changed: failed to save the change: {error}"));
            changes.into_iter().for_each(|(.., reply)| drop(reply.send(Err(failure.clone()))));
            return;
        }
        let mut removed = tried.take_rerun();
        removed.retain(|id| self.journal.states().contains_key(id) && !tried.saves_ttl_state(id));
        if !removed.is_empty() {
            self.append(removed.into_iter().map(|check| TtlState { check, ..TtlState::default() }).collect());
        }
        let apply = |((change, cause, reply), outcome): (_, Result<(), _>)| {
            (reply, outcome.and_then(|()| state.apply(change, cause)))
        };
        let results: Vec<(Reply, _)> = changes.into_iter().zip(outcomes).map(apply).collect();
        // Clients ask next whether their change is saved.
        self.save_unsaved(state);
        for (reply, result) in results {
            // The client may no longer wait for the result.
            let _client_is_gone = reply.send(result.map_err(ChangeError::from));
        }
    }

    /// Writes the files that are outdated. If that fails, it is tried again later.
    fn save_unsaved(&mut self, state: &LocalState) {
        if !self.has_unsaved() {
            return;
        }
        let files = files_of(&state.lock().local, &self.unsaved);
        let error = self.files.write(files).err();
        match (&error, replace(&mut *lock(&state.unsaved), error.clone())) {
            (None, _) => self.unsaved = Ids::default(),
            (Some(error), None) => tracing::warn!(
                error,
                "a change of the registrations is in effect, but not saved: a restart would undo it; will retry"
            ),
            (Some(_), Some(_)) => {}
        }
        if error.is_some() {
            self.sync_due.get_or_insert_with(|| now() + SYNC_INTERVAL);
        }
    }

    fn has_unsaved(&self) -> bool {
        !self.unsaved.services.is_empty() || !self.unsaved.checks.is_empty()
    }

    /// Appends the current status of these checks to the journal.
    fn save_ttl_updates(&mut self, ttl_updates: Vec<(Key, oneshot::Sender<()>)>, state: &LocalState) {
        let unix_secs = unix_time_secs();
        let (ids, replies): (BTreeSet<Key>, Vec<_>) = ttl_updates.into_iter().unzip();
        let updates: Vec<_> = {
            let local = &state.lock().local;
            ids.into_iter().filter_map(|id| ttl_state(local, id, unix_secs)).collect()
        };
        if !updates.is_empty() {
            self.append(updates);
        }
        for reply in replies {
            let _client_is_gone = reply.send(());
        }
    }

    fn append(&mut self, ttl_updates: Vec<TtlState>) {
        let written = self.journal.append(ttl_updates);
        self.log_journal_result(&written);
        self.sync_due.get_or_insert_with(|| now() + SYNC_INTERVAL);
    }

    /// Syncs the journal. If that fails, it is tried again later.
    fn sync(&mut self) {
        let synced = self.journal.sync();
        self.log_journal_result(&synced);
        let must_retry = synced.is_err() || self.has_unsaved() || self.refused.is_some();
        self.sync_due = must_retry.then(|| now() + SYNC_INTERVAL);
    }

    fn log_journal_result(&mut self, outcome: &Result<(), String>) {
        match outcome {
            Err(error) if self.journal_error.is_none() => {
                tracing::error!(
                    error,
                    "failed to save the status of TTL checks: after a restart they may start as critical"
                );
            }
            Ok(()) if self.journal_error.is_some() => {
                tracing::info!("the status of TTL checks is saved again")
            }
            _ => {}
        }
        self.journal_error = outcome.clone().err();
    }
}

/// Returns the files in which these services and checks are saved.
fn files_of(local: &Local, ids: &Ids) -> Files {
    let services = ids.services.iter().map(|id| (file_format::service_path(id), local.service_entry(id)));
    let checks = ids.checks.iter().map(|id| (file_format::check_path(id), local.check_entry(id)));
    services.chain(checks).collect()
}

/// Returns the status of a TTL check as it must be saved. `None` if it is not saved.
fn ttl_state(local: &Local, id: Key, unix_secs: u64) -> Option<TtlState> {
    let ttl = match local.definition(&id)?.kind {
        Kind::Ttl(ttl) if local.saves_ttl_state(&id) => ttl,
        _ => return None,
    };
    let check = local.check(&id)?;
    // Rounds up, so that the check does not expire too early.
    let ttl = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    let (status, output) = (check.status.clone(), check.output.clone());
    Some(TtlState { check: id, expires: unix_secs.saturating_add(ttl), output, status })
}

fn unix_time_secs() -> u64 {
    clock::since_1970().as_secs()
}
