//! Services and checks that are registered on this agent, by configuration files or over the HTTP API. This
//! is a state machine without I/O. `anti_entropy` compares it with the catalog, and `persisted` defines what
//! is saved.

pub mod change;
pub mod containers;
pub mod expired;
pub(crate) mod health;
pub mod persisted;
pub mod recent;
pub mod sidecars;
mod tags;
#[cfg(test)]
mod tests;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use imbl::{OrdMap, OrdSet, ordmap::DiffItem};

use super::refusals::{Item, Refusals};
use lictor_catalog::{
    Check, Key, Map, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Secret, Service, ServiceAddress, Status, Text,
    fold, fold_key,
};
use lictor_check::{Definition, Kind, ServiceDefinition};

/// Origin of a definition. A reload replaces what files define and keeps what was registered over the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    File,
    /// A check that a file defines as part of a service.
    FileService,
    Api,
    Container,
    /// The check that the agent adds when its host shuts down.
    Shutdown,
}

/// Services and checks of this agent, by lower-case ID. Cloning is cheap, so that a change can be tried on a
/// copy.
#[derive(Clone, Default)]
pub struct Local {
    services: OrdMap<Key, LocalService>,
    checks: OrdMap<Key, LocalCheck>,
    /// Pairs of service ID and check ID. The service ID is empty for checks of the node.
    checks_by_service: OrdSet<(Key, Key)>,
    /// The checks that have an `output_due`, by that time.
    outputs_due: OrdSet<(Instant, Key)>,
    changed: Ids,
    /// Checks that must be started, restarted or stopped.
    rerun: BTreeSet<Key>,
    /// Services and node checks that may differ from the saved files. Checks of a service are saved with the
    /// service.
    unsaved: Ids,
    /// Writes to the catalog that were refused.
    pub(super) refusals: Refusals,
    /// Removed services that may still be in the catalog, for their tokens.
    removed_services: BTreeMap<Key, LocalService>,
    /// The services that were removed because they stayed critical.
    expired: BTreeMap<Key, expired::Expired>,
    sidecars: sidecars::Sidecars,
    awaited: containers::Awaited,
    /// Services that stay in the catalog only because the list of containers is awaited.
    kept: BTreeSet<Key>,
    /// `None` unless this is a permanent host.
    past: Option<Arc<recent::Past>>,
    /// Whether the checks have been compared with the catalog since the start.
    has_seen_catalog: bool,
    /// Whether the host has announced its shutdown, so that its programs are stopping.
    is_shutting_down: bool,
}

/// IDs of services and checks, in lower case. Some may have been removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ids {
    pub services: BTreeSet<Key>,
    pub checks: BTreeSet<Key>,
}

/// A service or check that was registered, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub is_removed: bool,
    /// ID of the service; empty for a check of the node.
    pub service: Text,
    /// ID of the check; `None` for a service.
    pub check: Option<Text>,
}

#[derive(Clone, PartialEq)]
struct LocalService {
    /// Service as it was defined.
    defined: Arc<Service>,
    /// Service as it is registered. Its tags may come from the catalog if it has `enable_tag_override`.
    service: Arc<Service>,
    tags_written: TagsWritten,
    /// Tags of recent writes that have failed, newest first.
    failed_tags: Vec<FailedTags>,
    token: Secret,
    source: Source,
}

/// Whether the catalog has received the tags of a service's definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagsWritten {
    /// No write was confirmed. The tags of the definition replace those in the catalog.
    No,
    /// A write was confirmed at this index of the catalog. Later changes in the catalog are adopted.
    At(u64),
    /// The agent has started without a record of the service, for example after an upgrade.
    Unknown,
}

/// Tags of a write that failed and may still be applied, for example when a frozen server continues.
#[derive(Clone, Debug, PartialEq)]
struct FailedTags {
    tags: Arc<[Text]>,
    at: Instant,
}

