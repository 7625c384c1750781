//! Selects what is saved of an agent's registrations, and restores it after a restart. Only registrations
//! over the API are saved. A service and its checks form one entry, because they change together.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use super::{Local, LocalCheck, LocalService, Source, TagsWritten};
use lictor_catalog::{Check, Key, NODE_MAINTENANCE, Secret, Service, Status, Text, fold};
use lictor_check::{Definition, ServiceDefinition};

/// Entry that is saved in one file.
#[derive(Clone, Debug, PartialEq)]
pub enum PersistedEntry {
    Service {
        id: Text,
        /// The service. `None` if a file defines it, and only checks were registered over the API.
        registered: Option<RegisteredService>,
        checks: Vec<Arc<Definition>>,
        /// Reason for maintenance mode. `None` if it is off.
        maintenance: Option<Text>,
        /// The tags of the definition, and whether the catalog has received them. `None` without `enable_tag_override`.
        tags: Option<(Arc<[Text]>, TagsWritten)>,
        /// Port of the service, if it was registered as the sidecar of another one.
        sidecar_port: Option<u16>,
    },
    /// Check of the node.
    Check(Arc<Definition>),
    /// Maintenance mode of the node, with the reason.
    Maintenance(Text),
}

#[derive(Clone, Debug, PartialEq)]
pub struct RegisteredService {
    pub service: Arc<Service>,
    pub token: Secret,
}

impl Local {
    /// Returns what must be saved of a service, or `None` if nothing. `id` is in lower case.
    pub fn service_entry(&self, id: &Key) -> Option<PersistedEntry> {
        let Some(own) = self.services.get(id) else { return self.awaited.as_ref()?.get(id).cloned() };
        let registered = (own.source == Source::Api)
            .then(|| RegisteredService { service: own.defined.clone(), token: own.token.clone() });
        let own_checks = self.checks_of(id).into_iter().filter_map(|check| self.checks.get(&check));
        let from_api: Vec<&LocalCheck> = own_checks.filter(|check| check.source == Source::Api).collect();
        let checks: Vec<_> = from_api.iter().filter_map(|check| check.definition.clone()).collect();
        let maintenance = from_api.iter().find(|check| check.definition.is_none());
        let maintenance = maintenance.map(|check| check.record.notes.clone());
        let tags = own.defined.enable_tag_override.then(|| (own.defined.tags.clone(), own.tags_written));
        let sidecar_port = self.sidecars.contains(id).then_some(own.service.port);
        let is_something =
            registered.is_some() || !from_api.is_empty() || tags.is_some() || sidecar_port.is_some();
        let id = own.service.id.clone();
        is_something.then_some(PersistedEntry::Service {
            id,
            registered,
            checks,
            maintenance,
            tags,
            sidecar_port,
        })
    }

    /// Returns what must be saved of a check of the node, or `None` if nothing. `id` is in lower case.
    pub fn check_entry(&self, id: &Key) -> Option<PersistedEntry> {
        let own = self.checks.get(id).filter(|own| own.record.service_id.is_empty())?;
        (own.source == Source::Api).then(|| match &own.definition {
            Some(definition) => PersistedEntry::Check(definition.clone()),
            None => PersistedEntry::Maintenance(own.record.notes.clone()),
        })
    }

