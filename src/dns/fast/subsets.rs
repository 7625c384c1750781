//! Copies of services that have only the instances of a subset. A copy is stored with its service, and has tables like any
//! other. So a response for a subset costs little more than one for a service.
//!
//! Each chunk also stores its part of the copy. After a change, only the changed chunk is filtered again.

use std::{ops::Deref, sync::Arc};

use arc_swap::{ArcSwap, Guard};

use crate::catalog::{Chunk, DnsTarget, HealthCounts, Instance, ServiceEntry, Text};

/// Values for the filters that were used last. The newest one is the last.
pub struct ByFilter<T>(ArcSwap<Vec<(Text, Arc<T>)>>);

/// A value of a [`ByFilter`].
pub struct Selected<T> {
    all: Guard<Arc<Vec<(Text, Arc<T>)>>>,
    at: usize,
}

/// The instances of a chunk that a filter selects. `None` if there are none.
pub type ChunkPart = Option<(Arc<Chunk>, HealthCounts)>;

/// Maximum number of filters for one service: twice as many as a resolver may have. A further one replaces the oldest.
const FILTERS_MAX: usize = 256;

impl<T> Default for ByFilter<T> {
    fn default() -> Self {
        ByFilter(ArcSwap::default())
    }
}

impl<T> ByFilter<T> {
    #[inline]
    fn get(&self, filter: &Text, create: impl FnOnce() -> T) -> Selected<T> {
        let all = self.0.load();
        if let Some(at) = all.iter().position(|(known, _)| Arc::ptr_eq(known, filter) || known == filter) {
            return Selected { all, at };
        }
        let kept = all.iter().skip((all.len() + 1).saturating_sub(FILTERS_MAX)).cloned();
        let all: Arc<Vec<_>> = Arc::new(kept.chain([(filter.clone(), Arc::new(create()))]).collect());
        // If two threads add a value at the same time, the lost one is created again.
        self.0.store(all.clone());
        Selected { at: all.len() - 1, all: Guard::from_inner(all) }
    }
}

impl ByFilter<ServiceEntry> {
    /// Returns the copy of a service for a target. `parts` returns where a chunk stores its parts.
    #[inline]
    pub(super) fn subset(
        &self,
        service: &ServiceEntry,
        target: &DnsTarget,
        parts: fn(&Chunk) -> &ByFilter<ChunkPart>,
    ) -> Selected<ServiceEntry> {
        self.get(&target.filter, || {
            let is_member: &dyn Fn(&Instance) -> bool = &target.selector();
            let part = |chunk: &Arc<Chunk>| {
                ChunkPart::clone(&parts(chunk).get(&target.filter, || chunk.select(is_member)))
            };
            service.with_chunks(service.chunks().iter().filter_map(part))
        })
    }
}

impl<T> Deref for Selected<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.all[self.at].1
    }
}
