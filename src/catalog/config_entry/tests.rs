//! Tests of config entries that need the catalog itself. `tests/http/config_entries.txt` has the rules of each kind.

mod cost;

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::*;
use crate::{Changes, Command, Mismatch, Refusal, RowKey, msgpack};

fn entry(json: &Value) -> ConfigEntry {
    let mut entry = ConfigEntry::parse_file("test", &json.to_string()).unwrap().remove(0);
    entry.normalize().unwrap();
    entry
}

fn command(entries: impl IntoIterator<Item = Value>) -> Command {
    let changes = entries.into_iter().map(|json| EntryChange::put(entry(&json))).collect();
    Command::ConfigEntries(EntryWrite { datacenter: "dc1".into(), changes })
}

fn write(catalog: &mut Catalog, entries: impl IntoIterator<Item = Value>) -> Result<Changes, String> {
    let (reply, changes) = catalog.apply(command(entries));
    catalog.assert_consistent();
    reply.map(|_| changes).map_err(|refusal: Refusal| refusal.to_string())
}

fn redirect(from: &str, to: &str) -> Value {
    json!({"Kind": "service-resolver", "Name": from, "Redirect": {"Service": to}})
}

fn protocol(service: &str, protocol: &str) -> Value {
    json!({"Kind": "service-defaults", "Name": service, "Protocol": protocol})
}

fn halves(service: &str, [first, second]: [&str; 2]) -> Value {
    let splits = json!([{"Weight": 50, "Service": first}, {"Weight": 50, "Service": second}]);
    json!({"Kind": "service-splitter", "Name": service, "Splits": splits})
}

