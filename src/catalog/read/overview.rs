//! Parts of the lists of services, nodes, instances and failing checks, limited to what the caller may read. Failing
//! items come first.

use std::{cmp::Reverse, sync::Arc};

use imbl::OrdSet;

use crate::{
    Check, Health, HealthCounts, Instance, Key, NodeEntry, ServiceEntry, View,
    acl::{Operation, Resource},
    fold,
};

/// The requested part of a list.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListRange<'a> {
    /// Lower-cased text that the names contain.
    pub search: &'a str,
    /// Number of items before this part.
    pub from: usize,
    /// Maximum number of items in this part.
    pub limit: usize,
}

/// A part of a list, and the size of the whole list.
#[derive(Debug)]
pub struct ListPart<T> {
    pub items: Vec<T>,
    pub total: usize,
    /// Number of items that do not pass.
    pub failing: usize,
    /// Number of items that the search has found.
    pub matching: usize,
}

/// The lists of a [`View`].
pub struct Overview<'a> {
    view: &'a View,
    reads_all_nodes: bool,
    reads_all_services: bool,
}

impl View {
    pub fn overview(&self) -> Overview<'_> {
        let authorization = self.authorization();
        let reads_all = |resource| authorization.is_none_or(|it| it.may_all(resource, Operation::Read));
        Overview {
            view: self,
            reads_all_nodes: reads_all(Resource::Node),
            reads_all_services: reads_all(Resource::Service),
        }
    }
}

impl<'a> Overview<'a> {
    /// Returns services with the health of their instances.
    pub fn services(&self, page: ListRange<'_>) -> ListPart<(&'a Arc<ServiceEntry>, HealthCounts)> {
        let catalog = self.view.unfiltered();
        let counted = |key: &Key| catalog.service(key).map(|service| (service, self.health_counts(service)));
        let mut failing: Vec<&Key> = catalog.failing.services.iter().collect();
        let reads_all = self.reads_all_nodes && self.reads_all_services;
        let is_visible = |key: &Key| {
            let is_readable = |instance: &Arc<Instance>| self.view.has_node(&instance.node);
            let service = catalog.service(key);
            let service = service.filter(|service| self.view.has(Resource::Service, &**service.name()));
            service.is_some_and(|service| self.reads_all_nodes || service.instances().any(is_readable))
        };
        let fails = |key: &Key| counted(key).is_some_and(|(_, counts)| counts.is_failing());
        if reads_all {
            // The critical instances may all be on standby.
            failing.retain(|key| !catalog.failing.candidates.contains_key(*key) || fails(key));
        } else {
            // The failing instances may all be on nodes that the caller may not read.
            failing.retain(|key| is_visible(key) && fails(key));
        }
        let restriction = (!reads_all).then_some(is_visible);
        select(&catalog.service_names, &failing, restriction, page).filter_map(counted)
    }

