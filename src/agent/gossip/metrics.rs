//! Metrics of the gossip pool. They have Consul's names where Consul has the same metric.

use super::{members::status_counts, membership::Membership};
use lictor_gossip::{OpenError, Status};
use lictor_io::telemetry::Metric;

impl Membership {
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let mut metrics = self.member_metrics();
        let (traffic, counters, changes) = (self.pool.traffic(), self.pool.counters(), &self.counters);
        let counts = [
            ("consul.memberlist.udp.sent", "Bytes of sent gossip packets.", &traffic.packet_bytes_out),
            ("consul.memberlist.udp.received", "Bytes of received gossip packets.", &traffic.packet_bytes_in),
            ("consul.memberlist.tcp.connect", "TCP connections to other members.", &traffic.streams_out),
            ("consul.memberlist.tcp.accept", "TCP connections from other members.", &traffic.streams_in),
            ("consul.memberlist.tcp.sent", "Bytes of gossip sent over TCP.", &traffic.stream_bytes_out),
            ("lictor.gossip.tcp_received", "Bytes of gossip received over TCP.", &traffic.stream_bytes_in),
            ("lictor.gossip.packets_sent", "Sent gossip packets.", &traffic.packets_out),
            ("lictor.gossip.packets_received", "Received gossip packets.", &traffic.packets_in),
            (
                "lictor.gossip.packets_unsent",
                "Gossip packets that the operating system did not send.",
                &traffic.packets_unsent,
            ),
            (
                "lictor.gossip.streams_broken",
                "TCP connections that ended before the message was complete.",
                &traffic.streams_broken,
            ),
            ("consul.memberlist.msg.suspect", "Suspicions that this agent raised.", &counters.suspected),
            ("consul.serf.member.join", "Members that joined or recovered.", &changes.joined),
            ("consul.serf.member.left", "Members that left.", &changes.left),
            ("consul.serf.member.failed", "Members that failed.", &changes.failed),
            ("consul.serf.events", "Received user events.", &changes.events),
            (
                "lictor.gossip.events_lost",
                "User events that were lost because they arrived too fast.",
                &changes.events_lost,
            ),
            (
                "lictor.gossip.cleared",
                "Suspicions raised by this agent that were withdrawn.",
                &counters.cleared,
            ),
            (
                "lictor.gossip.failed",
                "Suspicions raised by this agent that ended in a failure.",
                &counters.failed,
            ),
            (
                "lictor.gossip.refuted",
                "How often this agent refuted a suspicion against itself.",
                &counters.refuted,
            ),
            (
                "lictor.gossip.renewed",
                "How often this agent was declared failed and rejoined.",
                &counters.renewed,
            ),
            (
                "lictor.gossip.conflicts",
                "Messages of another agent with the same node name.",
                &counters.conflicts,
            ),
            ("lictor.gossip.probes", "Probes of other members.", &counters.probes),
            ("lictor.gossip.probes_failed", "Probes without a direct response.", &counters.probes_failed),
            ("lictor.gossip.syncs", "Full synchronizations with other members.", &counters.syncs),
            (
                "lictor.gossip.synced",
                "Members that were updated by full synchronizations.",
                &counters.synced_rows,
            ),
            (
                "lictor.gossip.stopped",
                "How often this process was found to have been paused.",
                &counters.pauses,
            ),
        ];
        metrics.extend(counts.map(|(name, help, counter)| Metric::count(name, help, counter.get())));
        let reasons =
            OpenError::ALL.map(|refused| (reason_label(refused), traffic.refused[refused.index()].get()));
        let more = [
            ("foreign", traffic.not_allowed.get()),
            ("malformed", counters.malformed.get()),
            ("future", counters.unknown_version.get()),
            ("misaddressed", counters.misaddressed.get()),
            ("rejected_members", counters.rejected_members.get()),
            ("bounds", counters.over_limit.get()),
        ];
        for (reason, count) in reasons.into_iter().chain(more) {
            let help = "Gossip packets and TCP connections that were rejected, by reason.";
            metrics.push(Metric::count("lictor.gossip.refused", help, count).with("reason", reason));
        }
        metrics
    }

    fn member_metrics(&self) -> Vec<Metric> {
        let members = self.pool.members();
        let (mut servers, mut clients) = (0, 0);
        for member in members.borrow().values().filter(|member| member.status == Status::Alive) {
            *if member.is_server() { &mut servers } else { &mut clients } += 1;
        }
        let datacenter = &*self.identity.datacenter;
        let gauge = |name, help, count: usize| Metric::gauge(name, help, count as f64);
        let mut metrics = vec![
            gauge("consul.members.servers", "Servers that are alive.", servers)
                .with("datacenter", datacenter),
            gauge("consul.members.clients", "Client agents that are alive.", clients)
                .with("datacenter", datacenter),
        ];
        let status_counts = status_counts(&self.pool);
        for status in [Status::Alive, Status::Leaving, Status::Left, Status::Failed] {
            let count = status_counts.get(&status).copied().unwrap_or_default();
            let metric = gauge("lictor.members", "Known members, by status.", count);
            metrics.push(metric.with("status", status.to_string()));
        }
        metrics
    }
}

fn reason_label(refused: OpenError) -> &'static str {
    match refused {
        OpenError::Size => "size",
        OpenError::Version => "version",
        OpenError::Unencrypted => "unencrypted",
        OpenError::Key => "key",
        OpenError::Broken => "broken",
        OpenError::Replayed => "replayed",
    }
}
