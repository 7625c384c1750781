//! Fuzz targets for DNS. They compare with hickory, on which the library does not depend.

use std::{net::IpAddr, sync::LazyLock};

use hickory_proto::{
    op::{Message, MessageType, OpCode, ResponseCode},
    rr,
};
use lictor_catalog::{Catalog, Command, Node, Register, Service};
use lictor_dns::{
    CatalogState, Client, Responder, Response, Settings, StaticZones, Transport, View, ZoneFiles,
    recursor_fuzz::{self, Age},
    sign_fuzz, zone_fuzz,
};

use super::{random_of, seeds};

pub fn query(packet: &[u8]) -> bool {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(catalog);
    static ZONES: LazyLock<StaticZones> = LazyLock::new(|| {
        let mut files = ZoneFiles::default();
        files.read(&[seeds::path("zones")], &["consul."], true);
        files.zones(true)
    });
    let (mut random, mut out) = (random_of(packet), Vec::new());
    let settings = any_settings(&mut random);
    let transport = if random.bool() { Transport::Udp } else { Transport::Tcp };
    let client = Client { transport, ip: IpAddr::from([127, 0, 0, 1]) };
    let catalog = (random.u8(..8) > 0).then_some(&*CATALOG);
    for mut responder in [Responder::new(1), Responder::without_tables(1)] {
        let state = if random.u8(..8) > 0 { CatalogState::Current } else { CatalogState::Stale };
        responder.respond(&View::new(catalog, &settings, &ZONES, state), &client, packet, &mut out);
        if let Err(fault) = check_reply(packet, &out, &settings, transport) {
            panic!("{fault}\n{packet:02x?}\n{out:02x?}\n{settings:?} {transport:?}");
        }
    }
    out.get(3).is_some_and(|flags| flags & 0xf != 1)
}

/// A response of a recursor must reach the client with the same records, or be rejected.
pub fn response(packet: &[u8]) -> bool {
    // `lictor explain` shows any message.
    Response::read(packet);
    sign_fuzz::response(packet);
    let Some((query, out, age)) = recursor_fuzz::forward(packet, &mut random_of(packet)) else {
        return false;
    };
    compare(packet, &out, &query, age);
    true
}

/// Each name of a valid zone must get a response that hickory can parse.
pub fn zone_file(text: &[u8]) -> bool {
    static INCLUDED: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| seeds::files("corpus/zones"));
    let mut random = random_of(text);
    let included = &INCLUDED[random.usize(..INCLUDED.len())];
    zone_fuzz::read(text, included, &mut random, check_response)
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for number in 0..40 {
        let node = Node {
            name: format!("n{number}").as_str().into(),
            address: format!("10.1.0.{number}").as_str().into(),
            meta: Some([("rack", "r7".into())].into_iter().collect()),
            ..Node::default()
        };
        let name = if number == 0 { "consul" } else { "pay" };
        let service = Service { id: name.into(), name: name.into(), port: 80, ..Service::default() };
        let register = Register { node, service: Some(service), ..Register::default() };
        catalog.apply(Command::Register(Box::new(register))).0.unwrap();
    }
    catalog
}

fn any_settings(random: &mut fastrand::Rng) -> Settings {
    Settings {
        udp_answer_limit: random.usize(..5),
        enable_truncate: random.bool(),
        disable_compression: random.bool(),
        udp_bytes_max_loopback: random.u16(512..4096),
        dnssec: random.bool().then(sign_fuzz::keys),
        ..Settings::default()
    }
}

/// Checks a reply to any packet.
fn check_reply(packet: &[u8], reply: &[u8], settings: &Settings, transport: Transport) -> Result<(), String> {
    let is_query = packet.len() >= 12 && packet[2] & 0x80 == 0;
    if reply.is_empty() {
        return if is_query { Err("a query without a response".into()) } else { Ok(()) };
    }
    if !is_query {
        return Err("a response to a packet that is not a query".into());
    }
    let own_max = usize::from(settings.udp_bytes_max_loopback);
    if reply.len() > if transport == Transport::Udp { own_max } else { 65535 } {
        return Err(format!("{} bytes", reply.len()));
    }
    // An ECS option with address family 0 is repeated in the response (RFC 7871). hickory cannot parse it.
    let of_no_family = [0, 8, 0, 4, 0, 0, 0, 0];
    let message = match Message::from_vec(reply) {
        Err(_) if reply.windows(8).any(|window| window == of_no_family) => return Ok(()),
        read => read.map_err(|error| format!("hickory cannot parse the response: {error}"))?,
    };
    let head = &message.metadata;
    if head.message_type != MessageType::Response || reply[..2] != packet[..2] {
        return Err("not a response to this packet".into());
    }
    // lictor must understand each query that hickory understands.
    let Ok(asked) = Message::from_vec(packet) else { return Ok(()) };
    let plain = asked.metadata.op_code == OpCode::Query && asked.queries.len() == 1;
    let counts = [
        asked.answers.len(),
        asked.authorities.len(),
        asked.additionals.len() + usize::from(asked.edns.is_some()),
    ];
    if plain && counts[0] <= 1 && counts[1] <= 1 && counts[2] <= 2 {
        let excused = points_back(&packet[12..]) || has_cut_option(packet);
        if head.response_code == ResponseCode::FormErr && !excused {
            return Err("FORMERR for a valid query".into());
        }
        let echoed = message.queries.first().map(|query| query.name().to_string());
        if echoed.is_some_and(|echoed| echoed != asked.queries[0].name().to_string()) {
            return Err("the response has another question".into());
        }
    }
    Ok(())
}