#[derive(Clone, PartialEq)]
struct LocalCheck {
    /// Definition of the check. `None` for maintenance mode and the health of a container, which have no check to run.
    definition: Option<Arc<Definition>>,
    record: Arc<Check>,
    source: Source,
    /// Time at which a change of only the output is written to the catalog.
    output_due: Option<Instant>,
    /// Time since which check runs report critical. The initial status critical does not count.
    critical_since: Option<Instant>,
    /// Whether a result has arrived since the check was registered.
    has_result: bool,
    /// Whether a result has arrived since its definition has changed. The first one is written without a delay.
    has_current_result: bool,
    /// Whether its result is from before a restart, so that only the catalog has the output.
    lacks_output: bool,
}

/// Error returned when a change names an unknown service or check. The texts are Consul's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    #[error("Unknown service ID {0:?}. Ensure that the service ID is passed, not the service name.")]
    Service(String),
    #[error("Unknown check ID {0:?}. Ensure that the check ID is passed, not the check name.")]
    Check(String),
    #[error("ServiceID {0:?} does not exist")]
    ServiceOfCheck(String),
    #[error("CheckID {0:?} does not have associated TTL")]
    NoTtl(String),
    /// The change affects other owners than those that were checked. The caller must check it again.
    #[error("the registrations of this agent have changed, try again")]
    OtherOwners,
    /// A sidecar has no port, and none can be assigned for this reason.
    #[error("no port provided for sidecar_service and {0}")]
    SidecarPort(String),
}

impl Local {
    /// Registers a service with its checks. Known checks keep their status and output. `replace_checks`
    /// removes the other checks of the service.
    pub fn register_service(&mut self, definition: ServiceDefinition, source: Source, replace_checks: bool) {
        let ServiceDefinition { service, checks, token, .. } = definition;
        let mut service = service.with_trimmed_addresses();
        add_tagged_addresses(&mut service);
        let id: Key = fold(&service.id).into();
        self.sidecars.remove(&id);
        if source != Source::Container {
            self.remove_container_checks(&id, |_| false);
        }
        if replace_checks {
            let new_ids: BTreeSet<Key> = checks.iter().map(|check| fold(&check.id).into()).collect();
            let gone = self.checks_of(&id).into_iter().filter(|check| !new_ids.contains(check));
            self.remove_each_check(gone.collect());
        }
        let defined = Arc::new(service);
        let previous = self.services.get(&id).or_else(|| self.removed_services.get(&id));
        let failed_tags = previous.map(|previous| previous.failed_tags.clone()).unwrap_or_default();
        let previous = self.services.get(&id).filter(|previous| previous.defined == defined);
        let tags_written = previous.map_or(TagsWritten::No, |previous| previous.tags_written);
        let service = previous.map_or(&defined, |previous| &previous.service).clone();
        self.put_service(id, LocalService { defined, service, tags_written, failed_tags, token, source });
        let source = if source == Source::File { Source::FileService } else { source };
        for check in checks {
            self.put_check(check, source);
        }
    }

    /// Registers a check.
    ///
    /// # Errors
    /// Returns an error if the check belongs to an unknown service.
    pub fn register_check(&mut self, definition: Definition, source: Source) -> Result<(), Unknown> {
        let service_id = &definition.service_id;
        if !service_id.is_empty() && self.service(service_id).is_none() {
            return Err(Unknown::ServiceOfCheck(service_id.to_string()));
        }
        self.put_check(definition, source);
        Ok(())
    }

    /// Removes a service with its checks.
    ///
    /// # Errors
    /// Returns an error if the service is unknown.
    pub fn deregister_service(&mut self, id: &str) -> Result<(), Unknown> {
        let (id, own) =
            self.services.remove_with_key(&*fold(id)).ok_or_else(|| Unknown::Service(id.into()))?;
        self.removed_service(&id, own);
        self.remove_each_check(self.checks_of(&id));
        self.deregister_sidecar_of(&id);
        Ok(())
    }

    /// Removes a check.
    ///
    /// # Errors
    /// Returns an error if the check is unknown.
    pub fn deregister_check(&mut self, id: &str) -> Result<(), Unknown> {
        let (id, own) = self.checks.remove_with_key(&*fold(id)).ok_or_else(|| Unknown::Check(id.into()))?;
        self.removed_check(id, &own);
        Ok(())
    }

