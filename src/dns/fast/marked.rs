//! Copies of services in which the instances on failed hosts are critical, or in which instances have the health that their
//! agents report. A copy is stored with its service, and has tables like any other. So its responses cost the same.

use std::sync::Arc;

use arc_swap::{ArcSwapOption, Guard};

use lictor_catalog::{FailedHosts, ServiceEntry};

/// Where a service stores its copy.
pub type MarkedSlot = ArcSwapOption<MarkedCopy>;

pub struct MarkedCopy {
    hosts: FailedHosts,
    /// `None` if the copy would equal the original.
    service: Option<ServiceEntry>,
}

/// The copy of a service for the current failed hosts.
pub struct Marked(Guard<Option<Arc<MarkedCopy>>>);

impl Marked {
    /// Returns the copy that is stored in `slot`. The first call for a service and a set of hosts creates it.
    pub(super) fn load(
        slot: &MarkedSlot,
        hosts: &FailedHosts,
        create: impl FnOnce() -> Option<ServiceEntry>,
    ) -> Marked {
        let stored = slot.load();
        if stored.as_ref().is_some_and(|copy| copy.hosts.is_clone_of(hosts)) {
            return Marked(stored);
        }
        let copy = Some(Arc::new(MarkedCopy { hosts: hosts.clone(), service: create() }));
        slot.store(copy.clone());
        Marked(Guard::from_inner(copy))
    }

    /// Returns the copy. `None` if it would equal the original.
    pub fn service(&self) -> Option<&ServiceEntry> {
        self.0.as_ref()?.service.as_ref()
    }
}
