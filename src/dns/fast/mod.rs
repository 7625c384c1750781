//! Writes responses for services from precomputed tables, at a cost that does not depend on the number of
//! instances.
//!
//! The instances of a response are drawn at random first. If all of them have precomputed records, the
//! records are copied into the message. Otherwise the drawn instances are returned, and `context` builds the
//! response from them. Tests check that both ways give the same response. Candidates are the instances or
//! addresses that a response may contain.

mod addresses;
mod count;
mod dedup;
mod marked;
mod nearest;
mod pool;
mod ports;
mod ranking;
mod records;
mod request;
mod sampling;
mod shuffle;
mod silent;
mod subsets;
mod table;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arc_swap::Guard;

pub use count::Counter;
pub use marked::Marked;
pub use ranking::Origin;
pub use request::{Kind, Outcome, Request, Wanted};
pub use sampling::sort_key;
pub use silent::{SilentInstances, avoidance_order};
pub use subsets::{Selected, Selection};
use table::{ChunkData, ServiceData, Table};
pub use writer::{Writer, draw};

use crate::respond::address;
use crate::respond::{AddressKind, Lookup, Name, name::labels_of};
use lictor_catalog::{Access, Catalog, FailedHosts, Health, ServiceEntry, fold};

/// Maximum number of instances that [`has_returned`] examines. A node with more counts as returned.
const EXAMINED_INSTANCES_MAX: usize = 256;

/// Records that a response is built from this version of a service.
#[inline]
pub fn note_use(service: &ServiceEntry) {
    let is_used = &ServiceData::of(service).is_used;
    // Threads would contend for the flag if each response wrote it.
    if !is_used.load(Relaxed) {
        is_used.store(true, Relaxed);
    }
}

/// Returns whether a response may have contained a node, because it was built from the current version of one of the node's
/// services. The name is in lower case.
pub fn has_returned(catalog: &Catalog, node: &str) -> bool {
    let is_used = |service: &Arc<ServiceEntry>| {
        service.dns_slot().get().is_some() && ServiceData::of(service).is_used.load(Relaxed)
    };
    let instances = catalog.node(node).into_iter().flat_map(|node| node.instances());
    instances.enumerate().any(|(position, instance)| {
        let in_mesh =
            instance.service.mesh_name().and_then(|name| catalog.service_by(Access::Mesh, &fold(name)));
        let mut services = catalog.service(&fold(&instance.service.name)).into_iter().chain(in_mesh);
        position == EXAMINED_INSTANCES_MAX || services.any(is_used)
    })
}

/// Returns the result of [`weights_differ`], which is stored with the service.
pub fn has_unequal_weights(service: &ServiceEntry) -> bool {
    *ServiceData::of(service).has_unequal_weights.get_or_init(|| weights_differ(service))
}

/// Returns whether the instances of a service have different weights for the time in which they pass.
pub fn weights_differ(service: &ServiceEntry) -> bool {
    let mut weights =
        service.instances().map(|instance| address::weight(instance.service.weights, Health::Passing));
    weights.next().is_some_and(|first| weights.any(|weight| weight != first))
}

/// Returns the copy of a service in which the instances on failed hosts are critical.
pub fn mark_failed(service: &ServiceEntry, hosts: &FailedHosts) -> Marked {
    Marked::load(&ServiceData::of(service).marked, hosts, || hosts.mark(service))
}

/// Returns the copy of a service in which instances have the health that their agents report.
pub fn apply_reports(service: &ServiceEntry, hosts: &FailedHosts) -> Marked {
    Marked::load(&ServiceData::of(service).reported, hosts, || hosts.apply_reports(service))
}

/// Returns the instances of a service on silent hosts.
pub fn silent_instances(service: &ServiceEntry, hosts: &FailedHosts) -> Guard<Arc<SilentInstances>> {
    SilentInstances::load(&ServiceData::of(service).silent, service, hosts)
}

/// Returns whether names may exist below that of a tag, which is in lower case. They do if a longer tag ends with it, or if
/// its labels are tags of an instance that is not critical.
pub fn has_names_below(service: &ServiceEntry, tag: &str) -> bool {
    service.chunks().iter().any(|chunk| {
        let table = Table::for_chunk(chunk, AddressKind::Lan);
        let tagged = table.tagged(chunk, labels_of(tag), false);
        table.is_parent_of_tag(chunk, tag) || tagged.is_some_and(|tagged| tagged.healthy.count() > 0)
    })
}

/// Returns the copy of a service that has only some of its instances.
#[inline]
pub fn subset(service: &ServiceEntry, selection: Selection) -> Selected<ServiceEntry> {
    ServiceData::of(service).subsets.subset(service, selection, |chunk| &ChunkData::of(chunk).subsets)
}

/// Returns the copy of a service for the named port in a queried name, or the service itself if the name has none.
#[inline]
pub fn at_port<'a>(service: &'a ServiceEntry, name: &Name, lookup: &Lookup) -> &'a ServiceEntry {
    let Some(port) = lookup.port() else { return service };
    ServiceData::of(service)
        .ports
        .copy(service, name.label(port.labels.start), |chunk| &ChunkData::of(chunk).ports)
}
