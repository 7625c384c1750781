//! Tests of responses for large services: which instances they contain, and how many instances are read for
//! them.

mod near;
mod outages;
mod ports;
mod reports;
mod too_few;

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use crate::{
    CatalogState, Client, Responder, Settings, StaticZones, Transport, View, protocol::message::kind,
    respond::address::INSTANCES_READ,
};
use lictor_catalog::{Catalog, Check, Command, Node, Register, Service, Text, Weights};

const CLIENT: Client = Client { transport: Transport::Udp, ip: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST) };

/// Registers instance `number` of the service `web`, whose port is its number.
fn register(catalog: &mut Catalog, number: u16, status: &str, change: impl FnOnce(&mut Node, &mut Service)) {
    let [high, low] = number.to_be_bytes();
    let mut node = Node {
        name: format!("node-{number:05}").as_str().into(),
        address: format!("10.0.{high}.{low}").as_str().into(),
        ..Node::default()
    };
    let mut service = Service { id: "web".into(), name: "web".into(), port: number, ..Service::default() };
    change(&mut node, &mut service);
    let check =
        Check { id: "up".into(), service_id: service.id.clone(), status: status.into(), ..Check::default() };
    let register = Register { node, service: Some(service), checks: vec![check], ..Register::default() };
    catalog.apply(Command::Register(Box::new(register))).0.expect("a valid registration");
}

fn tags() -> Arc<[Text]> {
    ["blue".into(), "eu".into()].into()
}

fn query(name: &str, kind: u16, edns_bytes: u16) -> Vec<u8> {
    let mut packet = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    for label in name.split('.') {
        packet.push(label.len() as u8);
        packet.extend(label.as_bytes());
    }
    packet.push(0);
    packet.extend(kind.to_be_bytes());
    packet.extend([0, 1, 0, 0, 41]);
    packet.extend(edns_bytes.to_be_bytes());
    packet.extend([0; 6]);
    packet
}

/// Returns the numbers of the instances in the answer section of a response to an A or SRV query.
fn instances(query: &[u8], response: &[u8]) -> Vec<u16> {
    let u16_at = |at: usize| u16::from_be_bytes([response[at], response[at + 1]]);
    let mut at = query.len() - 11;
    let mut numbers = Vec::new();
    for _ in 0..u16_at(6) {
        // An address ends with the number; an SRV record has it as its port.
        numbers.push(if u16_at(at + 2) == kind::A { u16_at(at + 14) } else { u16_at(at + 16) });
        at += 12 + usize::from(u16_at(at + 10));
    }
    numbers
}

/// Each of the 100 healthy instances is first about equally often, and the second does not depend on the
/// first. The first chunk has 256 instances, of which 20 are healthy; the second has 344, of which 80 are
/// healthy.
#[test]
fn large_services_are_balanced() {
    const ROUNDS: usize = 10_000;
    const HEALTHY: u16 = 100;
    let [mut catalog, mut weighted] = [(); 2].map(|()| Catalog::default());
    for number in 0..600 {
        let status = if (20..520).contains(&number) { "critical" } else { "passing" };
        register(&mut catalog, number, status, |_, service| service.tags = tags());
        register(&mut weighted, number, status, |_, service| {
            service.weights = Weights { passing: 1000 + i32::from(number % 2), warning: 1 };
            service.tags = tags();
        });
    }
    let (settings, zones) = (Settings::default(), StaticZones::default());
    let mut responder = Responder::new(3);
    for (catalog, name, kind) in [
        (&catalog, "web.service.consul", kind::A),
        (&catalog, "web.service.consul", kind::SRV),
        (&catalog, "blue.web.service.consul", kind::SRV),
        (&catalog, "blue.eu.web.service.consul", kind::A),
        (&weighted, "web.service.consul", kind::A),
        (&weighted, "blue.web.service.consul", kind::SRV),
        (&weighted, "blue.eu.web.service.consul", kind::SRV),
    ] {
        let view = View::new(Some(catalog), &settings, &zones, CatalogState::Current);
        let (packet, mut response) = (query(name, kind, 512), Vec::new());
        let (mut first, mut distances) = (HashMap::new(), HashMap::new());
        for _ in 0..ROUNDS {
            responder.respond(&view, &CLIENT, &packet, &mut response);
            let numbers = instances(&packet, &response);
            assert_eq!(numbers.len(), 3, "{name}: {numbers:?}");
            // Numbers the healthy instances from 0 to 99.
            let [one, two] = [numbers[0], numbers[1]].map(|it| if it < 20 { it } else { it - 500 });
            *first.entry(one).or_insert(0) += 1;
            *distances.entry((HEALTHY + two - one) % HEALTHY).or_insert(0) += 1;
        }
        let mean = ROUNDS / usize::from(HEALTHY);
        for counts in [first, distances] {
            let most = counts.values().max().expect("there were rounds");
            assert!(2 * most <= 3 * mean, "{name}, type {kind}: {most} times; the mean is {mean}");
        }
    }
}

