//! Registers the sidecars of services, assigns their ports, and removes them with their services.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use imbl::OrdMap;

use super::{Local, Source, Unknown};
use lictor_catalog::{Key, fold};
use lictor_check::{SIDECAR_SUFFIX, ServiceDefinition, default_check_ids};

/// Default of `ports.sidecar_min_port` and `ports.sidecar_max_port`.
pub const SIDECAR_PORTS: RangeInclusive<u16> = 21000..=21255;

/// The services that were registered as the sidecar of another one.
#[derive(Clone)]
pub(super) struct Sidecars {
    /// Ports that are assigned to sidecars without a port. `None` if none are assigned.
    ports: Option<RangeInclusive<u16>>,
    /// The sidecars by lower-case ID. One from a file has the definition of its service.
    registered: OrdMap<Key, Option<Arc<ServiceDefinition>>>,
}

/// Services with a sidecar, by the lower-case ID of the sidecar.
pub(super) type Parents = BTreeMap<Key, Arc<ServiceDefinition>>;

impl Default for Sidecars {
    fn default() -> Sidecars {
        Sidecars { ports: Some(SIDECAR_PORTS), registered: OrdMap::new() }
    }
}

impl Sidecars {
    pub(super) fn contains(&self, id: &Key) -> bool {
        self.registered.contains_key(id)
    }

    /// Records that a service was registered over the API as a sidecar.
    pub(super) fn insert(&mut self, id: Key) {
        self.registered.insert(id, None);
    }

    /// Records that a service was removed, or registered as a service of its own.
    pub(super) fn remove(&mut self, id: &Key) {
        self.registered.remove(id);
    }

    /// Returns the sidecars of these services as they are registered. A sidecar without a port keeps its former one if
    /// that is not `used`, and otherwise gets the lowest free one.
    fn complete(
        &self,
        parents: &Parents,
        mut used: BTreeSet<u16>,
        former: impl Fn(&Key) -> Option<u16>,
    ) -> Vec<Result<ServiceDefinition, Unknown>> {
        let sidecars = parents.iter().filter_map(|(id, parent)| Some((id, parent.sidecar.as_deref()?)));
        used.extend(sidecars.clone().map(|(_, sidecar)| sidecar.service.port));
        let is_in_range = |port: &u16| self.ports.as_ref().is_some_and(|ports| ports.contains(port));
        let without_port = sidecars.filter(|(_, sidecar)| sidecar.needs_port());
        let former = without_port.filter_map(|(id, _)| Some((id, former(id).filter(is_in_range)?)));
        let kept: BTreeMap<&Key, u16> = former.filter(|(_, port)| used.insert(*port)).collect();
        let mut free = self.ports.clone().into_iter().flatten().filter(|port| !used.contains(port));
        let complete = |(id, parent): (&Key, &Arc<ServiceDefinition>)| {
            let port = match parent.sidecar.as_deref()?.needs_port() {
                true => kept.get(id).copied().or_else(|| free.next()),
                false => Some(0),
            };
            match port {
                Some(port) => parent.registered_sidecar(port).map(Ok),
                None => Some(Err(self.no_port())),
            }
        };
        parents.iter().filter_map(complete).collect()
    }

    fn no_port(&self) -> Unknown {
        Unknown::SidecarPort(match &self.ports {
            Some(ports) => format!("none left in the configured range [{}, {}]", ports.start(), ports.end()),
            None => "auto-assignment disabled in config".into(),
        })
    }
}

impl Local {
    /// Sets the ports that are assigned to sidecars. With `None`, each sidecar needs a port of its own.
    pub fn set_sidecar_ports(&mut self, ports: Option<RangeInclusive<u16>>) {
        self.sidecars.ports = ports;
    }

