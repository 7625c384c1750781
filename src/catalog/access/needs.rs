//! Finds out which rights a command needs. This depends on the new objects and on the stored objects that they replace.
//!
//! ```text
//! proposer:      catalog, command ──needs──> rights ──checked with the rules of the token──> Command::Permitted
//! state machine: catalog, command ──needs──> rights, which must be among those that were checked
//! ```
//!
//! Between both steps, another command may change a stored object, for example the name of the service with an ID. The
//! command is then rejected, and the proposer checks it again. Servers do not parse rules when they apply a command, so
//! that all of them end with the same catalog.

use std::sync::Arc;

use ahash::AHashSet;
use serde::{Deserialize, Serialize};

use crate::{
    Authorization, Blob, Catalog, Check, Command, KvOp, KvVerb, Node, NodeEntry, Op, OpError, Query,
    QueryWrite, Register, RowVerb, Service, SessionWrite, Target,
    acl::{Operation, Resource, Right},
    fold,
    table::Record,
};

/// A [`Right`] that owns the name of its object, so that it can be part of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedRight {
    pub resource: Resource,
    pub operation: Operation,
    pub name: Blob,
}

/// One of the permissions that a command needs. Each right in `any_of` grants it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    /// Position of the operation in a transaction. 0 for other commands.
    pub at: usize,
    /// Each of these rights suffices. Errors name the last one.
    pub any_of: Vec<OwnedRight>,
    /// Error for callers that have none of these rights, if the object does not exist and its owner is therefore
    /// unknown.
    pub unknown: Option<String>,
}

impl OwnedRight {
    pub fn new(resource: Resource, operation: Operation, name: impl AsRef<[u8]>) -> OwnedRight {
        OwnedRight { resource, operation, name: name.as_ref().into() }
    }

    pub fn borrowed(&self) -> Right<'_> {
        Right::new(self.resource, self.operation, &*self.name)
    }
}

impl Need {
    fn one(right: OwnedRight) -> Need {
        Need { at: 0, any_of: vec![right], unknown: None }
    }
}

impl Catalog {
    /// Returns the permissions that a client needs for this command. They depend on the objects in this catalog.
    pub fn needs(&self, command: &Command) -> Vec<Need> {
        let needs = match command {
            Command::Register(register) => self.needs_of_registration(register),
            Command::Deregister { node, target } => return vec![self.need_of_deregistration(node, target)],
            Command::Kv(write) => {
                let is_tree = matches!(write.verb, KvVerb::DeleteTree);
                let operation = if is_tree { Operation::WritePrefix } else { Operation::Write };
                vec![OwnedRight::new(Resource::Key, operation, &*write.key)]
            }
            Command::Session(SessionWrite::Create(session)) => vec![write_session(&session.node)],
            Command::Session(SessionWrite::Destroy(id)) => {
                self.session(*id).map(|session| write_session(&session.node)).into_iter().collect()
            }
            Command::Txn(ops) => return self.needs_of_txn(ops),
            Command::Coordinates(batch) => {
                batch.iter().filter_map(|one| owned(one.right(Operation::Write))).collect()
            }
            Command::Query(write) => {
                let (id, new) = match write {
                    QueryWrite::Create(query) | QueryWrite::Update(query) => (query.id, Some(&**query)),
                    QueryWrite::Delete(id) => (*id, None),
                };
                let stored = self.query(id).map(|query| &**query);
                stored
                    .into_iter()
                    .chain(new)
                    .filter_map(|query| self.right_for_query(query, Operation::Write))
                    .collect()
            }
            Command::Autopilot(set) => Vec::from_iter(owned(set.autopilot.right(Operation::Write))),
            Command::SetCa(set) => Vec::from_iter(owned(set.state.right(Operation::Write))),
            Command::Records { deleted, records } => {
                let keys = deleted.iter().cloned().chain(records.iter().map(|record| record.key()));
                let all = keys.filter_map(|key| self.record(&key)).chain(records.iter().cloned());
                all.filter_map(|record| owned(record.right(Operation::Write))).collect()
            }
            Command::ConfigEntries(write) => write.rights(),
            Command::Intention(write) => vec![write.right()],
            Command::Permitted { command, .. } => return self.needs(command),
            Command::EndLockDelays(_)
            | Command::ForgetTombstones { .. }
            | Command::Restore(_)
            | Command::SetDatacenterId(_)
            | Command::SetVirtualRange(_)
            | Command::Zone(_)
            | Command::Host(_)
            | Command::Federation(_)
            | Command::Acl(_) => vec![OwnedRight::new(Resource::Acl, Operation::Write, "")],
        };
        needs.into_iter().map(Need::one).collect()
    }

