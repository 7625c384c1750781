//! Commands that change the catalog, and how they are applied.
//!
//! Every server applies the same commands in the same order and must end with the same catalog. Therefore
//! applying a command never reads a clock, draws a random number, or iterates over an unordered map.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{restore::Restore, write::Write};
use crate::{
    AclRefusal, AclWrite, AnyRecord, Blob, Catalog, Check, EntryWrite, HostWrite, Key, KvWrite, Node,
    NodeCoordinate, NodeEntry, Op, OpError, OpResult, OwnedRight, QueryWrite, RecordKey, Row, RowKey,
    Service, SessionWrite, SetAutopilot, SetCa, Status, Table, Text, VirtualRange, ZoneWrite, check_meta,
    config_entry::IntentionWrite, fold, fold_key, table::newest_version,
};

/// ID of the check that reports whether a node is alive in the gossip pool. Consul uses the same ID.
pub const SERF_HEALTH: &str = "serfHealth";
/// ID that [`SERF_HEALTH`] has on a node from a snapshot of Consul, until an agent of lictor takes the node over.
pub const RESTORED_SERF_HEALTH: &str = "restored-serfHealth";

/// Version of the newest commands that this program can apply, see [`Command::version`].
pub const COMMAND_VERSION: u32 = newest_version();
/// Command version of the previous release, which is the oldest one that this program runs beside.
pub const PREVIOUS_COMMAND_VERSION: u32 = 10;
/// Command version that all servers understand, because earlier ones could not share a datacenter.
pub const COMMAND_VERSION_MIN: u32 = 3;

/// A write to the catalog, as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Register(Box<Register>),
    Deregister {
        node: Text,
        target: Target,
    },
    Kv(KvWrite),
    Session(SessionWrite),
    /// Operations that are applied together. If one fails, none has an effect.
    Txn(Vec<Op>),
    /// Ends lock delays that have expired. Each is identified by its key and the index at which it began.
    EndLockDelays(Vec<(Blob, u64)>),
    /// Deletes the tombstones of keys that were deleted at or before this index.
    ForgetTombstones {
        upto: u64,
    },
    /// Updates the network coordinates of nodes. Coordinates of unknown nodes are ignored.
    Coordinates(Vec<NodeCoordinate>),
    Query(QueryWrite),
    Autopilot(SetAutopilot),
    Restore(Restore),
    /// Sets the ID of the datacenter, unless it has one.
    SetDatacenterId(Uuid),
    Acl(AclWrite),
    /// A command of a client that has these rights. It is rejected if it needs others now, because an earlier command
    /// has changed what is stored. See [`Catalog::needs`].
    Permitted {
        command: Box<Command>,
        rights: Vec<OwnedRight>,
    },
    /// Sets the range of the virtual addresses. Each service of the mesh gets one in it, unless it has one.
    SetVirtualRange(VirtualRange),
    /// Deletes and then writes records of tables that were added after version 4. If one is invalid, nothing changes.
    Records {
        deleted: Vec<RecordKey>,
        records: Vec<AnyRecord>,
    },
    SetCa(Box<SetCa>),
    ConfigEntries(EntryWrite),
    Intention(IntentionWrite),
    Zone(ZoneWrite),
    Host(Box<HostWrite>),
    Federation(Box<crate::federation::FederationWrite>),
}

/// Writes a node, then a service on it, then checks. If one of them is rejected, nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Register {
    pub node: Node,
    /// Whether to leave the record of an existing node unchanged. A missing node is created in any case.
    pub skip_node_update: bool,
    pub service: Option<Service>,
    pub checks: Vec<Check>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The node with its services, checks and sessions.
    Node,
    /// The service with this ID, and its checks.
    Service(Text),
    Check(Text),
}

/// Result of a command, sent to the caller that proposed it.
pub type Reply = Result<Applied, Refusal>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Applied {
    /// Index of the catalog after the command.
    pub index: u64,
    /// Whether the command changed the catalog.
    pub changed: bool,
    pub answer: Answer,
}

/// Additional result of a command that was applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Done,
    /// The command had a condition that was not met, for example an outdated index or a lock held by another
    /// session.
    NotDone,
    /// The results of the operations in a transaction.
    Found(Vec<OpResult>),
}