    /// Registers a service over the API, and its sidecar if it has one. Otherwise an earlier sidecar stays, because the
    /// service that a client reads and registers again does not contain it.
    ///
    /// # Errors
    /// If no port is left for the sidecar. Nothing has changed then.
    pub(super) fn register_with_sidecar(
        &mut self,
        definition: ServiceDefinition,
        replace_checks: bool,
    ) -> Result<(), Unknown> {
        let parents = parents(std::slice::from_ref(&definition));
        let mut sidecar = None;
        if !parents.is_empty() {
            let used = self.used_ports(|id, _| !parents.contains_key(id)).chain([definition.service.port]);
            let completed = self.sidecars.complete(&parents, used.collect(), |id| self.port_of(id));
            sidecar = completed.into_iter().next().transpose()?;
        }
        self.register_service(definition, Source::Api, replace_checks);
        let Some(sidecar) = sidecar else { return Ok(()) };
        let id: Key = fold(&sidecar.service.id).into();
        for check in default_check_ids(&id) {
            let is_own = self.check(&check).is_some_and(|check| check.service_id.eq_ignore_ascii_case(&id));
            if is_own && !sidecar.checks.iter().any(|new| new.id.eq_ignore_ascii_case(&check)) {
                self.deregister_check(&check)?;
            }
        }
        self.register_service(sidecar, Source::Api, replace_checks);
        self.sidecars.insert(id);
        Ok(())
    }

    /// Removes the sidecar of a service if it has one. `id` is in lower case.
    pub(super) fn deregister_sidecar_of(&mut self, id: &Key) {
        let sidecar = Key::from(format!("{id}{SIDECAR_SUFFIX}"));
        if self.sidecars.contains(&sidecar) {
            let _is_registered = self.deregister_service(&sidecar);
        }
    }

    /// Adds the sidecars of services from files to their list. A service with the ID of a sidecar replaces it. Pass the
    /// result to [`Local::record_file_sidecars`] once all of them are registered.
    pub(super) fn add_file_sidecars(&self, services: &mut Vec<ServiceDefinition>) -> Parents {
        let mut parents = parents(services);
        if parents.is_empty() {
            return parents;
        }
        for definition in services.iter() {
            parents.remove(&*fold(&definition.service.id));
        }
        let of_api = self.used_ports(|id, source| source == Source::Api && !parents.contains_key(id));
        let used = of_api.chain(services.iter().map(|definition| definition.service.port)).collect();
        let sidecars = self.sidecars.complete(&parents, used, |id| self.port_of(id));
        services.extend(parents.keys().zip(sidecars).filter_map(log_failure));
        parents
    }

    /// Records which services from files are sidecars, and removes the sidecars whose service is gone.
    pub(super) fn record_file_sidecars(&mut self, parents: Parents) {
        for (id, parent) in parents {
            if self.services.get(&id).is_some_and(|own| own.source == Source::File) {
                self.sidecars.registered.insert(id, Some(parent));
            }
        }
        let has_service =
            |id: &Key| id.strip_suffix(SIDECAR_SUFFIX).and_then(|id| self.service(id)).is_some();
        let orphans: Vec<Key> =
            self.sidecars.registered.keys().filter(|id| !has_service(id)).cloned().collect();
        for id in orphans {
            let _is_registered = self.deregister_service(&id);
        }
    }

    /// Assigns the ports of the sidecars from files again, after the saved registrations were restored. Each keeps its
    /// `saved` port, because its proxy may still run, and other hosts may not learn a new port.
    pub(super) fn restore_sidecar_ports(&mut self, saved: &BTreeMap<Key, u16>) {
        let registered = self.sidecars.registered.iter();
        let parents: Parents =
            registered.filter_map(|(id, parent)| Some((id.clone(), parent.clone()?))).collect();
        let used = self.used_ports(|id, _| !parents.contains_key(id)).collect();
        let sidecars = self.sidecars.complete(&parents, used, |id| saved.get(id).copied());
        for (id, sidecar) in parents.keys().zip(sidecars) {
            match log_failure((id, sidecar)) {
                Some(sidecar) if self.port_of(id) == Some(sidecar.service.port) => {}
                Some(sidecar) => self.register_service(sidecar, Source::File, false),
                None => drop(self.deregister_service(id)),
            }
        }
        self.record_file_sidecars(parents);
    }

    fn port_of(&self, id: &Key) -> Option<u16> {
        self.services.get(id).map(|own| own.service.port)
    }

    /// Returns the ports of the services for which `counts` returns `true`.
    fn used_ports(&self, counts: impl Fn(&Key, Source) -> bool) -> impl Iterator<Item = u16> {
        self.services.iter().filter(move |(id, own)| counts(id, own.source)).map(|(_, own)| own.service.port)
    }
}

