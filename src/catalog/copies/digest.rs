//! Digests of what a replica contains. An agent compares the digest of its replica with that of a server, to find
//! differences that the index does not show.
//!
//! Agents of different versions compare their digests, so the fields and their encoding must never change. A change of
//! any other field also changes `modified`, which is included. Named ports have a digest of their own, because a stored
//! replica may lack them. Its agent then notices that it needs a complete copy.

use std::sync::Arc;

use super::digest_fields::Fields;
use crate::{Catalog, Check, HashMap, Key, Map, NodeEntry, Service, Status, Text, table::replicated};

/// Computes the digests of successive versions of a catalog. It reads only the nodes that differ from the last version.
#[derive(Default)]
pub struct Digester {
    /// The nodes of the last version.
    nodes: HashMap<Key, Arc<NodeEntry>>,
    /// Sum of their digests.
    sum: u64,
}

impl Digester {
    /// Returns the digest of a catalog. A replica has the same digest as its original.
    pub fn digest(&mut self, catalog: &Catalog) -> u64 {
        self.digest_for(catalog, u32::MAX)
    }

    /// Returns the digest that the replica of a follower with this version has. It lacks the newer tables.
    pub fn digest_for(&mut self, catalog: &Catalog, version: u32) -> u64 {
        let mut fields = Fields::default();
        if !self.nodes.ptr_eq(&catalog.nodes) {
            for entry in missing_in(&self.nodes, &catalog.nodes) {
                self.sum = self.sum.wrapping_sub(fields.of_node(entry));
                self.sum = self.sum.wrapping_sub(fields.of_ports(entry));
            }
            for entry in missing_in(&catalog.nodes, &self.nodes) {
                self.sum = self.sum.wrapping_add(fields.of_node(entry));
                self.sum = self.sum.wrapping_add(fields.of_ports(entry));
            }
            self.nodes = catalog.nodes.clone();
        }
        let tables = replicated().filter(|table| table.version <= version);
        tables.flat_map(|table| (table.records)(catalog)).fold(self.sum, |sum, record| {
            record.add_to_digest(&mut fields);
            sum.wrapping_add(fields.finish())
        })
    }
}

/// Returns the nodes that `others` does not share.
fn missing_in<'a>(
    nodes: &'a HashMap<Key, Arc<NodeEntry>>,
    others: &'a HashMap<Key, Arc<NodeEntry>>,
) -> impl Iterator<Item = &'a NodeEntry> {
    let is_shared = |name, entry| others.get(name).is_some_and(|other| Arc::ptr_eq(entry, other));
    nodes.iter().filter(move |(name, entry)| !is_shared(*name, *entry)).map(|(_, entry)| &**entry)
}

impl Fields {
    fn of_node(&mut self, entry: &NodeEntry) -> u64 {
        let node = &entry.node;
        self.id(node.id.unwrap_or_default());
        self.texts([&node.name, &node.address]);
        self.map(node.tagged_addresses.as_ref());
        self.map(node.meta.as_ref());
        self.number(node.modified);
        self.checks(&entry.checks);
        for instance in entry.instances() {
            self.service(&instance.service);
            self.checks(&instance.checks);
        }
        self.finish()
    }

    /// Returns the digest of the named ports on a node, or 0 if it has none.
    fn of_ports(&mut self, entry: &NodeEntry) -> u64 {
        for instance in entry.instances().filter(|it| it.has_ports()) {
            self.texts([&entry.node.name, &instance.service.id]);
            for port in instance.service.ports.iter() {
                self.text(&port.name);
                self.number(port.port.into());
            }
        }
        if self.is_empty() { 0 } else { self.finish() }
    }

    fn service(&mut self, service: &Service) {
        self.texts([&service.id, &service.name, &service.kind, &service.address]);
        self.texts(service.tags.iter());
        self.texts(service.mesh_name());
        self.map(service.meta.as_ref());
        for (key, tagged) in service.tagged_addresses.iter().flat_map(Map::iter) {
            self.texts([key, &tagged.address]);
            self.number(tagged.port.into());
        }
        self.bytes(&service.weights.passing.to_le_bytes());
        self.bytes(&service.weights.warning.to_le_bytes());
        self.number(service.port.into());
        self.number(service.modified);
    }

    /// Adds the checks that replicas have.
    fn checks(&mut self, checks: &[Arc<Check>]) {
        for check in checks.iter().filter(|check| check.status != Status::Passing) {
            self.text(&check.id);
            self.text(check.status.as_str());
        }
        self.end_list();
    }

    fn map(&mut self, map: Option<&Map<Text>>) {
        self.texts(map.into_iter().flat_map(Map::iter).flat_map(|(key, value)| [key, value]));
    }
}