/// Reason why a command was rejected. The catalog has not changed. Most texts equal Consul's, because clients
/// parse them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("Must provide node")]
    NoNode,
    #[error("Must provide service name (Service.Service) when service ID is provided")]
    NoServiceName,
    #[error(
        "failed inserting check on node \"{0}\": failed health check lookup: index error: object is missing a value for this index"
    )]
    NoCheckId(Text),
    #[error("Node '{other}' for check '{check}' doesn't match register request node '{node}'")]
    OtherNode { node: Text, other: Text, check: Text },
    #[error("Unknown service ID '{service}' for check ID '{check}'")]
    UnknownService { service: Text, check: Text },
    #[error(
        "failed inserting service: Invalid Service Meta for node {node} and serviceID {service}: {fault}"
    )]
    Meta { node: Text, service: Text, fault: String },
    /// The node name belongs to a healthy node with another ID.
    #[error(
        "failed inserting node: Error while renaming Node ID: \"{id}\"{}: Node name {name} is reserved by node {owner} with name {owner_name} ({address})",
        .renamed.as_ref().map(|address| format!(" ({address})")).unwrap_or_default()
    )]
    Reserved { id: Uuid, renamed: Option<Text>, name: Text, owner: Uuid, owner_name: Text, address: Text },
    #[error("Missing key name")]
    NoKey,
    #[error("invalid session \"{0}\"")]
    NoSession(Text),
    #[error("Missing node registration")]
    NoSuchNode,
    #[error("Missing check '{0}' registration")]
    NoSuchCheck(Text),
    #[error("Check '{0}' is in critical state")]
    CriticalCheck(Text),
    /// The failed operations of a transaction.
    #[error("{}", .0.iter().map(|fault| &*fault.what).collect::<Vec<_>>().join("; "))]
    Txn(Vec<OpError>),
    #[error("Cannot modify non-existent prepared query: '{0}'")]
    NoQuery(Uuid),
    #[error("name '{0}' aliases an existing query name")]
    QueryNameTaken(Text),
    #[error("name '{0}' aliases an existing query ID")]
    QueryNameIsId(Text),
    #[error("a query template with an empty name already exists")]
    SecondCatchAll,
    #[error("the restore was cancelled or replaced by another one; start it again")]
    OtherRestore,
    #[error("the restore expected {rows} rows but received {arrived}; start it again")]
    RowsMissing { rows: u64, arrived: u64 },
    #[error("the restored data is not a valid catalog: {0}")]
    NoCatalog(String),
    #[error(transparent)]
    Acl(#[from] AclRefusal),
    /// The command needs other rights than those that were checked. The proposer must check it again.
    #[error("the objects of the request have changed, try again")]
    OtherRights,
    /// A record is invalid.
    #[error("{0}")]
    Record(String),
}

/// A set of tables, stored as one bit for each table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tables(u64);

/// A part of the catalog for whose changes a reader can wait.
///
/// Topics and table indexes are separate: registering a service raises the index of the nodes table, but does
/// not wake readers that wait for [`Topic::Nodes`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Topic {
    /// Any node record.
    Nodes,
    /// Any service record.
    Services,
    /// Any check.
    Checks,
    /// The record or the services of one node.
    Node(Key),
    /// The checks of one node, including those of its services.
    NodeChecks(Key),
    /// The instances of one service, including their checks and nodes.
    Service(Key),
    /// The last instance of any service was removed.
    ServiceGone,
    /// The instances that accept mesh connections for one service, including their checks and nodes.
    MeshService(Key),
    /// Any node was removed.
    NodeGone,
    /// Any check that has this status, or had it before the change.
    State(Status),
    /// One key of the key-value store.
    Kv(Blob),
    /// All keys with this prefix. Commands report only [`Topic::Kv`]; from its key, `publish::Waiters` finds the
    /// waiting prefixes.
    KvTree(Blob),
    /// Any tombstone: a key was deleted, or an old tombstone was removed.
    Tombstones,
    /// The start or the end of any lock delay.
    LockDelays,
    /// Any session.
    Sessions,
    Session(Uuid),
    /// The sessions of one node.
    NodeSessions(Key),
    /// Any network coordinate.
    Coordinates,
    /// The network coordinates of one node.
    Coordinate(Key),
    /// Any prepared query.
    Queries,
    Query(Uuid),
    Autopilot,
    /// Any object in one of the tables for access control.
    Acl(Table),
    /// The token, policy, role or binding rule with this ID.
    AclObject(Uuid),
    /// The whole catalog was replaced. All waiting readers must be woken.
    Everything,
    /// A restore was started or cancelled.
    Restoring,
    /// The datacenter received its ID.
    DatacenterId,
    /// Any record of a table that has no topic of its own.
    Table(Table),
    /// One record of such a table.
    Record(RecordKey),
    /// The versions of the DNS zone.
    ZoneVersions,
}

