//! Finds the changes for a token that may read only a few nodes by their exact names, as a node identity does. Neither
//! the size of the catalog nor the changes of other nodes cost such a token anything.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    Authorization, Catalog, Key, NodeEntry, ReadScope, RowKey, Topic,
    acl::Resource,
    fold_key,
    table::{Declaration, replicated},
};

/// The nodes that a token may read.
pub(crate) struct NamedNodes {
    /// Lower-case names of the nodes, and their state at the last comparison.
    nodes: Vec<(Key, Option<Arc<NodeEntry>>)>,
    /// The declared tables of which the token may read any record.
    tables: Vec<&'static Declaration>,
}

/// Maximum number of nodes. A token with more follows all changes of the catalog.
const NODES_MAX: usize = 16;

impl NamedNodes {
    /// Returns `None` if the token may read many nodes.
    pub(crate) fn new(authorization: &Authorization, scope: ReadScope) -> Option<NamedNodes> {
        let names = authorization.readable_names(Resource::Node).filter(|names| names.len() <= NODES_MAX)?;
        let tables =
            replicated().filter(|it| it.is_whole_in(scope) || it.is_partly_readable_by(authorization));
        let nodes = names.into_iter().map(|name| (fold_key(&name.into()), None)).collect();
        Some(NamedNodes { nodes, tables: tables.collect() })
    }

    /// Returns the topics of all changes that the token may read, except those of indexes and coordinates.
    pub(crate) fn topics(&self) -> Vec<Topic> {
        let of_nodes = self
            .nodes
            .iter()
            .flat_map(|(name, _)| [Topic::Node(name.clone()), Topic::NodeChecks(name.clone())]);
        of_nodes
            .chain([Topic::DatacenterId])
            .chain(self.tables.iter().map(|table| table.table.topic()))
            .collect()
    }

    /// Returns the rows that may differ between the original and `former`, which has what the token could read at the
    /// last call. If that is `None`, all rows are returned.
    pub(crate) fn changed_rows(&mut self, original: &Catalog, former: Option<&Catalog>) -> BTreeSet<RowKey> {
        let mut rows = BTreeSet::new();
        for (name, known) in &mut self.nodes {
            let current = original.node(name);
            let known = std::mem::replace(known, current.cloned()).filter(|_| former.is_some());
            if known.as_ref().map(Arc::as_ptr) == current.map(Arc::as_ptr) {
                continue;
            }
            rows.insert(RowKey::Node(name.clone()));
            let Some(current) = current else { continue };
            // A node with another spelling may be hidden, so that all its instances appear or disappear.
            let comparable = known.as_ref().filter(|known| known.node.name == current.node.name);
            for (id, instance) in current.instances.ids().zip(current.instances()) {
                let stored = comparable.and_then(|known| known.instance(&id));
                if stored.is_none_or(|stored| !Arc::ptr_eq(stored, instance)) {
                    rows.insert(RowKey::Instance(name.clone(), id));
                    rows.insert(RowKey::Service(fold_key(&instance.service.name)));
                    rows.extend(instance.service.mesh_name().map(|mesh| RowKey::MeshService(fold_key(mesh))));
                }
            }
            let removed = known.iter().flat_map(|known| known.instances.ids());
            let removed = removed.filter(|id| current.instance(id).is_none());
            rows.extend(removed.map(|id| RowKey::Instance(name.clone(), id)));
        }
        if let Some(former) = former {
            // Instances on other nodes change the indexes of services.
            let services = former.service_names.iter().cloned().map(RowKey::Service);
            let services = services.chain(former.mesh_services.keys().cloned().map(RowKey::MeshService));
            rows.extend(services.filter(|key| former.replica_row(key) != original.replica_row(key)));
        }
        for table in &self.tables {
            if former.map(|former| former.table_index(table.table)) != Some(original.table_index(table.table))
            {
                let keys =
                    [original].into_iter().chain(former).flat_map(table.records).map(|record| record.key());
                let changed = keys.filter(|key| former.and_then(|it| it.record(key)) != original.record(key));
                rows.extend(changed.map(RowKey::from));
            }
        }
        rows
    }
}
