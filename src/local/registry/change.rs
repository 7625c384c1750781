//! Changes to the registrations of an agent, and whose registrations they affect.

use std::{collections::BTreeSet, time::Instant};

use super::{Local, Source, Unknown};
use lictor_catalog::{NODE_MAINTENANCE, SERF_HEALTH, SERVICE_MAINTENANCE, Text, fold};
use lictor_check::{Alias, Definition, Kind, ServiceDefinition};

/// Change to the registrations of this agent. It is applied completely or not at all.
#[derive(Clone, Debug)]
pub enum Change {
    RegisterService {
        definition: ServiceDefinition,
        replace_checks: bool,
    },
    DeregisterService(String),
    /// Removes a service at this time, because it was critical for too long.
    ExpireService(String, Instant),
    RegisterCheck(Definition),
    DeregisterCheck(String),
    /// Turns on maintenance mode for a service, or for the node if `service` is `None`.
    Maintain {
        service: Option<String>,
        reason: String,
    },
    /// Turns off maintenance mode.
    Resume {
        service: Option<String>,
    },
    /// Replaces all definitions from files.
    Reload {
        services: Vec<ServiceDefinition>,
        checks: Vec<Definition>,
    },
    /// A change by a client that may write the registrations of these owners. It is rejected if it would now affect
    /// other owners, because of a change since the check of the rights. See [`Local::owners`].
    Permitted {
        change: Box<Change>,
        owners: Vec<Owner>,
    },
}

impl Change {
    /// Returns whether this begins or ends maintenance mode. An operator needs that most when the disk is full.
    pub(crate) fn is_maintenance(&self) -> bool {
        match self {
            Change::Permitted { change, .. } => change.is_maintenance(),
            change => matches!(change, Change::Maintain { .. } | Change::Resume { .. }),
        }
    }

    /// Returns the targets of the alias checks that a change registers.
    pub fn aliases(&self) -> impl Iterator<Item = &Alias> {
        let (checks, definition) = match self {
            Change::RegisterService { definition, .. } => (&definition.checks[..], Some(definition)),
            Change::RegisterCheck(check) => (std::slice::from_ref(check), None),
            _ => (&[][..], None),
        };
        let sidecar = definition.and_then(|definition| definition.sidecar.as_deref());
        // The caller may write the service of a sidecar, although it is not registered yet.
        let is_of_service = move |alias: &Alias| {
            alias.node.is_empty()
                && definition.is_some_and(|definition| definition.service.id == alias.service)
        };
        let of_sidecar = sidecar.into_iter().flat_map(|sidecar| &sidecar.checks).filter_map(alias);
        checks.iter().filter_map(alias).chain(of_sidecar.filter(move |alias| !is_of_service(alias)))
    }
}

fn alias(check: &Definition) -> Option<&Alias> {
    if let Kind::Alias(alias) = &check.kind { Some(alias) } else { None }
}

/// Returns whether this check ID is reserved, for example for maintenance mode. If a service could register such a
/// check, operators could not turn on maintenance mode.
fn is_reserved(id: &str) -> bool {
    let id = fold(id);
    *id == *NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE) || *id == *fold(SERF_HEALTH)
}

/// The node or service to which a registration belongs. Clients need the right to write it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The node of this agent, which owns the checks without a service.
    Node,
    /// The service with this name.
    Service(Text),
}

impl Local {
    /// Applies a change.
    ///
    /// # Errors
    /// Returns an error if the change names an unknown service or check. Nothing has changed then.
    pub fn apply(&mut self, change: Change) -> Result<(), Unknown> {
        match change {
            Change::RegisterService { definition, replace_checks } => {
                self.register_with_sidecar(definition, replace_checks)
            }
            Change::DeregisterService(id) => self.deregister_service(&id),
            Change::ExpireService(id, now) => self.expire_service(&id, now),
            Change::RegisterCheck(definition) => self.register_check(definition, Source::Api),
            Change::DeregisterCheck(id) => self.deregister_check(&id),
            Change::Maintain { service, reason } => self.maintain(service.as_deref(), &reason),
            Change::Resume { service } => self.resume(service.as_deref()),
            Change::Reload { services, checks } => {
                self.reload(services, checks);
                Ok(())
            }
            Change::Permitted { change, owners } => {
                let owners = BTreeSet::from_iter(owners);
                match self.owners(&change).iter().all(|owner| owners.contains(owner)) {
                    true => self.apply(*change),
                    false => Err(Unknown::OtherOwners),
                }
            }
        }
    }

    /// Returns the owners of what a change writes or replaces. It is empty if the change will be rejected, because it
    /// names something unknown.
    pub fn owners(&self, change: &Change) -> Vec<Owner> {
        let service = |id: &str| self.service(id).map(|service| Owner::Service(service.name.clone()));
        let owners: Vec<Option<Owner>> = match change {
            Change::RegisterService { definition, .. } => {
                // The owners do not depend on the port of the sidecar.
                let sidecar = definition.registered_sidecar(1);
                let owners = |ServiceDefinition { service: new, checks, .. }: &ServiceDefinition| {
                    let names =
                        [Some(&new.name), new.mesh_name()].map(|name| name.cloned().map(Owner::Service));
                    let replaced = checks.iter().map(|check| self.owner_of_check(&check.id));
                    let reserved = checks.iter().any(|check| is_reserved(&check.id)).then_some(Owner::Node);
                    names.into_iter().chain([service(&new.id), reserved]).chain(replaced).collect::<Vec<_>>()
                };
                [definition].into_iter().chain(&sidecar).flat_map(owners).collect()
            }
            Change::RegisterCheck(check) if check.service_id.is_empty() || is_reserved(&check.id) => {
                vec![Some(Owner::Node), self.owner_of_check(&check.id)]
            }
            Change::RegisterCheck(check) => vec![service(&check.service_id), self.owner_of_check(&check.id)],
            Change::DeregisterCheck(id) => vec![self.owner_of_check(id)],
            Change::DeregisterService(id)
            | Change::ExpireService(id, _)
            | Change::Maintain { service: Some(id), .. }
            | Change::Resume { service: Some(id) } => vec![service(id)],
            Change::Maintain { service: None, .. }
            | Change::Resume { service: None }
            | Change::Reload { .. } => {
                vec![Some(Owner::Node)]
            }
            Change::Permitted { change, .. } => return self.owners(change),
        };
        owners.into_iter().flatten().collect()
    }

    /// Returns the owner of a registered check.
    pub fn owner_of_check(&self, id: &str) -> Option<Owner> {
        let service_id = &self.check(&fold(id))?.service_id;
        match self.service(service_id).filter(|_| !service_id.is_empty()) {
            Some(service) => Some(Owner::Service(service.name.clone())),
            None => Some(Owner::Node),
        }
    }
}
