//! Counts how often names were queried in the last hour, in bounded memory and time.
//!
//! The first queries of an interval are all counted. After them, only a random sample is, and each query in it has the
//! weight of those that were skipped. So a query that is skipped costs one random number and takes no lock.

use std::{
    cmp::Reverse,
    collections::VecDeque,
    mem,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use ahash::AHashMap;

use crate::protocol::{NAME_BYTES_MAX, QUESTION_AT, wire};
use lictor_io::mutex::lock;

/// Number of intervals for which the queries of a name are remembered, including the current one.
pub const INTERVALS: usize = 60;
/// Number of counted queries after which the share of the counted ones is halved, until the interval ends.
const SAMPLES_PER_RATE: u32 = 2000;
/// Largest weight of a counted query. At least one of this many queries is counted.
const WEIGHT_MAX: u32 = 128;
/// Number of samples that a name needs before their weights count. Otherwise each name of a random flood that happens
/// to be in the sample would seem frequent.
const SAMPLES_MIN: u32 = 4;
/// Maximum number of names. One more removes the rare ones.
const NAMES_MAX: usize = 1000;
/// Number of names that stay for their queries in the whole hour. As many stay for those in the last two intervals, so
/// that a new name can become the most frequent one.
const SURVIVORS: usize = NAMES_MAX / 4;

/// A name in wire form and lower case, and the number of its queries.
pub type NameCount = (Box<[u8]>, u64);

#[derive(Default)]
pub struct NameCounter {
    /// A query is skipped if its random number has one of these bits. Only the holder of the lock changes them.
    skip_mask: AtomicU32,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    names: AHashMap<Box<[u8]>, Counts>,
    /// Number of intervals that have ended.
    interval: u32,
    /// Number of counted queries since the share of the counted ones has changed.
    samples: u32,
}

/// The queries for one name.
#[derive(Default)]
struct Counts {
    /// Each interval that has queries, with their number. The latest is last.
    intervals: VecDeque<(u32, u32)>,
    /// Sum of the numbers in `intervals`.
    total: u64,
    samples: u32,
    /// Weights of the samples that do not count before there are `SAMPLES_MIN`.
    withheld: u32,
}

impl NameCounter {
    /// Counts the name in the question of a message, unless `random` decides to skip it.
    #[inline]
    pub fn count(&self, message: &[u8], random: u32) {
        let skip_mask = self.skip_mask.load(Relaxed);
        if random & skip_mask == 0 {
            self.add(message, skip_mask + 1);
        }
    }

    #[inline(never)]
    fn add(&self, message: &[u8], weight: u32) {
        let question = message.get(QUESTION_AT..).unwrap_or_default();
        let mut buffer = [0; NAME_BYTES_MAX];
        let Some(name) = wire::labels_end(question).and_then(|bytes| buffer.get_mut(..bytes)) else { return };
        name.copy_from_slice(&question[..name.len()]);
        name.make_ascii_lowercase();
        let mut table = lock(&self.table);
        table.add(name, weight);
        table.samples += 1;
        if table.samples == SAMPLES_PER_RATE {
            table.samples = 0;
            self.skip_mask.store((2 * self.skip_mask.load(Relaxed) + 1).min(WEIGHT_MAX - 1), Relaxed);
        }
    }

    /// Starts an interval, and forgets the queries of the oldest one.
    pub fn next_interval(&self) {
        let mut table = lock(&self.table);
        let interval = table.interval + 1;
        (table.interval, table.samples) = (interval, 0);
        self.skip_mask.store(0, Relaxed);
        table.names.retain(|_, counts| {
            counts.expire(interval);
            counts.total > 0
        });
    }

    /// Returns all names, the most frequent first.
    pub(crate) fn by_frequency(&self) -> Vec<NameCount> {
        let mut names: Vec<NameCount> =
            lock(&self.table).names.iter().map(|(name, counts)| (name.clone(), counts.total)).collect();
        names.sort_unstable_by(|(a, a_count), (b, b_count)| b_count.cmp(a_count).then_with(|| a.cmp(b)));
        names
    }
}

impl Table {
    fn add(&mut self, name: &[u8], weight: u32) {
        if let Some(counts) = self.names.get_mut(name) {
            return counts.add(self.interval, weight);
        }
        if self.names.len() >= NAMES_MAX {
            self.remove_rare_names();
        }
        self.names.entry(name.into()).or_default().add(self.interval, weight);
    }

    /// Removes at least half of the names of a full table.
    fn remove_rare_names(&mut self) {
        let interval = self.interval;
        // Returns the highest count that does not let a name stay.
        let threshold = |count: &dyn Fn(&Counts) -> u64| {
            let mut counts: Vec<u64> = self.names.values().map(count).collect();
            *counts.select_nth_unstable_by_key(SURVIVORS, |count| Reverse(*count)).1
        };
        let (total, recent) = (threshold(&|it| it.total), threshold(&|it| it.recent(interval)));
        // Many names may have the same count. They fill the remaining places, so that not all of them are lost.
        let mut places = SURVIVORS - self.names.values().filter(|counts| counts.total > total).count();
        self.names.retain(|_, counts| {
            let takes_place = counts.total == total && places > 0;
            places -= usize::from(takes_place);
            takes_place || counts.total > total || counts.recent(interval) > recent
        });
    }
}

impl Counts {
    fn add(&mut self, interval: u32, weight: u32) {
        self.samples = self.samples.saturating_add(1);
        self.withheld += weight - 1;
        let count = 1 + if self.samples >= SAMPLES_MIN { mem::take(&mut self.withheld) } else { 0 };
        match self.intervals.back_mut() {
            Some((latest, sum)) if *latest == interval => *sum = sum.saturating_add(count),
            _ => self.intervals.push_back((interval, count)),
        }
        self.total += u64::from(count);
    }

    /// Forgets the queries that are too old when `interval` starts.
    fn expire(&mut self, interval: u32) {
        self.intervals.retain(|(old, _)| interval - old < INTERVALS as u32);
        self.total = self.intervals.iter().map(|(_, count)| u64::from(*count)).sum();
    }

    /// Returns the number of queries in `interval` and in the one before it.
    fn recent(&self, interval: u32) -> u64 {
        let recent = self.intervals.iter().rev().take_while(|(old, _)| interval - old < 2);
        recent.map(|(_, count)| u64::from(*count)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Test(NameCounter, fastrand::Rng);

    impl Test {
        fn new() -> Test {
            Test(NameCounter::default(), fastrand::Rng::with_seed(1))
        }

        fn ask(&mut self, label: &str, times: usize) {
            let message = [&[0; QUESTION_AT][..], &[label.len() as u8], label.as_bytes(), &[0; 5]].concat();
            (0..times).for_each(|_| self.0.count(&message, self.1.u32(..)));
        }

        fn names(&self) -> Vec<(String, u64)> {
            let label = |name: &[u8]| String::from_utf8_lossy(&name[1..name.len() - 1]).into_owned();
            self.0.by_frequency().iter().map(|(name, count)| (label(name), *count)).collect()
        }
    }

    #[test]
    fn few_queries_are_counted_exactly_for_an_hour() {
        let mut test = Test::new();
        test.ask("web", 1500);
        test.ask("WEB", 499);
        test.ask("db", 1);
        test.0.next_interval();
        test.ask("db", 2);
        (1..59).for_each(|_| test.0.next_interval());
        assert_eq!(test.names(), [("web".into(), 1999), ("db".into(), 3)]);
        test.0.next_interval();
        assert_eq!(test.names(), [("db".into(), 2)]);
    }

    #[test]
    fn flood_of_random_names_leaves_the_frequent_ones_at_the_top() {
        let mut test = Test::new();
        test.ask("before", 20);
        for at in 0..400_000 {
            // Clients ask for A and AAAA records.
            test.ask(&format!("random{at}"), 2);
            test.ask("during", usize::from(at % 10 == 0));
        }
        let names = test.names();
        assert!(names.len() <= NAMES_MAX);
        assert!(names[0].0 == "during" && (34_000..46_000).contains(&names[0].1), "{:?}", names[0]);
        assert_eq!(names[1], ("before".into(), 20));
        assert!(names[2].1 <= 2, "{:?}", names[2]);
        assert_eq!(test.0.skip_mask.load(Relaxed), WEIGHT_MAX - 1);
    }

    #[test]
    fn new_name_overtakes_many_established_ones() {
        let mut test = Test::new();
        for interval in 0..20 {
            for at in 0..1500 {
                test.ask(&format!("old{at}"), 1);
                test.ask(&format!("established{}", at % 300), usize::from(at < 300));
                test.ask("new", usize::from(interval >= 15 && at % 100 == 0));
            }
            test.0.next_interval();
        }
        let (name, count) = test.names().swap_remove(0);
        assert!(name == "new" && (70..=75).contains(&count), "{name} {count}");
    }

    #[test]
    fn message_without_a_question_is_not_counted() {
        let counter = NameCounter::default();
        for message in [&[][..], &[0; QUESTION_AT], &[9; 16], &[0xc0; 16]] {
            counter.count(message, 0);
        }
        assert!(counter.by_frequency().is_empty());
    }
}
