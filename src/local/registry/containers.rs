//! The instances of containers. The engine knows them, so they are not saved. After a restart of the agent, the catalog
//! keeps them until the engine has listed its containers.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use super::{Local, Source, persisted::PersistedEntry};
use lictor_catalog::{Check, Key, Secret, Service, Status, Text, fold, fold_key};
use lictor_check::{Definition, ServiceDefinition};

/// An instance that is copied from a container engine or from Kubernetes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Copied {
    pub service: Service,
    /// The health that the source reports.
    pub health: Check,
    /// Checks that this agent runs.
    pub probes: Vec<Definition>,
}

/// Saved maintenance and checks of services that may belong to containers, by ID. `None` if no list is awaited.
pub(super) type Awaited = Option<BTreeMap<Key, PersistedEntry>>;

impl Local {
    /// Keeps the instances of containers in the catalog until [`Local::containers_listed`].
    pub fn await_containers(&mut self) {
        self.awaited = Some(BTreeMap::new());
    }

    /// Ends the wait for the first list. Anti-entropy then removes the containers that were not registered again.
    pub fn containers_listed(&mut self) {
        self.unsaved.services.extend(self.awaited.take().into_iter().flat_map(BTreeMap::into_keys));
        self.changed.services.append(&mut self.kept);
    }

    /// Returns whether a service that only the catalog has must stay there for now. If so, it is compared again later.
    pub fn keeps(&mut self, stored: &Service) -> bool {
        let is_kept = self.awaited.is_some() && stored.source().is_some();
        self.kept.extend(is_kept.then(|| fold_key(&stored.id)));
        is_kept
    }

    /// Returns whether this is a probe of a container without any result. `id` is in lower case.
    pub fn awaits_result(&self, id: &str) -> bool {
        self.checks
            .get(id)
            .is_some_and(|own| own.source == Source::Container && own.definition.is_some() && !own.has_result)
    }

    /// `id` is in lower case.
    pub fn is_container(&self, id: &str) -> bool {
        self.services.get(id).is_some_and(|own| own.source == Source::Container)
    }

    /// Returns the instances of containers, by ID.
    pub fn containers(&self) -> BTreeMap<Key, Copied> {
        let copied = |id: &Key, service: &Arc<Service>| {
            let mut copied = Copied { service: Service::clone(service), ..Copied::default() };
            let checks = self.checks_of(id).into_iter().filter_map(|check| self.checks.get(&check));
            for check in checks.filter(|check| check.source == Source::Container) {
                match &check.definition {
                    Some(definition) => copied.probes.push(Definition::clone(definition)),
                    None => copied.health = Check::clone(&check.record),
                }
            }
            copied
        };
        let services = self.services.iter().filter(|(_, own)| own.source == Source::Container);
        services.map(|(id, own)| (id.clone(), copied(id, &own.defined))).collect()
    }

    /// Returns whether another registration has the ID of this instance or of one of its checks.
    pub fn is_taken(&self, Copied { service, health, probes }: &Copied) -> bool {
        let is_other_check = |id: &Text| {
            self.checks.get(&*fold(id)).is_some_and(|own| {
                own.source != Source::Container || !own.record.service_id.eq_ignore_ascii_case(&service.id)
            })
        };
        self.services.get(&*fold(&service.id)).is_some_and(|own| own.source != Source::Container)
            || probes.iter().map(|probe| &probe.id).chain([&health.id]).any(is_other_check)
    }

    /// Registers an instance of a container, whose IDs must not be taken. Unchanged probes keep running.
    pub fn put_container(&mut self, Copied { service, health, probes }: Copied, now: Instant) {
        let id = fold_key(&service.id);
        self.remove_container_checks(&id, |check| {
            **check == *fold(&health.id) || probes.iter().any(|probe| **check == *fold(&probe.id))
        });
        let definition =
            ServiceDefinition { service, checks: probes, token: Secret::default(), sidecar: None };
        self.register_service(definition, Source::Container, false);
        let Check { id: check, status, output, .. } = health.clone();
        self.put_record(Check { status: Status::Critical, ..health }, None, Source::Container);
        let _exists = self.update_check(&check, status, &output, now, Default::default());
        if let Some(PersistedEntry::Service { checks, maintenance, .. }) =
            self.awaited.as_mut().and_then(|saved| saved.remove(&id))
        {
            self.restore_additions(&id, checks, maintenance);
        }
    }

    /// Removes the checks that a container has given to a service, except those to keep.
    pub(super) fn remove_container_checks(&mut self, service: &Key, keep: impl Fn(&Key) -> bool) {
        let mut gone = self.checks_of(service);
        gone.retain(|id| !keep(id) && self.checks.get(id).is_some_and(|own| own.source == Source::Container));
        self.remove_each_check(gone);
    }
}
