//! Replicas of a catalog on other agents. A replica has nodes, services, the tables that are declared for it, and of all
//! checks only those that do not pass, without their output. So each instance has the same health as in the original.
//!
//! A [`Journal`] says which rows have changed since a given index. A follower receives these rows in their current
//! state, so it does no harm if it receives a row twice, and many changes of one row become a single row.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::rows::INDEX_MAX;
use crate::{
    Access, AnyRecord, Catalog, Changes, Check, Command, Indexes, Key, Mismatch, Node, NodeEntry,
    OWN_ENCODINGS_VERSION, Query, RecordKey, Service, Status, Table, Target, Text, Topic,
    command::write::Write, fold_key, msgpack, table::replicated,
};

/// Identifies a row of a replica. Rows must be passed to [`Catalog::merge`] in the order of their keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RowKey {
    Node(Key),
    /// Node and service ID of an instance.
    Instance(Key, Key),
    Service(Key),
    MeshService(Key),
    Query(Uuid),
    /// The checks of a node and its services. Copies do not have all of them, but their readers may wait for a change.
    NodeChecks(Key),
    /// The checks with this status.
    State(Status),
    /// A record of a table that was added after version 4.
    Record(RecordKey),
}

/// The current state of a row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReplicaRow {
    /// The node does not exist.
    NoNode(Key),
    Node {
        node: Arc<Node>,
        index: u64,
        /// Checks of the node itself that do not pass.
        checks: Vec<Arc<Check>>,
    },
    /// The node has no service with this ID. `index` is that of the node.
    NoInstance {
        node: Key,
        id: Key,
        index: u64,
    },
    Instance {
        node: Key,
        service: Arc<Service>,
        /// Checks of this instance that do not pass.
        checks: Vec<Arc<Check>>,
        /// Index of the node.
        index: u64,
    },
    /// Name as spelled in the first registration, and the index of the last change.
    Service {
        name: Text,
        index: u64,
    },
    MeshService {
        name: Text,
        index: u64,
    },
    NoQuery(Uuid),
    Query(Arc<Query>),
    /// A check of this node has changed, possibly only its output.
    NodeChecks(Key),
    /// A check that has this status, or had it before, has changed.
    State(Status),
    NoRecord(RecordKey),
    Record(AnyRecord),
}

/// The rows that were changed last.
#[derive(Debug)]
pub struct Journal {
    /// Maximum number of different rows.
    rows_max: usize,
    /// All changes after this index are in `rows`.
    start: u64,
    /// Changed rows in their order. Earlier entries of a row are removed later.
    rows: VecDeque<(u64, RowKey)>,
    /// Size of the names in `rows`.
    name_bytes: usize,
    /// Index of the last change of each row in `rows`.
    last: HashMap<RowKey, u64, ahash::RandomState>,
}

/// Number of different rows that a journal has at most by default.
const JOURNAL_ROWS_MAX: usize = 65_536;
/// Number of different rows that a journal may keep even if the catalog is empty.
const JOURNAL_ROWS_MIN: usize = 8192;
/// Maximum average size of the names in a full journal. With longer names, it has fewer rows.
const ROW_BYTES_MAX: usize = 512;

impl Default for Journal {
    fn default() -> Self {
        Journal::new(JOURNAL_ROWS_MAX)
    }
}

impl Journal {
    pub fn new(rows_max: usize) -> Self {
        Journal { rows_max, start: 0, rows: VecDeque::new(), name_bytes: 0, last: HashMap::default() }
    }

    /// Removes all rows, because the catalog was replaced as a whole.
    pub fn restart(&mut self, index: u64) {
        *self = Journal { start: index, ..Journal::new(self.rows_max) };
    }

    pub fn add(&mut self, changes: &Changes) {
        if changes.topics.contains(&Topic::Everything) {
            self.restart(changes.index);
        }
        for row in &changes.rows {
            if self.last.insert(row.clone(), changes.index) != Some(changes.index) {
                self.rows.push_back((changes.index, row.clone()));
                self.name_bytes += row.name_bytes();
            }
        }
        self.trim(self.rows_max);
    }

    /// Forgets the oldest rows if there are far more than the catalog has, and frees their memory. Most of them
    /// are deleted rows then, and a complete copy is smaller than the changes.
    pub fn fit_to(&mut self, catalog: &Catalog) {
        let rows_max = self.rows_max.min(JOURNAL_ROWS_MIN + 2 * catalog.row_count());
        self.trim(rows_max);
        // The margins keep a journal of constant size from being allocated again and again.
        if self.rows.capacity() / 4 > rows_max {
            self.rows.shrink_to(2 * rows_max);
        }
        if self.last.capacity() / 4 > rows_max {
            self.last.shrink_to(rows_max);
        }
    }

