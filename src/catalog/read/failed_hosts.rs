//! The hosts that have failed according to the gossip of one agent, and the health that other agents report for their
//! instances. Its DNS responses use both while its catalog may lack them.

use std::sync::Arc;

use ahash::AHashMap;
use uuid::Uuid;

use crate::{Health, HealthReport, Instance, Key, Node, ServiceEntry, fold};

/// What gossip says about the members, by their names in lower case. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedHosts(Arc<Members>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Members {
    /// The node IDs of the members that have failed or left.
    failed: AHashMap<Key, Option<Uuid>>,
    reports: AHashMap<Key, Arc<HealthReport>>,
    corrections: Option<FailedHosts>,
    silent: Option<FailedHosts>,
    sees_majority: bool,
}

impl FailedHosts {
    /// Creates a value from the members that have failed or left, and from the reports of members.
    pub fn new(
        failed: impl IntoIterator<Item = (Key, Option<Uuid>)>,
        reports: impl IntoIterator<Item = (Key, Arc<HealthReport>)>,
    ) -> FailedHosts {
        let (failed, reports) = (failed.into_iter().collect(), reports.into_iter().collect());
        FailedHosts(Arc::new(Members { failed, reports, ..Members::default() }))
    }

    /// Adds the part of these failures and reports that also applies to a current catalog.
    #[must_use]
    pub fn with_corrections(self, corrections: FailedHosts) -> FailedHosts {
        let corrections = (!corrections.is_empty()).then_some(corrections);
        FailedHosts(Arc::new(Members { corrections, ..Arc::unwrap_or_clone(self.0) }))
    }

    /// Adds the hosts that are silent. They may not have failed yet, so responses avoid them only within limits.
    #[must_use]
    pub fn with_silent(self, silent: FailedHosts) -> FailedHosts {
        let silent = (!silent.is_empty()).then_some(silent);
        FailedHosts(Arc::new(Members { silent, ..Arc::unwrap_or_clone(self.0) }))
    }

    /// Sets whether this agent sees more than half of the members as alive.
    #[must_use]
    pub fn with_majority(self, sees_majority: bool) -> FailedHosts {
        FailedHosts(Arc::new(Members { sees_majority, ..Arc::unwrap_or_clone(self.0) }))
    }

    /// Returns whether this agent sees more than half of the members, so that it is not the one that is cut off.
    #[inline]
    pub fn sees_majority(&self) -> bool {
        self.0.sees_majority
    }

    /// Returns the failures and reports that also apply to a current catalog. `None` if there are none.
    pub fn corrections(&self) -> Option<&FailedHosts> {
        self.0.corrections.as_ref()
    }

    /// Returns the silent hosts. `None` if there are none.
    #[inline]
    pub fn silent(&self) -> Option<&FailedHosts> {
        self.0.silent.as_ref()
    }

    /// Returns whether there is no failed host, no silent host and no report.
    pub fn is_empty(&self) -> bool {
        self.0.failed.is_empty() && !self.has_reports() && self.0.silent.is_none()
    }

    pub fn has_reports(&self) -> bool {
        !self.0.reports.is_empty()
    }

    /// Returns whether one value is a clone of the other.
    pub fn is_clone_of(&self, other: &FailedHosts) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns whether the agent of a node has failed. A node with another ID is another host with the same name.
    pub fn contains(&self, node: &Node) -> bool {
        let is_same = |id: &Option<Uuid>| id.zip(node.id).is_none_or(|(failed, own)| failed == own);
        self.0.failed.get(&*fold(&node.name)).is_some_and(is_same)
    }

    /// Returns a copy of a service in which the instances on these hosts are critical. It shares all other chunks with
    /// the original. `None` if nothing would change.
    pub fn mark(&self, service: &ServiceEntry) -> Option<ServiceEntry> {
        let failed = self.usable_instances(service);
        (!failed.is_empty()).then(|| service.with_critical(&failed))
    }

    /// Returns the instances on these hosts that are not critical, in any order.
    pub fn usable_instances(&self, service: &ServiceEntry) -> Vec<Arc<Instance>> {
        select(service, &self.0.failed, |instance| {
            (instance.health != Health::Critical && self.contains(&instance.node)).then(|| instance.clone())
        })
    }

    /// Returns a copy of a service in which the instances have the health that their agents report. It shares all other
    /// chunks with the original. `None` if nothing would change.
    pub fn apply_reports(&self, service: &ServiceEntry) -> Option<ServiceEntry> {
        let changed = select(service, &self.0.reports, |instance| self.as_reported(instance).map(Arc::new));
        let mut copy = (!changed.is_empty()).then(|| service.clone())?;
        changed.into_iter().for_each(|instance| copy.put(instance));
        Some(copy)
    }

    /// Returns a copy of an instance with the health that its agent reports. `None` if nothing would change.
    pub(super) fn as_reported(&self, instance: &Instance) -> Option<Instance> {
        self.0.reports.get(&*fold(&instance.node.name))?.apply(instance)
    }
}

impl FromIterator<(Key, Option<Uuid>)> for FailedHosts {
    fn from_iter<I: IntoIterator<Item = (Key, Option<Uuid>)>>(hosts: I) -> Self {
        FailedHosts::new(hosts, [])
    }
}

impl ServiceEntry {
    /// Returns a copy in which these instances are critical. It shares all other chunks with the original.
    pub fn with_critical(&self, instances: &[Arc<Instance>]) -> ServiceEntry {
        let mut copy = self.clone();
        for instance in instances {
            copy.put(Arc::new(Instance { health: Health::Critical, ..Instance::clone(instance) }));
        }
        copy
    }
}

/// Returns the results of `find` for the instances of a service. It finds only instances on `nodes`.
fn select<T>(
    service: &ServiceEntry,
    nodes: &AHashMap<Key, T>,
    find: impl Fn(&Arc<Instance>) -> Option<Arc<Instance>>,
) -> Vec<Arc<Instance>> {
    if nodes.len() < service.health_counts().total() {
        nodes.keys().flat_map(|name| service.on_node(name)).filter_map(find).collect()
    } else {
        service.instances().filter_map(find).collect()
    }
}
