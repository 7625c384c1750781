//! Counters and summaries that any thread can update and read without locks.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use super::quantiles::{Quantiles, RecentValues, quantiles};

/// A counter that only rises.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// Adds to the counter faster than `add`, but only one thread may write to it.
    #[inline]
    pub fn add_single_writer(&self, count: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(count), Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Statistics of recorded values: their number, sum, squares, minimum, maximum and quantiles.
#[derive(Debug)]
pub struct Summary {
    count: AtomicU64,
    sum: AtomicU64,
    /// Sum of the squared values, as the bits of an `f64`, because an integer would overflow.
    squares: AtomicU64,
    min: AtomicU64,
    max: AtomicU64,
    /// Created with the first value, because it needs 5 KB, and most summaries stay empty.
    recent: OnceLock<Box<RecentValues>>,
}

/// The values of a [`Summary`] at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SummaryValue {
    pub count: u64,
    pub sum: f64,
    /// Sum of the squared values.
    pub squares: f64,
    /// Smallest value since the last call of `Summary::take`, or 0 if there is none.
    pub min: f64,
    pub max: f64,
    /// The quantiles 0.5, 0.9 and 0.99 of the current and the previous interval. `None` if those have no values.
    pub quantiles: Option<Quantiles>,
}

impl Default for Summary {
    fn default() -> Self {
        let zero = AtomicU64::default;
        let (min, recent) = (u64::MAX.into(), OnceLock::new());
        Summary { count: zero(), sum: zero(), squares: zero(), min, max: zero(), recent }
    }
}

impl Summary {
    pub fn record(&self, value: u64) {
        self.record_many(1, value);
    }

    /// Records a time in nanoseconds.
    pub fn record_time(&self, time: Duration) {
        self.record(nanos(time));
    }

    /// Records `count` values whose sum is `sum`. Each counts as their mean.
    pub fn record_many(&self, count: u64, sum: u64) {
        let mean = sum / count.max(1);
        self.count.fetch_add(count, Relaxed);
        self.sum.fetch_add(sum, Relaxed);
        let squares = mean as f64 * mean as f64 * count as f64;
        let add = |bits| Some((f64::from_bits(bits) + squares).to_bits());
        // The update cannot fail, because the closure always returns a value.
        let _ignored = self.squares.try_update(Relaxed, Relaxed, add);
        // A new extreme is rare, and a read costs much less than an atomic update.
        if mean < self.min.load(Relaxed) {
            self.min.fetch_min(mean, Relaxed);
        }
        if mean > self.max.load(Relaxed) {
            self.max.fetch_max(mean, Relaxed);
        }
        self.recent.get_or_init(Box::default).record(count, mean);
    }

    pub fn read(&self) -> SummaryValue {
        self.with(self.min.load(Relaxed), self.max.load(Relaxed))
    }

    /// Returns the values, resets the minimum and the maximum, and begins a new interval for the quantiles. Only the
    /// task that ends each interval calls this.
    pub fn take(&self) -> SummaryValue {
        let value = self.with(self.min.swap(u64::MAX, Relaxed), self.max.swap(0, Relaxed));
        if let Some(recent) = self.recent.get() {
            recent.end_interval();
        }
        value
    }

    /// Reads several summaries as one. `read` is [`Summary::read`] or [`Summary::take`].
    pub fn combine(parts: &[&Summary], read: fn(&Summary) -> SummaryValue) -> SummaryValue {
        let recent: Vec<&RecentValues> = parts.iter().filter_map(|part| part.recent()).collect();
        let quantiles = quantiles(&recent);
        let combined = parts.iter().copied().map(read).fold(SummaryValue::default(), SummaryValue::and);
        SummaryValue { quantiles, ..combined }
    }

    fn recent(&self) -> Option<&RecentValues> {
        self.recent.get().map(Box::as_ref)
    }

    fn with(&self, min: u64, max: u64) -> SummaryValue {
        SummaryValue {
            count: self.count.load(Relaxed),
            sum: self.sum.load(Relaxed) as f64,
            squares: f64::from_bits(self.squares.load(Relaxed)),
            min: if min == u64::MAX { 0.0 } else { min as f64 },
            max: max as f64,
            quantiles: quantiles(self.recent().as_slice()),
        }
    }
}