    /// Forgets the oldest rows beyond this number, and those whose names exceed the size limit.
    fn trim(&mut self, rows_max: usize) {
        while (self.last.len() > rows_max || self.name_bytes / ROW_BYTES_MAX > self.rows_max)
            && let Some((index, row)) = self.rows.pop_front()
        {
            self.name_bytes -= row.name_bytes();
            if self.last.get(&row) == Some(&index) {
                self.last.remove(&row);
                self.start = index;
            }
        }
        if self.rows.len() > 2 * rows_max {
            self.rows.retain(|(index, row)| self.last.get(row) == Some(index));
            self.name_bytes = self.rows.iter().map(|(_, row)| row.name_bytes()).sum();
        }
    }

    /// Adds rows that were changed up to this index.
    pub fn add_rows(&mut self, index: u64, rows: Vec<RowKey>) {
        self.add(&Changes { index, rows, ..Changes::default() });
    }

    /// Returns the rows that have changed after this index. Returns `None` if the journal does not reach back so far.
    pub fn since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        let changed = |from: usize| self.rows.range(from..).map(|(_, row)| row.clone()).collect();
        (index >= self.start).then(|| changed(self.rows.partition_point(|(at, _)| *at <= index)))
    }
}

impl RowKey {
    fn name_bytes(&self) -> usize {
        match self {
            RowKey::Node(name)
            | RowKey::Service(name)
            | RowKey::MeshService(name)
            | RowKey::NodeChecks(name)
            | RowKey::State(Status::Other(name)) => name.len(),
            RowKey::Instance(node, id) => node.len() + id.len(),
            RowKey::Record(key) => msgpack::bytes_of(key),
            RowKey::Query(_) | RowKey::State(_) => 0,
        }
    }

    /// Whether a change of this row changes only indexes in a replica. DNS responses stay the same.
    pub fn is_only_index(&self) -> bool {
        match self {
            RowKey::Service(_) | RowKey::MeshService(_) | RowKey::NodeChecks(_) | RowKey::State(_) => true,
            RowKey::Node(_) | RowKey::Instance(..) | RowKey::Query(_) | RowKey::Record(_) => false,
        }
    }

    /// Returns the key of the record, if the row belongs to a declared table.
    pub(crate) fn record(&self) -> Option<RecordKey> {
        use RowKey::*;
        match self {
            Query(id) => Some(RecordKey::Queries(*id)),
            Record(key) => Some(key.clone()),
            Node(_) | Instance(..) | Service(_) | MeshService(_) | NodeChecks(_) | State(_) => None,
        }
    }

    /// Returns the version that a follower needs to read this row.
    pub fn version(&self) -> u32 {
        self.record().map_or(0, |key| key.table().version).max(OWN_ENCODINGS_VERSION)
    }
}

impl Topic {
    /// Returns the topics of all changes that replicas receive.
    pub fn of_replicas() -> Vec<Topic> {
        let own = [Topic::Nodes, Topic::Services, Topic::Checks, Topic::DatacenterId];
        own.into_iter().chain(replicated().map(|table| table.table.topic())).collect()
    }

    /// Returns the row that only passes this topic and its index on to replicas. Rows of nodes, instances and records
    /// are noted where they are written.
    #[rustfmt::skip]
    pub(crate) fn row(&self) -> Option<RowKey> {
        use Topic::*;
        match self {
            Service(name) => Some(RowKey::Service(name.clone())),
            MeshService(name) => Some(RowKey::MeshService(name.clone())),
            NodeChecks(node) => Some(RowKey::NodeChecks(node.clone())),
            State(status) => Some(RowKey::State(status.clone())),
            Nodes | Services | Checks | Node(_) | ServiceGone | NodeGone | Kv(_) | KvTree(_) | Tombstones
            | LockDelays | Sessions | Session(_) | NodeSessions(_) | Coordinates | Coordinate(_) | Queries
            | Query(_) | Autopilot | Acl(_) | AclObject(_) | Everything | Restoring | DatacenterId | Table(_)
            | Record(_) | ZoneVersions => None,
        }
    }
}

