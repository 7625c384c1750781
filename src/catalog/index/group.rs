//! The instances of a service, joined with their nodes and checks.
//!
//! Instances are stored in chunks that are small enough to copy on each change. `dns` and `http` store
//! precomputed data in the slots of a chunk, and `dns` also in a slot of the whole service. A change clears
//! the slots of the chunks and services that it affects.

use std::{
    any::Any,
    cmp::Ordering,
    collections::BTreeSet,
    mem::replace,
    sync::{Arc, OnceLock},
};

use crate::{Check, Health, Key, Node, Service, Text};

/// Maximum number of instances in a chunk. Larger chunks are split. Neighbouring chunks are merged if they
/// have at most half as many instances together.
const CHUNK_MAX: usize = 512;

/// A service with all its instances.
pub struct ServiceEntry {
    pub(crate) key: Key,
    pub(crate) name: Text,
    pub(crate) index: u64,
    chunks: Vec<Arc<Chunk>>,
    health_counts: HealthCounts,
    dns: Slot,
}

/// Number of instances by health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthCounts {
    pub passing: usize,
    pub warning: usize,
    pub unknown: usize,
    pub critical: usize,
}

/// Consecutive instances of a service. A chunk is never empty.
pub struct Chunk {
    instances: Vec<Arc<Instance>>,
    /// All tags of the instances. Computed when they are first needed.
    tags: OnceLock<Box<[Text]>>,
    dns: Slot,
    http: Slot,
}

/// Data that a reader has computed from a chunk or a service.
pub type Slot = OnceLock<Box<dyn Any + Send + Sync>>;

/// A service on a node, joined with the node and all checks that affect its health.
#[derive(Clone, Debug)]
pub struct Instance {
    pub node: Arc<Node>,
    pub node_checks: Arc<[Arc<Check>]>,
    pub service: Arc<Service>,
    /// The checks of this instance, sorted by ID.
    pub checks: Arc<[Arc<Check>]>,
    pub health: Health,
}

impl ServiceEntry {
    pub(crate) fn new(key: Key, name: Text) -> Self {
        ServiceEntry::of(key, name, 0, Vec::new())
    }

    /// Creates a service from sorted instances.
    pub(crate) fn of(key: Key, name: Text, index: u64, instances: Vec<Arc<Instance>>) -> Self {
        let health_counts = instances.iter().map(|instance| instance.health).collect();
        let chunks =
            instances.chunks(CHUNK_MAX * 3 / 4).map(|run| Arc::new(Chunk::new(run.to_vec()))).collect();
        ServiceEntry { key, name, index, chunks, health_counts, dns: Slot::new() }
    }

    /// Returns a copy with other chunks, which are in the order of their instances.
    pub fn with_chunks(&self, parts: impl Iterator<Item = (Arc<Chunk>, HealthCounts)>) -> ServiceEntry {
        let mut copy = ServiceEntry::of(self.key.clone(), self.name.clone(), self.index, Vec::new());
        for (chunk, HealthCounts { passing, warning, unknown, critical }) in parts {
            copy.chunks.push(chunk);
            copy.health_counts.passing += passing;
            copy.health_counts.warning += warning;
            copy.health_counts.unknown += unknown;
            copy.health_counts.critical += critical;
        }
        copy
    }

    /// Returns a copy with other instances, which are sorted.
    pub fn with_instances(&self, instances: Vec<Arc<Instance>>) -> ServiceEntry {
        ServiceEntry::of(self.key.clone(), self.name.clone(), self.index, instances)
    }

    /// Returns the name as spelled in the first registration.
    pub fn name(&self) -> &Text {
        &self.name
    }

