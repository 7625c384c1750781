//! Finds the events that a command causes if it succeeds. It does no I/O.

use std::{collections::BTreeMap, sync::Arc};

use lictor_catalog::{
    Catalog, Check, Command, HostIdentity, KvVerb, Op, OwnedRight, RowVerb, Session, SessionWrite, Status,
    Target, Text,
    acl::{Operation, Resource},
    fold, fold_key,
};
use lictor_rpc::WriteEvent;

/// Number of keys from which a deletion has a kind of its own, so that routine deletions cannot hide it.
const MANY_KEYS: usize = 100;
/// Maximum number of deleted keys that are counted for an event, because the write waits for that.
const COUNTED_KEYS_MAX: usize = 10_000;
/// Maximum size of a name in an event. A longer one is shortened, and readers then need `acl:write`.
const NAME_BYTES_MAX: usize = 256;

/// Returns the events of a command. `catalog` is the state before it. Deregistrations count only if they come from a client,
/// because agents and the leader deregister routinely.
pub fn command(catalog: &Catalog, command: &Command, is_from_client: bool) -> Vec<WriteEvent> {
    let mut effects = Effects { catalog, is_from_client, events: Vec::new() };
    match command.without_rights() {
        Command::Kv(write) if write.verb == KvVerb::DeleteTree => effects.delete_tree(&write.key),
        Command::Deregister { node, target } => effects.deregister(node, target),
        Command::Register(register) => {
            let owner =
                register.node.id.and_then(|id| catalog.node_by_id(id)).map(|entry| &entry.node().name);
            if let Some(former) = owner.filter(|name| !name.eq_ignore_ascii_case(&register.node.name)) {
                effects.end_sessions_of_node(former, "its node was renamed");
            }
            effects.write_checks(&register.node.name, &register.checks);
        }
        Command::Session(SessionWrite::Destroy(id)) => {
            let reason =
                if is_from_client { "a client destroyed it" } else { "it was not renewed within its TTL" };
            effects
                .events
                .extend(catalog.session(*id).and_then(|session| lost_lock(catalog, session, reason)));
        }
        Command::Txn(operations) => operations.iter().for_each(|operation| effects.run(operation)),
        _ => {}
    }
    effects.events
}

pub fn restore() -> WriteEvent {
    event("restore", "a snapshot was restored".into(), vec![read(Resource::Operator, "")])
}

pub fn removal(host: &HostIdentity) -> WriteEvent {
    let text = format!("host {} was removed from {}", quote(&*host.node), shorten(&host.datacenter));
    about_node("removal", text, &host.node)
}

/// Returns the event that replaces those beyond the rate limit.
pub fn omission(kind: &str, count: u64) -> WriteEvent {
    let text = format!("the rate limit has left out {count} of the events of the kind {kind}");
    event("omission", text, vec![read(Resource::Operator, "")])
}

/// Collects the events of one command.
struct Effects<'a> {
    catalog: &'a Catalog,
    is_from_client: bool,
    events: Vec<WriteEvent>,
}

