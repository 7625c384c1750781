//! What the servers of a datacenter do for hosts without an agent, unless the file of a server names networks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Mismatch, Network,
    acl::{Operation, Resource, Right},
    table::{Distribution, OnRestore, Reader, Record, indexes_in_fields},
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalPolicy {
    /// The networks to which checks may connect.
    pub networks: Vec<Network>,
    /// Whether `DeregisterCriticalServiceAfter` applies.
    pub removes_critical: bool,
    pub created: u64,
    pub modified: u64,
}

impl Record for ExternalPolicy {
    type Key = ();
    type Lookups = ();

    const NAME: &'static str = "ExternalPolicy";
    const VERSION: u32 = 9;
    const READERS: &'static [Reader] = &[Reader::All(Resource::Operator, Operation::Read)];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::GoesBack;

    fn key(&self) {}

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(Right::new(Resource::Operator, operation, ""))
    }

    fn check(&self, _: &Catalog) -> Result<(), Mismatch> {
        Ok(())
    }

    indexes_in_fields!();
}

impl Catalog {
    /// Returns the stored policy, or one without networks.
    pub fn external_policy(&self) -> Arc<ExternalPolicy> {
        self.external_policy.get(&()).cloned().unwrap_or_default()
    }
}
