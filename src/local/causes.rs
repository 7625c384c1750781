//! Remembers which request of a client has changed a registration, until that change is in the catalog. The agent may
//! write it with another token, so it names the client's token for the audit logs of the servers.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    anti_entropy::Write,
    refusals::Item,
    registry::{Local, Registration},
};
use lictor_catalog::{Command, Key, fold};
use lictor_rpc::{Accessor, Attribution, RequestId};

/// The request of a client that changes registrations. It is empty for a change that the agent makes by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// `None` without access control.
    pub accessor: Option<Accessor>,
    /// `None` while the audit log of this agent is off.
    pub request: Option<RequestId>,
}

/// The causes of the changes that the catalog may lack.
#[derive(Default)]
pub struct Causes {
    /// The latest cause of each change, with its number.
    pending: BTreeMap<(Item, Part), (u64, Cause)>,
    /// Number of the latest cause.
    count: u64,
}

/// The causes that belong to one write.
#[derive(Default)]
pub struct Assigned {
    pub attribution: Attribution,
    entries: Vec<((Item, Part), u64)>,
}

/// What a request has changed. The parts are separate, because the result of a check replaces only its status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Definition,
    Status,
}

/// Maximum number of unwritten changes whose callers an agent remembers. Further ones are written without their callers.
const PENDING_MAX: usize = 16_384;

impl Causes {
    /// Records why these services and checks were registered, changed or removed.
    pub fn registered(&mut self, registrations: &[Registration], local: &Local, cause: Cause) {
        for Registration { is_removed, service, check } in registrations {
            let item = match check {
                Some(check) => Item::Check(fold(check).into()),
                None => Item::Service(fold(service).into()),
            };
            if *is_removed {
                self.pending.remove(&(item.clone(), Part::Status));
            }
            // The catalog lacks parts of a definition, such as the URL of a check. A change of those needs no write.
            if local.awaits_comparison(&item) {
                self.set((item, Part::Definition), cause);
            }
        }
    }

    /// Records why a check has another status.
    pub fn status_changed(&mut self, check: &str, cause: Cause) {
        self.set((Item::Check(fold(check).into()), Part::Status), cause);
    }

    /// Records why the node has other metadata.
    pub fn node_changed(&mut self, cause: Cause) {
        self.set((Item::Node, Part::Definition), cause);
    }

    fn set(&mut self, key: (Item, Part), cause: Cause) {
        self.pending.remove(&key);
        if cause != Cause::default() && self.pending.len() < PENDING_MAX {
            self.count += 1;
            self.pending.insert(key, (self.count, cause));
        }
    }

    /// Returns the causes of each write of a comparison.
    ///
    /// `is_complete` says that the comparison has found all differences, except those whose writes were refused. Causes
    /// without a write are then dropped, so that a later write of the agent itself does not get them.
    pub fn assign(&mut self, writes: &[Write], local: &Local, is_complete: bool) -> Vec<Assigned> {
        let assigned: Vec<Assigned> = writes.iter().map(|write| self.of_write(write)).collect();
        if is_complete {
            let entries = assigned.iter().flat_map(|assigned| &assigned.entries);
            let used: BTreeSet<_> = entries.map(|(key, _)| key).collect();
            self.pending.retain(|key, _| used.contains(key) || is_refused(local, &key.0));
        }
        assigned
    }

    fn of_write(&self, write: &Write) -> Assigned {
        if self.pending.is_empty() {
            return Assigned::default();
        }
        let items: Vec<Item> = match &write.command {
            Command::Register(register) if register.skip_node_update => {
                let service = register.service.iter().map(|service| Item::Service(fold(&service.id).into()));
                let checks = register.checks.iter().map(|check| Item::Check(fold(&check.id).into()));
                service.chain(checks).collect()
            }
            _ => vec![write.item()],
        };
        let keys =
            items.into_iter().flat_map(|item| [(item.clone(), Part::Definition), (item, Part::Status)]);
        let mut found: Vec<_> = keys.filter_map(|key| Some((*self.pending.get(&key)?, key))).collect();
        found.sort_by_key(|((number, _), _)| Reverse(*number));

        let mut assigned = Assigned::default();
        for ((number, cause), key) in found {
            let Attribution { request, accessors } = &mut assigned.attribution;
            *request = request.or(cause.request);
            let new_accessor = cause.accessor.filter(|accessor| !accessors.contains(accessor));
            accessors.extend(new_accessor);
            assigned.entries.push((key, number));
        }
        assigned
    }

    /// Drops the causes of a write that has succeeded. Those of later changes remain.
    pub fn written(&mut self, assigned: &Assigned) {
        for (key, number) in &assigned.entries {
            if self.pending.get(key).is_some_and(|(latest, _)| latest == number) {
                self.pending.remove(key);
            }
        }
    }
}

/// Returns whether the write of an item waits, because it was refused, or that of its service.
fn is_refused(local: &Local, item: &Item) -> bool {
    let check = if let Item::Check(id) = item { local.check(id) } else { None };
    let service = check.map(|check| Item::Service(Key::from(fold(&check.service_id))));
    local.refusals.contains(item) || service.is_some_and(|service| local.refusals.contains(&service))
}
