//! Transactions: a list of operations that are applied together or not at all. Transactions that only read
//! the key-value store need no log entry; they run on a copy of the catalog.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::write::Write;
use crate::{
    Blob, Catalog, Changes, Check, Entry, Instance, Key, KvVerb, KvWrite, Node, NodeEntry, Refusal, Service,
    Text, fold, fold_key,
};

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    Kv(KvOp),
    Node {
        verb: RowVerb,
        node: Box<Node>,
    },
    Service {
        verb: RowVerb,
        node: Text,
        service: Box<Service>,
    },
    /// An operation on a check. Its node is `check.node`.
    Check {
        verb: RowVerb,
        check: Box<Check>,
    },
}

/// An operation on the key-value store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvOp {
    /// Verb as written in the request; it may be invalid.
    pub verb: Text,
    pub key: Blob,
    pub value: Blob,
    pub flags: u64,
    pub index: u64,
    /// Session ID as written in the request; it may be invalid.
    pub session: Text,
}

/// What to do with a node, a service or a check. `Cas` and `DeleteCas` compare the record's `modified` with
/// the expected index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowVerb {
    Get,
    Set,
    Cas,
    Delete,
    DeleteCas,
    /// A verb that does not exist. The operation fails.
    Unknown(Text),
}

/// Result of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OpResult {
    /// An entry of the key-value store. After a write, its value is left out.
    Entry(Arc<Entry>),
    Node(Arc<Node>),
    Service(Arc<Service>),
    Check(Arc<Check>),
}

/// Position and error text of a failed operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpError {
    pub at: usize,
    pub what: String,
    /// Whether a conditional write has found another index.
    #[serde(default)]
    pub is_stale: bool,
}

/// Reason why an operation has failed.
enum Fault {
    /// A conditional write has found another index. The text names the action, such as `set key "a"`.
    Stale(String),
    Other(String),
}

impl<T: Into<String>> From<T> for Fault {
    fn from(text: T) -> Fault {
        Fault::Other(text.into())
    }
}

impl Fault {
    fn into_error(self, at: usize) -> OpError {
        let (what, is_stale) = match self {
            Fault::Stale(action) => (format!("failed to {action}, index is stale"), true),
            Fault::Other(text) => (text, false),
        };
        OpError { at, what, is_stale }
    }
}

impl KvOp {
    /// Returns whether the operation changes nothing. This includes unknown verbs.
    pub fn is_read(&self) -> bool {
        !matches!(&*self.verb, "set" | "cas" | "lock" | "unlock" | "delete" | "delete-cas" | "delete-tree")
    }
}

impl Op {
    /// Returns whether the operation can run without a log entry. Operations on nodes, services and checks
    /// never can.
    pub fn is_read(&self) -> bool {
        matches!(self, Op::Kv(op) if op.is_read())
    }

    /// Returns the command version that the record of this operation needs.
    pub(crate) fn version(&self) -> u32 {
        if let Op::Service { service, .. } = self { service.ports.version() } else { 1 }
    }
}

impl From<&str> for RowVerb {
    fn from(text: &str) -> Self {
        match text {
            "get" => RowVerb::Get,
            "set" => RowVerb::Set,
            "cas" => RowVerb::Cas,
            "delete" => RowVerb::Delete,
            "delete-cas" => RowVerb::DeleteCas,
            other => RowVerb::Unknown(other.into()),
        }
    }
}

impl Catalog {
    /// Runs operations on a copy of the catalog, and discards what they write.
    ///
    /// # Errors
    /// Returns all operations that failed.
    pub fn dry_run(&self, ops: Vec<Op>) -> Result<Vec<OpResult>, Vec<OpError>> {
        self.clone().run(ops, |_, _, _| true).0
    }

