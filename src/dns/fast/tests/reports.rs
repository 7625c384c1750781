//! Tests of responses with the health that agents report by gossip, with and without precomputed tables.

use uuid::Uuid;

use super::{
    outages::{ask, create_query},
    *,
};
use crate::{ExplainedQuery, Forwarding, Response, explain};
use lictor_catalog::{
    FailedHosts, Health,
    Health::{Critical, Passing, Warning},
    HealthReport, Key, NODE_MAINTENANCE, SERF_HEALTH, View as Reader,
};

fn node(number: u16) -> (Key, Uuid) {
    (format!("node-{number:05}").into(), Uuid::from_u128(number.into()))
}

/// Returns the reports of these nodes for their instance `web`, and the failed hosts.
fn gossip(reports: &[(u16, Health)], failed: &[u16]) -> FailedHosts {
    let report = |(number, health): &(u16, Health)| {
        let (name, id) = node(*number);
        (name, Arc::new(HealthReport::new(id, [("web", *health), ("unknown", Passing)], false)))
    };
    FailedHosts::new(failed.iter().map(|number| (node(*number).0, None)), reports.iter().map(report))
}

fn register_agent(catalog: &mut Catalog, number: u16, status: &str) {
    register(catalog, number, status, |own, service| {
        (own.id, service.connect_native) = (Some(node(number).1), true);
        service.weights = Weights { passing: 7, warning: 3 };
        if number == 1 {
            service.tags = tags();
        }
    });
}

/// Returns a catalog with instances of `web`. 1 and 2 pass, and 3 is critical. 4 has a critical node check, 5 and 6 are in
/// maintenance, and the node of 7 has failed. 8 is critical, on a node without an agent.
fn web() -> Catalog {
    let mut catalog = Catalog::default();
    (1..=7).for_each(|it| register_agent(&mut catalog, it, if it == 3 { "critical" } else { "passing" }));
    for (number, id, service) in [
        (4, "disk", ""),
        (5, NODE_MAINTENANCE, ""),
        (6, "_service_maintenance:web", "web"),
        (7, SERF_HEALTH, ""),
    ] {
        let (id, service_id, status) = (id.into(), service.into(), "critical".into());
        let checks = vec![Check { id, service_id, status, ..Check::default() }];
        let node = Node::clone(catalog.node(&node(number).0).unwrap().node());
        catalog
            .apply(Command::Register(Box::new(Register { node, checks, ..Register::default() })))
            .0
            .unwrap();
    }
    register(&mut catalog, 8, "critical", |_, _| {});
    register(&mut catalog, 9, "passing", |_, service| {
        (service.name, service.address) = ("alias".into(), "web.service.consul".into())
    });
    for (name, ignored) in [("all", None), ("any-host", Some(SERF_HEALTH)), ("any-disk", Some("disk"))] {
        create_query(&mut catalog, name, ignored);
    }
    catalog
}

#[test]
fn stale_responses_use_the_reported_health() {
    let (catalog, swapped) = (web(), gossip(&[(1, Critical), (3, Passing)], &[]));
    let recovered = gossip(&[3, 4, 5, 6, 7, 8, 99].map(|number| (number, Passing)), &[]);
    for (hosts, name, expected) in [
        (swapped.clone(), "web.service", "NOERROR 2 3 stale"),
        (swapped.clone(), "web.connect", "NOERROR 2 3 stale"),
        (swapped.clone(), "alias.service", "NOERROR 2 3 stale"),
        (swapped.clone(), "all.query", "NOERROR 2 3 stale"),
        (swapped.clone(), "any-host.query", "NOERROR 2 3 7 stale"),
        (gossip(&[(7, Critical)], &[]), "any-host.query", "NOERROR 1 2 stale"),
        (swapped.clone(), "any-disk.query", "NOERROR 1 2 4 stale"),
        (swapped.clone(), "blue.web.service", "NXDOMAIN stale"),
        (swapped.clone(), "node-00001.node", "NOERROR 1 stale"),
        (recovered, "web.service", "NOERROR 1 2 3 4 stale"),
        (gossip(&[(1, Critical), (2, Critical)], &[]), "web.service", "NXDOMAIN stale"),
        (gossip(&[(3, Passing)], &[3]), "web.service", "NOERROR 1 2 stale"),
        (gossip(&[(1, Critical)], &[1, 2]), "web.service", "NOERROR 2 stale"),
    ] {
        let found = ask(&catalog, CatalogState::Stale, &hosts, &format!("{name}.consul"));
        assert_eq!(found, expected, "{name} with {hosts:?}");
    }
    assert_eq!(ask(&catalog, CatalogState::Current, &swapped, "web.service.consul"), "NOERROR 1 2");
}

