//! Decides which erasures get an undo file, and remembers the results. It does no I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use lictor_client::routes::UndoState;
use lictor_io::rate::{Bucket, Rate};
use lictor_raft::{Erasure, ErasureKind};

#[derive(Default)]
pub struct UndoQueue {
    waiting: VecDeque<Erasure>,
    /// The buckets that are not full.
    buckets: BTreeMap<Limit, Bucket>,
    /// The last erasures that were admitted, by index.
    admitted: BTreeMap<u64, UndoState>,
    /// The last erasures that were refused, by index, with the reason.
    refused: BTreeMap<u64, &'static str>,
}

/// A group of erasures that share a rate. Repeated deletions reach the limit of their prefix first, which protects the other limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Limit {
    /// The deletions of one kind with this hash of their prefix.
    Prefix(ErasureKind, u32),
    Kind(ErasureKind),
    /// The deletions of one size in all areas.
    Size(usize),
}

impl Limit {
    fn rate(self) -> Rate {
        match self {
            Limit::Prefix(..) => Rate { per_sec: 1.0 / 3600.0, burst: 2.0 },
            Limit::Kind(_) => Rate { per_sec: 1.0 / 900.0, burst: 4.0 },
            Limit::Size(_) => Rate { per_sec: 1.0 / 180.0, burst: 12.0 },
        }
    }

    fn all_of(erasure: &Erasure) -> Vec<Limit> {
        let kind = erasure.kind;
        match kind {
            ErasureKind::ManyKeys { size, .. } => {
                vec![Limit::Prefix(kind, erasure.prefix), Limit::Kind(kind), Limit::Size(size)]
            }
            ErasureKind::Restore | ErasureKind::AllKeys => vec![Limit::Kind(kind)],
        }
    }
}

/// Maximum number of catalogs that wait for the disk. Further deletions and restores get no undo file.
const WAITING_MAX: usize = 8;
/// Number of admitted and of refused erasures that are remembered.
const RESULTS_MAX: usize = 256;

impl UndoQueue {
    /// Adds an erasure, unless it exceeds a limit.
    pub fn add(&mut self, erasure: Erasure, now: Instant) {
        if self.waiting.len() >= WAITING_MAX {
            remember(&mut self.refused, erasure.index, "too many undo files are waiting for its disk");
        } else if !self.admit(&Limit::all_of(&erasure), now) {
            remember(&mut self.refused, erasure.index, "it has reached the rate limit for undo files");
        } else {
            self.set_state(erasure.index, UndoState::Saving);
            self.waiting.push_back(erasure);
        }
    }

    /// Removes and returns the erasure that has waited longest.
    pub fn take(&mut self) -> Option<Erasure> {
        self.waiting.pop_front()
    }

    pub fn set_state(&mut self, index: u64, state: UndoState) {
        remember(&mut self.admitted, index, state);
    }

    pub fn state(&self, index: u64) -> Option<UndoState> {
        let refusal = self.refused.get(&index).map(|reason| UndoState::Skipped(reason.to_string()));
        refusal.or_else(|| self.admitted.get(&index).cloned())
    }

    fn admit(&mut self, limits: &[Limit], now: Instant) -> bool {
        self.buckets.retain(|limit, bucket| !bucket.wait(limit.rate().burst, limit.rate(), now).is_zero());
        let is_exhausted = |limit: &Limit| {
            self.buckets.get(limit).is_some_and(|bucket| !bucket.wait(1.0, limit.rate(), now).is_zero())
        };
        if limits.iter().any(is_exhausted) {
            return false;
        }
        for limit in limits {
            self.buckets.entry(*limit).or_default().take(1.0, limit.rate(), now);
        }
        true
    }
}

fn remember<T>(results: &mut BTreeMap<u64, T>, index: u64, result: T) {
    results.insert(index, result);
    if results.len() > RESULTS_MAX {
        results.pop_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_disk_keeps_a_limited_number_of_catalogs_in_memory() {
        let mut queue = UndoQueue::default();
        for area in 0..1000 {
            let kind = ErasureKind::ManyKeys { area, size: 4 };
            let erasure = Erasure {
                kind,
                prefix: 0,
                before: Default::default(),
                index: area.into(),
                term: 1,
                log_index: 1,
            };
            queue.add(erasure, Instant::now());
        }
        assert_eq!(queue.waiting.len(), WAITING_MAX);
        assert_eq!(queue.refused.len(), RESULTS_MAX);
        assert_eq!(queue.state(0), Some(UndoState::Saving));
    }
}
