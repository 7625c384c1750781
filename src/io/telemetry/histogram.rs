//! Histograms of durations with fixed buckets. Any thread can update and read them without locks.

use std::{array, time::Duration};

use super::counter::{Counter, nanos};

/// Upper bounds of the buckets, in microseconds. The last bucket has no bound.
const BOUNDS_MICROS: [u64; 17] = [
    25, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// Number of durations in each bucket, and their sum.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [Counter; BOUNDS_MICROS.len() + 1],
    sum_nanos: Counter,
}

/// The values of a [`Histogram`] at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HistogramValue {
    counts: [u64; BOUNDS_MICROS.len() + 1],
    sum_nanos: u64,
}

impl Histogram {
    pub fn record(&self, duration: Duration) {
        self.record_many(1, nanos(duration));
    }

    /// Records `count` equal durations.
    pub fn record_many(&self, count: u64, nanos: u64) {
        let bucket = BOUNDS_MICROS.iter().position(|bound| nanos <= bound * 1000);
        self.counts[bucket.unwrap_or(BOUNDS_MICROS.len())].add(count);
        self.sum_nanos.add(count.wrapping_mul(nanos));
    }

    pub fn read(&self) -> HistogramValue {
        let counts = array::from_fn(|at| self.counts[at].get());
        HistogramValue { counts, sum_nanos: self.sum_nanos.get() }
    }
}

impl HistogramValue {
    /// Combines two histograms.
    pub fn and(self, other: HistogramValue) -> HistogramValue {
        HistogramValue {
            counts: array::from_fn(|at| self.counts[at] + other.counts[at]),
            sum_nanos: self.sum_nanos.wrapping_add(other.sum_nanos),
        }
    }

    /// Returns the upper bound of each bucket in seconds, and the number of durations up to this bound.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = BOUNDS_MICROS.iter().map(|micros| *micros as f64 / 1e6).chain([f64::INFINITY]);
        let mut total = 0;
        bounds.zip(self.counts).map(move |(bound, count)| {
            total += count;
            (bound, total)
        })
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub fn sum_secs(&self) -> f64 {
        self.sum_nanos as f64 / 1e9
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_includes_its_bound_and_all_lower_buckets() {
        let histogram = Histogram::default();
        histogram.record_many(3, 25_000);
        histogram.record(Duration::from_nanos(25_001));
        histogram.record(Duration::from_secs(60));
        let value = histogram.read();
        let buckets: Vec<(f64, u64)> = value.buckets().collect();
        assert_eq!(buckets[..3], [(0.000025, 3), (0.0001, 4), (0.00025, 4)]);
        assert_eq!(buckets[buckets.len() - 2..], [(10.0, 4), (f64::INFINITY, 5)]);
        assert_eq!((value.count(), value.sum_secs()), (5, 60.000100001));
        assert_eq!(value.and(value).count(), 10);
    }
}
