//! The autopilot configuration: an operator's settings for adding and removing servers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Mismatch, Text,
    acl::{Operation, Resource, Right},
    command::write::Write,
    table::{Distribution, OnRestore, Reader, Record, indexes_in_fields},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Autopilot {
    pub cleanup_dead_servers: bool,
    pub last_contact_threshold_nanos: i64,
    pub max_trailing_logs: u64,
    pub min_quorum: u64,
    pub server_stabilization_nanos: i64,
    pub redundancy_zone_tag: Text,
    pub disable_upgrade_migration: bool,
    pub upgrade_version_tag: Text,
    pub created: u64,
    pub modified: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAutopilot {
    pub autopilot: Autopilot,
    /// If set, the write succeeds only if the configuration was last modified at this index. 0 means that it
    /// was never written.
    pub cas: Option<u64>,
}

impl Default for Autopilot {
    fn default() -> Self {
        Autopilot {
            cleanup_dead_servers: true,
            last_contact_threshold_nanos: 200_000_000,
            max_trailing_logs: 250,
            min_quorum: 0,
            server_stabilization_nanos: 10_000_000_000,
            redundancy_zone_tag: Text::default(),
            disable_upgrade_migration: false,
            upgrade_version_tag: Text::default(),
            created: 0,
            modified: 0,
        }
    }
}

impl Record for Autopilot {
    type Key = ();
    type Lookups = ();

    const NAME: &'static str = "Autopilot";
    const VERSION: u32 = 2;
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
    /// Returns the autopilot configuration, or the defaults if none was written.
    pub fn autopilot(&self) -> Arc<Autopilot> {
        self.autopilot.get(&()).cloned().unwrap_or_default()
    }
}

impl Write<'_> {
    /// Writes the autopilot configuration. Returns `false` if `cas` does not match the stored index.
    pub fn set_autopilot(&mut self, set: SetAutopilot) -> bool {
        let former = self.catalog.autopilot.get(&()).cloned();
        let is_met = set.cas.is_none_or(|index| index == former.as_ref().map_or(0, |former| former.modified));
        if is_met {
            self.put(set.autopilot, former.as_deref());
        }
        is_met
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Answer, Command};

    #[test]
    fn configuration_is_written_only_if_cas_matches() {
        let mut catalog = Catalog::default();
        let mut set = |min_quorum, cas| {
            let autopilot = Autopilot { min_quorum, created: 77, ..Autopilot::default() };
            let command = Command::Autopilot(SetAutopilot { autopilot, cas });
            let done = catalog.apply(command).0.unwrap().answer == Answer::Done;
            let row = catalog.autopilot();
            (done, row.min_quorum, row.created, row.modified)
        };
        assert_eq!(set(3, Some(5)), (false, 0, 0, 0));
        assert_eq!(set(3, Some(0)), (true, 3, 1, 1));
        assert_eq!(set(4, Some(0)), (false, 3, 1, 1));
        assert_eq!(set(3, None), (true, 3, 1, 1), "an equal configuration is not a change");
        assert_eq!(set(5, Some(1)), (true, 5, 1, 2));
    }
}