    /// Turns on maintenance mode. If it is already on, the first reason stays.
    fn maintain(&mut self, service: Option<&str>, reason: &str) -> Result<(), Unknown> {
        let check = self.maintenance_check(service)?;
        if self.check(&fold(&check.id)).is_none() {
            self.put_record(Check { notes: reason.into(), ..check }, None, Source::Api);
        }
        Ok(())
    }

    fn resume(&mut self, service: Option<&str>) -> Result<(), Unknown> {
        let check = self.maintenance_check(service)?;
        let _not_in_maintenance = self.deregister_check(&check.id);
        Ok(())
    }

    fn maintenance_check(&self, service: Option<&str>) -> Result<Check, Unknown> {
        let (id, name, service_id) = match service {
            None => (NODE_MAINTENANCE.into(), "Node Maintenance Mode", Text::default()),
            Some(id) => {
                let service = self.service(id).ok_or_else(|| Unknown::Service(id.into()))?;
                let id = format!("{SERVICE_MAINTENANCE}{}", service.id);
                (id, "Service Maintenance Mode", service.id.clone())
            }
        };
        let (id, name, kind) = (id.into(), name.into(), "maintenance".into());
        Ok(Check { id, name, kind, service_id, status: Status::Critical, ..Check::default() })
    }

    /// Replaces all definitions from files. Checks keep their status and output, and an unchanged check keeps
    /// running.
    pub fn reload(&mut self, mut services: Vec<ServiceDefinition>, checks: Vec<Definition>) {
        self.expired.retain(|_, expired| expired.until.is_some());
        let with_sidecars = self.add_file_sidecars(&mut services);
        let nested = services.iter().flat_map(|service| &service.checks);
        let defined: BTreeSet<Key> = nested.chain(&checks).map(|check| fold(&check.id).into()).collect();
        let ids: BTreeSet<Key> = services.iter().map(|service| fold(&service.service.id).into()).collect();
        let is_gone = |(id, own): &(&Key, &LocalService)| own.source == Source::File && !ids.contains(*id);
        let gone: Vec<Key> = self.services.iter().filter(is_gone).map(|(id, _)| id.clone()).collect();
        for id in gone {
            if let Some(own) = self.services.remove(&id) {
                self.removed_service(&id, own);
            }
        }
        self.remove_checks(|id, own| {
            matches!(own.source, Source::Api | Source::Container | Source::Shutdown) || defined.contains(id)
        });
        for service in services {
            self.register_service(service, Source::File, false);
        }
        for check in checks {
            self.put_check(check, Source::File);
        }
        self.record_file_sidecars(with_sidecars);
        let here: BTreeSet<Key> = self.services.keys().cloned().collect();
        self.remove_checks(|_, own| {
            let service_id = &own.record.service_id;
            service_id.is_empty() || here.contains(&*fold(service_id))
        });
    }

    /// Stores the result of a check run. A new status and the first output are written to the catalog at once. If only
    /// the output changes after that, the latest output is written after `delay`. Returns whether the time of the next
    /// write to the catalog has changed.
    ///
    /// # Errors
    /// There is no check with this ID.
    pub fn update_check(
        &mut self,
        id: &str,
        status: Status,
        output: &str,
        now: Instant,
        delay: Duration,
    ) -> Result<bool, Unknown> {
        let id = fold(id);
        let own = self.checks.get_mut(&*id).ok_or_else(|| Unknown::Check(id.to_string()))?;
        if status == Status::Critical && own.critical_since.is_none() {
            // If the write is refused again, the instance must leave DNS in another way.
            self.refusals.repeat(&Item::Check((&*id).into()), now);
            self.refusals.repeat(&Item::Service(fold(&own.record.service_id).into()), now);
        }
        own.critical_since = (status == Status::Critical).then(|| own.critical_since.unwrap_or(now));
        // Until now, the catalog may have kept the status of a container's probe from before a restart.
        let is_first = !std::mem::replace(&mut own.has_result, true) && own.source == Source::Container;
        let status_changed = std::mem::take(&mut own.lacks_output) || own.record.status != status || is_first;
        let is_new_definition = !std::mem::replace(&mut own.has_current_result, true);
        let ends_delay = is_new_definition && own.output_due.is_some();
        if !status_changed && !ends_delay && &*own.record.output == output {
            return Ok(false);
        }
        let is_first_output = own.record.output.is_empty() && own.output_due.is_none();
        own.record = Arc::new(Check { status, output: output.into(), ..Check::clone(&own.record) });
        if status_changed || is_new_definition || is_first_output || delay.is_zero() {
            if let Some(due) = own.output_due.take() {
                self.outputs_due.remove(&(due, (&*id).into()));
            }
            self.changed.checks.insert(id.into());
            return Ok(true);
        }
        let waits = own.output_due.is_some();
        self.outputs_due.insert((*own.output_due.get_or_insert(now + delay), id.into()));
        Ok(!waits)
    }

