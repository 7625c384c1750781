//! Counters of a gossip pool's packets and streams.

use super::seal::OpenError;
use lictor_io::telemetry::Counter;

/// Packets, streams and bytes of one pool. Bytes include encryption, but no IP, UDP or TCP headers.
#[derive(Debug, Default)]
pub struct Traffic {
    pub packets_in: Counter,
    pub packets_out: Counter,
    pub packet_bytes_in: Counter,
    pub packet_bytes_out: Counter,
    /// Streams opened by other members.
    pub streams_in: Counter,
    /// Streams opened by this member.
    pub streams_out: Counter,
    pub stream_bytes_in: Counter,
    pub stream_bytes_out: Counter,
    /// Streams closed at once because their host had too many open.
    pub streams_shed: Counter,
    /// Streams that failed or timed out.
    pub streams_broken: Counter,
    /// Packets that the operating system did not accept. They are treated as lost.
    pub packets_unsent: Counter,
    /// Packets and streams from addresses outside the allowed networks.
    pub not_allowed: Counter,
    /// Packets and streams that could not be authenticated or decrypted, by [`OpenError::index`].
    pub refused: [Counter; OpenError::ALL.len()],
}

impl Traffic {
    /// Returns the number of packets and streams that were rejected.
    pub fn refused(&self) -> u64 {
        self.not_allowed.get() + self.refused.iter().map(Counter::get).sum::<u64>()
    }
}
