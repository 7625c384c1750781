//! Tests of prepared queries and of `prefer` for large services: their order, their cost, and changes of the catalog.

use std::collections::BTreeSet;

use super::*;
use crate::Level;
use lictor_catalog::{Coordinate, FailedHosts, Locality, NodeCoordinate, Query, QueryWrite, ServiceQuery};

const INSTANCES: u16 = 1200;

fn locality(zone: u16) -> Locality {
    Locality { region: "eu".into(), zone: zone.to_string().into() }
}

/// Registers an instance. The even ones have tags, and the zone is the number modulo 3.
fn register_in_zone(catalog: &mut Catalog, number: u16, status: &str) {
    register(catalog, number, status, |node, service| {
        node.locality = Some(locality(number % 3).into());
        service.tags = if number.is_multiple_of(2) { tags() } else { Arc::default() };
    });
}

/// Gives nodes their positions on a line.
fn locate(catalog: &mut Catalog, positions: impl IntoIterator<Item = (u16, f64)>) {
    let coordinate = |(number, x): (u16, f64)| {
        let coordinate =
            Coordinate { vec: Arc::new([x, 0., 0., 0., 0., 0., 0., 0.]), ..Coordinate::default() };
        NodeCoordinate { node: format!("node-{number:05}").into(), segment: "".into(), coordinate }
    };
    catalog.apply(Command::Coordinates(positions.into_iter().map(coordinate).collect())).0.unwrap();
}

/// Creates or replaces a prepared query for `web`.
fn put_query(catalog: &mut Catalog, name: &str, near: &str, tags: &[&str]) {
    let tags = Some(tags.iter().map(|tag| Text::from(*tag)).collect());
    let service = ServiceQuery { service: "web".into(), near: near.into(), tags, ..ServiceQuery::default() };
    let id = catalog.find_query(name).map_or_else(|_| uuid::Uuid::new_v4(), |query| query.id);
    let query = Query { id, name: name.into(), service, ..Query::default() };
    catalog.apply(Command::Query(QueryWrite::Create(query.into()))).0.unwrap();
}

/// Returns a catalog with several chunks, and without coordinates.
fn web() -> Catalog {
    let mut catalog = Catalog::default();
    (0..INSTANCES).for_each(|number| register_in_zone(&mut catalog, number, "passing"));
    put_query(&mut catalog, "all", "", &[]);
    put_query(&mut catalog, "blue", "", &["blue"]);
    put_query(&mut catalog, "near", "_agent", &[]);
    put_query(&mut catalog, "near-blue", "_agent", &["blue"]);
    catalog
}

fn agent(number: u16, level: Level) -> Settings {
    let prefer = [("*".to_string(), level)].into_iter().collect();
    Settings {
        node: format!("Node-{number:05}"),
        locality: locality(number % 3),
        prefer,
        ..Settings::default()
    }
}

fn ask(responder: &mut Responder, catalog: &Catalog, settings: &Settings, packet: &[u8]) -> Vec<u16> {
    let (zones, mut response) = (StaticZones::default(), Vec::new());
    responder.respond(
        &View::new(Some(catalog), settings, &zones, CatalogState::Current),
        &CLIENT,
        packet,
        &mut response,
    );
    instances(packet, &response)
}

#[test]
fn order_by_distance_equals_that_without_tables_after_each_change() {
    let (mut catalog, mut random) = (web(), fastrand::Rng::with_seed(1));
    locate(&mut catalog, (0..INSTANCES).map(|number| (number, random.f64())));
    let (mut fast, mut plain) = (Responder::new(1), Responder::without_tables(2));
    for step in 0..18 {
        let (settings, mut nearest) = (agent(step % 2, Level::Datacenter), 0);
        // The last response needs a longer ranking than the stored one.
        for (name, kind, bytes) in
            [("near", kind::A, 512), ("near-blue", kind::SRV, 1232), ("near", kind::A, 8192)]
        {
            let packet = query(&format!("{name}.query.consul"), kind, bytes);
            let found = ask(&mut fast, &catalog, &settings, &packet);
            assert_eq!(found, ask(&mut plain, &catalog, &settings, &packet), "step {step}, {name}");
            nearest = found[1];
        }
        match step % 3 {
            0 => register_in_zone(&mut catalog, nearest, "critical"),
            1 => locate(&mut catalog, [(nearest, random.f64())]),
            _ => put_query(
                &mut catalog,
                "near-blue",
                "_agent",
                &[if step % 2 == 0 { "!blue" } else { "blue" }],
            ),
        }
    }
}

