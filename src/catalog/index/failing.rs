//! Index of the checks that do not pass, and of their nodes and services. With it, an overview of a large catalog does
//! not read all records.

use std::{borrow::Cow, cmp::Ordering, collections::BTreeMap, sync::Arc};

use ahash::AHashSet;
use imbl::{OrdMap, OrdSet};

use super::group::{Instance, ServiceEntry, fold_cmp};
use crate::{
    Catalog, Key, fold_key,
    model::record::{Check, Status},
};

#[derive(Clone, Default)]
pub(crate) struct FailingIndex {
    /// The checks that do not pass, except those that only say that an instance is on standby.
    pub checks: OrdSet<FailingCheck>,
    /// Names of the nodes with a check of their own that does not pass.
    pub nodes: OrdSet<Key>,
    /// Names of the services with an instance that does not pass.
    pub services: OrdSet<Key>,
    /// Number of the instances that declare a role, for each service that has any.
    pub candidates: OrdMap<Key, usize>,
}

/// A check that does not pass. The order is: worst status first, then by service, node and ID. Checks of nodes come
/// before those of services.
#[derive(Clone)]
pub(crate) struct FailingCheck(pub Arc<Check>);

impl FailingIndex {
    /// Adds, replaces or removes an instance.
    pub fn replace_instance(&mut self, former: Option<&Instance>, current: Option<&Instance>) {
        let former_checks = former.map(counted_checks).unwrap_or_default();
        self.replace_checks(&former_checks, &current.map(counted_checks).unwrap_or_default());
        let service_with_role =
            |instance: &Instance| instance.service.role().map(|_| fold_key(&instance.service.name));
        if let Some(service) = current.and_then(service_with_role) {
            *self.candidates.entry(service).or_default() += 1;
        }
        if let Some(service) = former.and_then(service_with_role)
            && let Some(count @ 2..) = self.candidates.remove(&service)
        {
            self.candidates.insert(service, count - 1);
        }
    }

    /// Replaces the checks of a node or an instance.
    fn replace_checks(&mut self, former: &[Arc<Check>], current: &[Arc<Check>]) {
        if std::ptr::eq(former, current) {
            return;
        }
        let fails = |check: &&Arc<Check>| check.status != Status::Passing;
        let mut gone: AHashSet<*const Check> = former.iter().filter(fails).map(Arc::as_ptr).collect();
        let added = current.iter().filter(fails).filter(|check| !gone.remove(&Arc::as_ptr(check)));
        self.checks.extend(added.cloned().map(FailingCheck));
        for check in former.iter().filter(|check| gone.contains(&Arc::as_ptr(check))) {
            self.checks.remove(&FailingCheck(check.clone()));
        }
    }

    /// Replaces the checks of a node itself.
    pub fn replace_node_checks(&mut self, node: &Key, former: &[Arc<Check>], current: &[Arc<Check>]) {
        self.replace_checks(former, current);
        let fails = |checks: &[Arc<Check>]| checks.iter().any(|check| check.status != Status::Passing);
        set(&mut self.nodes, node, fails(former), fails(current));
    }

    /// Updates the entry of a service whose instances have changed. `failed` says whether it had a failing instance
    /// before.
    pub fn update_service(&mut self, service: &ServiceEntry, failed: bool) {
        set(&mut self.services, &service.key, failed, service.health_counts().is_failing());
    }
}

/// Returns the checks of an instance, except those that only say that it is on standby.
fn counted_checks(instance: &Instance) -> Cow<'_, [Arc<Check>]> {
    match instance.service.role() {
        None => Cow::Borrowed(&instance.checks),
        Some(_) => instance.checks.iter().filter(|check| !instance.service.excuses(check)).cloned().collect(),
    }
}

fn set(names: &mut OrdSet<Key>, name: &Key, was_failing: bool, is_failing: bool) {
    match (was_failing, is_failing) {
        (false, true) => drop(names.insert(name.clone())),
        (true, false) => drop(names.remove(name)),
        _ => {}
    }
}

impl Catalog {
    /// Returns the checks with this status, which must not be passing, by the name of their node. The checks of
    /// instances on standby count, too.
    pub fn failing_checks_by_node(&self, status: &Status) -> BTreeMap<Key, Vec<&Arc<Check>>> {
        let counted = self.failing.checks.iter().map(|check| &check.0);
        let with_roles = self.failing.candidates.keys().filter_map(|name| self.service(name));
        let excused = with_roles
            .flat_map(|service| service.instances())
            .flat_map(|instance| instance.checks.iter().filter(|check| instance.service.excuses(check)));
        let mut by_node = BTreeMap::<Key, Vec<_>>::new();
        for check in counted.chain(excused).filter(|check| check.status == *status) {
            by_node.entry(fold_key(&check.node)).or_default().push(check);
        }
        by_node
    }

    /// Panics unless the index has exactly the checks, nodes and services that do not pass.
    pub(crate) fn assert_failing_consistent(&self) {
        let fails = |check: &&Arc<Check>| check.status != Status::Passing;
        let mut counted = Vec::from_iter(self.nodes().flat_map(|entry| entry.checks.iter().cloned()));
        let mut candidates = OrdMap::<Key, usize>::new();
        for instance in self.nodes().flat_map(|entry| entry.instances()) {
            counted.extend_from_slice(&counted_checks(instance));
            if instance.service.role().is_some() {
                *candidates.entry(fold_key(&instance.service.name)).or_default() += 1;
            }
        }
        assert_eq!(self.failing.candidates, candidates, "the index of services with roles is wrong");
        let checks = || counted.iter().filter(fails);
        assert_eq!(
            self.failing.checks.len(),
            checks().count(),
            "the index of failing checks has a wrong length"
        );
        for check in checks() {
            let found = self.failing.checks.get_prev(&FailingCheck(check.clone()));
            assert!(
                found.is_some_and(|found| Arc::ptr_eq(&found.0, check)),
                "the failing check {} on {} is not in the index",
                check.id,
                check.node
            );
        }
        let nodes =
            self.node_names.iter().filter(|name| self.nodes[*name].checks.iter().any(|it| fails(&it)));
        assert!(self.failing.nodes.iter().eq(nodes), "the index of failing nodes is wrong");
        for service in self.services().chain(self.mesh_services.values()) {
            let counts = service.instances().map(|instance| instance.health).collect();
            assert_eq!(
                *service.health_counts(),
                counts,
                "the instances of {} are counted wrongly",
                service.name()
            );
        }
        let services = self
            .services()
            .filter(|service| service.health_counts().is_failing())
            .map(|service| &service.key);
        assert!(self.failing.services.iter().eq(services), "the index of failing services is wrong");
    }
}

impl Ord for FailingCheck {
    fn cmp(&self, other: &Self) -> Ordering {
        let (a, b) = (&self.0, &other.0);
        (b.status.health().cmp(&a.status.health()))
            .then_with(|| fold_cmp(&a.service_name, &b.service_name))
            .then_with(|| fold_cmp(&a.node, &b.node))
            .then_with(|| fold_cmp(&a.id, &b.id))
            // While a replica is updated, a check may be at two services for a moment.
            .then_with(|| Arc::as_ptr(a).cmp(&Arc::as_ptr(b)))
    }
}

impl PartialOrd for FailingCheck {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for FailingCheck {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for FailingCheck {}
