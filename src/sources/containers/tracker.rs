//! Knows the containers of an engine and their instances. It does no I/O.
//!
//! Events and lists only say which containers to inspect. So their order does not matter, and a list repairs a missed event.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;

use super::{
    container::{Container, STOPPING},
    engine::List,
    event::Event,
    instances::{self, Found, PROJECT_KEY},
    ports::is_in_network,
    report::Report,
    settings::Settings,
};
use crate::{instance::Fault, plan::Instances};
use lictor_catalog::{Status, fold_key};

/// Maximum number of containers that wait to be inspected. Beyond it, only the next list finds them.
const OUTDATED_MAX: usize = 10_000;
/// How long a container that survives its stop signal stays out of DNS, unless it restarts. Docker does not report the
/// timeout of `docker stop -t`.
const STOP_TIME: Duration = Duration::from_secs(10 * 60);
/// Time that is added to the stop timeout of a container. The sum applies if it is longer than [`STOP_TIME`].
const STOP_MARGIN: Duration = Duration::from_secs(20);
/// Number of failed inspections after which a container no longer delays the removal of others that have ended.
const ATTEMPTS_MAX: u32 = 3;

pub struct Tracker {
    settings: Settings,
    host: IpAddr,
    containers: BTreeMap<String, Tracked>,
    /// The last list, and the containers that have started since. `None` before the first list.
    listed: Option<List>,
    /// The latest event for each container and signal, with the time of its arrival. Docker reports a container as running
    /// until it has ended, although it has got its stop signal.
    signals: BTreeMap<(String, i32), (Event, Instant)>,
    outdated: BTreeSet<String>,
    inspecting: BTreeSet<String>,
    /// Containers to inspect again with the next list. podman can send the event of a health check before it has stored the
    /// result.
    to_recheck: BTreeSet<String>,
    /// Why listed containers could not be inspected, and how often.
    errors: BTreeMap<String, (String, u32)>,
    /// Whether the instances may have changed.
    pub has_changed: bool,
}

struct Tracked {
    container: Container,
    instances: Vec<Found>,
    report: Report,
}

impl Tracker {
    pub fn new(settings: Settings, host: IpAddr) -> Tracker {
        let (containers, listed, signals, outdated, inspecting, to_recheck, errors) = Default::default();
        Tracker {
            settings,
            host,
            containers,
            listed,
            signals,
            outdated,
            inspecting,
            to_recheck,
            errors,
            has_changed: false,
        }
    }

    pub fn event(&mut self, event: Event, now: Instant) {
        if self.outdated.len() < OUTDATED_MAX {
            self.outdated.insert(event.id.clone());
        }
        if event.is_health && self.containers.contains_key(&event.id) {
            self.to_recheck.insert(event.id.clone());
        }
        if let Some(signal) = event.signal.filter(|_| self.signals.len() < OUTDATED_MAX) {
            self.signals.insert((event.id.clone(), signal), (event, now));
            self.has_changed = true;
        }
    }

    /// Takes a list of the running containers. With `inspects_all`, also the known ones are inspected again.
    pub fn listed(&mut self, ids: List, inspects_all: bool) {
        self.has_changed |= inspects_all && !self.signals.is_empty();
        self.signals.retain(|(id, _), _| ids.contains_key(id) || self.containers.contains_key(id));
        for id in self.containers.keys() {
            // podman does not list a container that is stopping, but sends an event when it has ended.
            let has_disappeared =
                !ids.contains_key(id) && self.listed.as_ref().is_some_and(|former| former.contains_key(id));
            if inspects_all || has_disappeared {
                self.outdated.insert(id.clone());
            }
        }
        let is_new = |id: &&String| {
            !self.containers.contains_key(*id) || self.listed.as_ref().is_none_or(|it| !it.contains_key(*id))
        };
        self.outdated.extend(ids.keys().filter(is_new).chain(self.errors.keys()).cloned());
        self.outdated.append(&mut self.to_recheck);
        self.listed = Some(ids);
    }

