//! Copies of services that have only some instances: those of a subset, of a prepared query, or of an area. A copy is
//! stored with its service, and has tables like any other. So its responses cost little more than those for a service.
//!
//! Each chunk also stores its part of the copy. After a change, only the changed chunk is filtered again.

use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use arc_swap::{ArcSwap, Guard};

use crate::{
    respond::address,
    select::{Level, area::Area},
};
use lictor_catalog::{
    AnswerRank, Chunk, DnsTarget, Exclusion, Health, HealthCounts, Instance, Locality, Service, ServiceEntry,
    ServiceQuery, Text, Weights,
};

/// Which instances a copy has, healthy or not.
#[derive(Clone, Copy)]
pub enum Selection<'a> {
    Target(&'a DnsTarget),
    /// The instances have the health that they would have without the checks that the query ignores.
    Query(&'a ServiceQuery),
    Area(Area<'a>),
    /// The instances with this rank, for a value of `only_passing`. They are passing in the copy.
    AnswerRank(AnswerRank, bool),
}

/// Values for the selections that were used last. Each kind has its own list, because clients choose the conditions of
/// query templates, and could otherwise displace the others.
pub struct BySelection<T>([OnceLock<ArcSwap<Entries<T>>>; 4]);

/// Selections and their values. The newest one is the last.
type Entries<T> = Vec<(Key, Arc<T>)>;

/// A value of a [`BySelection`].
pub struct Selected<T> {
    all: Guard<Arc<Entries<T>>>,
    at: usize,
}

/// The selected instances of a chunk.
pub enum ChunkPart {
    None,
    /// The copy shares the chunk with its service.
    All(HealthCounts),
    Some(Arc<Chunk>, HealthCounts),
}

/// The data of a [`Selection`] that determine its instances.
#[derive(Clone)]
enum Key {
    Filter(Text),
    Query(Arc<ServiceQuery>),
    Node(Text),
    Area(Level, Locality),
    AnswerRank(AnswerRank, bool),
}

/// The size of the selected instances of a service or a chunk.
pub trait Size {
    /// Returns the number of instances for which the value needs memory.
    fn size(&self) -> usize;
}

/// Returns an instance as a copy has it. `None` if it is not selected.
type Selector<'a> = dyn Fn(&Arc<Instance>) -> Option<Arc<Instance>> + 'a;

/// Maximum number of selections of one kind for one service: twice as many as a resolver may have subsets. A further one
/// replaces the oldest.
const SELECTIONS_MAX: usize = 256;
/// Maximum size of all copies for prepared queries, as a multiple of the original. Beyond it, the oldest are removed.
/// Otherwise clients could fill the memory with names for a template that excludes a tag.
const QUERY_COPIES_MAX: usize = 32;
/// Smaller originals count as if they had this many instances.
const ORIGINAL_INSTANCES_MIN: usize = 512;

impl<T> Default for BySelection<T> {
    fn default() -> Self {
        BySelection(Default::default())
    }
}

impl<T: Size> BySelection<T> {
    /// Returns the stored value, or creates it. `original` is the number of instances from which it is selected.
    #[inline]
    fn get(&self, selection: Selection, original: usize, create: impl FnOnce() -> T) -> Selected<T> {
        let list = self.0[selection.list()].get_or_init(ArcSwap::default);
        let all = list.load();
        if let Some(at) = all.iter().position(|(key, _)| selection.has_key(key)) {
            return Selected { all, at };
        }
        let size_max = match selection {
            Selection::Query(_) => QUERY_COPIES_MAX * original.max(ORIGINAL_INSTANCES_MIN),
            _ => usize::MAX,
        };
        let value = create();
        let mut size = value.size();
        let newest = all.iter().rev().take(SELECTIONS_MAX - 1).take_while(|(_, older)| {
            size += older.size();
            size <= size_max
        });
        let kept = all[all.len() - newest.count()..].iter().cloned();
        let all: Arc<Vec<_>> = Arc::new(kept.chain([(selection.key(), Arc::new(value))]).collect());
        // If two threads add a value at the same time, the lost one is created again.
        list.store(all.clone());
        Selected { at: all.len() - 1, all: Guard::from_inner(all) }
    }
}

impl BySelection<ServiceEntry> {
    /// Returns the copy of a service for a selection. `parts` returns where a chunk stores its parts.
    #[inline]
    pub(super) fn subset(
        &self,
        service: &ServiceEntry,
        selection: Selection,
        parts: fn(&Chunk) -> &BySelection<ChunkPart>,
    ) -> Selected<ServiceEntry> {
        self.get(selection, service.size(), || selection.copy(service, parts))
    }
}

impl Size for ServiceEntry {
    fn size(&self) -> usize {
        self.health_counts().total()
    }
}

impl Size for ChunkPart {
    fn size(&self) -> usize {
        match self {
            ChunkPart::Some(_, counts) => counts.total(),
            ChunkPart::None | ChunkPart::All(_) => 0,
        }
    }
}

impl<T> Deref for Selected<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.all[self.at].1
    }
}