/// Whether the first name contains a compression pointer. hickory follows it into the header; lictor rejects it.
fn points_back(name: &[u8]) -> bool {
    let mut at = 0;
    while let Some(length @ 1..=63) = name.get(at) {
        at += 1 + usize::from(*length);
    }
    name.get(at).is_some_and(|byte| *byte >= 0xc0)
}

/// Whether an EDNS option is longer than its OPT record. hickory accepts the options before it; lictor rejects the
/// packet.
fn has_cut_option(packet: &[u8]) -> bool {
    let number =
        |at: usize| packet.get(at..at + 2).map_or(0, |two| usize::from(two[0]) << 8 | usize::from(two[1]));
    let is_opt = |at: &usize| packet[*at..].starts_with(&[0, 0, 41]);
    (12..packet.len()).filter(is_opt).any(|opt| {
        let (mut at, end) = (opt + 11, opt + 11 + number(opt + 9));
        while at + 4 <= end {
            at += 4 + number(at + 2);
        }
        at != end
    })
}

/// Returns whether all compression pointers refer to the queried name. Others may refer to bytes that change,
/// such as the header or a TTL.
fn is_sane(packet: &[u8]) -> bool {
    let pointers = packet[12..].windows(2).filter(|pair| pair[0] >= 0xc0);
    pointers
        .map(|pair| usize::from(pair[0] & 0x3f) << 8 | usize::from(pair[1]))
        .all(|to| (12..29).contains(&to))
}

/// Checks that hickory finds the same records in the response to the client as in the original response.
fn compare(packet: &[u8], out: &[u8], query: &[u8], age: Age) {
    let Some(original) = Message::from_vec(packet).ok().filter(|_| is_sane(packet)) else { return };
    let forwarded =
        Message::from_vec(out).unwrap_or_else(|error| panic!("{error}\n{packet:02x?}\n{out:02x?}"));
    assert_eq!(forwarded.metadata.id, u16::from_be_bytes([query[0], query[1]]));
    assert_eq!(forwarded.edns.is_some(), query[11] == 1);
    if forwarded.metadata.truncation {
        assert!(forwarded.authorities.is_empty() && forwarded.additionals.is_empty());
        assert!(forwarded.answers.len() <= original.answers.len());
        let answers = original.answers.iter().zip(&forwarded.answers);
        answers.for_each(|(original, forwarded)| assert_same_record(original, forwarded, age));
        return;
    }
    let sections = [(&original.answers, &forwarded.answers), (&original.authorities, &forwarded.authorities)];
    for (original, forwarded) in sections {
        assert_eq!(original.len(), forwarded.len());
        original
            .iter()
            .zip(forwarded)
            .for_each(|(original, forwarded)| assert_same_record(original, forwarded, age));
    }
    // The additional section may be cut off at its OPT record.
    assert!(forwarded.additionals.len() <= original.additionals.len());
    original
        .additionals
        .iter()
        .zip(&forwarded.additionals)
        .for_each(|(original, forwarded)| assert_same_record(original, forwarded, age));
}

fn assert_same_record(original: &rr::Record, forwarded: &rr::Record, age: Age) {
    assert_eq!(original.name.to_lowercase(), forwarded.name.to_lowercase());
    assert_eq!(original.dns_class, forwarded.dns_class);
    assert_eq!(original.data.to_string().to_lowercase(), forwarded.data.to_string().to_lowercase());
    let ttl_secs = if original.ttl > i32::MAX as u32 { 0 } else { original.ttl.min(86_400) };
    match age {
        Age::New => assert_eq!(forwarded.ttl, ttl_secs),
        Age::Secs(secs) => assert_eq!(forwarded.ttl, ttl_secs.saturating_sub(secs)),
        Age::Stale => assert_eq!(forwarded.ttl, 30),
    }
}

/// Checks that the message ends with its last record, and that hickory can parse it. Hickory rejects empty
/// records and SVCB parameters that are not UTF-8, which RFC 3597 and RFC 9460 allow. It also rejects NAPTR flags that
/// are not letters or digits, which lictor serves as the zone file has them. The same applies to the flags of KEY
/// records.
fn check_response(reply: &[u8]) {
    let records = records(reply).unwrap_or_else(|| panic!("not whole: {reply:02x?}"));
    let strict = records.iter().any(|(kind, bytes)| matches!(kind, 25 | 35 | 64 | 65) || *bytes == 0);
    if let (Err(error), false) = (Message::from_vec(reply), strict) {
        panic!("{error}: {reply:02x?}");
    }
}

/// Returns the type and the data size of each record. `None` if the message is malformed.
fn records(reply: &[u8]) -> Option<Vec<(u16, usize)>> {
    let field = |at: usize| Some(u16::from_be_bytes(*reply.get(at..)?.first_chunk()?));
    let count: u16 = [6, 8, 10].into_iter().map(|at| field(at).unwrap_or_default()).sum();
    let mut at = name_end(reply, 12)? + 4;
    let mut records = Vec::new();
    for _ in 0..count {
        at = name_end(reply, at)?;
        let bytes = usize::from(field(at + 8)?);
        records.push((field(at)?, bytes));
        at += 10 + bytes;
    }
    (at == reply.len()).then_some(records)
}

fn name_end(reply: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *reply.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            high @ 0xc0.. => {
                let to = usize::from(high & 0x3f) << 8 | usize::from(*reply.get(at + 1)?);
                return (to < at && to >= 12).then_some(at + 2);
            }
            _ => return None,
        }
    }
}
