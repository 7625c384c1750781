//! The registry of this agent together with the checks that run for it. Changes restart checks and notify the tasks
//! that update the catalog.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::{
    causes::{Cause, Causes},
    registry::{
        Local, Registration, Unknown,
        change::{Change, Owner},
    },
};
use lictor_catalog::{Key, Status, fold};
use lictor_check::{CheckUpdate, Definition, Resumption, Runner, cut_output};
use lictor_cluster::now;
use lictor_io::mutex::lock;

/// Settings of this agent's registrations, except the definitions in files.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// If only the output of a check changes, it is written to the catalog after 0.5 to 1.5 times this
    /// interval.
    pub check_update_interval: Duration,
    /// Whether checks that were registered over the HTTP API may run programs.
    pub remote_scripts: bool,
}

/// Registrations of this agent and the checks that run for them.
pub struct LocalState {
    state: Mutex<State>,
    settings: ArcSwap<Settings>,
    /// Number of local changes that may have to be written to the catalog.
    pub changes: watch::Sender<u64>,
    /// Number of changes to services and checks.
    pub registration_changes: watch::Sender<u64>,
    /// Why the saved registrations differ from the current ones. `None` if they do not.
    pub unsaved: Mutex<Option<String>>,
}

/// The registry and the runner of its checks. One lock guards both.
pub struct State {
    pub local: Local,
    pub runner: Runner,
    pub causes: Causes,
}

/// Why the registrations of this agent were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The text is Consul's.
    #[error(
        "Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true"
    )]
    ScriptsDisabled,
    #[error("{0}")]
    NotSaved(String),
}