/// What one applied command changed. `topics` is empty if the command changed nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Index of the catalog after the command.
    pub index: u64,
    pub tables: Tables,
    pub topics: Vec<Topic>,
    /// Rows that replicas need again.
    pub rows: Vec<RowKey>,
}

impl Command {
    /// Returns the command version that a server must support to apply this command. A leader proposes only
    /// commands that all servers support.
    ///
    /// A new kind of command needs a new version. So does a new field, if a server that ignores it would apply
    /// the command differently.
    pub fn version(&self) -> u32 {
        match self {
            Command::Register(register) => register.service.as_ref().map_or(1, |it| it.ports.version()),
            Command::Deregister { .. } => 1,
            Command::Txn(ops) => ops.iter().map(Op::version).fold(2, u32::max),
            Command::Kv(_)
            | Command::Session(_)
            | Command::EndLockDelays(_)
            | Command::ForgetTombstones { .. }
            | Command::Coordinates(_)
            | Command::Query(_)
            | Command::Autopilot(_) => 2,
            Command::Restore(Restore::Rows { rows, .. }) => {
                rows.iter().map(Row::command_version).max().unwrap_or(2)
            }
            Command::Restore(Restore::Begin { .. } | Restore::End { .. } | Restore::GiveUp) => 2,
            Command::Restore(Restore::EndWith { .. }) => crate::RestoreRule::VERSION,
            Command::SetDatacenterId(_) => 3,
            Command::Acl(write) => write.version(),
            Command::SetCa(_) => 5,
            Command::ConfigEntries(_) | Command::Intention(_) => 5,
            Command::SetVirtualRange(_) | Command::Zone(_) => 5,
            Command::Host(write) => write.version(),
            Command::Federation(_) => crate::federation::VERSION,
            Command::Permitted { command, .. } => command.version().max(4),
            Command::Records { deleted, records } => {
                let deleted = deleted.iter().map(|key| key.table().version);
                deleted.chain(records.iter().map(AnyRecord::version)).fold(5, u32::max)
            }
        }
    }

    /// Returns the command itself, or the one in [`Command::Permitted`].
    pub fn without_rights(&self) -> &Command {
        if let Command::Permitted { command, .. } = self { command } else { self }
    }
}

impl Tables {
    pub fn contains(self, table: Table) -> bool {
        self.0 & (1 << table as u8) != 0
    }

    /// Returns the numbers of the tables.
    pub(crate) fn positions(self) -> impl Iterator<Item = usize> {
        (0..Table::COUNT).filter(move |at| self.0 & (1 << at) != 0)
    }

    pub(crate) fn insert(&mut self, table: Table) {
        self.0 |= 1 << table as u8;
    }
}

impl Catalog {
    /// Applies one committed command. If it is rejected, the catalog does not change.
    pub fn apply(&mut self, command: Command) -> (Reply, Changes) {
        match command {
            Command::Txn(ops) => {
                let (found, changes) = self.transact(ops);
                (found.map(|found| Applied::new(&changes, Answer::Found(found))), changes)
            }
            Command::Restore(restore) => {
                let (done, changes) = self.restore(restore);
                (done.map(|()| Applied::new(&changes, Answer::Done)), changes)
            }
            Command::SetDatacenterId(id) => {
                let (answer, changes) = self.set_datacenter_id(id);
                (Ok(Applied::new(&changes, answer)), changes)
            }
            Command::Zone(write) => {
                let changes = self.write_zone(write);
                (Ok(Applied::new(&changes, Answer::Done)), changes)
            }
            Command::Permitted { command, rights } => match self.is_permitted(&command, &rights) {
                true => self.apply(*command),
                false => (Err(Refusal::OtherRights), Changes { index: self.index, ..Changes::default() }),
            },
            command => {
                let mut write = Write::new(self);
                let done = write.command(command);
                write.update_virtual_addresses();
                let changes = write.finish();
                (done.map(|answer| Applied::new(&changes, answer)), changes)
            }
        }
    }

