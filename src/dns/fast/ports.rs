//! Copies of services for their named ports. A copy has the instances with the port, and has tables like any other
//! service. So its responses cost little more than those for a service.
//!
//! Only ports that exist get a copy, when they are first queried. After a change, only the changed chunk is read again.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use super::subsets::ChunkPart;
use crate::respond::address;
use lictor_catalog::{Chunk, Instance, ServiceEntry, Text, fold_key};

/// A value for each named port of a service or a chunk.
pub struct ByPort<T>(OnceLock<Box<Entries<T>>>);

/// Names in lower case with their values, sorted by name. The first name is empty. All missing ports share its value.
struct Entries<T>(Box<[(Text, OnceLock<T>)]>);

impl<T> Default for ByPort<T> {
    fn default() -> Self {
        ByPort(OnceLock::new())
    }
}

impl<T> Entries<T> {
    fn new(names: impl Iterator<Item = Text>) -> Box<Self> {
        let names: BTreeSet<Text> = names.chain([Text::default()]).collect();
        Box::new(Entries(names.into_iter().map(|name| (name, OnceLock::new())).collect()))
    }

    /// Returns the value for a name in lower case. The first call creates it.
    fn get(&self, name: &[u8], create: impl FnOnce(&str) -> T) -> &T {
        let (name, value) = &self.0[self.0.binary_search_by(|(it, _)| it.as_bytes().cmp(name)).unwrap_or(0)];
        value.get_or_init(|| create(name))
    }
}

impl ByPort<ChunkPart> {
    fn entries(&self, chunk: &Chunk) -> &Entries<ChunkPart> {
        let ports = chunk.instances().iter().flat_map(|instance| instance.service.ports.iter());
        self.0.get_or_init(|| Entries::new(ports.map(|port| fold_key(&port.name))))
    }
}

impl ByPort<ServiceEntry> {
    /// Returns the copy of a service for a name in lower case. `parts` returns where a chunk stores its parts.
    pub(super) fn copy(
        &self,
        service: &ServiceEntry,
        name: &[u8],
        parts: fn(&Chunk) -> &ByPort<ChunkPart>,
    ) -> &ServiceEntry {
        let chunks = || service.chunks().iter().map(|chunk| (chunk, parts(chunk).entries(chunk)));
        let names = chunks().flat_map(|(_, entries)| entries.0.iter().map(|(name, _)| name.clone()));
        self.0.get_or_init(|| Entries::new(names)).get(name, |_| {
            service.with_chunks(chunks().filter_map(|(chunk, entries)| {
                let create =
                    |name: &str| ChunkPart::new(chunk, &|it: &Arc<Instance>| address::at_port(it, name));
                entries.get(name, create).of(chunk)
            }))
        })
    }
}
