//! Anti-entropy: compares the registrations of this agent with its node in the catalog, and returns the
//! commands that repair the differences. The agent is the authority for its node, except for the tags of services with
//! `enable_tag_override`.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use super::{
    refusals::{Item, Refusal},
    registry::{Ids, Local},
    write_token::WriteToken,
};
use lictor_catalog::{
    Check, Command, Key, Node, NodeEntry, Register, SERF_HEALTH, Service, Target, Text, fold,
};
use lictor_cluster::AgentTokens;

/// Name of the service that servers register for themselves. Agents never change it.
const SERVERS: &str = "consul";
/// Maximum number of checks of a service that are written one by one. More are written together, because each command
/// costs the servers time for all checks of the node.
const SINGLE_CHECKS_MAX: usize = 16;
/// Maximum number of checks in a command for a stored service, so that it fits into an RPC message with their output.
const CHECKS_PER_WRITE_MAX: usize = 512;

/// Which services and checks to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Services and checks that changed on this agent since the last comparison.
    Changed,
    /// All services and checks of this agent and of its node in the catalog. This finds changes by others and
    /// earlier failed writes.
    Everything,
}

/// A command that updates the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub command: Command,
    pub token: WriteToken,
    /// Token for another attempt if the first one is refused.
    pub other_token: Option<WriteToken>,
    /// ID of the service that is written or removed, or to which the check belongs. Empty for the node and its checks.
    pub service: Text,
    /// ID of the check. Empty if the command writes or removes a service or the node.
    pub check: Text,
    /// Whether the write can only succeed after that of its service, which the catalog lacks.
    pub needs_service: bool,
    /// Whether the catalog has an instance with this ID that its container no longer has.
    pub replaces_container: bool,
}

impl Write {
    fn new(command: Command, token: WriteToken, service: &Text, check: &Text) -> Write {
        let (service, check) = (service.clone(), check.clone());
        Write {
            command,
            token,
            other_token: None,
            service,
            check,
            needs_service: false,
            replaces_container: false,
        }
    }

    /// Returns what the command writes or removes.
    pub fn item(&self) -> Item {
        match (&*self.service, &*self.check) {
            ("", "") => Item::Node,
            (service, "") => Item::Service(fold(service).into()),
            (_, check) => Item::Check(fold(check).into()),
        }
    }

    /// Returns the service that the command writes.
    pub fn written_service(&self) -> Option<&Service> {
        if let Command::Register(register) = &self.command { register.service.as_ref() } else { None }
    }

    /// Returns a command with only the checks, if this one writes them together with a service that `entry` has.
    pub fn only_checks(&self, entry: Option<&NodeEntry>) -> Option<Command> {
        let Command::Register(register) = &self.command else { return None };
        let applies = register.service.is_some()
            && !register.checks.is_empty()
            && has_service(entry, &fold(&self.service));
        applies.then(|| Command::Register(Box::new(Register { service: None, ..Register::clone(register) })))
    }

    /// Describes that the servers refused the command with this error.
    pub fn refusal(&self, error: String) -> Refusal {
        let is_removal = matches!(self.command, Command::Deregister { .. });
        let (service, check) = (self.service.clone(), self.check.clone());
        Refusal { service, check, is_removal, token: self.token.origin, error }
    }
}