    /// Returns a container to inspect. The caller passes the result to [`Tracker::inspected`].
    pub fn next_inspection(&mut self) -> Option<String> {
        let id = self.outdated.iter().find(|id| !self.inspecting.contains(*id))?.clone();
        self.outdated.remove(&id);
        self.inspecting.insert(id.clone());
        Some(id)
    }

    pub fn inspected(&mut self, id: String, result: Result<Option<Container>, String>) {
        self.inspecting.remove(&id);
        let failures = self.errors.remove(&id).map_or(0, |(_, count)| count);
        self.has_changed |= (failures > 0) != result.is_err();
        match result {
            Ok(Some(container)) => self.put(id, container),
            Err(error) if self.listed.as_ref().is_some_and(|ids| ids.contains_key(&id)) => {
                self.errors.insert(id, (error, failures.saturating_add(1)));
            }
            Ok(None) | Err(_) => self.remove(&id),
        }
    }

    fn put(&mut self, id: String, mut container: Container) {
        if let Some(listed) = self.listed.as_mut().filter(|_| !container.is_stopping()) {
            listed.insert(id.clone(), container.name.clone());
        }
        match self.containers.get(&id) {
            Some(former) if former.container.started == container.started => {
                container.keep_output(&former.container);
                if container == former.container {
                    return;
                }
            }
            // The signals of its earlier run have had their effect.
            Some(_) => self.signals.retain(|(own, _), (event, _)| {
                *own != id || container.started.is_some_and(|it| it < event.time)
            }),
            None => {}
        }
        let (instances, mut report) = instances::read(&container, &self.settings, self.host);
        // An engine may release the ports of a container before it has ended.
        if container.is_stopping() {
            (report.faults, report.notes) = (Vec::new(), Vec::new());
        }
        self.containers.insert(id, Tracked { container, instances, report });
        self.has_changed = true;
    }

    pub fn remove(&mut self, id: &str) {
        self.signals.retain(|(own, _), _| own != id);
        self.has_changed |= self.containers.remove(id).is_some();
    }

    /// Forgets the running inspections, because the connection to the engine has ended.
    pub fn disconnected(&mut self) {
        self.outdated.append(&mut self.inspecting);
    }

    /// Returns whether all containers of the last list are known, except those whose inspection keeps failing.
    pub fn is_complete(&self) -> bool {
        let is_given_up = |id: &String| self.errors.get(id).is_some_and(|(_, count)| *count >= ATTEMPTS_MAX);
        self.listed.is_some()
            && self.outdated.iter().chain(&self.inspecting).chain(self.errors.keys()).all(is_given_up)
    }

    /// Returns the name of each container that could not be inspected, with its ID and the error.
    pub fn errors(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        self.errors.iter().map(|(id, (error, _))| {
            let name = self.listed.as_ref().and_then(|list| list.get(id)).unwrap_or(id);
            (&**name, &**id, &**error)
        })
    }

    pub fn has_instances(&self) -> bool {
        self.containers.values().any(|tracked| !tracked.instances.is_empty())
    }

    /// Returns the IDs of the containers that have instances with TCP, each with their addresses.
    pub fn tcp_addresses(&self) -> Vec<(String, Vec<SocketAddr>)> {
        let addresses = |it: &Tracked| Vec::from_iter(it.instances.iter().filter_map(|found| found.tcp));
        self.containers
            .iter()
            .map(|(id, it)| (id.clone(), addresses(it)))
            .filter(|it| !it.1.is_empty())
            .collect()
    }

    /// Returns why a container counts as stopping: its engine says so, or it has got its stop signal since its start.
    fn stop_reason(&self, id: &str, container: &Container, now: Instant) -> Option<String> {
        if container.is_stopping() {
            return Some(STOPPING.into());
        }
        let limit = STOP_TIME.max(container.stop_timeout + STOP_MARGIN);
        let is_recent = |(event, arrival): &(Event, Instant)| {
            let age = event.age + now.saturating_duration_since(*arrival);
            // A start that is still in the future shows that the clock was set back.
            let is_of_this_run = |started| started < event.time || started > event.time + age;
            age < limit && container.started.is_none_or(is_of_this_run)
        };
        let mut signals = [container.stop_signal, Signal::SIGKILL as i32].into_iter();
        let signal = signals.find(|signal| self.signals.get(&(id.into(), *signal)).is_some_and(is_recent))?;
        let time = match limit.as_secs() {
            secs if secs < u64::from(u32::MAX) => format!("for {} minutes or ", secs / 60),
            _ => String::new(),
        };
        Some(format!("{STOPPING}: it has got the signal {signal}, so it stays out {time}until it restarts"))
    }