    /// Returns whether a command still needs only these rights.
    pub(crate) fn is_permitted(&self, command: &Command, rights: &[OwnedRight]) -> bool {
        let key = |right: &OwnedRight| (right.resource as u8, right.operation as u8, right.name.clone());
        let rights: AHashSet<_> = rights.iter().map(key).collect();
        self.needs(command).iter().all(|need| need.any_of.iter().any(|right| rights.contains(&key(right))))
    }

    /// Returns the right to read or write a prepared query. One without a name belongs to the node of its session.
    /// `None` if that session does not exist.
    pub fn right_for_query(&self, query: &Query, operation: Operation) -> Option<OwnedRight> {
        match query.session.filter(|_| query.name.is_empty() && !query.is_template()) {
            None => Some(OwnedRight::new(Resource::Query, operation, &*query.name)),
            Some(session) => {
                Some(OwnedRight::new(Resource::Session, operation, &*self.session(session)?.node))
            }
        }
    }

    fn needs_of_registration(&self, register: &Register) -> Vec<OwnedRight> {
        let Register { node, skip_node_update, service, checks } = register;
        let entry = self.node(&fold(&node.name));
        let is_kept = entry.is_some_and(|entry| *skip_node_update || is_same(node, entry.node()));
        let mut needs = if is_kept { Vec::new() } else { self.needs_of_node(node) };
        if let Some(service) = service {
            needs.extend(needs_of_service(entry, service));
        }
        let stored = entry.map(|entry| entry.find_checks(checks.iter().map(|check| &*check.id)));
        // Many checks have the same owner, and its name can be long.
        let mut known = AHashSet::new();
        for check in checks {
            let is_of = |service: &&Service| service.id_or_name().eq_ignore_ascii_case(&check.service_id);
            let service = service.as_ref().filter(is_of).filter(|_| !check.service_id.is_empty());
            let new = match service {
                Some(service) => Some((Resource::Service, &*service.name)),
                None => new_owner(entry, &node.name, check),
            };
            let stored = stored.as_ref().and_then(|stored| stored.get(&fold(&check.id)));
            for (resource, name) in new.into_iter().chain(stored.map(|stored| stored_owner(stored))) {
                if known.insert((resource as u8, std::ptr::from_ref(name))) {
                    needs.push(OwnedRight::new(resource, Operation::Write, name));
                }
            }
        }
        needs
    }

    /// Returns the rights to write a node. It may replace a node with another name and the same ID, which is then
    /// removed.
    fn needs_of_node(&self, node: &Node) -> Vec<OwnedRight> {
        let owner = node.id.and_then(|id| self.node_by_id(id)).map(|owner| &owner.node().name);
        let owner = owner.filter(|owner| !owner.eq_ignore_ascii_case(&node.name));
        [&node.name].into_iter().chain(owner).map(|name| write_node(name)).collect()
    }

    /// The right to write a node suffices to remove everything on it.
    fn need_of_deregistration(&self, node: &str, target: &Target) -> Need {
        let entry = self.node(&fold(node));
        let mut need = Need::one(write_node(node));
        match target {
            Target::Node => {}
            Target::Service(id) => match entry.and_then(|entry| entry.instance(&fold(id))) {
                Some(instance) => need.any_of.push(write_service(&instance.service.name)),
                None => need.unknown = Some(format!("Unknown service ID '{id}'")),
            },
            Target::Check(id) => match entry.and_then(|entry| find_check(entry, id)) {
                Some(check) if check.service_id.is_empty() => {}
                Some(check) => need.any_of.push(write_service(&check.service_name)),
                None => need.unknown = Some(format!("Unknown check ID '{id}'")),
            },
        }
        need
    }