    /// Restores saved entries, which are sorted from oldest to newest. A later entry replaces an earlier one
    /// with the same ID, and definitions in files replace both. Checks of a service that no longer exists are
    /// dropped. [`Local::take_unsaved`] returns the entries whose files must be updated.
    pub fn restore(&mut self, entries: Vec<PersistedEntry>) {
        for id in self.services.keys().cloned().collect::<Vec<_>>() {
            self.services[&id].tags_written = TagsWritten::Unknown;
        }
        let mut sidecar_ports = BTreeMap::new();
        for entry in entries {
            match entry {
                PersistedEntry::Check(definition) => {
                    self.unsaved.checks.insert(fold(&definition.id).into());
                    self.restore_check(definition);
                }
                PersistedEntry::Maintenance(reason) => {
                    self.unsaved.checks.insert(NODE_MAINTENANCE.into());
                    let _cannot_fail = self.maintain(None, &reason);
                }
                PersistedEntry::Service { id, registered, checks, maintenance, tags, sidecar_port } => {
                    let key: Key = fold(&id).into();
                    self.unsaved.services.insert(key.clone());
                    let is_file = |own: &LocalService| own.source == Source::File;
                    if let Some(RegisteredService { service, token }) = registered
                        && !self.services.get(&key).is_some_and(is_file)
                    {
                        let service = Service::clone(&service);
                        let definition = ServiceDefinition { service, checks: vec![], token, sidecar: None };
                        self.register_service(definition, Source::Api, false);
                        if sidecar_port.is_some() {
                            self.sidecars.insert(key.clone());
                        }
                    }
                    sidecar_ports.extend(sidecar_port.map(|port| (key.clone(), port)));
                    let Some(own) = self.services.get_mut(&key) else {
                        if let Some(awaited) = &mut self.awaited {
                            let (registered, tags, sidecar_port) = (None, None, None);
                            let entry = PersistedEntry::Service {
                                id,
                                registered,
                                checks,
                                maintenance,
                                tags,
                                sidecar_port,
                            };
                            awaited.insert(key, entry);
                        } else if !checks.is_empty() || maintenance.is_some() {
                            tracing::warn!(
                                service = &*id,
                                "Dropped the saved checks of a service that no file defines any more"
                            );
                        }
                        continue;
                    };
                    own.tags_written = match tags {
                        Some((tags, written)) if tags == own.defined.tags => written,
                        // The configuration file was changed while the agent was stopped.
                        Some(_) => TagsWritten::No,
                        None => TagsWritten::Unknown,
                    };
                    self.restore_additions(&id, checks, maintenance);
                }
            }
        }
        self.restore_sidecar_ports(&sidecar_ports);
    }

    /// Restores what clients have added to a registered service.
    pub(super) fn restore_additions(
        &mut self,
        id: &str,
        checks: Vec<Arc<Definition>>,
        maintenance: Option<Text>,
    ) {
        checks.into_iter().for_each(|check| self.restore_check(check));
        if let Some(reason) = maintenance {
            let _cannot_fail = self.maintain(Some(id), &reason);
        }
    }

    /// Restores a check with the status critical, until it reports a result.
    fn restore_check(&mut self, definition: Arc<Definition>) {
        let id: Key = fold(&definition.id).into();
        if self.checks.get(&id).is_some_and(|own| own.source != Source::Api) {
            return;
        }
        let record = Check { status: Status::Critical, ..definition.record() };
        self.put_record(record, Some(definition), Source::Api);
    }

    /// Returns whether the last status of this check is saved. That is the case for TTL checks, unless a file
    /// defines them inside a service and the host is not permanent. `id` is in lower case.
    pub fn saves_ttl_state(&self, id: &str) -> bool {
        let source = self.checks.get(id).map(|own| own.source);
        source.is_some_and(|source| source != Source::FileService || self.past.is_some())
            && self.ttl_check(id).is_ok()
    }

    /// Restores the saved result of a TTL check. If it is critical, that counts from `now`. `id` is in lower case.
    pub fn restore_state(&mut self, id: &str, status: Status, output: Text, now: Instant) {
        if let Some(own) = self.checks.get_mut(id) {
            own.critical_since = (status == Status::Critical).then_some(now);
            own.has_result = true;
            own.record = Arc::new(Check { status, output, ..Check::clone(&own.record) });
            self.changed.checks.insert(id.into());
        }
    }

    /// Returns the IDs of entries that changed since the last call and may have to be saved.
    pub fn take_unsaved(&mut self) -> super::Ids {
        std::mem::take(&mut self.unsaved)
    }
}