impl ReplicaRow {
    /// Returns the identifier of the row.
    pub fn key(&self) -> RowKey {
        match self {
            ReplicaRow::NoNode(name) => RowKey::Node(name.clone()),
            ReplicaRow::Node { node, .. } => RowKey::Node(fold_key(&node.name)),
            ReplicaRow::NoInstance { node, id, .. } => RowKey::Instance(node.clone(), id.clone()),
            ReplicaRow::Instance { node, service, .. } => {
                RowKey::Instance(node.clone(), fold_key(&service.id))
            }
            ReplicaRow::Service { name, .. } => RowKey::Service(fold_key(name)),
            ReplicaRow::MeshService { name, .. } => RowKey::MeshService(fold_key(name)),
            ReplicaRow::NoQuery(id) => RowKey::Query(*id),
            ReplicaRow::Query(query) => RowKey::Query(query.id),
            ReplicaRow::NodeChecks(node) => RowKey::NodeChecks(node.clone()),
            ReplicaRow::State(status) => RowKey::State(status.clone()),
            ReplicaRow::NoRecord(key) => key.clone().into(),
            ReplicaRow::Record(record) => record.key().into(),
        }
    }
}

impl Catalog {
    /// Returns the identifiers of all rows of a replica.
    pub fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        let instances = |node: &Key, entry: &NodeEntry| {
            let keys: Vec<RowKey> =
                entry.instances.ids().map(|id| RowKey::Instance(node.clone(), id)).collect();
            keys
        };
        let nodes = self.node_names.iter().cloned().map(RowKey::Node);
        let instances = self
            .node_names
            .iter()
            .filter_map(move |name| Some(instances(name, self.nodes.get(name)?)))
            .flatten();
        let services = self.service_names.iter().cloned().map(RowKey::Service);
        let mesh_services = self.mesh_services.keys().cloned().map(RowKey::MeshService);
        let records = replicated().flat_map(|table| (table.records)(self)).map(|record| record.key().into());
        nodes.chain(instances).chain(services).chain(mesh_services).chain(records)
    }

    /// Returns the current state of a row. Returns `None` for a service without instances, because it disappears
    /// together with its last instance, and for a table that replicas do not have.
    pub fn replica_row(&self, key: &RowKey) -> Option<ReplicaRow> {
        Some(match key {
            RowKey::Node(name) => match self.nodes.get(name) {
                None => ReplicaRow::NoNode(name.clone()),
                Some(entry) => ReplicaRow::Node {
                    node: entry.node.clone(),
                    index: entry.index,
                    checks: not_passing(&entry.checks).collect(),
                },
            },
            RowKey::Instance(name, id) => {
                let entry = self.nodes.get(name)?;
                let (node, index) = (name.clone(), entry.index);
                match entry.instances.get(id) {
                    None => ReplicaRow::NoInstance { node, id: id.clone(), index },
                    Some(instance) => ReplicaRow::Instance {
                        node,
                        service: instance.service.clone(),
                        checks: not_passing(&instance.checks).collect(),
                        index,
                    },
                }
            }
            RowKey::Service(name) => {
                let entry = self.services.get(name)?;
                ReplicaRow::Service { name: entry.name.clone(), index: entry.index }
            }
            RowKey::MeshService(name) => {
                let entry = self.mesh_services.get(name)?;
                ReplicaRow::MeshService { name: entry.name.clone(), index: entry.index }
            }
            RowKey::Query(_) | RowKey::Record(_) => {
                let key = key.record()?;
                ReplicaRow::of_record(&key, self.replicated_record(&key)?.and_then(|it| it.stripped()))
            }
            RowKey::NodeChecks(node) => ReplicaRow::NodeChecks(node.clone()),
            RowKey::State(status) => ReplicaRow::State(status.clone()),
        })
    }

    /// Returns the number of rows of a replica.
    pub fn row_count(&self) -> usize {
        let records: usize = replicated().map(|table| (table.len)(self)).sum();
        self.nodes.len() + self.instance_count + self.services.len() + self.mesh_services.len() + records
    }

    /// Returns a copy with only nodes, instances and checks. A complete copy would also keep old values of keys in
    /// memory.
    #[must_use]
    pub fn without_other_tables(&self) -> Catalog {
        let (datacenter_id, nodes, index) = (self.datacenter_id, self.nodes.clone(), self.index);
        Catalog { datacenter_id, nodes, index, ..Catalog::default() }
    }

    /// Replaces a node, its services and checks by those in another catalog. All indexes stay as they are, because
    /// clients compare them with those from servers.
    pub fn copy_node_from(&mut self, other: &Catalog, node: &Key) {
        let instances = |catalog: &Catalog| -> BTreeSet<RowKey> {
            let entry = catalog.nodes.get(node);
            let ids = entry.iter().flat_map(|entry| entry.instances.ids());
            ids.map(|id| RowKey::Instance(node.clone(), id)).collect()
        };
        let mut keys = &instances(self) | &instances(other);
        keys.insert(RowKey::Node(node.clone()));
        let rows = keys.iter().filter_map(|key| other.replica_row(key));
        let (mut copy, indexes) = (self.clone(), self.indexes());
        let Ok(changes) = copy.merge(self.datacenter_id.unwrap_or_default(), &indexes, rows) else { return };
        if let Some(entry) = copy.nodes.get_mut(node) {
            Arc::make_mut(entry).index = self.nodes.get(node).map_or(self.index, |former| former.index);
        }
        for topic in changes {
            let (services, former, name) = match topic {
                Topic::Service(name) => (&mut copy.services, self.services.get(&name), name),
                Topic::MeshService(name) => (&mut copy.mesh_services, self.mesh_services.get(&name), name),
                _ => continue,
            };
            if let Some(entry) = services.get_mut(&name) {
                Arc::make_mut(entry).index = former.map_or(self.index, |former| former.index);
            }
        }
        *self = copy;
    }

    /// Removes instances of a node, by their IDs in lower case. All indexes stay as they are.
    pub fn leave_out(&mut self, node: &Key, ids: &BTreeSet<Key>) {
        let Some(entry) = self.nodes.get(node).filter(|it| ids.iter().any(|id| it.instance(id).is_some()))
        else {
            return;
        };
        let mut without = self.clone();
        for instance in ids.iter().filter_map(|id| entry.instance(id)) {
            let target = Target::Service(instance.service.id.clone());
            let _never_refused = without.apply(Command::Deregister { node: entry.node.name.clone(), target });
        }
        self.copy_node_from(&without, node);
    }

    /// Takes over rows and indexes from the original, see [`ReplicaUpdate`]. Returns the topics of the changes.
    ///
    /// # Errors
    /// If the rows do not fit. This catalog is then empty.
    pub fn merge(
        &mut self,
        datacenter_id: Uuid,
        indexes: &Indexes,
        rows: impl IntoIterator<Item = ReplicaRow>,
    ) -> Result<Vec<Topic>, Mismatch> {
        let mut merging = ReplicaUpdate::new(std::mem::take(self));
        merging.add(rows)?;
        let changes;
        (*self, changes) = merging.finish(datacenter_id, indexes)?;
        Ok(changes.topics)
    }
}

