//! Where instances run: their node, zone and region.

use std::sync::Arc;

use crate::{Instance, Locality, ServiceEntry, index::group::fold_cmp};

impl Locality {
    pub fn is_empty(&self) -> bool {
        self.region.is_empty() && self.zone.is_empty()
    }
}

impl Instance {
    /// Returns the region of the instance, or that of its node. Empty if neither has one.
    pub fn region(&self) -> &str {
        let localities = [&self.service.locality, &self.node.locality].into_iter().flatten();
        localities.map(|locality| &*locality.region).find(|region| !region.is_empty()).unwrap_or_default()
    }

    /// Returns the zone of the instance, which may be empty. An instance without a locality has the zone of its node.
    pub fn zone(&self) -> &str {
        let mut localities = [&self.service.locality, &self.node.locality].into_iter().flatten();
        localities.find(|locality| !locality.is_empty()).map_or("", |locality| &locality.zone)
    }
}

impl ServiceEntry {
    /// Returns the instances on one node, without reading the others.
    pub fn on_node<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Instance>> {
        let is_before = move |instance: &Arc<Instance>| fold_cmp(&instance.node.name, node).is_lt();
        let first = self.chunks().partition_point(|chunk| chunk.instances().last().is_some_and(is_before));
        let chunks = self.chunks()[first..].iter().map(|chunk| chunk.instances());
        let rest = chunks.flat_map(move |instances| &instances[instances.partition_point(is_before)..]);
        rest.take_while(move |instance| instance.node.name.eq_ignore_ascii_case(node))
    }
}
