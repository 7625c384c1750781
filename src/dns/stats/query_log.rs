//! Logs responses at debug level.

use std::net::IpAddr;

use super::{
    QueryKind,
    query_stats::{code_name, type_name},
};
use crate::{
    protocol::{Parsed, wire},
    zones::display_name,
};

/// Returns whether responses are logged. It costs one relaxed atomic load, so that it can be called for each
/// query.
#[inline]
pub fn is_on() -> bool {
    tracing::enabled!(tracing::Level::DEBUG)
}

/// Logs the response to a query. Responses to malformed packets are not logged.
#[cold]
pub fn log_response(client: IpAddr, packet: &[u8], kind: QueryKind, response: &[u8]) {
    let Parsed::Query(query) = wire::parse(packet) else { return };
    let (name, record_type) = (display_name(query.name), type_name(query.qtype));
    tracing::debug!(name, r#type = record_type, rcode = code_name(kind, response), %client, "DNS query answered");
}
