//! Tests of the responses for the named ports of a large service.

use super::*;
use lictor_catalog::NamedPort;

/// Registers an instance. If its number is even, it has the port `grpc`, which is 10,000 above its number.
fn register_with_ports(catalog: &mut Catalog, number: u16, status: &str) {
    register(catalog, number, status, |_, service| {
        let http = NamedPort { name: "http".into(), port: number, default: true };
        let grpc = NamedPort { name: "gRPC".into(), port: 10_000 + number, default: false };
        service.ports =
            Vec::from_iter([http].into_iter().chain(number.is_multiple_of(2).then_some(grpc))).into();
    });
}

#[test]
fn instances_are_read_once_and_after_a_change_only_in_its_chunk() {
    let mut catalog = Catalog::default();
    (1..=4000).for_each(|number| register_with_ports(&mut catalog, number, "passing"));
    let (settings, zones, mut responder) = (Settings::default(), StaticZones::default(), Responder::new(3));
    let mut ask = |catalog: &Catalog, port: &str| {
        let view = View::new(Some(catalog), &settings, &zones, CatalogState::Current);
        let (packet, mut response) =
            (query(&format!("web.service.{port}.port.consul"), kind::SRV, 512), Vec::new());
        INSTANCES_READ.set(0);
        responder.respond(&view, &CLIENT, &packet, &mut response);
        (instances(&packet, &response), INSTANCES_READ.get())
    };
    assert!(ask(&catalog, "grpc").1 >= 4000);
    assert!(ask(&catalog, "missing").0.is_empty());
    for round in 0..300 {
        assert_eq!(ask(&catalog, &format!("missing-{round}")), (vec![], 0));
        let (ports, read) = ask(&catalog, "grpc");
        assert_eq!((ports.len(), read), (3, 0));
        assert!(ports.iter().all(|port| *port > 10_000 && port.is_multiple_of(2)), "{ports:?}");
    }
    register_with_ports(&mut catalog, 2, "critical");
    let (_, read) = ask(&catalog, "grpc");
    assert!((1..1500).contains(&read), "{read} instances were read");
}