    /// Returns the status that a check run reported, unless it was passing. A new check has the status critical before
    /// its first run, which does not count.
    pub fn failure(&self, id: &str) -> Option<Status> {
        let own = self.checks.get(&*fold(id))?;
        match own.record.status {
            Status::Critical => own.critical_since.map(|_| Status::Critical),
            Status::Warning => Some(Status::Warning),
            Status::Passing | Status::Other(_) => None,
        }
    }

    /// Returns the services and checks that were registered, changed or removed since `previous`.
    pub fn registrations_since(&self, previous: &Local) -> Vec<Registration> {
        let service = |own: &LocalService, is_removed| Registration {
            is_removed,
            service: own.service.id.clone(),
            check: None,
        };
        let check = |own: &LocalCheck, is_removed| Registration {
            is_removed,
            service: own.record.service_id.clone(),
            check: Some(own.record.id.clone()),
        };
        let services = previous.services.diff(&self.services).filter_map(|item| match item {
            DiffItem::Add(_, own) => Some(service(own, false)),
            DiffItem::Update { old, new } => (old.1.defined != new.1.defined).then(|| service(new.1, false)),
            DiffItem::Remove(_, own) => Some(service(own, true)),
        });
        let checks = previous.checks.diff(&self.checks).filter_map(|item| match item {
            DiffItem::Add(_, own) => Some(check(own, false)),
            DiffItem::Update { old, new } => {
                (old.1.definition != new.1.definition).then(|| check(new.1, false))
            }
            DiffItem::Remove(_, own) => Some(check(own, true)),
        });
        services.chain(checks).collect()
    }

    /// Returns the definition of a TTL check.
    ///
    /// # Errors
    /// Returns an error if the check is unknown or has no TTL.
    pub fn ttl_check(&self, id: &str) -> Result<&Definition, Unknown> {
        let own = self.checks.get(&*fold(id)).ok_or_else(|| Unknown::Check(id.into()))?;
        own.definition
            .as_deref()
            .filter(|own| matches!(own.kind, Kind::Ttl(_)))
            .ok_or(Unknown::NoTtl(id.into()))
    }

    /// Returns the IDs of services with a check that has been critical for longer than its
    /// `deregister_critical_service_after`.
    pub fn overdue(&self, now: Instant) -> BTreeSet<Text> {
        let is_overdue = |own: &&LocalCheck| {
            let after = own.definition.as_ref().and_then(|own| own.deregister_critical_service_after);
            let since = own.critical_since.zip(after);
            since.is_some_and(|(since, after)| now.saturating_duration_since(since) >= after)
                && !self.selects_role(&own.record)
        };
        let ids = self.checks.values().filter(is_overdue).map(|own| own.record.service_id.clone());
        ids.filter(|id| !id.is_empty()).collect()
    }

    /// Returns whether a check selects the role of its instance. Its failure then only means standby.
    pub(super) fn selects_role(&self, check: &Check) -> bool {
        let role = self.service(&check.service_id).and_then(|service| service.role());
        role.is_some_and(|role| role.is_selected_by(&check.id, &check.name))
    }