impl SummaryValue {
    /// Converts to a unit that is `by` times as large.
    pub fn per(self, by: f64) -> SummaryValue {
        let SummaryValue { count, sum, squares, min, max, quantiles } = self;
        let quantiles = quantiles.map(|values| values.map(|value| value / by));
        SummaryValue {
            count,
            sum: sum / by,
            squares: squares / by / by,
            min: min / by,
            max: max / by,
            quantiles,
        }
    }

    /// Combines two summaries. If both have quantiles, the result has none; [`Summary::combine`] computes them.
    pub fn and(self, other: SummaryValue) -> SummaryValue {
        let min = [self, other].into_iter().filter(|it| it.count > 0 && it.max > 0.0).map(|it| it.min);
        SummaryValue {
            count: self.count + other.count,
            sum: self.sum + other.sum,
            squares: self.squares + other.squares,
            min: min.reduce(f64::min).unwrap_or(0.0),
            max: self.max.max(other.max),
            quantiles: self.quantiles.xor(other.quantiles),
        }
    }

    /// Returns what was recorded after `earlier`. The minimum, the maximum and the quantiles stay the current ones.
    pub fn since(self, earlier: &SummaryValue) -> SummaryValue {
        SummaryValue {
            count: self.count.saturating_sub(earlier.count),
            sum: self.sum - earlier.sum,
            squares: self.squares - earlier.squares,
            ..self
        }
    }

    pub fn mean(&self) -> f64 {
        if self.count == 0 { 0.0 } else { self.sum / self.count as f64 }
    }

    pub fn deviation(&self) -> f64 {
        let count = self.count as f64;
        if self.count < 2 {
            return 0.0;
        }
        // Rounding errors can make the variance slightly negative.
        ((count * self.squares - self.sum * self.sum) / (count * (count - 1.0))).max(0.0).sqrt()
    }
}

/// Converts a time to nanoseconds. Times beyond 584 years become the maximum.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_sum_mean_and_deviation() {
        let summary = Summary::default();
        assert_eq!(summary.read(), SummaryValue::default());
        [2, 4, 4, 4, 5, 5, 7, 9].iter().for_each(|value| summary.record(*value));
        let first = summary.take();
        assert_eq!((first.count, first.sum, first.mean()), (8, 40.0, 5.0));
        assert_eq!((first.min, first.max), (2.0, 9.0));
        assert!((first.deviation() - 2.138).abs() < 0.001);
        summary.record_many(2, 6);
        let next = summary.read().since(&first);
        let quantiles = Some([4.0, 7.0, 9.0]);
        let expected = SummaryValue { count: 2, sum: 6.0, squares: 18.0, min: 3.0, max: 3.0, quantiles };
        assert_eq!((next, next.deviation()), (expected, 0.0), "take() resets the minimum and the maximum");
        let quantiles = Some([2.0, 3.5, 4.5]);
        assert_eq!(
            next.per(2.0),
            SummaryValue { count: 2, sum: 3.0, squares: 4.5, min: 1.5, max: 1.5, quantiles }
        );
        assert_eq!(next.and(SummaryValue::default()), next);
        assert_eq!(next.and(first).min, 2.0);
    }

    #[test]
    fn combined_summaries_have_the_quantiles_of_all_values() {
        let (many, few, empty) = (Summary::default(), Summary::default(), Summary::default());
        many.record_many(95, 95 * 2);
        few.record_many(5, 5 * 30);
        let parts = [&many, &few, &empty];
        let combined = Summary::combine(&parts, Summary::take);
        assert_eq!((combined.count, combined.quantiles), (100, Some([2.0, 2.0, 30.0])));
        Summary::combine(&parts, Summary::take);
        let later = Summary::combine(&parts, Summary::read);
        assert_eq!((later.count, later.quantiles), (100, None));
    }

    #[test]
    fn counter_adds_up() {
        let counter = Counter::default();
        counter.add(2);
        counter.add_single_writer(3);
        assert_eq!(counter.get(), 5);
    }
}