#[test]
fn reported_failure_removes_the_last_instance_from_a_current_catalog() {
    let mut catalog = web();
    let rules = r#"[{"Kind": "service-resolver", "Name": "front", "Meta": {"lictor-dns": "true"},
        "Redirect": {"Service": "web"}}]"#;
    let entries = lictor_catalog::EntryWrite::parse("dc1", rules).unwrap();
    catalog.apply(Command::ConfigEntries(entries)).0.unwrap();
    let hosts = gossip(&[(1, Critical), (3, Passing)], &[]).with_corrections(gossip(&[(1, Critical)], &[]));
    for (name, expected) in [
        ("web.service", "NOERROR 2 stale"),
        ("front.service", "NOERROR 2 stale"),
        ("all.query", "NOERROR 2 stale"),
        ("blue.web.service", "NXDOMAIN stale"),
    ] {
        assert_eq!(
            ask(&catalog, CatalogState::Current, &hosts, &format!("{name}.consul")),
            expected,
            "{name}"
        );
    }
}

#[test]
fn weights_and_explanations_follow_the_reports() {
    let (catalog, settings, zones) = (web(), Settings::default(), StaticZones::default());
    let hosts = gossip(&[(1, Critical), (2, Warning), (3, Passing), (6, Passing)], &[]);
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
    let view = View { failed_hosts: Some(&hosts), ..view };
    let (query, mut response) =
        (ExplainedQuery::new("web.service.consul", "SRV", CLIENT.ip).unwrap(), vec![]);
    for mut responder in [Responder::new(1), Responder::without_tables(1)] {
        responder.respond(&view, &CLIENT, &query.packet, &mut response);
        let mut records =
            Vec::from_iter(Response::read(&response).answers.iter().map(|it| it.data[..5].to_string()));
        records.sort();
        assert_eq!(records, ["1 3 2", "1 7 3"], "priority, weight and port");
    }
    let reader = Reader::new(Arc::new(catalog.clone()), None);
    let explanation = explain(&view, (Forwarding::All, Default::default()), &reader, &query, &response);
    let reason =
        |number| &explanation.instances.iter().find(|it| *it.node == *node(number).0).unwrap().reason;
    assert!(
        reason(1).starts_with("left out: its agent reports by gossip that it is critical"),
        "{}",
        reason(1)
    );
    assert_eq!([reason(3), reason(6)], ["answered", "left out: it is in maintenance mode"]);
    let note = |number, status| {
        format!(
            "the agent of {} reports by gossip that web has the status {status}; the servers have not confirmed that",
            node(number).0
        )
    };
    assert_eq!(explanation.notes, [note(2, "warning"), note(3, "passing")]);
}

#[test]
fn responses_with_reports_come_from_tables() {
    let mut catalog = Catalog::default();
    (1..2_000).for_each(|number| register_agent(&mut catalog, number, "critical"));
    let hosts = gossip(&Vec::from_iter((4..2_000).step_by(4).map(|number| (number, Passing))), &[]);
    let (settings, zones, mut responder) = (Settings::default(), StaticZones::default(), Responder::new(1));
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
    let (packet, mut response) = (query("web.service.consul", kind::A, 1232), Vec::new());
    responder.respond(&View { failed_hosts: Some(&hosts), ..view }, &CLIENT, &packet, &mut response);
    let numbers = instances(&packet, &response);
    assert!(numbers.len() > 10 && numbers.iter().all(|number| number % 4 == 0), "{numbers:?}");
    let copy = crate::fast::apply_reports(catalog.service("web").unwrap(), &hosts);
    assert!(copy.service().unwrap().dns_slot().get().is_some(), "a new copy would have no tables");
}