impl Effects<'_> {
    fn run(&mut self, operation: &Op) {
        use RowVerb::{Cas, Delete, DeleteCas, Set};
        match operation {
            Op::Kv(write) if &*write.verb == "delete-tree" => self.delete_tree(&write.key),
            Op::Node { verb: Delete | DeleteCas, node } => self.deregister(&node.name, &Target::Node),
            Op::Service { verb: Delete | DeleteCas, node, service } => {
                self.deregister(node, &Target::Service(service.id.clone()));
            }
            Op::Check { verb: Delete | DeleteCas, check } => {
                self.deregister(&check.node, &Target::Check(check.id.clone()))
            }
            Op::Check { verb: Set | Cas, check } => {
                self.write_checks(&check.node, std::slice::from_ref(&**check))
            }
            _ => {}
        }
    }

    fn delete_tree(&mut self, prefix: &[u8]) {
        let count = self.catalog.entries_under(prefix).take(COUNTED_KEYS_MAX).count();
        let text = match count {
            0 => return,
            _ if prefix.is_empty() => "all keys were deleted".into(),
            1 => format!("1 key with the prefix {} was deleted", quote(prefix)),
            COUNTED_KEYS_MAX => {
                format!("at least {count} keys with the prefix {} were deleted", quote(prefix))
            }
            _ => format!("{count} keys with the prefix {} were deleted", quote(prefix)),
        };
        let kind = if prefix.is_empty() || count >= MANY_KEYS { "large-deletion" } else { "deletion" };
        self.events.push(event(kind, text, vec![read(Resource::Key, prefix)]));
    }

    fn deregister(&mut self, node: &str, target: &Target) {
        let Some(entry) = self.catalog.node(&fold(node)) else { return };
        let node = &*entry.node().name;
        match target {
            Target::Node => {
                self.report_deregistration(node, "", "");
                self.end_sessions_of_node(node, "its node was deregistered");
            }
            Target::Service(id) => {
                let Some(instance) = entry.instance(&fold(id)) else { return };
                self.report_deregistration(
                    node,
                    &instance.service.name,
                    &format!("instance {} on ", quote(&**id)),
                );
                self.end_sessions_of_checks(
                    node,
                    instance.checks.iter().map(Arc::as_ref),
                    "was deregistered",
                );
            }
            Target::Check(id) => {
                let Some(check) = entry.find_checks([&**id]).get(&*fold(id)).copied() else {
                    return;
                };
                let service =
                    entry.instance(&fold(&check.service_id)).map_or("", |instance| &instance.service.name);
                self.report_deregistration(node, service, &format!("check {} on ", quote(&**id)));
                self.end_sessions_of_checks(node, [&**check].into_iter(), "was deregistered");
            }
        }
    }

    /// `part` is the start of the text if only an instance or a check is removed.
    fn report_deregistration(&mut self, node: &str, service: &str, part: &str) {
        if !self.is_from_client {
            return;
        }
        let text = format!("{part}node {} was deregistered from the catalog", quote(node));
        let mut event = about_node("deregistration", text, node);
        if !service.is_empty() {
            event.service = shorten(service);
            event.rights.push(read(Resource::Service, service));
        }
        self.events.push(event);
    }

    fn write_checks(&mut self, node: &str, checks: &[Check]) {
        let critical = checks.iter().filter(|check| check.status == Status::Critical);
        self.end_sessions_of_checks(node, critical, "became critical");
    }

    fn end_sessions_of_checks<'a>(
        &mut self,
        node: &str,
        checks: impl Iterator<Item = &'a Check>,
        change: &str,
    ) {
        let ids = BTreeMap::from_iter(checks.map(|check| (fold_key(&check.id), &*check.id)));
        if ids.is_empty() {
            return;
        }
        for session in self.catalog.node_sessions(&fold(node)) {
            if let Some(id) = session.all_checks().find_map(|id| ids.get(&*fold(id))) {
                self.events.extend(lost_lock(
                    self.catalog,
                    session,
                    &format!("its check {} {change}", quote(id)),
                ));
            }
        }
    }

    fn end_sessions_of_node(&mut self, node: &str, reason: &str) {
        for session in self.catalog.node_sessions(&fold(node)) {
            self.events.extend(lost_lock(self.catalog, session, reason));
        }
    }
}

/// Returns the event for the end of a session, if it has a lock. It names only the first key.
fn lost_lock(catalog: &Catalog, session: &Session, reason: &str) -> Option<WriteEvent> {
    let key: &[u8] = catalog.locked_keys(session.id).next()?;
    let node = &*session.node;
    let text =
        format!("the session on {} with the lock {} has ended, because {reason}", quote(node), quote(key));
    let rights = vec![read(Resource::Session, node), read(Resource::Key, key)];
    Some(WriteEvent { node: shorten(node), ..event("session", text, rights) })
}

fn event(kind: &str, text: String, rights: Vec<OwnedRight>) -> WriteEvent {
    WriteEvent { kind: kind.into(), text, rights, ..WriteEvent::default() }
}

fn about_node(kind: &str, text: String, node: &str) -> WriteEvent {
    WriteEvent { node: shorten(node), ..event(kind, text, vec![read(Resource::Node, node)]) }
}

/// Returns the right to read an object. A shortened name could match another rule, so a long one needs the highest right.
fn read(resource: Resource, name: impl AsRef<[u8]>) -> OwnedRight {
    match name.as_ref().len() <= NAME_BYTES_MAX {
        true => OwnedRight::new(resource, Operation::Read, name),
        false => OwnedRight::new(Resource::Acl, Operation::Write, ""),
    }
}

/// Quotes and escapes a name, so that it cannot pass for another part of the line.
fn quote(name: impl AsRef<[u8]>) -> String {
    let escaped =
        String::from_utf8_lossy(name.as_ref()).escape_debug().take(NAME_BYTES_MAX + 1).collect::<String>();
    format!("'{}'", shorten(&escaped))
}

pub fn shorten(name: &str) -> Text {
    match name.len() <= NAME_BYTES_MAX {
        true => name.into(),
        false => format!("{}…", &name[..name.floor_char_boundary(NAME_BYTES_MAX)]).into(),
    }
}