    /// Sets the datacenter ID if there is none. The index does not rise, because no response to a client
    /// contains the ID.
    fn set_datacenter_id(&mut self, id: Uuid) -> (Answer, Changes) {
        let unchanged = Changes { index: self.index, ..Changes::default() };
        if self.datacenter_id.is_some() {
            return (Answer::NotDone, unchanged);
        }
        self.datacenter_id = Some(id);
        (Answer::Done, Changes { topics: vec![Topic::DatacenterId], ..unchanged })
    }

    /// Validates a registration before anything is written, and returns what to do with the node's record.
    fn plan(&self, register: &Register) -> Result<NodePlan, Refusal> {
        let plan = self.plan_node(&register.node, register.skip_node_update)?;
        if let Some(service) = &register.service {
            self.plan_service(&register.node, service)?;
        }
        for check in &register.checks {
            self.plan_check(register, check)?;
        }
        Ok(plan)
    }

    /// Returns what to do with the node's record, or why it is rejected. Both names and IDs of nodes are
    /// unique.
    fn plan_node(&self, node: &Node, skip_node_update: bool) -> Result<NodePlan, Refusal> {
        if node.name.is_empty() {
            return Err(Refusal::NoNode);
        }
        let key = fold(&node.name);
        let existing = self.node(&key);
        if skip_node_update && existing.is_some() {
            return Ok(NodePlan::Keep);
        }
        let Some(id) = node.id else { return Ok(NodePlan::Write) };
        let owner = self.node_by_id(id);
        if owner.is_some_and(|owner| *fold(&owner.node().name) == *key) {
            return Ok(NodePlan::Write);
        }
        if let Some((existing, reserved)) = existing
            .and_then(|existing| Some((existing, existing.node().id?)))
            .filter(|(existing, _)| is_alive(existing))
        {
            return Err(Refusal::Reserved {
                id,
                renamed: owner.map(|owner| owner.node().address.clone()),
                name: node.name.clone(),
                owner: reserved,
                owner_name: existing.node().name.clone(),
                address: existing.node().address.clone(),
            });
        }
        Ok(match owner {
            Some(owner) => NodePlan::Rename { from: fold_key(&owner.node().name) },
            None => NodePlan::Write,
        })
    }

    pub(crate) fn plan_service(&self, node: &Node, service: &Service) -> Result<(), Refusal> {
        if service.name.is_empty() {
            return Err(Refusal::NoServiceName);
        }
        service.ports.check(service.port).map_err(|fault| Refusal::Record(fault.to_string()))?;
        let Some(meta) = &service.meta else { return Ok(()) };
        check_meta(meta.iter().map(|(key, value)| (&**key, &**value))).map_err(|fault| Refusal::Meta {
            node: node.name.clone(),
            service: service.id.clone(),
            fault: fault.to_string(),
        })
    }

    fn plan_check(&self, register: &Register, check: &Check) -> Result<(), Refusal> {
        let node = &register.node.name;
        if check.id.is_empty() {
            return Err(Refusal::NoCheckId(node.clone()));
        }
        if !check.node.is_empty() && !check.node.eq_ignore_ascii_case(node) {
            let (node, other, check) = (node.clone(), check.node.clone(), check.id.clone());
            return Err(Refusal::OtherNode { node, other, check });
        }
        let service_id = &check.service_id;
        let given = register
            .service
            .as_ref()
            .is_some_and(|service| service.id_or_name().eq_ignore_ascii_case(service_id));
        let stored = || {
            self.node(&fold(node)).is_some_and(|node_entry| node_entry.instance(&fold(service_id)).is_some())
        };
        if service_id.is_empty() || given || stored() {
            Ok(())
        } else {
            Err(Refusal::UnknownService { service: service_id.clone(), check: check.id.clone() })
        }
    }
}