fn parents(services: &[ServiceDefinition]) -> Parents {
    let entry = |parent: &ServiceDefinition| {
        Some((fold(&parent.sidecar.as_ref()?.service.id).into(), Arc::new(parent.clone())))
    };
    services.iter().filter_map(entry).collect()
}

fn log_failure((id, sidecar): (&Key, Result<ServiceDefinition, Unknown>)) -> Option<ServiceDefinition> {
    let log = |error| tracing::error!(service = &**id, %error, "a sidecar from a file is not registered");
    sidecar.map_err(log).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;
    use lictor_check::{ServiceKeys, ServiceSpec};

    fn service(name: &str, port: i64) -> ServiceDefinition {
        ServiceSpec { name: Some(name.into()), port: Some(port), ..ServiceSpec::default() }.build().unwrap()
    }

    fn with_sidecar(name: &str) -> ServiceDefinition {
        let (mut parent, mut keys, mut name) = (service(name, 80), ServiceKeys::default(), None);
        keys.complete_sidecar(&mut name, false, &parent.service).unwrap();
        parent.sidecar = Some(ServiceSpec { name, ..keys.split().0 }.build().unwrap().into());
        parent
    }

    fn register(local: &mut Local, definition: ServiceDefinition) -> Result<(), Unknown> {
        local.apply(Change::RegisterService { definition, replace_checks: false })
    }

    fn ports(local: &Local) -> String {
        let sidecars =
            local.services().filter_map(|(id, it)| Some((id.strip_suffix(SIDECAR_SUFFIX)?, it.port)));
        sidecars.map(|(id, port)| format!("{id}:{port}")).collect::<Vec<_>>().join(" ")
    }

    /// Returns the registrations after a restart with these files.
    fn restart(local: &Local, files: &[&str]) -> Local {
        let mut next = Local::default();
        next.reload(files.iter().copied().map(with_sidecar).collect(), vec![]);
        next.restore(local.services().filter_map(|(id, _)| local.service_entry(id)).collect());
        next
    }

    #[test]
    fn sidecar_gets_the_lowest_free_port_and_keeps_it() {
        let mut local = Local::default();
        local.set_sidecar_ports(Some(21000..=21002));
        register(&mut local, service("other", 21001)).unwrap();
        register(&mut local, with_sidecar("b")).unwrap();
        register(&mut local, with_sidecar("A")).unwrap();
        let error = register(&mut local, with_sidecar("c")).unwrap_err().to_string();
        assert!(error.ends_with("none left in the configured range [21000, 21002]"), "{error}");
        assert!(local.service("c").is_none());
        local.deregister_service("B").unwrap();
        register(&mut local, with_sidecar("A")).unwrap();
        assert_eq!(ports(&local), "a:21002");
        assert_eq!(local.checks().count(), 2);
    }

    #[test]
    fn ports_stay_after_a_reload_and_a_restart() {
        let mut local = Local::default();
        register(&mut local, with_sidecar("api")).unwrap();
        local.reload(vec![with_sidecar("web")], vec![]);
        local.reload(vec![with_sidecar("db"), with_sidecar("web")], vec![]);
        assert_eq!(ports(&local), "api:21000 db:21002 web:21001");
        let mut local = restart(&local, &["cache", "db", "web"]);
        assert_eq!(ports(&local), "api:21000 cache:21003 db:21002 web:21001");
        let check = local.definition("service:web-sidecar-proxy:1").unwrap();
        assert_eq!(check.written.tcp.as_deref(), Some("127.0.0.1:21001"));
        local.deregister_service("api").unwrap();
        local.reload(vec![service("db", 80), with_sidecar("web")], vec![]);
        assert_eq!(ports(&local), "web:21001");
        assert_eq!(restart(&local, &[]).services().count(), 0);
    }

    #[test]
    fn proxy_that_was_registered_by_itself_stays_without_its_service() {
        let mut local = Local::default();
        register(&mut local, with_sidecar("web")).unwrap();
        register(&mut local, service("web-sidecar-proxy", 7)).unwrap();
        local.deregister_service("web").unwrap();
        assert_eq!(ports(&restart(&local, &[])), "web:7");
    }
}