/// A replica that is taking over rows of the original. It is valid again after [`ReplicaUpdate::finish`].
pub struct ReplicaUpdate {
    catalog: Catalog,
    /// Records that are added at the end, because two of them may have exchanged their names.
    records: BTreeMap<RecordKey, AnyRecord>,
    /// `None` if they are not recorded.
    changes: Option<ReplicaChanges>,
}

/// What a [`ReplicaUpdate`] has changed in the replica.
#[derive(Debug, Default)]
pub struct ReplicaChanges {
    pub topics: Vec<Topic>,
    /// Changed rows. Further ones may be among those that were received.
    pub rows: Vec<RowKey>,
}

impl ReplicaUpdate {
    pub fn new(catalog: Catalog) -> Self {
        ReplicaUpdate { catalog, records: BTreeMap::new(), changes: Some(ReplicaChanges::default()) }
    }

    /// Starts with an empty replica, and reports no changes. Their list would need almost as much memory as the rows.
    pub fn for_complete_copy() -> Self {
        ReplicaUpdate { changes: None, ..ReplicaUpdate::new(Catalog::default()) }
    }

    fn record(&mut self, changes: Changes) {
        if let Some(all) = &mut self.changes {
            all.topics.extend(changes.topics);
            all.rows.extend(changes.rows);
        }
    }

    /// Takes over some rows. They must be sorted as their keys are, and all calls together must include the rows that
    /// have changed since the index of the replica.
    ///
    /// # Errors
    /// If the rows do not fit.
    pub fn add(&mut self, rows: impl IntoIterator<Item = ReplicaRow>) -> Result<(), Mismatch> {
        let mut write = Write::new(&mut self.catalog);
        for row in rows {
            let Some((key, record)) = write.copy_row(row)? else { continue };
            write.delete(key.clone());
            match record {
                Some(record) => self.records.insert(key, record),
                None => self.records.remove(&key),
            };
        }
        let changes = write.finish();
        self.record(changes);
        Ok(())
    }

