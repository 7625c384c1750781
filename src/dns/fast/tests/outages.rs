//! Tests of responses while the servers are down or have lost their data, with and without precomputed tables.

use super::*;
use crate::{ExplainedQuery, Forwarding, Response, explain};
use lictor_catalog::{
    FailedHosts, FormerCatalog, Query, QueryWrite, SERF_HEALTH, ServiceQuery, View as Reader,
};

fn failed(numbers: impl IntoIterator<Item = u16>) -> FailedHosts {
    numbers.into_iter().map(|number| (format!("node-{number:05}").into(), None)).collect()
}

pub fn create_query(catalog: &mut Catalog, name: &str, ignored: Option<&str>) {
    let ignore_checks = ignored.map(|id| [id.into()].into());
    let service = ServiceQuery { service: "web".into(), ignore_checks, ..ServiceQuery::default() };
    let query = Query { id: uuid::Uuid::new_v4(), name: name.into(), service, ..Query::default() };
    catalog.apply(Command::Query(QueryWrite::Create(query.into()))).0.unwrap();
}

/// Returns the status of a response, whether it is stale, and the last label of each record's data, if that is a number.
pub fn ask(catalog: &Catalog, state: CatalogState, hosts: &FailedHosts, name: &str) -> String {
    let (settings, zones) = (Settings::default(), StaticZones::default());
    let view = View { failed_hosts: Some(hosts), ..View::new(Some(catalog), &settings, &zones, state) };
    let packet = query(name, if name.ends_with("arpa") { kind::PTR } else { kind::A }, 4096);
    let [fast, plain] = [Responder::new(1), Responder::without_tables(1)].map(|mut responder| {
        let mut message = Vec::new();
        responder.respond(&view, &CLIENT, &packet, &mut message);
        let response = Response::read(&message);
        let mut words: Vec<&str> =
            response.answers.iter().map(|it| it.data.trim_start_matches("10.0.0.")).collect();
        words.sort_unstable();
        words.insert(0, &response.status);
        words.extend(response.is_stale().then_some("stale"));
        words.join(" ")
    });
    assert_eq!(fast, plain, "{name}");
    fast
}

/// Returns a catalog with the instances 1 to 4 of `web`. 1 has tags, and 4 is critical.
fn web() -> Catalog {
    let mut catalog = Catalog::default();
    register(&mut catalog, 1, "passing", |_, service| {
        (service.tags, service.connect_native) = (tags(), true)
    });
    register(&mut catalog, 2, "passing", |_, service| service.connect_native = true);
    register(&mut catalog, 3, "passing", |node, _| node.id = Some(uuid::Uuid::from_u128(3)));
    register(&mut catalog, 4, "critical", |_, _| {});
    register(&mut catalog, 5, "passing", |_, service| {
        (service.name, service.address) = ("alias".into(), "web.service.consul".into())
    });
    create_query(&mut catalog, "all", None);
    create_query(&mut catalog, "dead-or-alive", Some(SERF_HEALTH));
    catalog
}

#[test]
fn stale_responses_leave_out_failed_hosts_unless_no_instance_remains() {
    let catalog = web();
    let other_host = [("node-00003".into(), Some(uuid::Uuid::from_u128(9)))].into_iter().collect();
    for (hosts, name, expected) in [
        (failed([1]), "web.service.consul", "NOERROR 2 3 stale"),
        (failed([2, 3]), "web.service.consul", "NOERROR 1 stale"),
        (failed([1, 2, 3]), "web.service.consul", "NOERROR 1 2 3 stale"),
        (failed((2..100).filter(|number| *number != 3)), "web.service.consul", "NOERROR 1 3 stale"),
        (other_host, "web.service.consul", "NOERROR 1 2 3 stale"),
        (failed([1]), "blue.web.service.consul", "NOERROR 1 stale"),
        (failed([1]), "blue.eu.web.service.consul", "NOERROR 1 stale"),
        (failed([1]), "web.connect.consul", "NOERROR 2 stale"),
        (failed([1]), "alias.service.consul", "NOERROR 2 3 stale"),
        (failed([1]), "all.query.consul", "NOERROR 2 3 stale"),
        (failed([1, 2, 3]), "all.query.consul", "NOERROR 1 2 3 stale"),
        (failed([1]), "dead-or-alive.query.consul", "NOERROR 1 2 3 stale"),
        (failed([1]), "node-00001.node.consul", "NOERROR 1 stale"),
    ] {
        assert_eq!(ask(&catalog, CatalogState::Stale, &hosts, name), expected, "{name} without {hosts:?}");
        let hosts = hosts.with_majority(true);
        assert_eq!(ask(&catalog, CatalogState::Stale, &hosts, name), expected, "{name} without {hosts:?}");
    }
    let current = ask(&catalog, CatalogState::Current, &failed([1]), "web.service.consul");
    assert_eq!(current, "NOERROR 1 2 3", "the leader decides while there is one");
}