    /// Returns the needs of each operation in a transaction, given the results of the operations before it.
    pub fn needs_of_txn(&self, ops: &[Op]) -> Vec<Need> {
        self.needs_if(ops, |_| true)
    }

    /// Returns the operations of a transaction for which the caller lacks a right. They are not tried, so that a caller
    /// without rights causes little work.
    pub fn denied_ops(&self, ops: &[Op], caller: &Authorization) -> Vec<OpError> {
        caller.denied_ops(&self.needs_if(ops, |need| caller.meet(need).is_ok()))
    }

    /// Returns the needs of each operation, given the results of the earlier operations whose needs are met.
    fn needs_if(&self, ops: &[Op], is_met: impl Fn(&Need) -> bool) -> Vec<Need> {
        let mut needs = Vec::new();
        let mut add = |catalog: &Catalog, at, op: &Op| {
            let first = needs.len();
            needs.extend(catalog.needs_of_op(op).into_iter().map(|right| Need { at, ..Need::one(right) }));
            needs[first..].iter().all(&is_met)
        };
        // The rights for operations on keys do not depend on the stored data. These operations change no other rows.
        let (keys, others): (Vec<_>, Vec<_>) =
            ops.iter().enumerate().partition(|(_, op)| matches!(op, Op::Kv(_)));
        for (at, op) in keys {
            add(self, at, op);
        }
        if !others.is_empty() {
            let (positions, others): (Vec<usize>, Vec<Op>) =
                others.into_iter().map(|(at, op)| (at, op.clone())).unzip();
            self.before_each(others, |catalog, at, op| add(catalog, positions[at], op));
            needs.sort_by_key(|need| need.at);
        }
        needs
    }

    fn needs_of_op(&self, op: &Op) -> Vec<OwnedRight> {
        let operation = |verb: &RowVerb| match verb {
            RowVerb::Get => Operation::Read,
            _ => Operation::Write,
        };
        match op {
            Op::Kv(op) => need_of_key(op).into_iter().collect(),
            Op::Node { verb, node } => {
                let rights = self.needs_of_node(node).into_iter();
                // A node can be given by its ID alone.
                let rights = rights.filter(|right| !right.name.is_empty() || node.id.is_none());
                rights.map(|right| OwnedRight { operation: operation(verb), ..right }).collect()
            }
            Op::Service { verb, node, service } => {
                let rights = needs_of_service(self.node(&fold(node)), service);
                match verb {
                    RowVerb::Get => {
                        let rights = rights.into_iter().filter(|right| !right.name.is_empty());
                        rights.map(|right| OwnedRight { operation: Operation::Read, ..right }).collect()
                    }
                    _ => rights,
                }
            }
            Op::Check { verb, check } => {
                let (entry, operation) = (self.node(&fold(&check.node)), operation(verb));
                let stored = stored_check(entry, check, operation);
                match verb {
                    RowVerb::Set | RowVerb::Cas => {
                        let new = right_for_check(entry, &check.node, check, operation);
                        let stored = stored.filter(|stored| Some(stored) != new.as_ref());
                        new.into_iter().chain(stored).collect()
                    }
                    _ => stored
                        .or_else(|| right_for_check(entry, &check.node, check, operation))
                        .into_iter()
                        .collect(),
                }
            }
        }
    }
}

/// Returns the right for an operation on a key. `None` for reads, because their results are filtered instead.
fn need_of_key(op: &KvOp) -> Option<OwnedRight> {
    let operation = match &*op.verb {
        "get" | "get-or-empty" | "get-tree" => return None,
        "check-index" | "check-session" => Operation::Read,
        "delete-tree" => Operation::WritePrefix,
        _ => Operation::Write,
    };
    Some(OwnedRight::new(Resource::Key, operation, &*op.key))
}

/// Returns the rights to write a service: under its new name, under the name that this ID has now, and for the service
/// to which it forwards connections.
fn needs_of_service(entry: Option<&Arc<NodeEntry>>, service: &Service) -> Vec<OwnedRight> {
    let stored = entry.and_then(|entry| entry.instance(&fold(service.id_or_name())));
    let names = [Some(&service.name), stored.map(|stored| &stored.service.name), service.mesh_name()];
    let mut rights: Vec<OwnedRight> = names.into_iter().flatten().map(|name| write_service(name)).collect();
    rights.dedup();
    rights
}