    /// Returns whether the replica has the service of this row.
    pub(crate) fn has_service(&self, key: &RowKey) -> bool {
        match key {
            RowKey::Service(name) => self.catalog.services.contains_key(name),
            RowKey::MeshService(name) => self.catalog.mesh_services.contains_key(name),
            _ => false,
        }
    }

    /// Returns the replica with the indexes of the original, and what has changed.
    ///
    /// # Errors
    /// If an index is too high.
    pub fn finish(
        mut self,
        datacenter_id: Uuid,
        indexes: &Indexes,
    ) -> Result<(Catalog, ReplicaChanges), Mismatch> {
        if indexes.index > INDEX_MAX {
            return Err(Mismatch::FarIndex(indexes.index));
        }
        let mut write = Write::new(&mut self.catalog);
        std::mem::take(&mut self.records).into_values().for_each(|record| write.store(record));
        let changes = write.finish();
        self.record(changes);
        self.catalog.datacenter_id = Some(datacenter_id);
        self.catalog.set_indexes(indexes);
        Ok((self.catalog, self.changes.unwrap_or_default()))
    }
}

/// Returns copies of the checks that do not pass, with the fields that a replica has.
fn not_passing(checks: &[Arc<Check>]) -> impl Iterator<Item = Arc<Check>> {
    checks.iter().filter(|check| check.status != Status::Passing).map(|check| {
        Arc::new(Check {
            node: check.node.clone(),
            id: check.id.clone(),
            name: check.name.clone(),
            status: check.status.clone(),
            service_id: check.service_id.clone(),
            service_name: check.service_name.clone(),
            service_tags: check.service_tags.clone(),
            ..Check::default()
        })
    })
}

/// Whether replicas show a difference between these checks.
pub(crate) fn differ_in_replicas(former: &Arc<[Arc<Check>]>, checks: &Arc<[Arc<Check>]>) -> bool {
    !Arc::ptr_eq(former, checks) && !not_passing(former).eq(not_passing(checks))
}

impl Write<'_> {
    /// Stores a row. If it belongs to a declared table, it only returns its key and its record.
    fn copy_row(&mut self, row: ReplicaRow) -> Result<Option<(RecordKey, Option<AnyRecord>)>, Mismatch> {
        match row {
            ReplicaRow::NoNode(name) => self.remove_node(&name),
            ReplicaRow::Node { node, index, checks } => {
                self.copy_node(&fold_key(&node.name), Arc::unwrap_or_clone(node), checks, index);
            }
            ReplicaRow::NoInstance { node, id, index } => self.copy_removal(&node, &id, index),
            ReplicaRow::Instance { node, service, checks, index } => {
                self.copy_instance(&node, Arc::unwrap_or_clone(service), checks, index)?;
            }
            ReplicaRow::Service { name, index } => self.copy_service(Access::Direct, name, index)?,
            ReplicaRow::MeshService { name, index } => self.copy_service(Access::Mesh, name, index)?,
            ReplicaRow::NodeChecks(node) => {
                self.touch(Table::Checks, [Topic::Checks, Topic::NodeChecks(node)]);
            }
            ReplicaRow::State(status) => self.notify(Topic::State(status)),
            ReplicaRow::NoQuery(id) => return Ok(Some((RecordKey::Queries(id), None))),
            ReplicaRow::Query(query) => {
                return Ok(Some((RecordKey::Queries(query.id), Some(AnyRecord::Queries(query)))));
            }
            ReplicaRow::NoRecord(key) => return Ok(Some((key, None))),
            ReplicaRow::Record(record) => return Ok(Some((record.key(), Some(record)))),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Register};

    #[test]
    fn journal_shrinks_with_the_catalog() {
        let mut journal = Journal::default();
        for index in 1..=40_000 {
            journal.add_rows(index, vec![RowKey::Service(index.to_string().into())]);
        }
        let mut one_node = Catalog::default();
        let node = Node { name: "ash".into(), ..Node::default() };
        one_node.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
        for (catalog, rows) in [(one_node, 8194), (Catalog::default(), 8192)] {
            journal.fit_to(&catalog);
            assert_eq!(journal.since(40_000 - rows).unwrap().len() as u64, rows);
            assert_eq!(journal.since(40_000 - rows - 1), None);
        }
        assert!(journal.rows.capacity().max(journal.last.capacity()) < 20_000);
    }
}