#[test]
fn corrections_apply_to_a_current_catalog_and_mark_only_their_services() {
    let catalog = web();
    for (corrected, name, expected) in [
        (1, "web.service", "NOERROR 2 3 stale"),
        (1, "blue.web.service", "NOERROR 1 stale"),
        (1, "web.connect", "NOERROR 2 stale"),
        (1, "alias.service", "NOERROR 2 3 stale"),
        (1, "all.query", "NOERROR 2 3 stale"),
        (1, "node-00001.node", "NOERROR 1"),
        (1, "missing.service", "NXDOMAIN"),
        (4, "web.service", "NOERROR 1 2 3"),
        (5, "all.query", "NOERROR 1 2 3"),
    ] {
        let hosts = failed([corrected, 2]).with_corrections(failed([corrected]));
        let found = ask(&catalog, CatalogState::Current, &hosts, &format!("{name}.consul"));
        assert_eq!(found, expected, "{name} without {corrected}");
    }
}

#[test]
fn explanation_names_the_failed_hosts() {
    let (catalog, settings, zones) = (web(), Settings::default(), StaticZones::default());
    let explained = |hosts: FailedHosts| {
        let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
        let view = View { failed_hosts: Some(&hosts), ..view };
        let (query, mut response) =
            (ExplainedQuery::new("web.service.consul", "A", CLIENT.ip).unwrap(), vec![]);
        Responder::new(1).respond(&view, &CLIENT, &query.packet, &mut response);
        let reader = Reader::new(Arc::new(catalog.clone()), None);
        let explanation = explain(&view, (Forwarding::All, Default::default()), &reader, &query, &response);
        let by_gossip = explanation.instances.into_iter().filter(|it| it.reason.contains("gossip"));
        (by_gossip.map(|it| it.node).collect::<Vec<_>>(), explanation.notes.len())
    };
    assert_eq!(explained(failed([2, 4])), (vec!["node-00002".into()], 0));
    assert_eq!(explained(failed([1, 2, 3])), (vec![], 1));
}

#[test]
fn responses_without_failed_hosts_use_the_same_tables_each_time() {
    let mut catalog = Catalog::default();
    (0..2_000).for_each(|number| register(&mut catalog, number, "passing", |_, _| {}));
    let (settings, zones, hosts) =
        (Settings::default(), StaticZones::default(), failed((0..2_000).filter(|it| it % 4 > 0)));
    let view = View {
        failed_hosts: Some(&hosts),
        ..View::new(Some(&catalog), &settings, &zones, CatalogState::Stale)
    };
    let (mut responder, mut response) = (Responder::new(1), Vec::new());
    for round in 0..20 {
        let packet = query("web.service.consul", [kind::A, kind::SRV][round % 2], 1232);
        INSTANCES_READ.set(0);
        responder.respond(&view, &CLIENT, &packet, &mut response);
        let numbers = instances(&packet, &response);
        assert!(numbers.len() > 10 && numbers.iter().all(|number| number % 4 == 0), "{numbers:?}");
        assert_eq!(INSTANCES_READ.get(), 0, "the records come from tables");
        let marked = crate::fast::mark_failed(catalog.service("web").unwrap(), &hosts);
        assert!(marked.service().unwrap().dns_slot().get().is_some(), "a new copy would have no tables");
    }
}

#[test]
fn former_replica_answers_only_names_that_the_new_catalog_has_never_had() {
    let (mut new, mut former) = (Catalog::default(), FormerCatalog::new(&web()));
    let empty = new.clone().with_former(Some(former.clone()));
    for (hosts, name, expected) in [
        (failed([]), "web.service.consul", "NOERROR 1 2 3 stale"),
        (failed([1]), "web.service.consul", "NOERROR 2 3 stale"),
        (failed([1]), "blue.web.service.consul", "NXDOMAIN stale"),
        (failed([1]), "web.connect.consul", "NOERROR 2 stale"),
        (failed([1]), "all.query.consul", "NOERROR 2 3 stale"),
        (failed([1]), "node-00002.node.consul", "NOERROR 2 stale"),
        (failed([1]), "node-00001.node.consul", "NXDOMAIN"),
        (failed([1]), "2.0.0.10.in-addr.arpa", "NOERROR node-00002.node.dc1.consul. stale"),
        (failed([]), "db.service.consul", "NXDOMAIN"),
    ] {
        assert_eq!(ask(&empty, CatalogState::Current, &hosts, name), expected, "{name} without {hosts:?}");
    }
    let forwarded = ask(&empty, CatalogState::Forwarded, &failed([]), "web.service.consul");
    assert_eq!(forwarded, "NOERROR 1 2 3 stale", "the new servers reject the token");

    register(&mut new, 2, "passing", |node, _| node.address = "10.0.0.9".into());
    former.replace_names(&new, new.row_keys());
    let emptied = Catalog::default().with_former(Some(former.clone()));
    let new = new.with_former(Some(former));
    for (catalog, name, expected) in [
        (&new, "web.service.consul", "NOERROR 9"),
        (&new, "blue.web.service.consul", "NXDOMAIN"),
        (&new, "all.query.consul", "NOERROR 9 stale"),
        (&new, "node-00002.node.consul", "NOERROR 9"),
        (&new, "node-00003.node.consul", "NOERROR 3 stale"),
        (&emptied, "web.service.consul", "NXDOMAIN"),
    ] {
        assert_eq!(ask(catalog, CatalogState::Current, &failed([]), name), expected, "{name}");
    }
}