    /// Returns the time at which the next delayed output or refused write is due.
    pub fn next_due(&self) -> Option<Instant> {
        let output = self.outputs_due.get_min().map(|(due, _)| *due);
        output.into_iter().chain(self.refusals.next_due()).min()
    }

    /// Returns all services by their lower-case ID.
    pub fn services(&self) -> impl Iterator<Item = (&Key, &Arc<Service>)> {
        self.services.iter().map(|(id, own)| (id, &own.service))
    }

    pub fn service(&self, id: &str) -> Option<&Arc<Service>> {
        self.services.get(&*fold(id)).map(|own| &own.service)
    }

    /// Returns all checks by their lower-case ID, with their current status.
    pub fn checks(&self) -> impl Iterator<Item = (&Key, &Arc<Check>)> {
        self.checks.iter().map(|(id, own)| (id, &own.record))
    }

    /// Returns the checks to start, restart or stop since the last call. A registration over the API restarts
    /// a check even if nothing changed.
    pub fn take_rerun(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.rerun)
    }

    /// Restarts all checks that were registered over the API and run programs.
    pub fn rerun_programs(&mut self) {
        let runs_program =
            |own: &LocalCheck| own.definition.as_ref().is_some_and(|own| own.kind.runs_program());
        let from_api = self.checks.iter().filter(|(_, own)| own.source == Source::Api && runs_program(own));
        self.rerun.extend(from_api.map(|(id, _)| id.clone()));
    }

    /// Returns whether a file defines this check. `id` is in lower case.
    pub fn is_from_file(&self, id: &str) -> bool {
        self.checks.get(id).is_some_and(|own| own.source != Source::Api)
    }

    /// Returns the definition of a check. `id` is in lower case.
    pub fn definition(&self, id: &str) -> Option<&Definition> {
        self.checks.get(id)?.definition.as_deref()
    }

    pub(super) fn check(&self, id: &str) -> Option<&Arc<Check>> {
        self.checks.get(id).map(|own| &own.record)
    }

    /// Returns whether a change of only the output still waits. `id` is in lower case.
    pub(super) fn output_waits(&self, id: &str) -> bool {
        self.checks.get(id).is_some_and(|own| own.output_due.is_some() || own.lacks_output)
    }

    /// Returns whether something changed that may differ from the catalog.
    pub fn has_changes(&self) -> bool {
        self.changed != Ids::default()
    }

    /// Returns what changed since the last call and may differ from the catalog.
    pub(super) fn take_changed(&mut self, now: Instant) -> Ids {
        while self.outputs_due.get_min().is_some_and(|(due, _)| *due <= now)
            && let Some((_, id)) = self.outputs_due.remove_min()
        {
            if let Some(own) = self.checks.get_mut(&id) {
                own.output_due = None;
            }
            self.changed.checks.insert(id);
        }
        std::mem::take(&mut self.changed)
    }

    fn put_service(&mut self, id: Key, own: LocalService) {
        let service = own.service.clone();
        self.unsaved.services.insert(id.clone());
        let previous = self.services.insert(id.clone(), own).map(|previous| previous.service);
        self.expired.remove(&id);
        self.removed_services.remove(&id);
        self.repeat_service(&id);
        if previous.as_ref() == Some(&service) {
            return;
        }
        self.changed.services.insert(id.clone());
        let renamed = |previous: Arc<Service>| {
            previous.id != service.id || previous.name != service.name || previous.tags != service.tags
        };
        if previous.is_some_and(renamed) {
            // The checks have copies of the service's ID, name and tags.
            for check in self.checks_of(&id) {
                if let Some(own) = self.checks.get_mut(&check) {
                    own.record = Arc::new(with_service_fields(Check::clone(&own.record), &service));
                }
                self.changed.checks.insert(check);
            }
        }
    }

    fn put_check(&mut self, definition: Definition, source: Source) {
        self.put_record(definition.record(), Some(Arc::new(definition)), source);
    }

    fn put_record(&mut self, mut record: Check, definition: Option<Arc<Definition>>, source: Source) {
        let id: Key = fold(&record.id).into();
        if let Some(own) = self.services.get(&*fold(&record.service_id)) {
            record = with_service_fields(record, &own.service);
        }
        let (mut output_due, mut critical_since, mut has_result) = (None, None, false);
        let (mut changed, mut redefined) = (true, true);
        if let Some(previous) = self.checks.get(&id) {
            record.status = previous.record.status.clone();
            record.output = previous.record.output.clone();
            (output_due, critical_since) = (previous.output_due, previous.critical_since);
            has_result = previous.has_result;
            (changed, redefined) = (record != *previous.record, definition != previous.definition);
        }
        if self.refusals.remove(&Item::Check(id.clone())) || changed {
            self.changed.checks.insert(id.clone());
        }
        if redefined || source == Source::Api {
            self.rerun.insert(id.clone());
        }
        let own = LocalCheck {
            definition,
            record: Arc::new(record),
            source,
            output_due,
            critical_since,
            has_result,
            has_current_result: !redefined && self.checks.get(&id).is_some_and(|own| own.has_current_result),
            lacks_output: false,
        };
        self.unsaved.insert_check(&id, &own.record);
        let service = own.service_key();
        if let Some(previous) = self.checks.insert(id.clone(), own) {
            self.unsaved.insert_check(&id, &previous.record);
            self.checks_by_service.remove(&(previous.service_key(), id.clone()));
        }
        self.checks_by_service.insert((service, id));
    }

    fn remove_checks(&mut self, keep: impl Fn(&Key, &LocalCheck) -> bool) {
        let gone = self.checks.iter().filter(|(id, own)| !keep(id, own)).map(|(id, _)| id.clone());
        self.remove_each_check(gone.collect());
    }

    fn remove_each_check(&mut self, ids: Vec<Key>) {
        for id in ids {
            if let Some(own) = self.checks.remove(&id) {
                self.removed_check(id, &own);
            }
        }
    }

    fn removed_service(&mut self, id: &Key, own: LocalService) {
        self.repeat_service(id);
        self.sidecars.remove(id);
        self.removed_services.insert(id.clone(), own);
        self.unsaved.services.insert(id.clone());
        self.changed.services.insert(id.clone());
    }

    fn removed_check(&mut self, id: Key, own: &LocalCheck) {
        self.checks_by_service.remove(&(own.service_key(), id.clone()));
        if let Some(due) = own.output_due {
            self.outputs_due.remove(&(due, id.clone()));
        }
        self.refusals.remove(&Item::Check(id.clone()));
        self.unsaved.insert_check(&id, &own.record);
        self.changed.checks.insert(id.clone());
        self.rerun.insert(id);
    }
}

