//! Knows the containers of an engine and their instances. It does no I/O.
//!
//! Events and lists only say which containers to inspect. So their order does not matter, and a list repairs a missed event.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use bollard::models::{EventMessage, EventMessageTypeEnum};
use chrono::{DateTime, Utc};
use nix::sys::signal::Signal;

use super::{
    container::{Container, STOPPING, signal},
    labels::{self, Found},
    settings::Settings,
};
use crate::{instance::Fault, plan::Instances};
use lictor_catalog::{Status, fold_key};

/// Maximum number of containers that wait to be inspected. Beyond it, only the next list finds them.
const OUTDATED_MAX: usize = 10_000;
/// Time after the stop timeout at which a container that still runs is healthy again, because it only got a signal.
const STOP_MARGIN: Duration = Duration::from_secs(20);

/// Something has happened to a container.
pub struct Event {
    pub id: String,
    /// The signal that it has received.
    pub signal: Option<i32>,
    /// Whether it reports a health check.
    pub is_health: bool,
    pub time: DateTime<Utc>,
    /// How long ago it has happened.
    pub age: Duration,
}

pub struct Tracker {
    settings: Settings,
    host: IpAddr,
    containers: BTreeMap<String, Tracked>,
    /// The IDs of the last list, and of the containers that have started since. `None` before the first list.
    listed: Option<BTreeSet<String>>,
    /// The latest event for each container and signal, with the time of its arrival. Docker reports a container as running
    /// until it has ended, although it has got its stop signal.
    signals: BTreeMap<(String, i32), (Event, Instant)>,
    outdated: BTreeSet<String>,
    inspecting: BTreeSet<String>,
    /// Containers to inspect again with the next list. podman can send the event of a health check before it has stored the
    /// result.
    to_recheck: BTreeSet<String>,
    /// Why listed containers could not be inspected.
    pub errors: BTreeMap<String, String>,
    /// Whether the instances may have changed.
    pub has_changed: bool,
}

struct Tracked {
    container: Container,
    instances: Result<Vec<Found>, Fault>,
}

impl Event {
    /// Returns `None` for events that change nothing, such as the commands of health checks.
    pub fn new(message: EventMessage, now: DateTime<Utc>) -> Option<Event> {
        let (action, actor) = (message.action?, message.actor?);
        let mut attributes = actor.attributes.unwrap_or_default();
        // For a network, Docker has the container in an attribute, and podman as the actor.
        let is_network = message.typ == Some(EventMessageTypeEnum::NETWORK);
        let id = attributes.remove("container").filter(|_| is_network).or(actor.id)?;
        let time = message.time_nano.map_or(now, DateTime::from_timestamp_nanos);
        let signal = attributes.get("signal").filter(|_| action == "kill").and_then(|text| signal(text));
        let is_idle = ["exec", "create", "init", "attach", "resize", "top", "mount"]
            .iter()
            .any(|it| action.starts_with(it));
        let (is_health, age) =
            (action.starts_with("health_status"), (now - time).to_std().unwrap_or_default());
        (!is_idle).then_some(Event { id, signal, is_health, time, age })
    }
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
    pub fn listed(&mut self, ids: BTreeSet<String>, inspects_all: bool) {
        self.has_changed |= inspects_all && !self.signals.is_empty();
        self.signals.retain(|(id, _), _| ids.contains(id) || self.containers.contains_key(id));
        for id in self.containers.keys() {
            // podman does not list a container that is stopping, but sends an event when it has ended.
            let has_disappeared =
                !ids.contains(id) && self.listed.as_ref().is_some_and(|former| former.contains(id));
            if inspects_all || has_disappeared {
                self.outdated.insert(id.clone());
            }
        }
        let is_new = |id: &&String| {
            !self.containers.contains_key(*id) || self.listed.as_ref().is_none_or(|it| !it.contains(*id))
        };
        self.outdated.extend(ids.iter().filter(is_new).chain(self.errors.keys()).cloned());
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
        self.errors.remove(&id);
        match result {
            Ok(Some(container)) => self.put(id, container),
            Err(error) if self.listed.as_ref().is_some_and(|ids| ids.contains(&id)) => {
                drop(self.errors.insert(id, error))
            }
            Ok(None) | Err(_) => self.remove(&id),
        }
    }

    fn put(&mut self, id: String, mut container: Container) {
        if let Some(listed) = self.listed.as_mut().filter(|_| !container.is_stopping()) {
            listed.insert(id.clone());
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
        let mut instances = labels::instances(&container, &self.settings, self.host);
        // An engine may release the ports of a container before it has ended.
        if instances.is_err() && container.is_stopping() {
            instances = Ok(Vec::new());
        }
        self.containers.insert(id, Tracked { container, instances });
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

    /// Returns whether all containers of the last list are known.
    pub fn is_complete(&self) -> bool {
        self.listed.is_some()
            && self.outdated.is_empty()
            && self.inspecting.is_empty()
            && self.errors.is_empty()
    }

    pub fn has_instances(&self) -> bool {
        self.containers.values().any(|it| it.instances.as_ref().is_ok_and(|found| !found.is_empty()))
    }

    /// Returns the IDs of the containers that have instances with TCP, each with their addresses.
    pub fn tcp_addresses(&self) -> Vec<(String, Vec<SocketAddr>)> {
        let addresses =
            |it: &Tracked| Vec::from_iter(it.instances.iter().flatten().filter_map(|found| found.tcp));
        self.containers
            .iter()
            .map(|(id, it)| (id.clone(), addresses(it)))
            .filter(|it| !it.1.is_empty())
            .collect()
    }

    /// Returns whether a container has got its stop signal since its start, and could still be stopping.
    fn has_stop_signal(&self, id: &str, container: &Container, now: Instant) -> bool {
        let signals = [container.stop_signal, Signal::SIGKILL as i32];
        signals.into_iter().filter_map(|signal| self.signals.get(&(id.into(), signal))).any(
            |(event, arrival)| {
                let age = event.age + now.saturating_duration_since(*arrival);
                // A start that was in the future when the event arrived shows that the clock was set back.
                let is_of_this_run = |started| started < event.time || started > event.time + event.age;
                container.started.is_none_or(is_of_this_run) && age < container.stop_timeout + STOP_MARGIN
            },
        )
    }

    /// Returns the instances of all containers, and the faults. If two containers want the same ID, the older one gets it.
    pub fn wanted(&self, now: Instant) -> (Instances, Vec<Fault>) {
        let (mut wanted, mut faults) = (Instances::new(), Vec::new());
        let mut containers: Vec<(&String, &Tracked)> = self.containers.iter().collect();
        containers.sort_by_key(|(_, it)| it.container.created);
        for (id, Tracked { container, instances }) in containers {
            let is_stopping = self.has_stop_signal(id, container, now);
            faults.extend(instances.as_ref().err().cloned());
            for Found { instance, .. } in instances.iter().flatten() {
                let (mut instance, id) = (instance.clone(), fold_key(&instance.service.id));
                if let Some(other) = wanted.get(&id) {
                    let other = other.service.source().unwrap_or_default();
                    let text = format!(
                        "the container {} is not registered: the {other} has its ID {id:?}",
                        container.name
                    );
                    faults.push(Fault { service: instance.service.name.to_string(), text });
                    continue;
                }
                if is_stopping {
                    (instance.health.status, instance.health.output) = (Status::Critical, STOPPING.into());
                }
                wanted.insert(id, instance);
            }
        }
        (wanted, faults)
    }
}