    /// Returns the lower-cased name.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the index of the last change to an instance, its checks or its node.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn chunks(&self) -> &[Arc<Chunk>] {
        &self.chunks
    }

    pub fn health_counts(&self) -> &HealthCounts {
        &self.health_counts
    }

    /// Returns tags of the instances: all of them, or `count_max` if there are more.
    pub fn tags(&self, count_max: usize) -> BTreeSet<&Text> {
        let mut tags = BTreeSet::new();
        let mut all = self.chunks.iter().flat_map(|chunk| chunk.tags());
        while tags.len() < count_max
            && let Some(tag) = all.next()
        {
            tags.insert(tag);
        }
        tags
    }

    /// Returns the slot in which `dns` stores data that it has computed from all instances.
    pub fn dns_slot(&self) -> &Slot {
        &self.dns
    }

    /// Returns all instances, sorted by lower-cased node name, then by lower-cased service ID.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.chunks.iter().flat_map(|chunk| chunk.instances.iter())
    }

    /// Sets the name and the index as another catalog has them.
    pub(crate) fn rename(&mut self, name: Text, index: u64) {
        (self.name, self.index) = (name, index);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Adds an instance, or replaces the one with the same node and service ID.
    pub(crate) fn put(&mut self, instance: Arc<Instance>) {
        self.dns.take();
        *self.health_counts.of(instance.health) += 1;
        match self.locate(&instance.node.name, &instance.service.id) {
            Ok((chunk, at)) => {
                let former = replace(&mut Chunk::change(&mut self.chunks[chunk])[at], instance);
                *self.health_counts.of(former.health) -= 1;
            }
            Err(_) if self.chunks.is_empty() => self.chunks.push(Arc::new(Chunk::new(vec![instance]))),
            Err((chunk, at)) => {
                Chunk::change(&mut self.chunks[chunk]).insert(at, instance);
                self.split(chunk);
            }
        }
    }

    pub(crate) fn remove(&mut self, node: &str, service_id: &str) {
        self.dns.take();
        if let Ok((chunk, at)) = self.locate(node, service_id) {
            let former = Chunk::change(&mut self.chunks[chunk]).remove(at);
            *self.health_counts.of(former.health) -= 1;
            self.merge(chunk);
        }
    }

    /// Returns an instance next to this position. It probably has equal texts that can be shared.
    pub(crate) fn neighbour(&self, node: &str, service_id: &str) -> Option<&Arc<Instance>> {
        let (chunk, at) = self.locate(node, service_id).unwrap_or_else(|place| place);
        let instances = &self.chunks.get(chunk)?.instances;
        instances.get(at.saturating_sub(1)).or(instances.first())
    }

    /// Finds an instance and returns its chunk and its position in the chunk. The error is the position at
    /// which the instance would be inserted.
    fn locate(&self, node: &str, service_id: &str) -> Result<(usize, usize), (usize, usize)> {
        let order = |instance: &Arc<Instance>| {
            fold_cmp(&instance.node.name, node).then_with(|| fold_cmp(&instance.service.id, service_id))
        };
        let after = self.chunks.partition_point(|chunk| order(&chunk.instances[0]).is_le());
        let chunk = after.saturating_sub(1);
        let Some(found) = self.chunks.get(chunk) else { return Err((0, 0)) };
        match found.instances.binary_search_by(order) {
            Ok(at) => Ok((chunk, at)),
            Err(at) => Err((chunk, at)),
        }
    }

    fn split(&mut self, chunk: usize) {
        if self.chunks[chunk].instances.len() > CHUNK_MAX {
            let upper = Chunk::change(&mut self.chunks[chunk]).split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, Arc::new(Chunk::new(upper)));
        }
    }

    fn merge(&mut self, chunk: usize) {
        if self.chunks[chunk].instances.is_empty() {
            self.chunks.remove(chunk);
            return;
        }
        let length = |at: usize| self.chunks.get(at).map_or(CHUNK_MAX, |chunk| chunk.instances.len());
        for low in [chunk.wrapping_sub(1), chunk] {
            if length(low) + length(low.wrapping_add(1)) <= CHUNK_MAX / 2 {
                let upper = self.chunks.remove(low + 1);
                Chunk::change(&mut self.chunks[low]).extend(upper.instances.iter().cloned());
                return;
            }
        }
    }
}

impl HealthCounts {
    pub fn total(&self) -> usize {
        self.passing + self.warning + self.unknown + self.critical
    }

    /// Returns whether an instance does not pass.
    pub fn is_failing(&self) -> bool {
        self.total() > self.passing
    }

    fn of(&mut self, health: Health) -> &mut usize {
        match health {
            Health::Passing => &mut self.passing,
            Health::Warning => &mut self.warning,
            Health::Unknown => &mut self.unknown,
            Health::Critical => &mut self.critical,
        }
    }
}

impl FromIterator<Health> for HealthCounts {
    fn from_iter<I: IntoIterator<Item = Health>>(all: I) -> Self {
        let mut counts = HealthCounts::default();
        all.into_iter().for_each(|health| *counts.of(health) += 1);
        counts
    }
}

impl Chunk {
    pub fn instances(&self) -> &[Arc<Instance>] {
        &self.instances
    }

    fn tags(&self) -> &[Text] {
        self.tags.get_or_init(|| {
            // Neighboring instances usually share one list of tags.
            let mut lists: Vec<&Arc<[Text]>> = self.instances.iter().map(|it| &it.service.tags).collect();
            lists.dedup_by(|a, b| Arc::ptr_eq(a, b));
            let tags: BTreeSet<&Text> = lists.into_iter().flat_map(|tags| tags.iter()).collect();
            tags.into_iter().cloned().collect()
        })
    }

    /// Returns the slot in which `dns` stores data that it has computed from this chunk.
    pub fn dns_slot(&self) -> &Slot {
        &self.dns
    }

    /// Returns the slot in which `http` stores data that it has computed from this chunk.
    pub fn http_slot(&self) -> &Slot {
        &self.http
    }