    /// Calls a function before each operation, with the catalog as earlier operations leave it. An operation is skipped
    /// if the function returns `false`. Nothing is written.
    pub(crate) fn before_each(&self, ops: Vec<Op>, call: impl FnMut(&Catalog, usize, &Op) -> bool) {
        let _ = self.clone().run(ops, call);
    }

    /// Runs operations on a copy of the catalog, which replaces the original only if all of them succeed.
    pub(crate) fn transact(&mut self, ops: Vec<Op>) -> (Result<Vec<OpResult>, Refusal>, Changes) {
        let mut next = self.clone();
        match next.run(ops, |_, _, _| true) {
            (Ok(results), changes) => {
                *self = next;
                (Ok(results), changes)
            }
            (Err(errors), _) => {
                (Err(Refusal::Txn(errors)), Changes { index: self.index, ..Changes::default() })
            }
        }
    }

    /// Runs operations, except those for which `before` returns `false`.
    fn run(
        &mut self,
        ops: Vec<Op>,
        mut before: impl FnMut(&Catalog, usize, &Op) -> bool,
    ) -> (Result<Vec<OpResult>, Vec<OpError>>, Changes) {
        let (mut results, mut errors) = (Vec::new(), Vec::new());
        let mut write = Write::new(self);
        for (at, op) in ops.into_iter().enumerate() {
            if !before(write.catalog, at, &op) {
                continue;
            }
            let done = match op {
                Op::Kv(op) => write.kv_op(op, &mut results),
                Op::Node { verb, node } => write.node_op(verb, *node, &mut results),
                Op::Service { verb, node, service } => write.service_op(verb, &node, *service, &mut results),
                Op::Check { verb, check } => write.check_op(verb, *check, &mut results),
            };
            errors.extend(done.err().map(|fault| fault.into_error(at)));
        }
        write.update_virtual_addresses();
        let changes = write.finish();
        (if errors.is_empty() { Ok(results) } else { Err(errors) }, changes)
    }
}

