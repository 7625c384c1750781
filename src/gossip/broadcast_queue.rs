//! Queue of information that is sent to other members along with other packets. Each item is sent a fixed
//! number of times, new items first. A newer item replaces an older one with the same topic.

use std::collections::BTreeMap;

/// The subject of an item. The queue holds one item per topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Leave(u64),
    Force(u64),
    Vote { target: u64, from: u64 },
    Record(u64),
    Event { time: u64, hash: u64 },
    Query(u64),
}

/// Position in the queue: urgent items first, then those sent least often, then the oldest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    low_priority: bool,
    sent: u8,
    number: u64,
}

#[derive(Debug, Default)]
pub(crate) struct BroadcastQueue {
    queue: BTreeMap<Priority, (Topic, Vec<u8>)>,
    priorities: BTreeMap<Topic, Priority>,
    number: u64,
    /// Lower bound for the size of the queued items. A packet with less free space needs no further search of the queue.
    item_bytes_min: usize,
}

/// Maximum number of items. Beyond it, the item that was sent most often is dropped; members find out what
/// they missed when they compare their tables.
const ITEMS_MAX: usize = 4096;

impl BroadcastQueue {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns the space that the next item needs in a packet.
    pub fn next_bytes(&self) -> usize {
        self.queue.first_key_value().map_or(0, |(_, (_, bytes))| bytes.len() + 2)
    }

    /// Removes the records of all members but one.
    pub fn remove_records_except(&mut self, member: u64) {
        let stays = |topic: &Topic| !matches!(topic, Topic::Record(key) if *key != member);
        self.queue.retain(|_, (topic, _)| stays(topic));
        self.priorities.retain(|topic, _| stays(topic));
    }

    pub fn push(&mut self, topic: Topic, bytes: Vec<u8>) {
        self.number += 1;
        self.item_bytes_min = self.item_bytes_min.min(bytes.len());
        let low_priority = !matches!(topic, Topic::Vote { .. } | Topic::Leave(_) | Topic::Force(_));
        let priority = Priority { low_priority, sent: 0, number: self.number };
        if let Some(old) = self.priorities.insert(topic, priority) {
            self.queue.remove(&old);
        }
        self.queue.insert(priority, (topic, bytes));
        if self.queue.len() > ITEMS_MAX
            && let Some((_, (topic, _))) = self.queue.pop_last()
        {
            self.priorities.remove(&topic);
        }
    }

    /// Takes items for a packet that has `bytes_left`; each item needs two more bytes for its length. An
    /// item leaves the queue after `transmissions` packets. Also returns whether an item did not fit.
    pub fn take(&mut self, mut bytes_left: usize, transmissions: u8) -> (Vec<Vec<u8>>, bool) {
        let mut taken = Vec::new();
        let mut has_more = false;
        let mut smallest = usize::MAX;
        for (priority, (_, bytes)) in &self.queue {
            smallest = smallest.min(bytes.len());
            if bytes.len() + 2 <= bytes_left {
                bytes_left -= bytes.len() + 2;
                taken.push(*priority);
            } else {
                has_more = true;
                // Most items are larger than 64 bytes.
                if bytes_left < 64.max(self.item_bytes_min + 2) {
                    smallest = self.item_bytes_min;
                    break;
                }
            }
        }
        self.item_bytes_min = smallest;
        let items = taken.into_iter().filter_map(|priority| self.sent(priority, transmissions)).collect();
        (items, has_more)
    }

    fn sent(&mut self, priority: Priority, transmissions: u8) -> Option<Vec<u8>> {
        let (topic, bytes) = self.queue.remove(&priority)?;
        let sent = priority.sent + 1;
        if sent >= transmissions {
            self.priorities.remove(&topic);
            return Some(bytes);
        }
        let next = Priority { sent, ..priority };
        self.priorities.insert(topic, next);
        self.queue.insert(next, (topic, bytes.clone()));
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_item_fills_the_rest_of_a_packet_behind_many_large_ones() {
        let mut queue = BroadcastQueue::default();
        (0..100).for_each(|key| queue.push(Topic::Record(key), vec![0; 500]));
        let sizes = |queue: &mut BroadcastQueue| Vec::from_iter(queue.take(1200, 1).0.iter().map(Vec::len));
        assert_eq!(sizes(&mut queue), [500, 500]);
        queue.push(Topic::Query(1), vec![0; 100]);
        queue.take(510, 1);
        assert_eq!(sizes(&mut queue), [500, 500, 100]);
    }

    #[test]
    fn new_items_are_sent_first_and_each_a_limited_number_of_times() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.push(Topic::Record(1), vec![1; 10]);
        assert_eq!(broadcasts.take(100, 3).0, [vec![1; 10]]);
        broadcasts.push(Topic::Record(2), vec![2; 10]);
        assert_eq!(
            broadcasts.take(12, 3),
            (vec![vec![2; 10]], true),
            "the item that was not sent yet comes first"
        );
        broadcasts.push(Topic::Vote { target: 1, from: 2 }, vec![3; 10]);
        assert_eq!(broadcasts.take(12, 3).0, [vec![3; 10]], "urgent items come first");
        let times = std::iter::from_fn(|| Some(broadcasts.take(100, 3).0.len()).filter(|n| *n > 0));
        assert_eq!(times.sum::<usize>(), 2 + 2 + 2);
        assert!(broadcasts.is_empty() && broadcasts.priorities.is_empty());
    }

    #[test]
    fn only_records_of_other_members_are_removed_early() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.push(Topic::Record(1), vec![1]);
        broadcasts.push(Topic::Leave(2), vec![2]);
        broadcasts.push(Topic::Record(3), vec![3]);
        broadcasts.remove_records_except(3);
        assert_eq!((broadcasts.priorities.len(), broadcasts.take(100, 9).0), (2, vec![vec![2], vec![3]]));
    }

    #[test]
    fn newer_item_replaces_an_older_one() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.push(Topic::Record(1), vec![1]);
        broadcasts.push(Topic::Record(1), vec![2]);
        assert_eq!((broadcasts.queue.len(), broadcasts.take(100, 1).0), (1, vec![vec![2]]));
    }

    /// An item that does not fit stays in the queue, and does not block smaller ones.
    #[test]
    fn item_that_does_not_fit_waits() {
        let mut broadcasts = BroadcastQueue::default();
        broadcasts.push(Topic::Record(1), vec![1; 500]);
        broadcasts.push(Topic::Record(2), vec![2; 10]);
        assert_eq!(broadcasts.take(100, 1), (vec![vec![2; 10]], true));
        assert_eq!(broadcasts.take(600, 1), (vec![vec![1; 500]], false));
    }

    #[test]
    fn queue_size_is_limited() {
        let mut broadcasts = BroadcastQueue::default();
        (0..ITEMS_MAX as u64 + 10).for_each(|n| broadcasts.push(Topic::Record(n), vec![0]));
        assert_eq!((broadcasts.queue.len(), broadcasts.priorities.len()), (ITEMS_MAX, ITEMS_MAX));
    }
}