    /// Creates a chunk from sorted instances. There must be at least one, and not more than in another chunk.
    pub fn new(instances: Vec<Arc<Instance>>) -> Self {
        Chunk { instances, tags: OnceLock::new(), dns: Slot::new(), http: Slot::new() }
    }

    /// Returns the instances for modification, and clears the slots. If a published catalog still uses the
    /// chunk, it is copied first.
    fn change(chunk: &mut Arc<Chunk>) -> &mut Vec<Arc<Instance>> {
        let chunk = Arc::make_mut(chunk);
        chunk.tags.take();
        chunk.dns.take();
        chunk.http.take();
        &mut chunk.instances
    }
}

impl Clone for ServiceEntry {
    /// Copies the service without the data that `dns` has computed from it, because the copy will be changed.
    fn clone(&self) -> Self {
        let ServiceEntry { key, name, index, chunks, health_counts, dns: _ } = self;
        ServiceEntry {
            key: key.clone(),
            name: name.clone(),
            index: *index,
            chunks: chunks.clone(),
            health_counts: *health_counts,
            dns: Slot::new(),
        }
    }
}

impl Clone for Chunk {
    /// Copies the instances without the data that `dns` and `http` have computed from them, because the copy
    /// will be changed.
    fn clone(&self) -> Self {
        Chunk::new(self.instances.clone())
    }
}

impl Instance {
    /// Returns whether the instance has a tag. Case is ignored.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }

    pub(crate) fn has_ports(&self) -> bool {
        !self.service.ports.is_empty()
    }

    /// Returns the checks that affect the health: first those of the node.
    pub fn all_checks(&self) -> impl Iterator<Item = &Arc<Check>> {
        self.node_checks.iter().chain(self.checks.iter())
    }
}

/// Compares two texts without regard to ASCII case.
pub(crate) fn fold_cmp(a: &str, b: &str) -> Ordering {
    // Records usually share the name of their node, which can be long.
    if std::ptr::eq(a, b) {
        return Ordering::Equal;
    }
    a.bytes().map(|byte| byte.to_ascii_lowercase()).cmp(b.bytes().map(|byte| byte.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(node: &str) -> Arc<Instance> {
        let node = Node { name: node.into(), ..Node::default() };
        let service = Service { id: "s".into(), name: "s".into(), ..Service::default() };
        crate::NodeEntry::new(Arc::new(node), Arc::new([]), 0).join(Arc::new(service), Arc::new([]))
    }

    /// Chunks stay sorted, and each has between 1 and `CHUNK_MAX` instances.
    #[test]
    fn chunks_are_split_and_merged_in_order() {
        let mut random = fastrand::Rng::with_seed(7);
        let mut group = ServiceEntry::new("s".into(), "s".into());
        let mut model = std::collections::BTreeSet::new();
        for step in 0..20_000 {
            let grow = step < 8_000 || (12_000..14_000).contains(&step);
            let name = format!("n{:05}", random.u32(..3_000));
            if grow {
                group.put(instance(&name));
                model.insert(name);
            } else {
                let name = model.iter().nth(random.usize(..model.len().max(1))).cloned().unwrap_or(name);
                group.remove(&name, "S");
                model.remove(&name);
            }
            if step % 500 == 0 || model.len() < 300 {
                let names: Vec<&str> = group.instances().map(|instance| &*instance.node.name).collect();
                assert_eq!(names, model.iter().map(|name| &**name).collect::<Vec<_>>());
                assert!(group.chunks.iter().all(|chunk| (1..=CHUNK_MAX).contains(&chunk.instances.len())));
                let pairs = group.chunks.windows(2);
                assert!(
                    pairs.filter(|pair| pair.iter().map(|c| c.instances.len()).sum::<usize>() <= 256).count()
                        <= 1
                );
            }
        }
        assert!(model.is_empty() == group.is_empty());
    }

    #[test]
    fn change_empties_the_slots() {
        let mut group = ServiceEntry::new("s".into(), "s".into());
        group.put(instance("a"));
        let slots = |group: &ServiceEntry| {
            let chunk = &group.chunks()[0];
            [group.dns_slot(), chunk.dns_slot(), chunk.http_slot()].map(|slot| slot.get().is_some())
        };
        let fill = |group: &ServiceEntry| {
            group.dns_slot().get_or_init(|| Box::new(0));
            group.chunks()[0].dns_slot().get_or_init(|| Box::new(1));
            group.chunks()[0].http_slot().get_or_init(|| Box::new(2));
        };
        fill(&group);
        let published = group;
        let mut group = published.clone();
        group.put(instance("b"));
        assert_eq!(slots(&group), [false; 3]);
        assert_eq!(slots(&published), [true; 3], "the published service keeps its own");
        fill(&group);
        group.put(instance("b"));
        assert_eq!(slots(&group), [false; 3], "changed in place");
    }
}
