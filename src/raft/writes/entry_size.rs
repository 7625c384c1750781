//! Chooses how many bytes of keys and other bulk writes go into a log entry. This file does no I/O.
//!
//! A change of health waits for the entry before it. If the servers lack CPU time or bandwidth, small entries shorten that wait and
//! cost little throughput. With slow syncs or round trips, small entries take as long as full ones, so they only lengthen the queue.

use std::time::Duration;

/// Size from which a share adds no more commands to a log entry, because entries are sent to other servers as a whole.
pub const FULL_BYTES: usize = 1 << 20;
/// Replaces [`FULL_BYTES`] for the other commands if urgent ones must not wait for them.
pub const SMALL_BYTES: usize = 256 << 10;

/// If a full entry takes this long to commit, the leader tries small ones.
const SLOW_ENTRY: Duration = Duration::from_millis(250);
/// Number of smaller entries after which a full one is tried again, because the cause of its delay may have ended.
const RETRY_AFTER: usize = 32;

/// The commit times of recent entries.
#[derive(Default)]
pub struct EntrySize {
    /// Commit time of the last full entry.
    full: Duration,
    /// Number of smaller entries since then.
    smaller: usize,
    /// Commit times of the last entries. A single one is unreliable, because a CPU quota stops the servers at any moment.
    recent: [Duration; 3],
}

impl EntrySize {
    pub fn bytes_max(&self) -> usize {
        let has_faster_entry = self.recent.iter().any(|time| *time < self.full / 2);
        let is_slow = self.full >= SLOW_ENTRY && self.smaller < RETRY_AFTER;
        if is_slow && has_faster_entry { SMALL_BYTES } else { FULL_BYTES }
    }

    pub fn record(&mut self, bytes: usize, time: Duration) {
        self.recent.rotate_right(1);
        self.recent[0] = time;
        if bytes >= FULL_BYTES {
            self.full = time;
            self.smaller = 0;
        } else {
            self.smaller = self.smaller.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_small_only_while_that_makes_slow_ones_faster() {
        // Each step has the time of a full entry and of a small one, in milliseconds, and the sizes that are chosen.
        let steps = [
            (100, 25, "FFFF"),
            // The servers lack CPU time.
            (900, 300, "Fsssss"),
            // Two entries are delayed.
            (900, 700, "ss"),
            (900, 300, "sss"),
            // Two entries fit into the quota.
            (900, 10, "ss"),
            (900, 300, "ssssssssssssssssssssFsss"),
            (100, 25, "sssssssssssssssssssssssssssssFFF"),
            // The disks become slow.
            (400, 400, "FssFFFFFF"),
            // One sync hangs.
            (2000, 2000, "F"),
            (400, 400, "ssssssssssssssssssssssssssssssssFFFF"),
        ];
        let mut size = EntrySize::default();
        for (full, small, expected) in steps {
            let next = |_| {
                let bytes = size.bytes_max();
                let is_full = bytes == FULL_BYTES;
                size.record(bytes, Duration::from_millis(if is_full { full } else { small }));
                if is_full { 'F' } else { 's' }
            };
            assert_eq!(String::from_iter((0..expected.len()).map(next)), expected, "{full} and {small} ms");
        }
    }
}