/// Returns the right for a check as the request describes it. `None` if its service does not exist.
fn right_for_check(
    entry: Option<&Arc<NodeEntry>>,
    node: &str,
    check: &Check,
    operation: Operation,
) -> Option<OwnedRight> {
    new_owner(entry, node, check).map(|(resource, name)| OwnedRight::new(resource, operation, name))
}

/// Returns the node or service of a check as the request describes it. `None` if its service does not exist.
fn new_owner<'a>(
    entry: Option<&'a Arc<NodeEntry>>,
    node: &'a str,
    check: &Check,
) -> Option<(Resource, &'a str)> {
    if check.service_id.is_empty() {
        return Some((Resource::Node, node));
    }
    Some((Resource::Service, &entry?.instance(&fold(&check.service_id))?.service.name))
}

/// Returns the right for the stored check with the same ID, which may belong to another service.
fn stored_check(entry: Option<&Arc<NodeEntry>>, check: &Check, operation: Operation) -> Option<OwnedRight> {
    let (resource, name) = stored_owner(find_check(entry?, &check.id)?);
    Some(OwnedRight::new(resource, operation, name))
}

fn stored_owner(stored: &Check) -> (Resource, &str) {
    match stored.service_id.is_empty() {
        true => (Resource::Node, &stored.node),
        false => (Resource::Service, &stored.service_name),
    }
}

fn find_check<'a>(entry: &'a Arc<NodeEntry>, id: &str) -> Option<&'a Arc<Check>> {
    entry.all_checks().find(|check| check.id.eq_ignore_ascii_case(id))
}

/// Returns whether writing a node would change nothing.
fn is_same(node: &Node, stored: &Node) -> bool {
    let Node { name, created, modified, .. } = stored;
    *stored == Node { name: name.clone(), created: *created, modified: *modified, ..node.clone() }
}

fn owned(right: Option<Right<'_>>) -> Option<OwnedRight> {
    right.map(|right| OwnedRight::new(right.resource, right.operation, right.name))
}

fn write_node(name: &str) -> OwnedRight {
    OwnedRight::new(Resource::Node, Operation::Write, name)
}

fn write_service(name: &str) -> OwnedRight {
    OwnedRight::new(Resource::Service, Operation::Write, name)
}

