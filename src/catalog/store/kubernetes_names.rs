//! Which namespace of which Kubernetes cluster has a name. It keeps the name also while it has no pods.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Key, Mismatch, Text,
    acl::{Operation, Resource, Right},
    table::{Distribution, OnRestore, Reader, Record, indexes_in_fields},
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KubernetesName {
    /// Name of the service in the catalog, in lower case.
    pub name: Key,
    pub cluster: Text,
    pub namespace: Text,
    pub created: u64,
    pub modified: u64,
}

impl Record for KubernetesName {
    type Key = Key;
    type Lookups = ();

    const NAME: &'static str = "KubernetesNames";
    const VERSION: u32 = 7;
    const READERS: &'static [Reader] = &[Reader::Each(Resource::Service)];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::Stays;

    fn key(&self) -> Key {
        self.name.clone()
    }

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(Right::new(Resource::Service, operation, &*self.name))
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        match self.name.is_empty() || self.cluster.is_empty() {
            true => Err(Mismatch::Record("a name of Kubernetes lacks its service or its cluster".into())),
            false => Ok(()),
        }
    }

    indexes_in_fields!();
}

impl Catalog {
    /// `name` is in lower case.
    pub fn kubernetes_name(&self, name: &Key) -> Option<&Arc<KubernetesName>> {
        self.kubernetes_names.get(name)
    }

    pub fn kubernetes_names(&self) -> impl Iterator<Item = &Arc<KubernetesName>> {
        self.kubernetes_names.values()
    }
}
