//! Compares the CPU time of prepared queries and of `prefer` with that of a service's name, for 5,000 instances.

use std::{net::IpAddr, sync::Arc};

use lictor_catalog::{
    Catalog, Command, Coordinate, Locality, NodeCoordinate, Query, QueryWrite, ServiceQuery,
};
use lictor_dns::{CatalogState, Client, Level, Responder, Settings, StaticZones, View};

use crate::{
    cases::{A, CLIENT, SRV, address, instance, node_name, question},
    support::{Outcome, own_cpu_time},
};

const INSTANCES: usize = 5_000;

/// The title of a row, its queried name, the level of `prefer`, and the number of nodes whose clients ask in turn.
const ROWS: [(&str, &str, Option<Level>, usize); 11] = [
    ("service", "web.service", None, 1),
    ("service, tag", "blue.web.service", None, 1),
    ("query", "all.query", None, 1),
    ("query, tag", "blue.query", None, 1),
    ("query, template", "t-web.query", None, 1),
    ("Near", "agent.query", None, 1),
    ("Near, 5000 nodes", "ip.query", None, INSTANCES),
    ("prefer node", "web.service", Some(Level::Node), 1),
    ("prefer zone", "web.service", Some(Level::Zone), 1),
    ("prefer zone, tag", "blue.web.service", Some(Level::Zone), 1),
    ("prefer region", "web.service", Some(Level::Region), 1),
];
const COLUMNS: [(&str, u16, Option<u16>); 4] =
    [("A", A, None), ("SRV", SRV, None), ("A-1232", A, Some(1232)), ("SRV-1232", SRV, Some(1232))];

pub fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        [] => measure_rows(100_000),
        [calls] => measure_rows(calls.parse()?),
        _ => return Err("near [CALLS]".into()),
    }
    Ok(())
}

/// Prints the microseconds for each response, and their ratio to those of the first row.
fn measure_rows(calls: usize) {
    let (mut catalog, mut first_row) = (catalog(), Vec::new());
    println!("{:<20}{}", "us, ratio", COLUMNS.map(|(title, ..)| format!("{title:>16}")).concat());
    for (title, name, level, nodes) in ROWS {
        let prefer = level.map(|level| ("*".to_string(), level)).into_iter().collect();
        let settings = Settings { node: node_name(0), locality: locality(0), prefer, ..Settings::default() };
        print!("{title:<20}");
        for (column, (_, kind, edns)) in COLUMNS.into_iter().enumerate() {
            let packet = question(&format!("{name}.consul"), kind, edns);
            measure(&catalog, &settings, &packet, nodes, nodes);
            let rounds = (0..3).map(|_| measure(&catalog, &settings, &packet, nodes, calls));
            let micros = rounds.fold(f64::INFINITY, f64::min);
            first_row.push(micros);
            print!("{micros:>10.2}{:>6.2}", micros / first_row[column]);
        }
        println!();
    }
    let (settings, packet) = (Settings::default(), question("ip.query.consul", A, Some(1232)));
    let mut after_change = |nodes| {
        let rounds = (0..20).map(|_| {
            locate(&mut catalog, 1);
            measure(&catalog, &settings, &packet, nodes, nodes)
        });
        rounds.sum::<f64>() / 20.0
    };
    println!("Near, first query after a change of a coordinate: {:.0} us", after_change(1));
    println!("Near, first query of each of 1000 nodes after that: {:.0} us", after_change(1000));
}

/// Returns the microseconds of CPU time for each response.
fn measure(catalog: &Catalog, settings: &Settings, packet: &[u8], nodes: usize, calls: usize) -> f64 {
    let (zones, mut responder, mut response) = (StaticZones::default(), Responder::new(7), Vec::new());
    let view = View::new(Some(catalog), settings, &zones, CatalogState::Current);
    let start = own_cpu_time();
    for node in (0..nodes).cycle().take(calls) {
        let client = Client { ip: IpAddr::V4(address(node)), ..CLIENT };
        responder.respond(&view, &client, packet, &mut response);
    }
    let micros = (own_cpu_time() - start).as_secs_f64() * 1e6 / calls as f64;
    assert!(response[7] > 0, "the response has no records");
    micros
}

fn locality(node: usize) -> Locality {
    Locality { region: "eu".into(), zone: format!("eu-{}", node % 3).into() }
}

/// Gives the first nodes new random coordinates.
fn locate(catalog: &mut Catalog, nodes: usize) {
    let coordinate = |node| {
        let vec = Arc::new([(); Coordinate::DIMENSIONS].map(|()| fastrand::f64() / 1000.0));
        let coordinate = Coordinate { vec, ..Coordinate::origin() };
        NodeCoordinate { node: node_name(node).into(), segment: "".into(), coordinate }
    };
    catalog.apply(Command::Coordinates((0..nodes).map(coordinate).collect())).0.expect("valid coordinates");
}

/// Returns a catalog with a service in three zones. Every second instance has the tag `blue`.
fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for node in 0..INSTANCES {
        let Command::Register(mut register) = instance("web", node, 8_000) else { unreachable!() };
        register.node.locality = Some(locality(node).into());
        register.service.as_mut().expect("it has one").tags = [["blue", "green"][node % 2].into()].into();
        catalog.apply(Command::Register(register)).0.expect("a plain registration");
    }
    locate(&mut catalog, INSTANCES);
    let web = ServiceQuery { service: "web".into(), ..ServiceQuery::default() };
    for (name, service) in [
        ("all", web.clone()),
        ("blue", ServiceQuery { tags: Some(["blue".into()].into()), ..web.clone() }),
        ("agent", ServiceQuery { near: "_agent".into(), ..web.clone() }),
        ("ip", ServiceQuery { near: "_ip".into(), ..web.clone() }),
        ("t-", ServiceQuery { service: "${name.suffix}".into(), ..web.clone() }),
    ] {
        let mut query = Query { id: uuid::Uuid::new_v4(), name: name.into(), service, ..Query::default() };
        if name.ends_with('-') {
            query.template.kind = "name_prefix_match".into();
        }
        catalog.apply(Command::Query(QueryWrite::Create(query.into()))).0.expect("a valid query");
    }
    catalog
}
