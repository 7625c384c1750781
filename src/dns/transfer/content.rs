//! All records of one version of a zone, and the difference between two versions.
//!
//! A content shares the records of each unchanged node and service with the content from which it was built. So the
//! work for a change is one comparison of pointers for each node and service, and the records of the changed ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ptr,
    sync::Arc,
};

use super::{
    layout::{Layout, Part, ServiceSource},
    record::ZoneRecord,
};
use lictor_catalog::{Catalog, Node, Text};

/// The records of a zone, except its SOA record.
pub struct Content {
    pub layout: Arc<Layout>,
    apex: Part,
    nodes: Parts<Arc<Node>>,
    services: Parts<ServiceSource>,
    /// The addresses whose names any record points at, sorted.
    addresses: Vec<IpAddr>,
}

/// Records by the name of their node or service, with what they were built from.
type Parts<S> = BTreeMap<Text, Arc<(S, Part)>>;

#[derive(Debug, Default, PartialEq)]
pub struct Difference {
    pub deleted: Vec<ZoneRecord>,
    pub added: Vec<ZoneRecord>,
}

impl Content {
    /// Builds the content of a catalog. `base` must have the same layout.
    pub fn new(layout: Arc<Layout>, catalog: &Catalog, base: Option<&Content>) -> Content {
        let node = |node: &Arc<Node>| {
            let known =
                base.and_then(|base| base.nodes.get(&node.name)).filter(|it| Arc::ptr_eq(&it.0, node));
            (node.name.clone(), known.cloned().unwrap_or_else(|| Arc::new((node.clone(), layout.node(node)))))
        };
        let nodes: Parts<Arc<Node>> = catalog.nodes().map(|entry| node(entry.node())).collect();
        let service = |name: &Text| {
            let source = ServiceSource::new(catalog, name);
            let known = base.and_then(|base| base.services.get(name)).filter(|it| it.0.is_same(&source));
            let build = || {
                let part = layout.service(name, &source);
                Arc::new((source.clone(), part))
            };
            (name.clone(), known.cloned().unwrap_or_else(build))
        };
        let names: BTreeSet<&Text> =
            catalog.services().map(|it| it.key()).chain(catalog.dns_services()).collect();
        let services: Parts<ServiceSource> = names.into_iter().map(service).collect();
        let apex = layout.apex(catalog);
        let parts = services.values().map(|it| &it.1).chain([&apex]);
        let mut addresses: Vec<IpAddr> = parts.flat_map(|part| &part.addresses).copied().collect();
        addresses.sort_unstable();
        addresses.dedup();
        Content { layout, apex, nodes, services, addresses }
    }

    pub fn records(&self) -> impl Iterator<Item = ZoneRecord> {
        let (nodes, services) = (self.nodes.values().map(|it| &it.1), self.services.values().map(|it| &it.1));
        let parts = [&self.apex].into_iter().chain(nodes).chain(services);
        let addresses = self.addresses.iter().flat_map(|ip| self.layout.address(*ip));
        parts.flat_map(|part| &part.records).cloned().chain(addresses)
    }

    /// Returns what has changed since an older content with the same layout.
    pub fn since(&self, old: &Content) -> Difference {
        let (mut deleted, mut added) = (old.changed_records(self), self.changed_records(old));
        let kept: BTreeSet<&ZoneRecord> = deleted.intersection(&added).copied().collect();
        for records in [&mut deleted, &mut added] {
            records.retain(|record| !kept.contains(record));
        }
        Difference {
            deleted: deleted.into_iter().cloned().chain(old.addresses_missing_in(self)).collect(),
            added: added.into_iter().cloned().chain(self.addresses_missing_in(old)).collect(),
        }
    }

    /// Returns the records of the parts that the other content does not share.
    fn changed_records(&self, other: &Content) -> BTreeSet<&ZoneRecord> {
        let mut parts = vec![&self.apex];
        parts.extend(unshared(&self.nodes, &other.nodes));
        parts.extend(unshared(&self.services, &other.services));
        parts.into_iter().flat_map(|part| &part.records).collect()
    }

    fn addresses_missing_in(&self, other: &Content) -> Vec<ZoneRecord> {
        let missing = self.addresses.iter().filter(|ip| other.addresses.binary_search(ip).is_err());
        missing.flat_map(|ip| self.layout.address(*ip)).collect()
    }
}

fn unshared<'a, S>(own: &'a Parts<S>, other: &Parts<S>) -> Vec<&'a Part> {
    let is_shared = |name: &Text, part: &(S, Part)| other.get(name).is_some_and(|it| ptr::eq(&**it, part));
    own.iter().filter(|(name, part)| !is_shared(name, part)).map(|(_, part)| &part.1).collect()
}
