//! Decides which erasures get an undo file, and remembers the results. It does no I/O.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Instant,
};

use lictor_api::http::UndoState;
use lictor_io::rate::{Bucket, Rate};
use lictor_raft::{Erasure, ErasureKind};

#[derive(Default)]
pub struct UndoQueue {
    waiting: VecDeque<Erasure>,
    /// The buckets that are not full. Each kind has its own, so that a busy program cannot use up that of an operator.
    kinds: BTreeMap<ErasureKind, Bucket>,
    /// The bucket that the deletions in all areas share.
    areas: Bucket,
    /// The last erasures that were admitted, by index.
    admitted: BTreeMap<u64, UndoState>,
    /// The last erasures that were refused, by index, with the reason.
    refused: BTreeMap<u64, &'static str>,
}

const KIND_RATE: Rate = Rate { per_sec: 1.0 / 900.0, burst: 4.0 };
const AREAS_RATE: Rate = Rate { per_sec: 1.0 / 180.0, burst: 12.0 };
/// Maximum number of catalogs that wait for the disk. Further deletions and restores get no undo file.
const WAITING_MAX: usize = 8;
/// Number of admitted and of refused erasures that are remembered.
const RESULTS_MAX: usize = 256;

impl UndoQueue {
    /// Adds an erasure, unless it exceeds a limit.
    pub fn add(&mut self, erasure: Erasure, now: Instant) {
        if self.waiting.len() >= WAITING_MAX {
            remember(&mut self.refused, erasure.index, "too many undo files are waiting for its disk");
        } else if !self.admit(erasure.kind, now) {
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

    fn admit(&mut self, kind: ErasureKind, now: Instant) -> bool {
        self.kinds.retain(|_, bucket| !bucket.wait(KIND_RATE.burst, KIND_RATE, now).is_zero());
        let own = self.kinds.entry(kind).or_default();
        if !own.wait(1.0, KIND_RATE, now).is_zero() {
            return false;
        }
        if matches!(kind, ErasureKind::ManyKeys { .. }) {
            if !self.areas.wait(1.0, AREAS_RATE, now).is_zero() {
                return false;
            }
            self.areas.take(1.0, AREAS_RATE, now);
        }
        own.take(1.0, KIND_RATE, now);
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
            let kind = ErasureKind::ManyKeys { area };
            let erasure =
                Erasure { kind, before: Default::default(), index: area.into(), term: 1, log_index: 1 };
            queue.add(erasure, Instant::now());
        }
        assert_eq!(queue.waiting.len(), WAITING_MAX);
        assert_eq!(queue.refused.len(), RESULTS_MAX);
        assert_eq!(queue.state(0), Some(UndoState::Saving));
    }
}
