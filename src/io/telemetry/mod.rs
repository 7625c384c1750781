//! Publishes the metrics and the log of an agent.
//!
//! Metrics are published for each interval of 10 s, as JSON and to a statsd server, and as running totals for
//! Prometheus. Clients can follow the log.
//!
//! ```text
//! metrics ── end_interval, every 10 s ──> Interval ──> JSON, streams, statsd
//!    └───────────────────────────────────> Prometheus text, at any time
//! ```

mod counter;
mod escape;
mod filter;
mod histogram;
mod interval;
mod level;
mod line;
mod log_file;
mod metric;
mod monitor;
mod process;
mod prometheus;
mod quantiles;
mod statsd;
mod syslog;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use chrono::{DateTime, DurationRound, TimeDelta, Utc};
use tokio::sync::watch;

pub use counter::{Counter, Summary, SummaryValue, nanos};
pub use escape::escape_controls;
pub use filter::{Filter, InvalidRule};
pub use histogram::{Histogram, HistogramValue};
pub use interval::{INTERVAL, Interval};
pub use level::log_filter;
pub use line::Line;
pub use log_file::{LogFile, LogFileSettings};
pub use metric::{Metric, ReadSummary, Value};
pub use monitor::{LogLines, Monitor};
pub use process::process_metrics;
pub use statsd::{Dogstatsd, send as send_statsd};
pub(crate) use syslog::severity;
pub use syslog::{Facility, SYSLOG_SOCKET, Syslog};

use crate::{clock, mutex::lock};
use interval::Totals;
use metric::Names;

/// Settings for publishing metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// First part of all names, instead of `consul`.
    pub prefix: Option<String>,
    /// Whether the names of gauges contain the name of the node, in JSON and for statsd.
    pub with_node: bool,
    /// Whether the names of gauges contain the name of the node in Prometheus' format.
    pub prometheus_with_node: bool,
    pub filter: Filter,
    pub prometheus: bool,
    /// The configured `prometheus_retention_time`. It is only reported, because no series expires.
    pub retention: Option<Duration>,
    /// Address of a statsd server as `host:port`.
    pub statsd: Option<String>,
    pub dogstatsd: Option<Dogstatsd>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            prefix: None,
            with_node: true,
            prometheus_with_node: false,
            filter: Filter::default(),
            prometheus: true,
            retention: None,
            statsd: None,
            dogstatsd: None,
        }
    }
}

/// How early an interval may end because the clock was adjusted, in milliseconds.
const EARLY_MILLIS_MAX: i64 = 100;

/// Publishes metrics.
pub struct Telemetry {
    /// The settings at the start. A reload replaces only the filter.
    settings: Settings,
    names: Names,
    /// Names in Prometheus' format. `None` if this format is disabled.
    prometheus_names: Option<Names>,
    filter: ArcSwap<Filter>,
    /// Start of the current interval, and the values of all metrics at that time.
    current: Mutex<CurrentInterval>,
    newest: watch::Sender<Option<Arc<Interval>>>,
}

struct CurrentInterval {
    at: DateTime<Utc>,
    totals: Totals,
}

impl Telemetry {
    pub fn new(settings: &Settings, node: &str) -> Self {
        let names = |with_node: bool| Names {
            prefix: settings.prefix.clone(),
            node: with_node.then(|| node.to_string()),
        };
        Telemetry {
            settings: settings.clone(),
            names: names(settings.with_node),
            prometheus_names: settings.prometheus.then(|| names(settings.prometheus_with_node)),
            filter: ArcSwap::from_pointee(settings.filter.clone()),
            current: Mutex::new(CurrentInterval { at: clock::utc(), totals: Totals::default() }),
            newest: watch::channel(None).0,
        }
    }

    /// Returns the settings that are in effect.
    pub fn settings(&self) -> Settings {
        Settings { filter: Filter::clone(&self.filter.load()), ..self.settings.clone() }
    }

    pub fn set_filter(&self, filter: Filter) {
        self.filter.store(Arc::new(filter));
    }

    /// Returns the time until the current interval ends. Intervals end at the same time on all agents.
    pub fn time_until_end(&self) -> Duration {
        time_until_end_at(clock::utc().timestamp_millis())
    }

    /// Ends the current interval with these metrics and publishes it.
    pub fn end_interval(&self, metrics: Vec<Metric>) {
        let interval = {
            let mut current = lock(&self.current);
            let (interval, totals) = self.metrics_since(&current, metrics);
            *current = CurrentInterval { at: clock::utc(), totals };
            interval
        };
        self.newest.send_replace(Some(Arc::new(interval)));
    }

    /// Returns the last completed interval.
    pub fn newest(&self) -> Option<Arc<Interval>> {
        self.newest.borrow().clone()
    }

    /// Returns the metrics of the current interval up to now.
    pub fn current_interval(&self, metrics: Vec<Metric>) -> Interval {
        self.metrics_since(&lock(&self.current), metrics).0
    }

    /// Returns a channel with each completed interval. A slow receiver misses intervals and gets only the
    /// newest.
    pub fn follow(&self) -> watch::Receiver<Option<Arc<Interval>>> {
        self.newest.subscribe()
    }

    /// Formats the metrics in Prometheus' text format. Returns `None` if this format is disabled.
    pub fn prometheus_text(&self, metrics: impl FnOnce() -> Vec<Metric>) -> Option<String> {
        let names = self.prometheus_names.as_ref()?;
        Some(prometheus::text(names, &self.filter.load(), &metrics()))
    }

    fn metrics_since(&self, current: &CurrentInterval, metrics: Vec<Metric>) -> (Interval, Totals) {
        let length = TimeDelta::from_std(INTERVAL).unwrap_or_default();
        // The start is rounded, because the task runs slightly late, or slightly early after a clock
        // adjustment.
        let first = current.totals.is_empty();
        let start = if first { current.at.duration_trunc(length) } else { current.at.duration_round(length) };
        let stamp = start.unwrap_or(current.at).format("%Y-%m-%d %H:%M:%S +0000 UTC").to_string();
        interval::compute(&current.totals, metrics, &self.names, &self.filter.load(), stamp)
    }
}

/// Returns the time until the end of the interval that contains `millis`. Just before the end it adds a whole
/// interval, because a clock adjustment may have caused the previous interval to end early. Otherwise the
/// same interval would end twice.
fn time_until_end_at(millis: i64) -> Duration {
    let length = INTERVAL.as_millis() as i64;
    let remaining = length - millis.rem_euclid(length);
    let remaining = if remaining <= EARLY_MILLIS_MAX { remaining + length } else { remaining };
    Duration::from_millis(u64::try_from(remaining).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_ends_once_even_if_the_clock_is_adjusted() {
        let times = [0, 1, 9_000, 9_995, 10_002, -5].map(|millis| time_until_end_at(millis).as_millis());
        assert_eq!(times, [10_000, 9_999, 1_000, 10_005, 9_998, 10_005]);
    }
}