    /// Returns nodes. A node fails if a check of its own does not pass.
    pub fn nodes(&self, page: ListRange<'_>) -> ListPart<&'a Arc<NodeEntry>> {
        let catalog = self.view.unfiltered();
        let is_visible = |key: &Key| catalog.node(key).is_some_and(|entry| self.view.has_node(entry.node()));
        let mut failing: Vec<&Key> = catalog.failing.nodes.iter().collect();
        if !self.reads_all_nodes {
            failing.retain(|key| is_visible(key));
        }
        let restriction = (!self.reads_all_nodes).then_some(is_visible);
        select(&catalog.node_names, &failing, restriction, page).filter_map(|key| catalog.node(key))
    }

    /// Returns the checks that do not pass, the worst first.
    pub fn failing_checks(&self, page: ListRange<'_>) -> ListPart<&'a Arc<Check>> {
        let checks = &self.view.unfiltered().failing.checks;
        let reads_all = self.reads_all_nodes && self.reads_all_services;
        let is_visible = |check: &&Arc<Check>| reads_all || self.view.has_check(check);
        let matches = |check: &&Arc<Check>| {
            let texts = [&check.service_name, &check.service_id, &check.node, &check.name, &check.id];
            page.search.is_empty() || texts.iter().any(|text| fold(text).contains(page.search))
        };
        let visible = || checks.iter().map(|check| &check.0).filter(is_visible);
        let total = if reads_all { checks.len() } else { visible().count() };
        let matching = if page.search.is_empty() { total } else { visible().filter(matches).count() };
        let items = visible().filter(matches).skip(page.from).take(page.limit).collect();
        ListPart { items, total, failing: total, matching }
    }

    /// Returns the number of instances.
    pub fn instance_count(&self) -> usize {
        let services = self.view.unfiltered().services.values();
        let is_visible = |service: &&Arc<ServiceEntry>| {
            self.reads_all_services || self.view.has(Resource::Service, &**service.name())
        };
        services.filter(is_visible).map(|service| self.health_counts(service).total()).sum()
    }

    /// Returns the number of instances on a node.
    pub fn instances_on(&self, entry: &NodeEntry) -> usize {
        match self.reads_all_services {
            true => entry.instance_count(),
            false => self.view.instances_on(entry).count(),
        }
    }

    /// Counts the instances of a service on nodes that the caller may read.
    pub fn health_counts(&self, service: &ServiceEntry) -> HealthCounts {
        if self.reads_all_nodes {
            return self.view.unfiltered().counts_without_roles(service);
        }
        let is_visible = |instance: &&Arc<Instance>| self.view.has_node(&instance.node);
        service.instances().filter(is_visible).map(|instance| instance.health_without_role()).collect()
    }
}

impl ListRange<'_> {
    /// Returns this part of a list of instances, the worst first.
    pub fn of_instances<'a>(&self, all: &[&'a Arc<Instance>]) -> ListPart<&'a Arc<Instance>> {
        let matches = |instance: &&Arc<Instance>| self.search.is_empty() || is_found(instance, self.search);
        let mut found: Vec<&Arc<Instance>> = all.iter().copied().filter(matches).collect();
        found.sort_by_cached_key(|instance| Reverse(instance.health_without_role()));
        let failing = all.iter().filter(|instance| instance.health_without_role() != Health::Passing).count();
        let items = found.iter().copied().skip(self.from).take(self.limit).collect();
        ListPart { items, total: all.len(), failing, matching: found.len() }
    }
}

impl<T> ListPart<T> {
    pub fn filter_map<U>(self, change: impl FnMut(T) -> Option<U>) -> ListPart<U> {
        let ListPart { items, total, failing, matching } = self;
        ListPart { items: items.into_iter().filter_map(change).collect(), total, failing, matching }
    }
}

/// Returns whether a name, a tag or the address with its port contains the text. `tag:v1` finds only that whole tag.
fn is_found(instance: &Instance, search: &str) -> bool {
    let service = &instance.service;
    if let Some(wanted) = search.strip_prefix("tag:") {
        return service.tags.iter().any(|tag| fold(tag) == wanted.trim_start());
    }
    let host = if service.address.is_empty() { &instance.node.address } else { &service.address };
    let port = service.port;
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let mut texts = [&service.id, &service.name, &instance.node.name].into_iter().chain(&*service.tags);
    fold(&address).contains(search) || texts.any(|text| fold(text).contains(search))
}

/// Selects a part of the names: first the failing ones, then all others. `failing` is sorted and has only names from
/// `all` that the caller may read. `is_visible` is `None` if the caller may read all names.
fn select<'a>(
    all: &'a OrdSet<Key>,
    failing: &[&'a Key],
    is_visible: Option<impl Fn(&Key) -> bool>,
    page: ListRange<'_>,
) -> ListPart<&'a Key> {
    if is_visible.is_none() && page.search.is_empty() {
        let (total, items) = (all.len(), failing_first(all.iter(), failing, page));
        return ListPart { items, total, failing: failing.len(), matching: total };
    }
    let (mut total, mut found) = (0, Vec::new());
    for key in all.iter().filter(|key| is_visible.as_ref().is_none_or(|is_visible| is_visible(key))) {
        total += 1;
        if key.contains(page.search) {
            found.push(key);
        }
    }
    let found_failing: Vec<&Key> = failing.iter().copied().filter(|key| key.contains(page.search)).collect();
    let matching = found.len();
    let items = failing_first(found.into_iter(), &found_failing, page);
    ListPart { items, total, failing: failing.len(), matching }
}

/// Returns a part of the sorted names `all`, after those that are also in `failing` were moved to the beginning.
fn failing_first<'a>(
    all: impl Iterator<Item = &'a Key>,
    failing: &[&'a Key],
    page: ListRange<'_>,
) -> Vec<&'a Key> {
    let mut moved = failing.iter().peekable();
    let others = all.filter(|key| moved.next_if(|failing| **failing == *key).is_none());
    failing.iter().copied().chain(others).skip(page.from).take(page.limit).collect()
}