/// The instances of some nodes are in two chunks. Their addresses must not be chosen more often than the others.
#[test]
fn addresses_with_many_instances_are_balanced() {
    const NODES: usize = 10;
    const ROUNDS: usize = 5_000;
    let mut catalog = Catalog::default();
    for number in 0..1_100 {
        register(&mut catalog, number / 110, "passing", |_, service| {
            service.id = format!("web-{number}").into()
        });
    }
    let (settings, zones) = (Settings::default(), StaticZones::default());
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    let (packet, mut response) = (query("web.service.consul", kind::A, 512), Vec::new());
    let (mut responder, mut counts) = (Responder::new(3), [0; NODES]);
    for _ in 0..ROUNDS {
        responder.respond(&view, &CLIENT, &packet, &mut response);
        instances(&packet, &response).iter().for_each(|node| counts[usize::from(*node)] += 1);
    }
    let mean = 3 * ROUNDS / NODES;
    assert!(counts.iter().all(|count| mean.abs_diff(*count) < mean / 10), "{counts:?}");
}

/// A response reads only the instances that it may contain, whatever the other 10,000 are like.
#[test]
fn responses_read_few_instances() {
    let mut plain = Catalog::default();
    for number in 0..10_000 {
        register(&mut plain, number, "passing", |_, service| service.tags = tags());
    }
    let changed = |change: fn(&mut Node, &mut Service)| {
        let mut catalog = plain.clone();
        register(&mut catalog, 7, "passing", change);
        catalog
    };
    let catalogs = [
        ("alike", plain.clone()),
        ("one host name", changed(|_, service| service.address = "edge.example.net".into())),
        ("one IPv6 address", changed(|_, service| service.address = "fd00::1".into())),
        ("one other weight", changed(|_, service| service.weights.passing = 9)),
        (
            "one long node name",
            changed(|node, _| node.name = ["n"; 4].map(|label| label.repeat(60)).join(".").as_str().into()),
        ),
        (
            "another service's address",
            changed(|_, service| {
                service.name = "alias".into();
                service.address = "web.service.consul".into();
            }),
        ),
        ("one node without a valid name", changed(|node, _| node.name = "n".repeat(64).as_str().into())),
    ];
    let zones = StaticZones::default();
    for (title, catalog) in &catalogs {
        for (state, disable_compression) in
            [(CatalogState::Current, false), (CatalogState::Stale, false), (CatalogState::Current, true)]
        {
            let settings = Settings { disable_compression, ..Settings::default() };
            let view = View::new(Some(catalog), &settings, &zones, state);
            let mut responder = Responder::new(5);
            for name in [
                "web.service.consul",
                "blue.web.service.consul",
                "blue.eu.web.service.consul",
                "alias.service.consul",
            ] {
                for kind in [kind::A, kind::AAAA, kind::SRV, kind::ANY, kind::TXT] {
                    let (packet, mut response) = (query(name, kind, 1232), Vec::new());
                    // The first query builds the tables.
                    responder.respond(&view, &CLIENT, &packet, &mut response);
                    INSTANCES_READ.set(0);
                    for _ in 0..20 {
                        responder.respond(&view, &CLIENT, &packet, &mut response);
                    }
                    let read = INSTANCES_READ.get() / 20;
                    assert!(read <= 200, "{title}, {state:?}, {name} type {kind}: {read} instances");
                }
            }
        }
    }
}

/// One of 100 instances has a host name. Only the responses that begin with it read any instance.
#[test]
fn host_name_is_resolved_only_when_it_is_drawn() {
    const ROUNDS: usize = 20_000;
    let mut catalog = Catalog::default();
    for number in 0..100 {
        register(&mut catalog, number, "passing", |_, service| service.tags = tags());
    }
    register(&mut catalog, 500, "passing", |_, service| service.name = "edge".into());
    register(&mut catalog, 7, "passing", |_, service| {
        service.tags = tags();
        service.address = "node-00500.node.consul".into();
    });
    let (settings, zones) = (Settings::default(), StaticZones::default());
    for (state, name) in [
        (CatalogState::Current, "web.service.consul"),
        (CatalogState::Current, "blue.web.service.consul"),
        (CatalogState::Stale, "web.service.consul"),
    ] {
        let view = View::new(Some(&catalog), &settings, &zones, state);
        let (packet, mut response) = (query(name, kind::A, 512), Vec::new());
        let mut responder = Responder::new(5);
        // The first query builds the tables.
        responder.respond(&view, &CLIENT, &packet, &mut response);
        let mut starts_with_host = 0;
        for _ in 0..ROUNDS {
            INSTANCES_READ.set(0);
            responder.respond(&view, &CLIENT, &packet, &mut response);
            let numbers = instances(&packet, &response);
            assert_eq!(numbers.len(), 3, "{state:?}, {name}: {numbers:?}");
            assert_eq!(INSTANCES_READ.get() > 0, numbers[0] == 500, "{state:?}, {name}: {numbers:?}");
            starts_with_host += usize::from(numbers[0] == 500);
        }
        assert!((150..250).contains(&starts_with_host), "{state:?}, {name}: {starts_with_host} of {ROUNDS}");
    }
}
