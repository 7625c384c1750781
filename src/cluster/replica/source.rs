//! Catalogs whose changes are sent to followers: that of a server, the parts of it that tokens may read, and replicas
//! of other datacenters.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use uuid::Uuid;

use super::follower::Replica;
use lictor_catalog::{ReadScope, RowKey, Subscribe};
use lictor_raft::{Raft, publish::Published};
use lictor_rpc::StaleReason;

/// A catalog whose changes are sent to followers.
pub trait Source: Subscribe {
    /// Returns where the catalog is published.
    fn published(&self) -> &Published;

    /// Returns the ID of the datacenter. `None` until the catalog is complete.
    fn datacenter_id(&self) -> Option<Uuid>;

    /// Returns the rows that have changed after this index. `None` if they are not known any more.
    fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>>;

    /// Returns the time since the catalog contained all confirmed writes. `None` if this is not known.
    fn age(&self) -> Option<Duration>;

    /// Returns what a token may read, if the catalog contains only this.
    fn scope(&self) -> ReadScope {
        ReadScope::default()
    }

    /// Returns the age that the catalog can reach while all servers work.
    fn usual_age(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns whether this is a replica whose server knows of failed hosts that it still has as healthy.
    fn lacks_failures(&self) -> bool {
        false
    }

    /// Returns why this source is stale, if it is a replica.
    fn stale_reason(&self) -> Option<StaleReason> {
        None
    }

    /// Returns a number that changes when an index may get another meaning, because the catalog was replaced.
    fn generation(&self) -> u64 {
        0
    }
}

impl Source for Raft {
    fn published(&self) -> &Published {
        Raft::published(self)
    }

    fn datacenter_id(&self) -> Option<Uuid> {
        Raft::datacenter_id(self).filter(|_| self.is_complete())
    }

    fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        self.recent_changes().lock().since(index)
    }

    fn age(&self) -> Option<Duration> {
        self.catalog_age().map(|age| age.max(self.stuck_for().unwrap_or_default()))
    }
}

impl Source for Replica {
    fn published(&self) -> &Published {
        Replica::published(self)
    }

    fn datacenter_id(&self) -> Option<Uuid> {
        self.catalog().datacenter_id()
    }

    fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        self.changed_rows(index)
    }

    fn age(&self) -> Option<Duration> {
        self.state().borrow().age()
    }

    fn scope(&self) -> ReadScope {
        Replica::scope(self)
    }

    fn usual_age(&self) -> Duration {
        self.state().borrow().report_interval
    }

    fn lacks_failures(&self) -> bool {
        self.state().borrow().lacks_failures_since.is_some()
    }

    fn stale_reason(&self) -> Option<StaleReason> {
        self.state().borrow().staleness(Instant::now()).reason()
    }

    fn generation(&self) -> u64 {
        Replica::generation(self)
    }
}