    /// Returns the instances of all containers, and their reports. If two containers want the same ID, the older one gets
    /// it, unless it is stopping or only it has a wrong label.
    pub fn wanted(&self, now: Instant) -> (Instances, Vec<Report>) {
        let (mut wanted, mut reports) = (Instances::new(), Vec::new());
        let containers =
            self.containers.iter().map(|(id, it)| (id, it, self.stop_reason(id, &it.container, now)));
        let mut containers = Vec::from_iter(containers);
        containers.sort_by_key(|(_, tracked, stop)| {
            (stop.is_some(), !tracked.report.faults.is_empty(), tracked.container.created)
        });
        let mut projects = BTreeMap::new();
        for (id, Tracked { container, instances, report }, stop) in containers {
            let health = container.health.clone().map_or_else(|why| why.as_str().to_string(), Into::into);
            let mut report =
                Report { id: id.clone(), state: stop.clone().unwrap_or(health), ..report.clone() };
            for Found { instance, .. } in instances {
                let (mut instance, id) = (instance.clone(), fold_key(&instance.service.id));
                let (name, service) = (&container.name, instance.service.name.to_string());
                if let Some(other) = wanted.get(&id) {
                    let other = other.service.source().unwrap_or_default();
                    let text = format!(
                        "the container {name} is not registered as {service}: the {other} has its ID {id:?}"
                    );
                    report.faults.extend(stop.is_none().then_some(Fault { service, text }));
                    continue;
                }
                if let Some(project) = instance.service.meta.as_ref().and_then(|meta| meta.get(PROJECT_KEY)) {
                    let first =
                        projects.entry(fold_key(&instance.service.name)).or_insert_with(|| project.clone());
                    if first != project {
                        report.notes.push(shared_name(name, service, project, first));
                    }
                }
                if let Some(why) = &stop {
                    (instance.health.status, instance.health.output) =
                        (Status::Critical, why.as_str().into());
                }
                wanted.insert(id, instance);
            }
            reports.push(report);
        }
        self.note_missing_network(&mut reports);
        let unknown = self.errors().filter(|(_, id, _)| !self.containers.contains_key(*id));
        reports.extend(unknown.map(|(name, id, error)| {
            let (state, reason) = ("the state of the container is not known".into(), Some(error.into()));
            Report { id: id.into(), name: name.into(), state, reason, ..Report::default() }
        }));
        (wanted, reports)
    }

    /// Adds a note if the configured network has no container, and a service of Compose is not registered.
    fn note_missing_network(&self, reports: &mut [Report]) {
        let is_used =
            self.containers.values().any(|tracked| is_in_network(&tracked.container, &self.settings));
        let Some(network) = self.settings.network.as_ref().filter(|_| !is_used) else { return };
        let is_left_out = |report: &&mut Report| {
            report.lacks_port && self.containers.get(&report.id).is_some_and(|it| !it.container.is_stopping())
        };
        if let Some(report) = reports.iter_mut().find(is_left_out) {
            let (name, reason) = (&report.name, report.reason.as_deref().unwrap_or_default());
            let text = format!(
                "the container {name} is not registered: {reason}; no container is in {network}, so check lictor.containers.network"
            );
            report.notes.push(Fault { service: report.services.first().cloned().unwrap_or_default(), text });
        }
    }
}

/// Returns the note that two projects of Compose have a service with the same name.
fn shared_name(container: &str, service: String, project: &str, other: &str) -> Fault {
    let what = format!(
        "the container {container} of the project {project} shares the name {service} with the project {other}"
    );
    Fault { text: format!("{what}; ask for {project}.{service}.service, or add SERVICE_NAME"), service }
}
