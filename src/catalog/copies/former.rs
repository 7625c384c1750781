//! The replica that an agent had before its servers lost their data. Only DNS uses it, and only for names that the new
//! catalog has never had.

use std::sync::Arc;

use crate::{Catalog, RowKey};

/// A replica of the datacenter with its former ID.
#[derive(Clone)]
pub struct FormerCatalog {
    catalog: Arc<Catalog>,
    /// Its nodes, services and prepared queries whose names the new catalog has, or has had.
    replaced: imbl::OrdSet<RowKey>,
}

impl FormerCatalog {
    pub fn new(replica: &Catalog) -> FormerCatalog {
        let catalog = Arc::new(Catalog { former: None, ..replica.clone() });
        FormerCatalog { catalog, replaced: Default::default() }
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns whether this has a node, service or prepared query whose name the new catalog has never had.
    pub fn is_only_source_of(&self, key: &RowKey) -> bool {
        let exists = match key {
            RowKey::Node(name) => self.catalog.nodes.contains_key(name),
            RowKey::Service(name) => self.catalog.services.contains_key(name),
            RowKey::MeshService(name) => self.catalog.mesh_services.contains_key(name),
            RowKey::Query(id) => self.catalog.query(*id).is_some(),
            RowKey::Instance(..) | RowKey::NodeChecks(_) | RowKey::State(_) | RowKey::Record(_) => false,
        };
        exists && !self.replaced.contains(key)
    }

    /// Records that the new catalog `current` has these rows, or has had them.
    pub fn replace_names(&mut self, current: &Catalog, rows: impl IntoIterator<Item = RowKey>) {
        for mut key in rows {
            // A prepared query that is created again has another ID.
            if let RowKey::Query(id) = key
                && let Some(new) = current.query(id)
                && let Some(old) = self.catalog.query_by_name(&crate::fold(&new.name))
            {
                key = RowKey::Query(old.id);
            }
            if self.is_only_source_of(&key) {
                self.replaced.insert(key);
            }
        }
    }
}

impl Catalog {
    /// Returns the replica that the agent had before this one, if it is still in use. It is not part of any row.
    pub fn former(&self) -> Option<&FormerCatalog> {
        self.former.as_deref()
    }

    /// Returns this replica together with the one that the agent had before, so that both are published at once.
    #[must_use]
    pub fn with_former(self, former: Option<FormerCatalog>) -> Catalog {
        Catalog { former: former.map(Arc::new), ..self }
    }
}
