//! Counts the runs of checks.

use std::time::Duration;

use super::Kind;
use lictor_catalog::Status;
use lictor_io::telemetry::{Counter, Metric, ReadSummary, Summary};

/// Numbers and durations of the runs for each kind of check.
#[derive(Default)]
pub struct Counters {
    kinds: [KindCounters; Kind::NAMES.len()],
}

#[derive(Default)]
struct KindCounters {
    results: [Counter; STATUSES.len()],
    durations: Summary,
}

/// The statuses that a run can result in.
const STATUSES: [Status; 3] = [Status::Passing, Status::Warning, Status::Critical];

impl Counters {
    pub fn metrics(&self, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = Vec::new();
        for (kind, status, count) in self.results().filter(|(.., count)| *count > 0) {
            let help = "Check runs by their result, and expired TTLs.";
            let metric = Metric::count("lictor.check.runs", help, count).with("kind", kind);
            metrics.push(metric.with("status", status.to_string()));
        }
        for (kind, summary) in self.durations() {
            let spent = read(summary);
            if spent.count > 0 {
                metrics.push(
                    Metric::time("lictor.check.run", "Duration of check runs, in ms.", spent)
                        .with("kind", kind),
                );
            }
        }
        metrics
    }

    /// Records a completed run.
    pub fn record_run(&self, kind: &Kind, status: &Status, duration: Duration) {
        self.record_status(kind, status);
        if let Some(counters) = self.kind_counters(kind) {
            counters.durations.record_time(duration);
        }
    }

    /// Counts a result without a run, such as the expiry of a TTL.
    pub fn record_status(&self, kind: &Kind, status: &Status) {
        let at = STATUSES.iter().position(|known| known == status);
        if let (Some(counters), Some(at)) = (self.kind_counters(kind), at) {
            counters.results[at].add(1);
        }
    }

    /// Returns the number of results by kind and status.
    pub fn results(&self) -> impl Iterator<Item = (&'static str, &'static Status, u64)> {
        Kind::NAMES.into_iter().zip(&self.kinds).flat_map(|(name, kind)| {
            STATUSES.iter().zip(&kind.results).map(move |(status, counter)| (name, status, counter.get()))
        })
    }

    /// Returns the durations of the runs in nanoseconds, by kind.
    pub fn durations(&self) -> impl Iterator<Item = (&'static str, &Summary)> {
        Kind::NAMES.into_iter().zip(&self.kinds).map(|(name, kind)| (name, &kind.durations))
    }

    fn kind_counters(&self, kind: &Kind) -> Option<&KindCounters> {
        let name = kind.name();
        Some(&self.kinds[Kind::NAMES.iter().position(|known| *known == name)?])
    }
}