fn http_everywhere() -> Value {
    json!({"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
}

fn chain(catalog: &Catalog, service: &str) -> Chain {
    catalog.chain(service, &ChainOptions { datacenter: "dc1".into(), ..ChainOptions::default() }).unwrap()
}

/// Returns the weight and the targets of each share.
fn splits(catalog: &Catalog, service: &str) -> Vec<String> {
    let ids = |resolution: &Resolution| resolution.targets().map(Target::id).collect::<Vec<_>>().join(" ");
    let chain = chain(catalog, service);
    let lines = chain.splits().into_iter().map(|(weight, it)| format!("{} {}", weight.percent(), ids(it)));
    lines.map(|line| line.replace(".default.default", "")).collect()
}

#[test]
fn nested_splitters_and_redirects_become_one_list_of_targets() {
    let mut catalog = Catalog::default();
    let failover =
        json!({"*": {"Targets": [{"Service": "old"}, {"Datacenter": "dc2"}, {"Service": "new"}, {}]}});
    let entries = [
        http_everywhere(),
        halves("web", ["web", "next"]),
        halves("next", ["old", "edge"]),
        redirect("old", "new"),
        json!({"Kind": "service-resolver", "Name": "new", "DefaultSubset": "v2", "Subsets": {"v2": {}}}),
        json!({"Kind": "service-resolver", "Name": "edge", "Failover": failover}),
    ];
    write(&mut catalog, entries).unwrap();
    assert_eq!(splits(&catalog, "web"), ["50 web.dc1", "25 v2.new.dc1", "25 edge.dc1 v2.new.dc1 edge.dc2"]);
}

#[test]
fn traffic_without_a_special_route_takes_the_first_route_that_matches_all_requests() {
    let mut catalog = Catalog::default();
    let route = |prefix: &str, service: &str| json!({"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": {"Service": service}});
    let router = |routes: Value| json!({"Kind": "service-router", "Name": "web", "Routes": routes});
    write(&mut catalog, [http_everywhere(), router(json!([route("/admin", "admin")]))]).unwrap();
    assert_eq!(splits(&catalog, "web"), ["100 web.dc1"]);
    write(&mut catalog, [router(json!([route("/admin", "admin"), route("/", "new")]))]).unwrap();
    assert_eq!(splits(&catalog, "web"), ["100 new.dc1"]);
}

#[test]
fn change_is_rejected_if_it_breaks_a_chain_that_reaches_it_through_other_services() {
    let mut catalog = Catalog::default();
    let split = json!([{"Weight": 100, "Service": "b", "ServiceSubset": "v1"}]);
    let subset = |name: &str| json!({"Kind": "service-resolver", "Name": "B", "Subsets": {name: {}}});
    let splitter = json!({"Kind": "service-splitter", "Name": "a", "Splits": split});
    write(&mut catalog, [http_everywhere(), splitter, subset("v1"), redirect("x", "y"), redirect("y", "z")])
        .unwrap();
    let index = catalog.index();
    assert_eq!(
        write(&mut catalog, [subset("v2")]).unwrap_err(),
        r#"service "b" does not have a subset named "v1""#
    );
    let error = write(&mut catalog, [protocol("y", "grpc"), protocol("Z", "grpc")]).unwrap_err();
    assert!(error.starts_with(r#"discovery chain "x" uses inconsistent protocols"#), "{error}");
    assert_eq!((catalog.index(), catalog.protocol("y")), (index, "http"), "a rejected set changes nothing");
}

#[test]
fn chain_has_the_topics_of_the_entries_that_can_change_it() {
    let mut catalog = Catalog::default();
    write(&mut catalog, [redirect("web", "new")]).unwrap();
    let topics = chain(&catalog, "web").topics();
    let cases =
        [(protocol("NEW", "tcp"), true), (protocol("db", "http"), false), (redirect("new", "newer"), true)];
    for (change, is_woken) in cases {
        let changes = write(&mut catalog, [change.clone()]).unwrap();
        assert_eq!(changes.topics.iter().any(|topic| topics.contains(topic)), is_woken, "{change}");
    }
}

#[test]
fn long_and_large_chains_are_rejected() {
    let redirects = |count: usize| (0..count).map(|at| redirect(&format!("s{at}"), &format!("s{}", at + 1)));
    assert!(write(&mut Catalog::default(), redirects(16)).is_ok());
    assert!(write(&mut Catalog::default(), redirects(17)).unwrap_err().contains("more than 16 redirects"));
    // Each level doubles the number of shares.
    let level = |at: usize| {
        let next = ["a", "b"].map(|side| format!("{side}{}", at + 1));
        ["a", "b"].map(|side| halves(&format!("{side}{at}"), [&next[0], &next[1]]))
    };
    let error =
        write(&mut Catalog::default(), (0..15).flat_map(level).chain([http_everywhere()])).unwrap_err();
    assert!(error.contains("more than 8192 splits"), "{error}");
    let cycle = [http_everywhere(), halves("a", ["a", "b"]), halves("b", ["b", "A"])];
    assert!(write(&mut Catalog::default(), cycle).unwrap_err().ends_with("splitters: [a -> b -> A]"));
}

#[test]
fn entries_survive_the_log_and_a_snapshot_and_replicas_get_no_intentions() {
    let deepest = (1..16).fold(json!(1.5), |inner, _| json!([inner]));
    let entries = [
        json!({"Kind": "proxy-defaults", "Config": {"protocol": "http", "deep": deepest}}),
        json!({"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 33.33}, {"Weight": 66.67, "Service": "b"}]}),
        json!({"Kind": "service-resolver", "Name": "web", "ConnectTimeout": i64::MAX, "Meta": {"a": "b"}}),
        json!({"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "*", "Action": "deny"}]}),
    ];
    let (command, mut catalog) = (command(entries), Catalog::default());
    assert_eq!(msgpack::decode::<Command>(&msgpack::encode(&command).unwrap()).as_ref(), Ok(&command));
    let (_, changes) = catalog.apply(command);
    let is_intention = |row: &RowKey| matches!(row, RowKey::Record(RecordKey::Intentions(_)));
    assert_eq!((changes.rows.len(), changes.rows.iter().any(is_intention)), (3, false));
    let rows = catalog
        .rows()
        .map(|row| Ok::<_, Mismatch>(msgpack::decode(&msgpack::encode(&row).unwrap()).unwrap()));
    let loaded = Catalog::from_rows(rows).unwrap();
    loaded.assert_consistent();
    assert!(loaded.rows().eq(catalog.rows()) && loaded.service_intentions("web").is_some());
}

/// The maps are trees, so the cost grows a little. A write that looked at all entries would cost 100 times as much.
#[test]
fn write_costs_the_same_among_100_and_10_000_unrelated_entries() {
    let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    let cost = |count: usize| {
        let mut catalog = Catalog::default();
        let other = entry(&redirect("s", "shared"));
        let others = (0..count)
            .map(|at| EntryChange::put(ConfigEntry { name: format!("s{at}").into(), ..other.clone() }));
        let prepare = EntryWrite { datacenter: "dc1".into(), changes: others.collect() };
        catalog.apply(Command::ConfigEntries(prepare)).0.unwrap();
        let run = |turn: usize| {
            let (command, start) = (command([redirect("web", &format!("web-{turn}"))]), cpu_time());
            assert!(catalog.apply(command).0.unwrap().changed);
            cpu_time() - start
        };
        (0..50).map(run).min().unwrap()
    };
    let (few, many) = (cost(100), cost(10_000));
    assert!(many < few * 4, "{few:?} among 100 entries, and {many:?} among 10,000");
}