fn write_session(node: &str) -> OwnedRight {
    OwnedRight::new(Resource::Session, Operation::Write, node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Answer, Refusal, Session};

    const OAK: &str = "10.0.0.1";

    fn register(node: (&str, &str), service: Option<(&str, &str)>, checks: &[(&str, &str)]) -> Command {
        let service =
            service.map(|(id, name)| Service { id: id.into(), name: name.into(), ..Service::default() });
        let check = |(id, service): &(&str, &str)| Check {
            id: (*id).into(),
            service_id: (*service).into(),
            ..Check::default()
        };
        let node = Node { name: node.0.into(), address: node.1.into(), ..Node::default() };
        let checks = checks.iter().map(check).collect();
        Command::Register(Box::new(Register { node, service, checks, ..Register::default() }))
    }

    /// Returns a catalog with the node `oak`, its service `web` with the ID `1`, and a check of each.
    fn catalog() -> Catalog {
        let mut catalog = Catalog::default();
        let checks = [("alive", ""), ("port", "1")];
        catalog.apply(register(("oak", OAK), Some(("1", "web")), &checks)).0.unwrap();
        catalog
    }

    fn describe(needs: Vec<Need>) -> String {
        let right =
            |right: &OwnedRight| right.borrowed().to_string().replace(['\'', '"'], "").replace(" on", "");
        let need = |need: Need| need.any_of.iter().map(right).collect::<Vec<_>>().join(" or ");
        needs.into_iter().map(need).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn needs_depend_on_the_new_and_the_stored_objects() {
        let deregister = |target| Command::Deregister { node: "oak".into(), target };
        let table = [
            (register(("oak", OAK), None, &[]), ""),
            (register(("OAK", OAK), None, &[]), ""),
            (register(("oak", "10.0.0.2"), None, &[]), "node:write oak"),
            (register(("elm", OAK), None, &[]), "node:write elm"),
            (register(("oak", OAK), Some(("1", "web")), &[]), "service:write web"),
            (register(("oak", OAK), Some(("1", "db")), &[]), "service:write db, service:write web"),
            (
                register(("oak", OAK), Some(("2", "db")), &[("new", "2")]),
                "service:write db, service:write db",
            ),
            (register(("oak", OAK), None, &[("new", "")]), "node:write oak"),
            (register(("oak", OAK), None, &[("new", "1")]), "service:write web"),
            (register(("oak", OAK), None, &[("alive", "1")]), "service:write web, node:write oak"),
            (register(("oak", OAK), None, &[("port", "")]), "node:write oak, service:write web"),
            (deregister(Target::Node), "node:write oak"),
            (deregister(Target::Service("1".into())), "node:write oak or service:write web"),
            (deregister(Target::Check("port".into())), "node:write oak or service:write web"),
            (deregister(Target::Check("alive".into())), "node:write oak"),
        ];
        for (command, expected) in table {
            assert_eq!(describe(catalog().needs(&command)), expected, "{command:?}");
        }
    }

    #[test]
    fn node_with_the_id_of_another_one_replaces_it() {
        let mut catalog = Catalog::default();
        let id = Some(uuid::Uuid::from_u128(1));
        let register = |name: &str| {
            let node = Node { id, name: name.into(), ..Node::default() };
            Command::Register(Box::new(Register { node, ..Register::default() }))
        };
        catalog.apply(register("oak")).0.unwrap();
        assert_eq!(describe(catalog.needs(&register("elm"))), "node:write elm, node:write oak");
    }

    #[test]
    fn operations_are_checked_with_the_results_of_earlier_ones() {
        let service = |verb, name: &str| Op::Service {
            verb,
            node: "oak".into(),
            service: Box::new(Service { id: "1".into(), name: name.into(), ..Service::default() }),
        };
        let ops = vec![service(RowVerb::Set, "db"), service(RowVerb::Delete, "db")];
        let needs = catalog().needs(&Command::Txn(ops));
        assert_eq!(needs.iter().map(|need| need.at).collect::<Vec<_>>(), [0, 0, 1]);
        assert_eq!(describe(needs), "service:write db, service:write web, service:write db");
    }

    /// Another client changes the owner of the service ID between the check and the command.
    #[test]
    fn command_is_rejected_if_it_needs_other_rights_than_those_that_were_checked() {
        let mut catalog = catalog();
        let command = register(("oak", OAK), Some(("1", "web")), &[("new", "1")]);
        let rights = catalog.needs(&command).into_iter().flat_map(|need| need.any_of).collect();
        let permitted = Command::Permitted { command: Box::new(command), rights };
        catalog.apply(register(("oak", OAK), Some(("1", "pay")), &[])).0.unwrap();
        let (reply, changes) = catalog.apply(permitted.clone());
        assert_eq!((reply, changes.topics), (Err(Refusal::OtherRights), vec![]));
        catalog.apply(register(("oak", OAK), Some(("1", "web")), &[])).0.unwrap();
        assert_eq!(catalog.apply(permitted).0.unwrap().answer, Answer::Done);
    }

    #[test]
    fn queries_without_a_name_belong_to_the_node_of_their_session() {
        let mut catalog = catalog();
        let id = uuid::Uuid::from_u128(7);
        let session = Session { id, node: "oak".into(), ..Session::default() };
        catalog.apply(Command::Session(SessionWrite::Create(session.into()))).0.unwrap();
        let query = |name: &str| Query { id, name: name.into(), session: Some(id), ..Query::default() };
        let create = |name| Command::Query(QueryWrite::Create(query(name).into()));
        assert_eq!(describe(catalog.needs(&create(""))), "session:write oak");
        assert_eq!(describe(catalog.needs(&create("a"))), "query:write a");
        catalog.apply(create("a")).0.unwrap();
        let update = Command::Query(QueryWrite::Update(query("b").into()));
        assert_eq!(describe(catalog.needs(&update)), "query:write a, query:write b");
    }
}