/// Returns the commands that update the catalog: first the node, then services with their checks, then other
/// checks. `entry` is this node in the catalog.
pub fn difference(
    local: &mut Local,
    node: &Node,
    entry: Option<&NodeEntry>,
    scope: Scope,
    tokens: &AgentTokens,
    now: Instant,
) -> Vec<Write> {
    if let Some(entry) = entry.filter(|_| scope == Scope::Everything) {
        local.adopt_restored_results(entry);
    }
    let Selection { mut ids, has_node, repeated } = select(local, entry, scope, now);
    ids.services.retain(|id| {
        let stored = entry.and_then(|entry| entry.instance(id)).filter(|_| local.service(id).is_none());
        stored.is_none_or(|stored| !local.keeps(&stored.service))
    });
    let (own_token, no_id) = (WriteToken::own(tokens), Text::default());
    let deregister = |target, service, check, other_token: Option<WriteToken>| {
        let command = Command::Deregister { node: node.name.clone(), target };
        let other_token = other_token.filter(|other| other.secret != own_token.secret);
        Write { other_token, ..Write::new(command, own_token.clone(), service, check) }
    };
    let mut writes = Vec::new();
    // A client agent that may not read its node cannot compare it.
    let is_repeated = repeated.contains(&Item::Node);
    if is_repeated || has_node && entry.is_none_or(|entry| node_differs(node, entry.node())) {
        let command = register(node, false, None, vec![]);
        writes.push(Write::new(command, own_token.clone(), &no_id, &no_id));
    }
    let stored_checks = entry.map(|entry| entry.find_checks(ids.checks.iter().map(|id| &**id)));
    let stored_check = |id: &str| stored_checks.as_ref()?.get(id).copied();
    let differing =
        ids.checks.iter().filter_map(|id| Some((id, differing_check(local, stored_check(id), id)?)));
    let mut differing: BTreeMap<(Key, &Key), &Arc<Check>> =
        differing.map(|(id, check)| ((fold(&check.service_id).into(), id), check)).collect();
    let crowded = with_many_checks(local, differing.keys().map(|(service, _)| service));
    for id in ids.services.union(&crowded) {
        let stored = entry.and_then(|entry| entry.instance(id)).map(|stored| &stored.service);
        match (local.service(id).zip(local.token_of_service(id, tokens)), stored) {
            (Some((own, token)), stored)
                if local.has_unwritten_tags(id)
                    || crowded.contains(id)
                    || stored.is_none_or(|stored| !service_is_same(own, stored)) =>
            {
                let of_service = (id.clone(), &no_id)..(format!("{id}\0").into(), &no_id);
                let checks = differing.extract_if(of_service, |(_, check), _| {
                    local.token_of_check(check, tokens).secret == token.secret
                });
                let checks: Vec<Arc<Check>> = checks.map(|(_, check)| check.clone()).collect();
                // A new instance must not appear without some of its checks.
                let part_max = if stored.is_some() { CHECKS_PER_WRITE_MAX } else { usize::MAX };
                for part in checks.chunks(part_max).chain(checks.is_empty().then_some(&checks[..])) {
                    let command = register(node, true, Some(Service::clone(own)), part.to_vec());
                    let replaces_container = stored.is_some() && local.is_container(id);
                    writes.push(Write {
                        replaces_container,
                        ..Write::new(command, token.clone(), &own.id, &no_id)
                    });
                }
            }
            (None, Some(stored)) if &**id != SERVERS => {
                let token = local.token_of_removed_service(id, tokens);
                writes.push(deregister(Target::Service(stored.id.clone()), &stored.id, &no_id, token));
            }
            _ => {}
        }
    }
    writes.extend(differing.into_iter().map(|((service, id), check)| {
        let command = register(node, true, None, vec![check.clone()]);
        let needs_service = !service.is_empty() && !has_service(entry, &service);
        let token = local.token_of_check(id, tokens);
        // The failure of a known check must reach the catalog, also if the token of the check is not valid any more.
        let of_owner = || local.token_of_service(&service, tokens).unwrap_or_else(|| own_token.clone());
        let other_token = (stored_check(id).is_some() && local.check_fails(id)).then(of_owner);
        let other_token = other_token.filter(|other| other.secret != token.secret);
        Write { needs_service, other_token, ..Write::new(command, token, &check.service_id, &check.id) }
    }));
    let removed = ids.checks.iter().filter_map(|id| check_to_remove(local, stored_check(id)?, id));
    writes.extend(removed.map(|check| {
        let token = local.token_of_service(&fold(&check.service_id), tokens);
        deregister(Target::Check(check.id.clone()), &check.service_id, &check.id, token)
    }));
    for item in repeated.difference(&writes.iter().map(Write::item).collect()) {
        local.refusals.remove(item);
    }
    writes
}

/// Returns the write that takes a failed or replaced instance out of the catalog, after the token of its service was refused for
/// `refused`. The token of the agent may remove every service of its node.
pub fn withdrawal(local: &Local, refused: &Write, tokens: &AgentTokens) -> Option<Write> {
    let Command::Register(register) = &refused.command else { return None };
    let id: Key = fold(&refused.service).into();
    let of_service = local.token_of_service(&id, tokens)?.secret;
    // A valid token of the service would register the instance again.
    let was_tried =
        [&refused.token].into_iter().chain(&refused.other_token).any(|it| it.secret == of_service);
    let (node, target) = (register.node.name.clone(), Target::Service(refused.service.clone()));
    let command = Command::Deregister { node, target };
    let removal = || Write::new(command, WriteToken::own(tokens), &refused.service, &Text::default());
    (was_tried && (refused.replaces_container || local.service_fails(&id))).then(removal)
}

/// Returns the services that are written together with their checks, because many of the checks differ. `services` has
/// the service of each differing check, sorted. A service whose tags others may change is never written needlessly.
fn with_many_checks<'a>(local: &Local, services: impl Iterator<Item = &'a Key>) -> BTreeSet<Key> {
    let services: Vec<&Key> = services.collect();
    let many = services.chunk_by(|a, b| a == b).filter(|checks| checks.len() > SINGLE_CHECKS_MAX);
    let many = many.map(|checks| checks[0].clone());
    many.filter(|id| local.service(id).is_some_and(|service| !service.enable_tag_override)).collect()
}