impl LocalState {
    pub fn new(local: Local, runner: Runner, settings: Settings) -> LocalState {
        LocalState {
            state: Mutex::new(State { local, runner, causes: Causes::default() }),
            settings: ArcSwap::from_pointee(settings),
            changes: watch::channel(0).0,
            registration_changes: watch::channel(0).0,
            unsaved: Mutex::default(),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Applies new settings. Checks that run programs are restarted if they are now allowed or forbidden.
    pub fn set(&self, settings: Settings) {
        let previous = self.settings.swap(Arc::new(settings));
        if previous.remote_scripts != settings.remote_scripts {
            let mut state = self.lock();
            state.local.rerun_programs();
            self.restart_checks(&mut state);
        }
    }

    /// Applies a change that is already saved or need not be saved, and logs what it registered or removed.
    pub fn apply(&self, change: Change, cause: Cause) -> Result<(), Unknown> {
        let mut state = self.lock();
        let previous = state.local.clone();
        state.local.apply(change)?;
        state.record_registrations(&previous, cause);
        state.local.take_unsaved();
        self.restart_checks(&mut state);
        Ok(())
    }

    /// Changes registrations that need not be saved first. `change` returns whether it has changed any. Returns the services whose saved files are now outdated.
    pub fn apply_unsaved(&self, change: impl FnOnce(&mut Local) -> bool) -> Vec<Key> {
        let mut state = self.lock();
        let previous = state.local.clone();
        if !change(&mut state.local) {
            return Vec::new();
        }
        state.record_registrations(&previous, Cause::default());
        let ids = state.local.take_unsaved().services.into_iter();
        let outdated = ids.filter(|id| previous.service_entry(id) != state.local.service_entry(id)).collect();
        self.restart_checks(&mut state);
        outdated
    }

    /// Starts the checks of the registrations from files and from the data directory.
    pub fn start_checks(&self, resumed: &BTreeMap<Key, Resumption>) {
        let mut state = self.lock();
        state.record_registrations(&Local::default(), Cause::default());
        self.run_checks(&mut state, resumed);
    }

    /// Takes all instances out of DNS until the agent starts again.
    pub fn begin_shutdown(&self, cause: Cause) {
        let mut state = self.lock();
        let previous = state.local.clone();
        state.local.begin_shutdown();
        state.record_registrations(&previous, cause);
        self.restart_checks(&mut state);
    }

    /// Starts, restarts or stops changed checks, and triggers an update of the catalog.
    fn restart_checks(&self, state: &mut State) {
        self.run_checks(state, &BTreeMap::new());
    }

    fn run_checks(&self, state: &mut State, resumed: &BTreeMap<Key, Resumption>) {
        let State { local, runner, causes } = state;
        for id in local.take_rerun() {
            let Some(definition) = local.definition(&id) else {
                runner.remove(&id);
                continue;
            };
            if local.is_from_file(&id) || self.may_run(definition).is_ok() {
                match resumed.get(&id).zip(local.check(&id)) {
                    Some((resumption, check)) => runner.resume(definition, resumption.clone(), &check.output),
                    None => runner.put(definition),
                }
            } else {
                // Scripts were allowed when this check was registered. It is critical until they are allowed again.
                runner.remove(&id);
                let output = ChangeError::ScriptsDisabled.to_string();
                let _exists =
                    self.record_result(local, causes, &id, (Status::Critical, &output), Cause::default());
            }
        }
        if local.has_changes() {
            self.registration_changes.send_modify(|count| *count += 1);
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Returns an error if the check runs a program and was registered over the API, unless
    /// `enable_script_checks` is on.
    pub fn may_run(&self, check: &Definition) -> Result<(), ChangeError> {
        match check.kind.runs_program() && !self.settings.load().remote_scripts {
            true => Err(ChangeError::ScriptsDisabled),
            false => Ok(()),
        }
    }

    /// Stores the result of a check run, unless the check was changed or removed in the meantime.
    pub fn store_result(&self, result: CheckUpdate) {
        let mut state = self.lock();
        if state.runner.is_current(&result) {
            let State { local, causes, .. } = &mut *state;
            let _removed = self.record_result(
                local,
                causes,
                &result.id,
                (result.status, &result.output),
                Cause::default(),
            );
        }
    }

    /// Stores the status that a client reports for a check with a TTL.
    ///
    /// # Errors
    /// If there is no such check, or if it belongs to another owner than `owner`.
    pub fn store_report(
        &self,
        id: &str,
        status: Status,
        output: &str,
        owner: Option<&Owner>,
        cause: Cause,
    ) -> Result<(), Unknown> {
        let mut state = self.lock();
        if owner.is_some() && state.local.owner_of_check(id).as_ref() != owner {
            return Err(Unknown::OtherOwners);
        }
        let own_max = state.local.ttl_check(id)?.output_bytes_max;
        let output =
            state.runner.limit_output(|max| cut_output(output, own_max.map_or(max, |own| own.min(max))));
        state.runner.record_report(id, &output);
        let State { local, causes, .. } = &mut *state;
        self.record_result(local, causes, id, (status, &output), cause)
    }

    /// Stores a result and logs whether the check now fails or has recovered.
    fn record_result(
        &self,
        local: &mut Local,
        causes: &mut Causes,
        id: &str,
        (status, output): (Status, &str),
        cause: Cause,
    ) -> Result<(), Unknown> {
        let (status_text, former) = (status.to_string(), local.failure(id));
        let is_new_status = local.check(&fold(id)).is_some_and(|check| check.status != status);
        // A first result must be saved for a restart, even if the catalog has it.
        let is_first = !local.has_result(id);
        let is_changed = local.update_check(id, status, output, now(), self.output_delay())?;
        let (failure, check) = (local.failure(id), local.check(&fold(id)));
        if is_new_status {
            causes.status_changed(id, cause);
        }
        let service = check.map(|check| &*check.service_id).filter(|id| !id.is_empty());
        if failure.is_some() && failure != former {
            tracing::warn!(check = id, service, output, "Check is now {status_text}");
        } else if failure.is_none() && former.is_some() {
            tracing::info!(check = id, service, "Check is now {status_text}");
        } else if is_changed {
            tracing::debug!(check = id, status = status_text, "Check status updated");
        }
        if is_changed || is_first {
            self.changes.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    /// Returns how long to wait before writing a change of only the output of a check. The time is random, so
    /// that agents do not write together.
    fn output_delay(&self) -> Duration {
        let interval = self.settings.load().check_update_interval;
        interval / 2 + interval.mul_f64(fastrand::f64())
    }
}

impl State {
    /// Logs the services and checks that were registered, changed or removed since `previous`, and remembers the cause.
    fn record_registrations(&mut self, previous: &Local, cause: Cause) {
        let registrations = self.local.registrations_since(previous);
        self.causes.registered(&registrations, &self.local, cause);
        log_registrations(registrations);
    }
}

fn log_registrations(registrations: Vec<Registration>) {
    for Registration { is_removed, service, check } in registrations {
        let verb = if is_removed { "Deregistered" } else { "Registered" };
        let kind = if check.is_some() { "check" } else { "service" };
        let service = Some(&*service).filter(|id| !id.is_empty());
        tracing::info!(service, check = check.as_deref(), "{verb} {kind}");
    }
}