/// What a registration does to the node's record.
enum NodePlan {
    Keep,
    Write,
    /// The ID belongs to a node with another name. That node is removed with its services and checks.
    Rename {
        from: Key,
    },
}

impl Applied {
    fn new(changes: &Changes, answer: Answer) -> Applied {
        Applied { index: changes.index, changed: !changes.topics.is_empty(), answer }
    }
}

impl Write<'_> {
    /// Applies a command. Commands are validated completely before anything is written.
    fn command(&mut self, command: Command) -> Result<Answer, Refusal> {
        self.catalog.check_role(&command)?;
        match command {
            Command::Register(register) => self.register(*register)?,
            Command::Deregister { node, target } => {
                let node = fold_key(&node);
                match target {
                    Target::Node => self.remove_node(&node),
                    Target::Service(id) => self.remove_service(&node, &id),
                    Target::Check(id) => self.remove_check(&node, &id),
                }
            }
            Command::Kv(write) => {
                return Ok(if self.kv(write)? { Answer::Done } else { Answer::NotDone });
            }
            Command::Session(SessionWrite::Create(session)) => self.create_session(*session)?,
            Command::Session(SessionWrite::Destroy(id)) => self.destroy_session(id),
            Command::EndLockDelays(ended) => self.end_lock_delays(ended),
            Command::ForgetTombstones { upto } => self.remove_tombstones(upto),
            Command::Coordinates(batch) => {
                batch.into_iter().for_each(|coordinate| self.put_coordinate(coordinate))
            }
            Command::Query(write) => self.query(write)?,
            Command::Autopilot(set) => {
                return Ok(if self.set_autopilot(set) { Answer::Done } else { Answer::NotDone });
            }
            Command::Acl(write) => return Ok(self.acl(write)?),
            Command::Host(write) => self.host_with_outbox(*write).map_err(Refusal::Record)?,
            Command::Federation(write) => return self.federation(*write),
            Command::Records { deleted, records } => self.records(deleted, records)?,
            Command::SetCa(set) => return self.set_ca(*set),
            Command::ConfigEntries(write) => return self.change_entries(write.datacenter, write.changes),
            Command::Intention(write) => return self.change_intention(write),
            Command::SetVirtualRange(range) => {
                self.set_virtual_range(range).map_err(|invalid| Refusal::Record(invalid.to_string()))?
            }
            Command::Txn(_) => unreachable!("a transaction is applied to a copy"),
            Command::Permitted { .. } => unreachable!("the inner command is applied"),
            Command::Restore(_) => unreachable!("a restore replaces the whole catalog"),
            Command::SetDatacenterId(_) => unreachable!("the datacenter ID does not raise the index"),
            Command::Zone(_) => unreachable!("versions of the zone do not raise the index"),
        }
        Ok(Answer::Done)
    }

    fn register(&mut self, register: Register) -> Result<(), Refusal> {
        let plan = self.catalog.plan(&register)?;
        let node = fold_key(&register.node.name);
        self.write_node(plan, register.node);
        if let Some(mut service) = register.service {
            service.id = service.id_or_name().clone();
            self.put_service(&node, service);
        }
        self.put_checks(&node, register.checks);
        Ok(())
    }

    pub(crate) fn register_node(&mut self, node: Node, skip_node_update: bool) -> Result<(), Refusal> {
        let plan = self.catalog.plan_node(&node, skip_node_update)?;
        self.write_node(plan, node);
        Ok(())
    }

    fn write_node(&mut self, plan: NodePlan, node: Node) {
        let key = fold_key(&node.name);
        match plan {
            NodePlan::Keep => {}
            NodePlan::Write => self.put_node(&key, node, None),
            NodePlan::Rename { from } => {
                let created = self.created(&from);
                self.remove_node(&from);
                self.put_node(&key, node, created);
            }
        }
    }
}

/// Returns whether the gossip pool reports the node as alive. Such a node cannot lose its name to another
/// node ID.
fn is_alive(node_entry: &Arc<NodeEntry>) -> bool {
    node_entry
        .all_checks()
        .any(|check| check.id.eq_ignore_ascii_case(SERF_HEALTH) && check.status != Status::Critical)
}