/// What to compare.
struct Selection {
    ids: Ids,
    has_node: bool,
    /// Refused writes that are tried again.
    repeated: BTreeSet<Item>,
}

/// Selects what to compare. Refused writes are left out until they are due.
fn select(local: &mut Local, entry: Option<&NodeEntry>, scope: Scope, now: Instant) -> Selection {
    let mut ids = local.take_changed(now);
    if scope == Scope::Everything {
        add_all_ids(&mut ids, local, entry);
        local.forget_removed_services(|id| has_service(entry, id));
    }
    let repeated = local.refusals.take_due(now);
    if local.refusals.is_empty() {
        return Selection { ids, has_node: true, repeated };
    }
    for item in &repeated {
        match item {
            Item::Node => {}
            Item::Service(id) => {
                ids.services.insert(id.clone());
                ids.checks.extend(local.checks_of(id));
            }
            Item::Check(id) => drop(ids.checks.insert(id.clone())),
        }
    }
    let is_due = |item: Item| repeated.contains(&item) || !local.refusals.contains(&item);
    ids.services.retain(|id| is_due(Item::Service(id.clone())));
    ids.checks.retain(|id| {
        // A service that the catalog lacks is written with its checks.
        let service = local.check(id).map(|check| Key::from(fold(&check.service_id)));
        let service = service.filter(|service| !has_service(entry, service));
        is_due(Item::Check(id.clone())) && service.is_none_or(|service| is_due(Item::Service(service)))
    });
    let has_node = is_due(Item::Node);
    Selection { ids, has_node, repeated }
}

fn has_service(entry: Option<&NodeEntry>, id: &str) -> bool {
    entry.is_some_and(|entry| entry.instance(id).is_some())
}

pub(super) fn register(
    node: &Node,
    skip_node_update: bool,
    service: Option<Service>,
    checks: Vec<Arc<Check>>,
) -> Command {
    let checks =
        checks.iter().map(|check| Check { node: node.name.clone(), ..Check::clone(check) }).collect();
    Command::Register(Box::new(Register { node: node.clone(), skip_node_update, service, checks }))
}

/// Returns whether the node must be written. The address does not count, because the leader writes it.
fn node_differs(own: &Node, stored: &Node) -> bool {
    own.id != stored.id
        || own.tagged_addresses != stored.tagged_addresses
        || own.meta != stored.meta
        || own.locality != stored.locality
}

fn service_is_same(own: &Service, stored: &Service) -> bool {
    let Service { created, modified, virtual_address, .. } = *stored;
    Service { created, modified, virtual_address, ..own.clone() } == *stored
}

/// Adopts tags from the catalog for services with `enable_tag_override`. This comes before a full comparison, so that
/// these tags are not a difference. `modified` returns the index at which the servers last changed a service.
pub fn adopt_tags(
    local: &mut Local,
    entry: Option<&NodeEntry>,
    modified: impl Fn(&Service) -> u64,
    now: Instant,
) {
    for instance in entry.into_iter().flat_map(NodeEntry::instances) {
        let stored = &instance.service;
        local.adopt_tags(&fold(&stored.id).into(), stored, modified(stored), now);
    }
}

fn add_all_ids(ids: &mut Ids, local: &Local, entry: Option<&NodeEntry>) {
    ids.services.extend(local.services().map(|(id, _)| id.clone()));
    ids.checks.extend(local.checks().map(|(id, _)| id.clone()));
    if let Some(entry) = entry {
        ids.services.extend(entry.instances().map(|stored| Key::from(fold(&stored.service.id))));
        ids.checks.extend(entry.all_checks().map(|stored| Key::from(fold(&stored.id))));
    }
}

/// Returns the check if it differs from the catalog.
fn differing_check<'a>(local: &'a Local, stored: Option<&Arc<Check>>, id: &str) -> Option<&'a Arc<Check>> {
    let own = local.check(id)?;
    let Some(stored) = stored else { return Some(own) };
    if local.awaits_result(id) {
        return None;
    }
    let output = if local.output_waits(id) { &stored.output } else { &own.output };
    let expected = Check {
        node: stored.node.clone(),
        output: output.clone(),
        created: stored.created,
        modified: stored.modified,
        ..Check::clone(own)
    };
    (expected != **stored).then_some(own)
}

/// Returns the check if it must be removed from the catalog. Checks of a removed service are removed with it.
fn check_to_remove<'a>(local: &Local, stored: &'a Arc<Check>, id: &str) -> Option<&'a Arc<Check>> {
    if local.check(id).is_some() || id.eq_ignore_ascii_case(SERF_HEALTH) {
        return None;
    }
    let needs_command = stored.service_id.is_empty() || local.service(&stored.service_id).is_some();
    needs_command.then_some(stored)
}