impl<'a> Selection<'a> {
    /// Returns the position of the list for this kind in a [`BySelection`].
    #[inline]
    fn list(self) -> usize {
        match self {
            Selection::Target(_) | Selection::AnswerRank(..) => 0,
            Selection::Query(_) => 1,
            Selection::Area(Area { level: Level::Node, .. }) => 2,
            Selection::Area(_) => 3,
        }
    }

    fn key(self) -> Key {
        match self {
            Selection::Target(target) => Key::Filter(target.filter.clone()),
            Selection::Query(query) => Key::Query(Arc::new(query.clone())),
            Selection::Area(Area { level: Level::Node, node, .. }) => Key::Node(node.into()),
            Selection::Area(area) => Key::Area(area.level, area.locality.clone()),
            Selection::AnswerRank(answer_rank, only_passing) => Key::AnswerRank(answer_rank, only_passing),
        }
    }

    #[inline]
    fn has_key(self, key: &Key) -> bool {
        match (self, key) {
            (Selection::Target(target), Key::Filter(filter)) => {
                Arc::ptr_eq(filter, &target.filter) || *filter == target.filter
            }
            (Selection::Query(query), Key::Query(other)) => query.selects_same(other),
            (Selection::Area(area), Key::Node(node)) => *area.node == **node,
            (Selection::Area(area), Key::Area(level, locality)) => {
                area.level == *level
                    && area.locality.region == locality.region
                    && (area.level == Level::Region || area.locality.zone == locality.zone)
            }
            (
                Selection::AnswerRank(answer_rank, only_passing),
                Key::AnswerRank(other, other_only_passing),
            ) => (answer_rank, only_passing) == (*other, *other_only_passing),
            _ => false,
        }
    }

    #[cold]
    fn copy(self, service: &ServiceEntry, parts: fn(&Chunk) -> &BySelection<ChunkPart>) -> ServiceEntry {
        // A server answers for many nodes, so it must not filter all instances for each of them.
        if let Selection::Area(Area { level: Level::Node, node, .. }) = self {
            return service.with_instances(service.on_node(node).cloned().collect());
        }
        let selector = self.selector();
        let part = |chunk: &Arc<Chunk>| {
            let part = parts(chunk).get(self, chunk.instances().len(), || ChunkPart::new(chunk, &*selector));
            part.of(chunk)
        };
        service.with_chunks(service.chunks().iter().filter_map(part))
    }

    fn selector(self) -> Box<Selector<'a>> {
        match self {
            Selection::Target(target) => {
                let is_member = target.selector();
                Box::new(move |instance| is_member(instance).then(|| instance.clone()))
            }
            Selection::Query(query) => Box::new(move |instance| {
                let is_match = matches!(query.exclusion(instance), None | Some(Exclusion::Unhealthy));
                is_match.then(|| with_health(instance, query.health(instance)))
            }),
            Selection::Area(area) => {
                Box::new(move |instance| area.contains(instance).then(|| instance.clone()))
            }
            Selection::AnswerRank(answer_rank, only_passing) => Box::new(move |instance| {
                let passing = || Arc::new(Instance { health: Health::Passing, ..Instance::clone(instance) });
                (instance.answer_rank(only_passing) == answer_rank).then(passing)
            }),
        }
    }
}

impl ChunkPart {
    pub(super) fn new(chunk: &Chunk, selector: &Selector) -> ChunkPart {
        let all = chunk.instances();
        #[cfg(test)]
        address::INSTANCES_READ.set(address::INSTANCES_READ.get() + all.len());
        let selected: Vec<Arc<Instance>> = all.iter().filter_map(selector).collect();
        let counts = selected.iter().map(|instance| instance.health).collect();
        if selected.is_empty() {
            ChunkPart::None
        } else if selected.iter().map(Arc::as_ptr).eq(all.iter().map(Arc::as_ptr)) {
            ChunkPart::All(counts)
        } else {
            ChunkPart::Some(Arc::new(Chunk::new(selected)), counts)
        }
    }

    /// Returns the chunk that a copy has instead of the original one. `None` if no instance is selected.
    pub(super) fn of(&self, original: &Arc<Chunk>) -> Option<(Arc<Chunk>, HealthCounts)> {
        match self {
            ChunkPart::None => None,
            ChunkPart::All(counts) => Some((original.clone(), *counts)),
            ChunkPart::Some(part, counts) => Some((part.clone(), *counts)),
        }
    }
}

/// Returns an instance with a better health. Its records keep the weight for its real health.
fn with_health(instance: &Arc<Instance>, health: Health) -> Arc<Instance> {
    if health >= instance.health {
        return instance.clone();
    }
    let weight = address::weight(instance.service.weights, instance.health).into();
    let weights = Weights { passing: weight, warning: weight };
    let service = Arc::new(Service { weights, ..Service::clone(&instance.service) });
    // The weight for an unknown status is fixed. Queries treat such a status like a warning.
    Arc::new(Instance { service, health: health.min(Health::Warning), ..Instance::clone(instance) })
}
