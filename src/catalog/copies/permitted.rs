//! The part of a catalog that a token may read, as a catalog of its own. DNS queries and replicas use it, so that they
//! need no checks of rights.

use std::{collections::BTreeSet, mem::take};

use super::named_nodes::NamedNodes;
use crate::{
    Authorization, Catalog, Mismatch, ReadScope, RecordKey, ReplicaRow, ReplicaUpdate, RowKey, Topic,
    acl::{
        Operation::Read,
        Resource::{self, Node, Service},
        Right,
    },
    table::replicated,
};

/// Follows a catalog, and leaves out the nodes, services and records that a token may not read.
pub struct PermittedCatalog {
    authorization: Authorization,
    scope: ReadScope,
    /// What the last update has returned.
    catalog: Catalog,
    /// Set if the token may read only a few nodes.
    named_nodes: Option<NamedNodes>,
}

impl PermittedCatalog {
    /// `scope` is the read scope of the token. For DNS on a server, it includes all prepared queries, because every
    /// client may execute them.
    pub fn new(authorization: Authorization, scope: ReadScope) -> PermittedCatalog {
        let named_nodes = NamedNodes::new(&authorization, scope);
        PermittedCatalog { authorization, scope, catalog: Catalog::default(), named_nodes }
    }

    /// Returns the topics after which an update is needed, if the token may read only a few nodes. Such an update finds
    /// the changed rows itself, so an empty set is enough for [`PermittedCatalog::update`].
    pub fn own_topics(&self) -> Option<Vec<Topic>> {
        self.named_nodes.as_ref().map(NamedNodes::topics)
    }

    /// Returns what the token may read of a catalog, and which of these rows have changed since the last update.
    /// `changed` has the rows of the original that have changed. `None` means that all rows may have changed.
    ///
    /// # Errors
    /// If the rows contradict those of the last update. The next update must then read all rows.
    pub fn update(
        &mut self,
        original: &Catalog,
        changed: Option<BTreeSet<RowKey>>,
    ) -> Result<(Catalog, Vec<RowKey>), Mismatch> {
        if self.scope.services.is_nil() {
            return self.hide_records(original, changed);
        }
        let former = changed.is_some().then(|| take(&mut self.catalog));
        let changed = match &mut self.named_nodes {
            Some(nodes) => nodes.changed_rows(original, former.as_ref()),
            None => changed.unwrap_or_else(|| original.row_keys().collect()),
        };
        let former = former.unwrap_or_default();
        let is_of_service = |key: &&RowKey| matches!(key, RowKey::Service(_) | RowKey::MeshService(_));
        let (services, others): (Vec<&RowKey>, Vec<&RowKey>) = changed.iter().partition(is_of_service);
        let others: Vec<ReplicaRow> =
            others.into_iter().filter_map(|key| self.row(original, &former, key)).collect();
        let mut rows: Vec<RowKey> = others.iter().map(ReplicaRow::key).collect();
        let mut update = ReplicaUpdate::new(former);
        update.add(others)?;
        // A service exists only as long as the token may read one of its instances.
        let services: Vec<ReplicaRow> = services
            .into_iter()
            .filter(|key| update.has_service(key))
            .filter_map(|key| original.replica_row(key))
            .collect();
        rows.extend(services.iter().map(ReplicaRow::key));
        update.add(services)?;
        let datacenter_id = original.datacenter_id().unwrap_or_default();
        let (mut catalog, changes) = update.finish(datacenter_id, &original.indexes())?;
        rows.extend(changes.rows.into_iter().filter(is_of_object));
        // Prepared queries sort instances by distance.
        catalog.coordinates = original.coordinates.clone();
        // Clones lack the cache of texts, which needs 64 KiB and would be most of a small part.
        self.catalog = catalog.clone();
        Ok((self.catalog.clone(), rows))
    }

    /// Updates the catalog of a token that may read all nodes and services. Only records of declared tables are left
    /// out, so the other rows need no copy.
    fn hide_records(
        &mut self,
        original: &Catalog,
        changed: Option<BTreeSet<RowKey>>,
    ) -> Result<(Catalog, Vec<RowKey>), Mismatch> {
        let (former, changed): (Catalog, Vec<RowKey>) = match changed {
            Some(changed) => (take(&mut self.catalog), changed.into_iter().collect()),
            None => (Catalog::default(), original.row_keys().collect()),
        };
        let (records, mut rows): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|key| key.record().is_some());
        let records: Vec<ReplicaRow> =
            records.iter().filter_map(|key| self.row(original, &former, key)).collect();
        rows.extend(records.iter().map(ReplicaRow::key));
        let mut catalog = original.clone();
        replicated().for_each(|table| (table.share)(&mut catalog, &former));
        let mut update = ReplicaUpdate::new(catalog);
        update.add(records)?;
        let datacenter_id = original.datacenter_id().unwrap_or_default();
        (self.catalog, _) = update.finish(datacenter_id, &original.indexes())?;
        Ok((self.catalog.clone(), rows))
    }

    /// Returns a row with what the token may read. If the token may not read an object any more, the row says that the
    /// object was deleted. `None` if the token could not read it before either, so that its name is not revealed.
    fn row(&self, original: &Catalog, former: &Catalog, key: &RowKey) -> Option<ReplicaRow> {
        let node = |name| original.node(name).filter(|entry| self.may_read(Node, &entry.node.name));
        match key {
            RowKey::Node(name) if node(name).is_none() => {
                former.node(name).map(|_| ReplicaRow::NoNode(name.clone()))
            }
            RowKey::Instance(name, id) => {
                let entry = node(name)?;
                let instance = entry.instances.get(id);
                if instance.is_some_and(|instance| self.may_read(Service, &instance.service.name)) {
                    return original.replica_row(key);
                }
                let (node, id, index) = (name.clone(), id.clone(), entry.index);
                match former.node(name).is_some_and(|former| former.instance(&id).is_some()) {
                    true => Some(ReplicaRow::NoInstance { node, id, index }),
                    // Only the index of the node has changed.
                    false => original.replica_row(&RowKey::Node(node)),
                }
            }
            RowKey::Node(_) | RowKey::Service(_) | RowKey::MeshService(_) => original.replica_row(key),
            RowKey::NodeChecks(_) | RowKey::State(_) => None,
            RowKey::Query(_) | RowKey::Record(_) => self.record_row(original, former, &key.record()?),
        }
    }

    /// Returns the row of a record. It keeps its secrets, because servers need the tokens of prepared queries.
    fn record_row(&self, original: &Catalog, former: &Catalog, key: &RecordKey) -> Option<ReplicaRow> {
        let is_whole = key.table().is_whole_in(self.scope);
        let record =
            original.replicated_record(key)?.filter(|it| is_whole || self.authorization.may_list_record(it));
        (record.is_some() || former.record(key).is_some()).then(|| ReplicaRow::of_record(key, record))
    }

    fn may_read(&self, resource: Resource, name: &str) -> bool {
        self.authorization.may(&Right::new(resource, Read, name))
    }
}

/// Returns whether a row describes an object. Only blocking queries need the others.
fn is_of_object(key: &RowKey) -> bool {
    !matches!(key, RowKey::NodeChecks(_) | RowKey::State(_))
}
