//! Counters of the RPC client and of the RPC server.

use lictor_io::telemetry::{Counter, Metric};

#[derive(Debug, Default)]
pub struct Counters {
    /// Calls to servers.
    pub calls: Counter,
    /// Calls to servers that failed.
    pub failed: Counter,
    /// Reads that got the response of an identical one, and needed no call.
    pub shared_reads: Counter,
    /// Connections that were accepted.
    pub accepted: Counter,
    /// Connections that were rejected because of a limit.
    pub turned_away: Counter,
    /// TLS handshakes that were begun.
    pub handshakes: Counter,
    /// TLS handshakes that were not begun, because the server was too busy.
    pub postponed: Counter,
    /// Requests that were received.
    pub requests: Counter,
    /// Received requests that failed.
    pub not_done: Counter,
}

impl Counters {
    /// Returns the metrics of requests that this agent sends to servers.
    pub fn client_metrics(&self) -> Vec<Metric> {
        vec![
            Metric::count("consul.client.rpc", "RPC requests to servers.", self.calls.get()),
            Metric::count(
                "consul.client.rpc.failed",
                "RPC requests to servers that failed.",
                self.failed.get(),
            ),
            Metric::count(
                "lictor.client.shared_reads",
                "Reads that shared the RPC request of an identical one.",
                self.shared_reads.get(),
            ),
        ]
    }

    /// Returns the metrics of the TLS handshakes of a server.
    pub fn handshake_metrics(&self) -> [Metric; 2] {
        [
            Metric::count(
                "lictor.rpc.handshakes",
                "TLS handshakes of other agents that this server has begun.",
                self.handshakes.get(),
            ),
            Metric::count(
                "lictor.rpc.postponed",
                "TLS handshakes that this server has postponed, because it was too busy.",
                self.postponed.get(),
            ),
        ]
    }

    /// Returns the metrics of a server's RPC listener.
    pub fn server_metrics(&self) -> [Metric; 4] {
        [
            Metric::count("consul.rpc.accept_conn", "Accepted RPC connections.", self.accepted.get()),
            Metric::count("consul.rpc.request", "Received RPC requests.", self.requests.get()),
            Metric::count(
                "consul.rpc.request_error",
                "Received RPC requests that failed.",
                self.not_done.get(),
            ),
            Metric::count(
                "lictor.rpc.turned_away",
                "RPC connections that were rejected because of a limit.",
                self.turned_away.get(),
            ),
        ]
    }
}