#[test]
fn instances_with_equal_or_unknown_distances_share_the_load() {
    let (mut catalog, settings) = (web(), agent(0, Level::Datacenter));
    let (packet, mut responder) = (query("near.query.consul", kind::A, 512), Responder::new(1));
    let mut second_places = |catalog: &Catalog| -> BTreeSet<u16> {
        let responses = (0..3000).map(|_| ask(&mut responder, catalog, &settings, &packet));
        responses.inspect(|found| assert_eq!((found[0], found.len()), (0, 3))).map(|found| found[1]).collect()
    };
    assert!(second_places(&catalog).len() > 1000, "the agent has no coordinate");
    locate(&mut catalog, (0..300).map(|number| (number, if number <= 150 { 1.0 } else { 2.0 })));
    assert_eq!(second_places(&catalog), (1..=150).collect());
    let all = ask(&mut responder, &catalog, &settings, &query("near.query.consul", kind::A, 8192));
    assert!(all[..300].iter().all(|number| *number < 300), "unknown distances come last");
    assert!(all.len() > 500 && all.iter().collect::<BTreeSet<_>>().len() == all.len());
}

#[test]
fn prepared_queries_and_prefer_read_few_instances() {
    let (mut catalog, mut responder) = (web(), Responder::new(1));
    locate(&mut catalog, (0..INSTANCES).map(|number| (number, number.into())));
    let names =
        ["all.query", "blue.query", "near.query", "near-blue.query", "web.service", "blue.eu.web.service"];
    let agents = [agent(0, Level::Node), agent(1, Level::Zone), agent(2, Level::Region)];
    let mut instances_read = |catalog: &Catalog| {
        INSTANCES_READ.set(0);
        for (name, settings) in names.iter().flat_map(|name| agents.iter().map(move |it| (name, it))) {
            for kind in [kind::A, kind::SRV] {
                let packet = query(&format!("{name}.consul"), kind, 1232);
                assert!(!ask(&mut responder, catalog, settings, &packet).is_empty(), "{name}");
            }
        }
        INSTANCES_READ.get()
    };
    assert!(instances_read(&catalog) > INSTANCES.into(), "the first queries select the instances");
    register(&mut catalog, INSTANCES, "passing", |_, service| service.name = "other".into());
    assert_eq!(instances_read(&catalog), 0);
}

#[test]
fn copies_for_prepared_queries_are_limited_by_their_size() {
    let (mut catalog, mut responder, settings) = (web(), Responder::new(1), Settings::default());
    let packet = query("blue.query.consul", kind::A, 512);
    let mut is_stored = |tags: &[&str]| {
        put_query(&mut catalog, "blue", "", tags);
        INSTANCES_READ.set(0);
        ask(&mut responder, &catalog, &settings, &packet);
        INSTANCES_READ.get() == 0
    };
    assert!(!is_stored(&["blue"]));
    (0..130).for_each(|number| assert!(!is_stored(&[&format!("missing-{number}")])));
    assert!(is_stored(&["blue"]), "empty copies need no memory");
    (0..130).for_each(|number| assert!(!is_stored(&["blue", &format!("!missing-{number}")])));
    assert!(!is_stored(&["blue"]));
}

#[test]
fn failed_hosts_count_as_unhealthy_for_prefer() {
    let mut catalog = Catalog::default();
    (0..9).for_each(|number| register_in_zone(&mut catalog, number, "passing"));
    let (settings, zones) = (agent(0, Level::Zone), StaticZones::default());
    let packet = query("web.service.consul", kind::A, 1232);
    let all: Vec<u16> = (0..9).collect();
    let table: [(&[u16], &[u16]); 3] = [(&[3], &[0, 6]), (&[3, 6], &[0, 1, 2, 4, 5, 7, 8]), (&all, &all)];
    for (failed, expected) in table {
        let hosts: FailedHosts =
            failed.iter().map(|number| (format!("node-{number:05}").into(), None)).collect();
        let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
        for mut responder in [Responder::new(1), Responder::without_tables(1)] {
            let mut response = Vec::new();
            responder.respond(&View { failed_hosts: Some(&hosts), ..view }, &CLIENT, &packet, &mut response);
            let mut found = instances(&packet, &response);
            found.sort_unstable();
            assert_eq!(found, expected, "{failed:?} have failed");
        }
    }
}
