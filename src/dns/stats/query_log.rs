//! Logs responses at debug level, and adds them to the list of the latest queries.

use std::{net::IpAddr, time::Duration};

use super::{
    QueryKind, QueryStats, QueryTransport,
    latest::Recorded,
    query_stats::{code_name, type_name},
};
use crate::{
    protocol::{Parsed, wire},
    zones::{self, display_name},
};
use lictor_io::clock;

/// Number of bytes of a response that the list of the latest queries keeps.
const RECORDED_BYTES_MAX: usize = 512;

/// Returns whether responses are logged or recorded. It costs two relaxed atomic loads, so that it can be called for
/// each query.
#[inline]
pub fn is_on(stats: &QueryStats) -> bool {
    stats.latest_if_on().is_some() || tracing::enabled!(tracing::Level::DEBUG)
}

/// Logs and records the response to a query, unless the packet is malformed. `waited` is the time that a deferred
/// query has taken.
#[cold]
pub fn log_response(
    stats: &QueryStats,
    client: IpAddr,
    packet: &[u8],
    kind: QueryKind,
    response: &[u8],
    waited: Option<Duration>,
) {
    let Parsed::Query(query) = wire::parse(packet) else { return };
    let status = code_name(kind, response);
    tracing::debug!(
        name = display_name(query.name),
        r#type = type_name(query.qtype),
        rcode = status,
        %client,
        "DNS query answered"
    );
    let Some(latest) = stats.latest_if_on() else { return };
    let recorded = Recorded {
        time: clock::utc(),
        client: client.to_canonical(),
        transport: match stats.transport() {
            QueryTransport::UdpBatch | QueryTransport::UdpPlain => "udp",
            other => other.label(),
        },
        name: query.name.to_ascii_lowercase(),
        record_type: zones::type_name(query.qtype),
        status,
        answers: response.get(6..8).map_or(0, |count| u16::from_be_bytes([count[0], count[1]])),
        response: response[..response.len().min(RECORDED_BYTES_MAX)].to_vec(),
        waited,
    };
    latest.add(recorded, clock::now());
}
