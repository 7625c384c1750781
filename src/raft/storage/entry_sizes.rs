//! Sizes of the log entries. The size of any range is known without adding them up.

use std::{collections::VecDeque, ops::Range};

/// Sizes of consecutive log entries in bytes.
#[derive(Default)]
pub struct EntrySizes {
    /// Index of the first entry. If there are no entries, the next one may have any index.
    first: u64,
    /// Sum of the sizes of all entries that were removed from the start.
    removed: u64,
    /// For each entry, the sum of its size and the sizes of all entries before it, including removed ones.
    sums: VecDeque<u64>,
}

impl EntrySizes {
    /// `last` is the index of the last entry.
    pub fn new(last: Option<u64>, sizes: Vec<usize>) -> Self {
        let first = last.map_or(0, |last| last + 1 - sizes.len() as u64);
        let mut all = EntrySizes { first, ..EntrySizes::default() };
        for (index, bytes) in (first..).zip(sizes) {
            all.push(index, bytes);
        }
        all
    }

    /// Adds an entry at the end.
    pub fn push(&mut self, index: u64, bytes: usize) {
        if self.sums.is_empty() {
            self.first = index;
        }
        self.sums.push_back(self.sum_before(u64::MAX) + bytes as u64);
    }

    /// Removes all entries with index `from` or higher.
    pub fn truncate(&mut self, from: u64) {
        self.sums.truncate(from.saturating_sub(self.first) as usize);
    }

    /// Removes all entries up to and including `upto`.
    pub fn purge(&mut self, upto: u64) {
        self.removed = self.sum_before(upto + 1);
        let count = (upto + 1).saturating_sub(self.first) as usize;
        self.sums.drain(..count.min(self.sums.len()));
        self.first = self.first.max(upto + 1);
    }

    pub fn first(&self) -> u64 {
        self.first
    }

    /// Returns the size of these entries. Missing entries count as empty.
    pub fn between(&self, range: Range<u64>) -> usize {
        self.sum_before(range.end).saturating_sub(self.sum_before(range.start)) as usize
    }

    /// Returns the end of the longest range that starts at `start` and is not larger than `bytes`.
    pub fn end_of_range(&self, start: u64, bytes: usize) -> u64 {
        let sum_max = self.sum_before(start) + bytes as u64;
        self.first + self.sums.partition_point(|sum| *sum <= sum_max) as u64
    }

    /// Returns the start of the longest range that ends before `end` and is not larger than `bytes`.
    pub fn start_of_range(&self, end: u64, bytes: usize) -> u64 {
        let sum_min = self.sum_before(end).saturating_sub(bytes as u64);
        if sum_min <= self.removed {
            return self.first;
        }
        self.first + self.sums.partition_point(|sum| *sum < sum_min) as u64 + 1
    }

    /// Returns the sum of the sizes of all entries before this index, including removed ones.
    fn sum_before(&self, index: u64) -> u64 {
        let count = (index.saturating_sub(self.first)).min(self.sums.len() as u64);
        count.checked_sub(1).map_or(self.removed, |last| self.sums[last as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_each_range_is_known() {
        let mut random = fastrand::Rng::with_seed(3);
        let (mut sizes, mut expected) = (EntrySizes::default(), VecDeque::new());
        let mut first = 0;
        for _ in 0..2_000 {
            let end = first + expected.len() as u64;
            match random.u8(..10) {
                0 => {
                    let from = random.u64(first..=end);
                    sizes.truncate(from);
                    expected.truncate((from - first) as usize);
                }
                1 if end > first => {
                    let upto = random.u64(first..end);
                    sizes.purge(upto);
                    expected.drain(..=(upto - first) as usize);
                    first = upto + 1;
                }
                _ => {
                    let bytes = random.usize(..100);
                    sizes.push(end, bytes);
                    expected.push_back(bytes);
                }
            }
            let end = first + expected.len() as u64;
            let sum = |range: Range<u64>| -> usize {
                range.map(|index| expected.get((index - first) as usize).copied().unwrap_or(0)).sum()
            };
            let (from, upto, bytes) =
                (random.u64(first..=end), random.u64(first..=end + 2), random.usize(..500));
            assert_eq!(sizes.between(from..upto), sum(from..upto));
            let range_end = sizes.end_of_range(from, bytes);
            assert!(sum(from..range_end) <= bytes && (range_end == end || sum(from..range_end + 1) > bytes));
            let start = sizes.start_of_range(from, bytes);
            assert!(sum(start..from) <= bytes && (start == first || sum(start - 1..from) > bytes));
        }
        sizes.purge(first + 5_000);
        assert_eq!((sizes.first(), sizes.between(0..u64::MAX)), (first + 5_001, 0));
    }
}
