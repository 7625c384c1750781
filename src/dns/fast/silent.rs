//! The instances of a service on silent hosts, and copies of the service without them. Both are stored with the service.
//!
//! A name that may not avoid all of them avoids the first ones. So names with different tags can share the copies.

use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};

use lictor_catalog::{FailedHosts, Instance, Key, ServiceEntry, fold_key};

/// Where a service stores its instances on silent hosts.
pub type SilentSlot = OnceLock<ArcSwap<SilentInstances>>;

#[derive(Default)]
pub struct SilentInstances {
    hosts: FailedHosts,
    /// The instances on these hosts that are not critical, sorted by [`avoidance_order`].
    all: Vec<Arc<Instance>>,
    /// For each of them, the service in which it and all earlier ones are critical.
    copies: Vec<OnceLock<Box<ServiceEntry>>>,
}

impl SilentInstances {
    /// Returns the value that is stored in `slot`. The first call for a service and a set of hosts creates it.
    pub(super) fn load(slot: &SilentSlot, service: &ServiceEntry, hosts: &FailedHosts) -> Guard<Arc<Self>> {
        let slot = slot.get_or_init(ArcSwap::default);
        let stored = slot.load();
        if stored.hosts.is_clone_of(hosts) {
            return stored;
        }
        let mut all = hosts.usable_instances(service);
        all.sort_by_cached_key(|instance| avoidance_order(instance));
        let copies = all.iter().map(|_| OnceLock::new()).collect();
        let created = Arc::new(SilentInstances { hosts: hosts.clone(), all, copies });
        slot.store(created.clone());
        Guard::from_inner(created)
    }

    pub fn all(&self) -> &[Arc<Instance>] {
        &self.all
    }

    /// Returns the copy of the service in which the first `count` of the instances are critical. `count` is at least 1.
    pub fn copy_without(&self, service: &ServiceEntry, count: usize) -> &ServiceEntry {
        self.copies[count - 1].get_or_init(|| Box::new(service.with_critical(&self.all[..count])))
    }
}

/// Returns the key that decides which silent instances are left out, if not all can be.
pub fn avoidance_order(instance: &Instance) -> (Key, Key) {
    (fold_key(&instance.node.name), fold_key(&instance.service.id))
}
