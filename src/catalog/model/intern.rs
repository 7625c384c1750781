//! Saves memory by sharing equal values. Most instances have the same tags, metadata and addresses as their
//! previous version or their neighbours.
//!
//! Only pointers change, not values. So servers may share different values and still have equal catalogs.

use std::sync::{Arc, Mutex, PoisonError};

use super::{
    map::Map,
    record::{Check, Node, Service},
    text::Text,
};

/// A fixed-size cache of short texts that were used recently, such as tags and metadata keys. A text that
/// loses its slot is no longer shared with later records, which is harmless. Clones share the cache, because a
/// replica is cloned for each change, and a new cache would cost more than the change.
#[derive(Clone, Default)]
pub(crate) struct Interner(Arc<Mutex<Cache>>);

#[derive(Default)]
struct Cache {
    slots: Vec<Text>,
    hasher: ahash::RandomState,
}

const SLOTS: usize = 4096;
/// Maximum size of a cached text. Longer ones rarely occur twice.
const TEXT_BYTES_MAX: usize = 64;

impl Interner {
    /// Replaces the texts and maps of a node by equal ones from `similar` or from the cache. The other
    /// methods do the same for services and checks.
    pub fn node(&self, node: &mut Node, similar: &[&Node]) {
        self.text(&mut node.datacenter);
        alike(&mut node.locality, similar.iter().map(|other| &other.locality));
        alike(&mut node.address, similar.iter().map(|other| &other.address));
        if !alike(&mut node.meta, similar.iter().map(|other| &other.meta)) {
            self.map(&mut node.meta, Interner::text);
        }
        if !alike(&mut node.tagged_addresses, similar.iter().map(|other| &other.tagged_addresses)) {
            // Most tagged addresses equal the plain address.
            self.map(&mut node.tagged_addresses, |_, tagged| {
                alike(tagged, [&node.address]);
            });
        }
    }

    pub fn service(&self, service: &mut Service, node: &Node, similar: &[&Service]) {
        self.text(&mut service.kind);
        self.text(&mut service.socket_path);
        alike(&mut service.locality, similar.iter().map(|other| &other.locality));
        alike(&mut service.name, similar.iter().map(|other| &other.name));
        alike(&mut service.id, similar.iter().map(|other| &other.id).chain([&service.name]));
        alike(
            &mut service.address,
            [&node.address].into_iter().chain(similar.iter().map(|other| &other.address)),
        );
        if !alike(&mut service.tags, similar.iter().map(|other| &other.tags)) {
            Arc::make_mut(&mut service.tags).iter_mut().for_each(|tag| self.text(tag));
        }
        alike(&mut service.ports, similar.iter().map(|other| &other.ports));
        alike(&mut service.proxy, similar.iter().map(|other| &other.proxy));
        if !alike(&mut service.meta, similar.iter().map(|other| &other.meta)) {
            self.map(&mut service.meta, Interner::text);
        }
        if !alike(&mut service.tagged_addresses, similar.iter().map(|other| &other.tagged_addresses)) {
            self.map(&mut service.tagged_addresses, |_, tagged| {
                alike(&mut tagged.address, [&service.address]);
            });
        }
    }

    pub fn check(&self, check: &mut Check, similar: &[&Check]) {
        for text in [&mut check.notes, &mut check.kind, &mut check.interval, &mut check.timeout] {
            self.text(text);
        }
        alike(&mut check.id, similar.iter().map(|other| &other.id).chain([&check.service_id]));
        alike(&mut check.name, similar.iter().map(|other| &other.name));
        alike(&mut check.output, similar.iter().map(|other| &other.output));
    }

    fn map<V: Clone>(&self, map: &mut Option<Map<V>>, mut value: impl FnMut(&Self, &mut V)) {
        for (key, own) in map.as_mut().map(Map::pairs_mut).into_iter().flatten() {
            self.text(key);
            value(self, own);
        }
    }

    fn text(&self, own: &mut Text) {
        if own.len() > TEXT_BYTES_MAX {
            return;
        }
        if own.is_empty() {
            *own = Text::default();
            return;
        }
        let Cache { slots, hasher } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.is_empty() {
            slots.resize_with(SLOTS, Text::default);
        }
        let slot = &mut slots[hasher.hash_one(&**own) as usize % SLOTS];
        if !alike(own, [&*slot]) {
            slot.clone_from(own);
        }
    }
}

/// Replaces `own` by the first equal candidate, so that both share memory. Returns whether there was one.
pub(crate) fn alike<'a, T: Clone + PartialEq + 'a>(
    own: &mut T,
    similar: impl IntoIterator<Item = &'a T>,
) -> bool {
    let equal = similar.into_iter().find(|other| *other == own);
    equal.map(|equal| own.clone_from(equal)).is_some()
}