impl Write<'_> {
    fn kv_op(&mut self, op: KvOp, results: &mut Vec<OpResult>) -> Result<(), Fault> {
        let KvOp { verb, key, value, flags, index, session } = op;
        if key.is_empty() && !matches!(&*verb, "get-tree" | "delete-tree") {
            return Err("Must provide key".into());
        }
        let entry = self.catalog.entry(&key).cloned();
        let write = match &*verb {
            "set" => KvVerb::Set,
            "cas" => KvVerb::Cas(index),
            "delete" => KvVerb::Delete,
            "delete-cas" => KvVerb::DeleteCas(index),
            "delete-tree" => KvVerb::DeleteTree,
            "lock" | "unlock" if session.is_empty() => return Err("missing session".into()),
            // An invalid ID becomes the nil UUID, which holds no lock.
            "unlock" => KvVerb::Unlock(session.parse().unwrap_or_default()),
            "lock" => {
                let id: Option<Uuid> = session.parse().ok();
                let known = id.filter(|id| self.catalog.session(*id).is_some());
                KvVerb::Lock(known.ok_or_else(|| format!("invalid session \"{session}\""))?)
            }
            _ => return Ok(self.kv_read(&verb, &key, entry, index, &session, results)?),
        };
        let error = match write {
            KvVerb::Set | KvVerb::Cas(_) => Fault::Stale(format!("set key \"{key}\"")),
            KvVerb::Lock(_) if self.catalog.lock_delay(&key).is_some() => {
                format!("failed to lock key \"{key}\" due to lock delay").into()
            }
            KvVerb::Lock(_) => format!("failed to lock key \"{key}\", lock is already held").into(),
            KvVerb::Unlock(_) => {
                format!("failed to unlock key \"{key}\", lock isn't held, or is held by another session")
                    .into()
            }
            _ => Fault::Stale(format!("delete key \"{key}\"")),
        };
        let write = KvWrite { verb: write, key: key.clone(), value, flags };
        if !self.kv(write).map_err(|refusal| refusal.to_string())? {
            return Err(error);
        }
        if let Some(entry) = self.catalog.entry(&key).filter(|_| !verb.starts_with("delete")) {
            results.push(OpResult::Entry(Arc::new(Entry { value: Blob::default(), ..Entry::clone(entry) })));
        }
        Ok(())
    }

    fn kv_read(
        &self,
        verb: &str,
        key: &Blob,
        entry: Option<Arc<Entry>>,
        index: u64,
        session: &str,
        results: &mut Vec<OpResult>,
    ) -> Result<(), String> {
        let missing = || format!("key \"{key}\" doesn't exist");
        match (verb, entry) {
            ("get", entry) => results.push(OpResult::Entry(entry.ok_or_else(missing)?)),
            ("get-or-empty", entry) => {
                let empty = || Arc::new(Entry { key: key.clone(), ..Entry::default() });
                results.push(OpResult::Entry(entry.unwrap_or_else(empty)));
            }
            ("get-tree", _) => results.extend(self.catalog.entries_under(key).cloned().map(OpResult::Entry)),
            ("check-not-exists", None) => {}
            ("check-not-exists", Some(_)) => return Err(format!("key \"{key}\" exists")),
            ("check-session", None) => return Err(format!("failed to check session, {}", missing())),
            ("check-session", Some(entry)) => {
                let holder = entry.session.map(|session| session.to_string()).unwrap_or_default();
                if !holder.eq_ignore_ascii_case(session) {
                    return Err(format!(
                        "failed session check for key \"{key}\", current session \"{holder}\" != \"{session}\""
                    ));
                }
            }
            ("check-index", None) => return Err(format!("failed to check index, {}", missing())),
            ("check-index", Some(entry)) if entry.modified != index => {
                return Err(format!(
                    "failed index check for key \"{key}\", current modify index {} != {index}",
                    entry.modified
                ));
            }
            ("check-index", Some(_)) => {}
            (verb, _) => return Err(format!("unknown KV verb \"{verb}\"")),
        }
        Ok(())
    }

    fn node_op(&mut self, verb: RowVerb, node: Node, results: &mut Vec<OpResult>) -> Result<(), Fault> {
        let name = node.name.clone();
        let current = match node.id.filter(|_| name.is_empty()) {
            Some(id) => self.catalog.node_by_id(id).cloned(),
            None => self.catalog.node(&fold(&name)).cloned(),
        };
        let modified = current.as_ref().map(|node_entry| node_entry.node().modified);
        match verb {
            RowVerb::Unknown(verb) => return Err(format!("unknown Node verb \"{verb}\"").into()),
            RowVerb::Get => {
                let current = current.ok_or_else(|| format!("node \"{name}\" doesn't exist"))?;
                results.push(OpResult::Node(current.node().clone()));
            }
            RowVerb::Cas if !is_current(modified, node.modified) => {
                return Err(Fault::Stale(format!("set node \"{name}\"")));
            }
            RowVerb::Set | RowVerb::Cas => {
                self.register_node(node, false).map_err(|refusal| refusal.to_string())?;
                results.extend(
                    self.catalog
                        .node(&fold(&name))
                        .map(|node_entry| OpResult::Node(node_entry.node().clone())),
                );
            }
            RowVerb::DeleteCas if modified.is_some_and(|modified| modified != node.modified) => {
                return Err(Fault::Stale(format!("delete node \"{name}\"")));
            }
            RowVerb::Delete | RowVerb::DeleteCas => {
                if let Some(current) = current {
                    self.remove_node(&fold_key(&current.node().name));
                }
            }
        }
        Ok(())
    }

    fn service_op(
        &mut self,
        verb: RowVerb,
        node: &Text,
        mut service: Service,
        results: &mut Vec<OpResult>,
    ) -> Result<(), Fault> {
        service.id = service.id_or_name().clone();
        let (id, key) = (service.id.clone(), fold_key(node));
        let current = self.instance(&key, &id);
        let modified = current.as_ref().map(|current| current.service.modified);
        let writes = !matches!(verb, RowVerb::Get | RowVerb::Unknown(_));
        if writes && service.name.is_empty() {
            return Err(Refusal::NoServiceName.to_string().into());
        }
        match verb {
            RowVerb::Unknown(verb) => return Err(format!("unknown Service verb \"{verb}\"").into()),
            RowVerb::Get => {
                let missing = || format!("service \"{id}\" on node \"{node}\" doesn't exist");
                results.push(OpResult::Service(current.ok_or_else(missing)?.service.clone()));
            }
            RowVerb::Cas if !is_current(modified, service.modified) => {
                return Err(Fault::Stale(format!("set service \"{id}\" on node \"{node}\"")));
            }
            RowVerb::Set | RowVerb::Cas => {
                let node_entry = self.find_node(&key)?.node().clone();
                self.catalog.plan_service(&node_entry, &service).map_err(|refusal| refusal.to_string())?;
                self.put_service(&key, service);
                results.extend(
                    self.instance(&key, &id).map(|current| OpResult::Service(current.service.clone())),
                );
            }
            RowVerb::DeleteCas if modified.is_some_and(|modified| modified != service.modified) => {
                return Err(Fault::Stale(format!("delete service \"{id}\" on node \"{node}\"")));
            }
            RowVerb::Delete | RowVerb::DeleteCas => self.remove_service(&key, &id),
        }
        Ok(())
    }

    fn check_op(&mut self, verb: RowVerb, check: Check, results: &mut Vec<OpResult>) -> Result<(), Fault> {
        let (id, node, key) = (check.id.clone(), check.node.clone(), fold_key(&check.node));
        let current = self.find_check(&key, &id);
        let modified = current.as_ref().map(|current| current.modified);
        match verb {
            RowVerb::Unknown(verb) => return Err(format!("unknown Check verb \"{verb}\"").into()),
            RowVerb::Get => {
                let missing = || format!("check \"{id}\" on node \"{node}\" doesn't exist");
                results.push(OpResult::Check(current.ok_or_else(missing)?));
            }
            RowVerb::Cas if !is_current(modified, check.modified) => {
                return Err(Fault::Stale(format!("set check \"{id}\" on node \"{node}\"")));
            }
            RowVerb::Set | RowVerb::Cas => {
                let node_entry = self.find_node(&key)?;
                if !check.service_id.is_empty() && node_entry.instance(&fold(&check.service_id)).is_none() {
                    return Err("Missing service registration".into());
                }
                if id.is_empty() {
                    return Err(Refusal::NoCheckId(node).to_string().into());
                }
                self.put_checks(&key, vec![check]);
                results.extend(self.find_check(&key, &id).map(OpResult::Check));
            }
            RowVerb::DeleteCas if modified.is_some_and(|modified| modified != check.modified) => {
                return Err(Fault::Stale(format!("delete check \"{id}\" on node \"{node}\"")));
            }
            RowVerb::Delete | RowVerb::DeleteCas => self.remove_check(&key, &id),
        }
        Ok(())
    }

    fn find_node(&self, node: &Key) -> Result<Arc<NodeEntry>, String> {
        self.catalog.node(node).cloned().ok_or_else(|| Refusal::NoSuchNode.to_string())
    }

    fn instance(&self, node: &Key, id: &str) -> Option<Arc<Instance>> {
        self.catalog.node(node)?.instance(&fold(id)).cloned()
    }

    fn find_check(&self, node: &Key, id: &str) -> Option<Arc<Check>> {
        self.catalog.node(node)?.all_checks().find(|check| check.id.eq_ignore_ascii_case(id)).cloned()
    }
}

/// Returns whether a record was last modified at the expected index. 0 means that the record must not exist.
fn is_current(modified: Option<u64>, expected: u64) -> bool {
    modified.unwrap_or(0) == expected
}
