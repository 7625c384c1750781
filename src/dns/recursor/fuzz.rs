//! Fuzz target for the responses of recursors. `tests/fuzz/shared/dns.rs` compares its results with hickory's.

use std::net::Ipv4Addr;

use fastrand::Rng;

pub use super::response::Age;
use super::{
    aliases::{self, Aliases},
    codec::{ParsedResponse, Question},
    foreign,
};
use crate::{
    Client, Settings, Transport,
    protocol::{Data, NAME_BYTES_MAX, Owner, Parsed, message::kind, raw_record::records, wire},
    respond::ResponseLimits,
};

const ID: u16 = 0x1234;
const NAME: &[u8] = b"\x03www\x07example\x03com\0";

/// Parses a response, and forwards it within the limits of a client. Returns the client's query, the response to it
/// and its age, or `None` if the response is rejected.
pub fn forward(packet: &[u8], random: &mut Rng) -> Option<(Vec<u8>, Vec<u8>, Age)> {
    let qtype = packet.get(29..31).map_or(1, |kind| u16::from_be_bytes([kind[0], kind[1]]));
    let asked = Question { name: NAME.into(), qtype, qclass: 1, dnssec_ok: random.bool(), cd: false };
    let ParsedResponse::Usable(message) = asked.parse_response(ID, packet) else { return None };
    assert!(message.ttl_secs <= 86_400);
    for record in message.records(Age::Stale, qtype, random.usize(..)) {
        let mut names = vec![&record.owner];
        names.extend(match &record.data {
            Data::Cname(name) => Some(name),
            Data::Address(_) | Data::Whole { .. } => None,
            other => panic!("{other:?} in the answer"),
        });
        for name in names {
            let Owner::Elsewhere(labels) = name else { panic!("{name:?} in the answer") };
            assert!(labels.len() < NAME_BYTES_MAX);
        }
    }
    let packet_sent = question(qtype, random);
    let Parsed::Query(query) = wire::parse(&packet_sent) else {
        panic!("not a question: {packet_sent:02x?}")
    };
    let transport = if random.bool() { Transport::Udp } else { Transport::Tcp };
    let client = Client { transport, ip: Ipv4Addr::LOCALHOST.into() };
    let limits = ResponseLimits::new(&Settings::default(), &client, &query);
    let age = [Age::New, Age::Secs(random.u32(..400)), Age::Stale][random.usize(..3)];
    let mut out = vec![1, 2, 3];
    message.write(&mut out, &query, &limits, age, random.usize(..));
    let rotated_bytes = out.len();
    message.write(&mut out, &query, &limits, age, 0);
    assert!(out.len() <= limits.bytes_max && out.len() == rotated_bytes, "{} bytes", out.len());
    let only_aliases = aliases::cut(&message, &asked, &|_, _| true);
    let aliases = only_aliases.and_then(|response| Aliases::new(&response, age, &query, &limits));
    if let Some(joined) = aliases.and_then(|aliases| aliases.join(&out, random.bool())) {
        assert!(joined.len() <= limits.bytes_max && joined[..2] == out[..2], "{joined:02x?}");
    }
    if let Some(rest) = foreign::remove(message, &asked, &|_| true) {
        assert!(records(rest.message()).iter().all(|(section, _, it)| *section < 2 || it.kind != kind::A));
    }
    assert!(out.starts_with(&packet_sent[..2]) && out[2] & 0x80 != 0, "not a reply");
    Some((packet_sent, out, age))
}

fn question(qtype: u16, random: &mut Rng) -> Vec<u8> {
    let mut packet = [&random.u16(..).to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    packet.extend(NAME.iter().map(|byte| if random.bool() { byte.to_ascii_uppercase() } else { *byte }));
    packet.extend_from_slice(&[qtype.to_be_bytes(), [0, 1]].concat());
    if random.bool() {
        packet[11] = 1;
        packet.extend_from_slice(&[0, 0, 41, 4, 208, 0, 0, 0x80, 0, 0, 0]);
    }
    packet
}
