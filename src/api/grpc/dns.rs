//! `DNSService`: DNS queries that a proxy relays. The DNS server answers them with its own limits and rules for clients.
//! A call with a token has the rights of that token.

use std::net::Ipv4Addr;

use bytes::Bytes;
use tonic::Status;

use super::{
    call::{Call, decode, encode},
    messages::{DnsRequest, DnsResponse},
};
use lictor_dns::{Client, Transport};

pub async fn query(call: Call, request: Bytes) -> Result<Bytes, Status> {
    let DnsRequest { message, protocol } = decode(request)?;
    let transport = match protocol {
        1 => Transport::Tcp,
        2 => Transport::Udp,
        _ => {
            return Err(Status::invalid_argument(format!(
                "protocol: found {protocol}; expected 1 (TCP) or 2 (UDP)"
            )));
        }
    };
    if message.len() > u16::MAX.into() {
        return Err(Status::invalid_argument(format!(
            "msg: found {} bytes; expected at most 65535",
            message.len()
        )));
    }
    let client = Client { transport, ip: call.client.unwrap_or(Ipv4Addr::LOCALHOST.into()) };
    let (cluster, dns) = (&call.api.cluster, &call.api.dns);
    let response = if call.has_own_token && cluster.acls().is_some() && call.token != cluster.tokens().dns() {
        let is_local = cluster.token_resolver().for_other_datacenters(call.token.clone()).0.is_empty();
        dns.respond_with_token(&message, &client, call.token.clone(), is_local).await
    } else {
        dns.respond(&message, &client).await
    };
    match response {
        None => Err(Status::internal("msg: this is not a DNS query")),
        Some(message) if message.is_empty() => Err(Status::unavailable(
            "the agent could not finish this query, because it is stopping or the query took too long",
        )),
        Some(message) => Ok(encode(&DnsResponse { message })),
    }
}
