//! Sends each interval to a statsd or DogStatsD server. Metrics that cannot be sent are lost.

use std::{sync::Arc, time::Duration};

use tokio::{net::UnixDatagram, sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    interval::{Gauge, Interval, Sample},
    metric::Labels,
};
use crate::net;

/// A server for DogStatsD, the form of statsd with tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dogstatsd {
    /// `host:port`, or `unix://` and the path of a socket.
    pub address: String,
    /// Tags of all metrics, such as `env:test`.
    pub tags: Vec<String>,
}

/// How labels are sent.
enum Format {
    /// As parts of the name.
    Statsd,
    /// As tags after these ones. The name of the node is removed from names, because the server adds the host.
    Tagged { tags: Vec<String>, node: Option<String> },
}

type Intervals = watch::Receiver<Option<Arc<Interval>>>;

/// Maximum size of a packet. It fits into one Ethernet frame.
const PACKET_BYTES_MAX: usize = 1432;
/// Timeout for resolving the address, and for sending one packet.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends each interval to `address` (`host:port`) until `stop`. If several intervals end during one transfer,
/// only the newest of them is sent.
pub async fn send(address: String, intervals: Intervals, stop: CancellationToken) {
    send_as(address, Format::Statsd, intervals, stop).await;
}

impl Dogstatsd {
    /// Sends each interval until `stop`. `node` is the name of the node if the names of gauges contain it.
    pub async fn send(self, node: Option<String>, intervals: Intervals, stop: CancellationToken) {
        send_as(self.address, Format::Tagged { tags: self.tags, node }, intervals, stop).await;
    }
}

async fn send_as(address: String, format: Format, mut intervals: Intervals, stop: CancellationToken) {
    let mut was_reachable = true;
    while let Some(Ok(())) = stop.run_until_cancelled(intervals.changed()).await {
        let Some(interval) = intervals.borrow_and_update().clone() else { continue };
        let sent = stop.run_until_cancelled(send_one(&address, packets(&interval, &format))).await;
        let is_reachable = match sent {
            None => return,
            Some(Ok(())) => true,
            Some(Err(error)) => {
                if was_reachable {
                    tracing::warn!(
                        address,
                        error,
                        "failed to send metrics to statsd; they are lost until it is reachable again"
                    );
                }
                false
            }
        };
        if is_reachable && !was_reachable {
            tracing::info!(address, "statsd is reachable again");
        }
        was_reachable = is_reachable;
    }
}

