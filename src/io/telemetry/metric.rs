//! A metric with its name and its value.

use super::{
    counter::{Summary, SummaryValue},
    histogram::HistogramValue,
};

/// A metric of an agent at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Dotted name. It starts with `consul`, `lictor` or `process`.
    pub name: &'static str,
    pub labels: Labels,
    pub help: &'static str,
    pub value: Value,
}

/// Names and values, in the order in which they are published.
pub type Labels = Vec<(&'static str, String)>;

/// Reads a summary: [`Summary::take`] at the end of an interval, otherwise [`Summary::read`].
pub type ReadSummary = fn(&Summary) -> SummaryValue;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    /// A value that may rise and fall.
    Gauge(f64),
    /// Number of events since the start.
    Count(u64),
    /// Any other total that only rises, such as CPU time.
    Total(f64),
    /// Statistics of recorded values. Times are in milliseconds, as in Consul.
    Summary(SummaryValue),
    /// Durations in seconds. They are published for Prometheus only, because other formats have no histograms.
    Histogram(HistogramValue),
}

impl Metric {
    pub fn gauge(name: &'static str, help: &'static str, value: f64) -> Self {
        Metric { name, labels: Vec::new(), help, value: Value::Gauge(value) }
    }

    pub fn count(name: &'static str, help: &'static str, count: u64) -> Self {
        Metric { name, labels: Vec::new(), help, value: Value::Count(count) }
    }

    pub fn summary(name: &'static str, help: &'static str, summary: SummaryValue) -> Self {
        Metric { name, labels: Vec::new(), help, value: Value::Summary(summary) }
    }

    /// Creates a metric of times. The recorded values are in nanoseconds.
    pub fn time(name: &'static str, help: &'static str, nanos: SummaryValue) -> Self {
        Metric::summary(name, help, nanos.per(1e6))
    }

    pub fn histogram(name: &'static str, help: &'static str, value: HistogramValue) -> Self {
        Metric { name, labels: Vec::new(), help, value: Value::Histogram(value) }
    }

    pub fn with(mut self, label: &'static str, value: impl Into<String>) -> Self {
        self.labels.push((label, value.into()));
        self
    }
}

/// Builds the published names of metrics from the operator's settings.
pub struct Names {
    pub prefix: Option<String>,
    /// Name of the node. Gauges contain it after the first part of their name.
    pub node: Option<String>,
}

impl Names {
    pub fn published_name(&self, metric: &Metric) -> String {
        let (first, rest) = metric.name.split_once('.').unwrap_or((metric.name, ""));
        let mut name = match &self.prefix {
            None => first.to_string(),
            Some(prefix) if first == "consul" => prefix.clone(),
            Some(prefix) => format!("{prefix}.{first}"),
        };
        let has_node = matches!(metric.value, Value::Gauge(_) | Value::Total(_));
        for part in self.node.as_deref().filter(|_| has_node).into_iter().chain([rest]) {
            name.push('.');
            name.push_str(part);
        }
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_contain_the_prefix_and_the_node() {
        let name = |prefix: Option<&str>, node: Option<&str>, metric: &Metric| {
            Names { prefix: prefix.map(Into::into), node: node.map(Into::into) }.published_name(metric)
        };
        let (gauge, count) = (Metric::gauge("consul.a.b", "", 1.0), Metric::count("lictor.a", "", 1));
        assert_eq!(name(None, Some("oak"), &gauge), "consul.oak.a.b");
        assert_eq!(name(Some("x"), None, &gauge), "x.a.b");
        assert_eq!(name(None, Some("oak"), &count), "lictor.a");
        assert_eq!(name(Some("x"), Some("oak"), &count), "x.lictor.a");
    }
}