impl Ids {
    /// Adds the entry that must be saved because a check has changed. For a check of a service, this is the
    /// service, because both are in one file.
    fn insert_check(&mut self, id: &Key, check: &Check) {
        match &*check.service_id {
            "" => self.checks.insert(id.clone()),
            service => self.services.insert(fold(service).into()),
        };
    }
}

impl LocalCheck {
    fn service_key(&self) -> Key {
        fold_key(&self.record.service_id)
    }
}

fn with_service_fields(check: Check, service: &Service) -> Check {
    let Service { id, name, tags, .. } = service;
    Check { service_id: id.clone(), service_name: name.clone(), service_tags: tags.clone(), ..check }
}

/// Adds the tagged addresses that Consul adds to a service whose address is an IP address.
pub fn add_tagged_addresses(service: &mut Service) {
    let keys = match service.address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    let given = service.tagged_addresses.clone().unwrap_or_default();
    let own = ServiceAddress { address: service.address.clone(), port: service.port };
    let added =
        keys.into_iter().filter(|key| given.get(key).is_none()).map(|key| (Text::from(key), own.clone()));
    let all: Map<ServiceAddress> =
        given.iter().map(|(key, value)| (key.clone(), value.clone())).chain(added).collect();
    service.tagged_addresses = Some(all);
}