/// Sends one interval. The address is resolved each time because it may change.
async fn send_one(address: &str, packets: Vec<String>) -> Result<(), String> {
    if let Some(path) = address.strip_prefix("unix://") {
        let socket = UnixDatagram::unbound().map_err(|error| error.to_string())?;
        for packet in packets {
            let sent = timeout(TIMEOUT, socket.send_to(packet.as_bytes(), path)).await;
            sent.map_err(|_| "sending timed out")?.map_err(|error| error.to_string())?;
        }
        return Ok(());
    }
    let (host, port) = address.rsplit_once(':').ok_or("expected an address as HOST:PORT")?;
    let port = port.parse().map_err(|_| format!("{port:?} is not a port"))?;
    let found = timeout(TIMEOUT, net::lookup(host.trim_matches(['[', ']']), port)).await;
    let found = found.map_err(|_| "resolving the address timed out")?.map_err(|error| error.to_string())?;
    let addr = *found.first().ok_or("the name has no address")?;
    let socket = net::Datagram::bind(net::unspecified_address(addr)).map_err(|error| error.to_string())?;
    for packet in packets {
        let sent = timeout(TIMEOUT, socket.send_to(packet.as_bytes(), addr)).await;
        sent.map_err(|_| "sending timed out")?.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Formats one line per metric and fills packets with as many lines as fit.
fn packets(interval: &Interval, format: &Format) -> Vec<String> {
    let Interval { gauges, counters, samples, .. } = interval;
    let gauges = gauges.iter().map(|Gauge { name, value, labels }| {
        format.line(&format.gauge_name(name), labels, &format!("{value}|g"))
    });
    let counters = counters
        .iter()
        .map(|Sample { name, sum, labels, .. }| format.line(name, labels, &format!("{sum}|c")));
    // One line with the mean represents all values. Its sample rate gives their number.
    let samples = samples.iter().map(|Sample { name, mean, count, labels, .. }| {
        let rate = if *count > 1 { format!("|@{}", 1.0 / *count as f64) } else { String::new() };
        format.line(name, labels, &format!("{mean}|ms{rate}"))
    });
    let mut packets: Vec<String> = Vec::new();
    for line in gauges.chain(counters).chain(samples).filter(|line| line.len() <= PACKET_BYTES_MAX) {
        match packets.last_mut().filter(|packet| packet.len() + line.len() <= PACKET_BYTES_MAX) {
            Some(packet) => packet.push_str(&line),
            None => packets.push(line),
        }
    }
    packets
}

impl Format {
    fn gauge_name(&self, name: &str) -> String {
        match self {
            Format::Tagged { node: Some(node), .. } => name.replacen(&format!(".{node}."), ".", 1),
            _ => name.into(),
        }
    }

    fn line(&self, name: &str, labels: &Labels, value: &str) -> String {
        let Format::Tagged { tags, .. } = self else {
            return format!("{}:{value}\n", flat_name(name, labels));
        };
        let tags = tags.iter().cloned().chain(labels.iter().map(|(key, value)| format!("{key}:{value}")));
        let is_reserved = |letter: char| letter.is_whitespace() || "|,".contains(letter);
        let tags: Vec<String> =
            tags.filter(|tag| !tag.is_empty()).map(|tag| tag.replace(is_reserved, "_")).collect();
        let mark = if tags.is_empty() { "" } else { "|#" };
        format!("{}:{value}{mark}{}\n", flat_name(name, &Labels::new()), tags.join(","))
    }
}

/// Appends the values of the labels to the name, because statsd has no labels.
fn flat_name(name: &str, labels: &Labels) -> String {
    let mut flat = String::new();
    for part in
        [name].into_iter().chain(labels.iter().map(|(_, value)| &**value)).filter(|part| !part.is_empty())
    {
        if !flat.is_empty() {
            flat.push('.');
        }
        flat.extend(part.chars().map(|c| if c.is_whitespace() || ":|@".contains(c) { '_' } else { c }));
    }
    flat
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        telemetry::Summary,
        telemetry::{
            filter::Filter,
            interval::{self, Totals},
            metric::{Metric, Names},
        },
    };

    fn interval(metrics: Vec<Metric>) -> Interval {
        let names = Names { prefix: None, node: None };
        interval::compute(&Totals::new(), metrics, &names, &Filter::default(), String::new()).0
    }

    #[test]
    fn lines_have_statsds_format() {
        let summary = Summary::default();
        [1, 2, 3, 6].iter().for_each(|value| summary.record(*value));
        let metrics = vec![
            Metric::gauge("consul.peers", "", 1.5),
            Metric::count("lictor.queries", "", 3).with("type", "node").with("form", "a: b"),
            Metric::summary("consul.time", "", summary.read()),
        ];
        let expected = "consul.peers:1.5|g\nlictor.queries.node.a__b:3|c\nconsul.time:3|ms|@0.25\n";
        assert_eq!(packets(&interval(metrics), &Format::Statsd), [expected]);
    }

    #[tokio::test]
    async fn dogstatsd_gets_labels_as_tags_and_names_without_the_node() {
        let metrics = vec![
            Metric::gauge("consul.oak.peers", "", 1.5),
            Metric::count("lictor.queries", "", 3).with("form", "a,b|c"),
        ];
        let format = Format::Tagged { tags: vec!["env:test".into()], node: Some("oak".into()) };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("dsd.socket");
        let (server, mut packet) = (UnixDatagram::bind(&path).unwrap(), [0; PACKET_BYTES_MAX]);
        send_one(&format!("unix://{}", path.display()), packets(&interval(metrics), &format)).await.unwrap();
        let length = server.recv(&mut packet).await.unwrap();
        let expected = "consul.peers:1.5|g|#env:test\nlictor.queries:3|c|#env:test,form:a_b_c\n";
        assert_eq!(String::from_utf8_lossy(&packet[..length]), expected);
    }

    #[test]
    fn packets_have_a_limited_size_and_contain_all_lines() {
        let metrics: Vec<Metric> = (0..300)
            .map(|n| {
                Metric::count("lictor.queries", "", 1)
                    .with("form", "x".repeat(1 + n * 7 % 90))
                    .with("n", n.to_string())
            })
            .chain([Metric::count("lictor.queries", "", 1).with("form", "x".repeat(PACKET_BYTES_MAX))])
            .collect();
        let packets = packets(&interval(metrics), &Format::Statsd);
        assert!(packets.iter().all(|packet| packet.len() <= PACKET_BYTES_MAX && packet.ends_with('\n')));
        assert_eq!(packets.iter().map(|packet| packet.lines().count()).sum::<usize>(), 300);
        assert!(packets.len() < 20, "{}", packets.len());
    }
}
