//! Tests of the limits for what entries cost.

use std::sync::Arc;

use super::*;

/// An expression that takes almost half of the steps of a request.
const COSTLY: &str = r"(?i)[ -\x{10ffff}]a[ -\x{10ffff}]b";

/// Checks the cost of a write, and applies it.
fn propose(catalog: &mut Catalog, command: Command) -> Result<(), String> {
    catalog.check_cost(&command)?;
    catalog.apply(command).0.map(drop).map_err(|refusal| refusal.to_string())
}

fn router(service: &str, routes: usize) -> Value {
    json!({"Kind": "service-router", "Name": service, "Routes": vec![json!({}); routes]})
}

/// Returns a splitter that sets 480 kB of headers.
fn splitter_with_headers(service: &str) -> Value {
    let headers: BTreeMap<_, _> = (0..60).map(|at| (format!("x-{at}"), "a".repeat(8000))).collect();
    let split = json!({"Weight": 100, "RequestHeaders": {"Set": headers}});
    json!({"Kind": "service-splitter", "Name": service, "Splits": [split]})
}

fn failover(service: &str, datacenters: usize) -> Value {
    let datacenters: Vec<_> = (0..datacenters).map(|at| format!("d{at}")).collect();
    json!({"Kind": "service-resolver", "Name": service, "Failover": {"*": {"Datacenters": datacenters}}})
}

fn source(name: &str, pattern: &str) -> Value {
    json!({"Name": name, "Permissions": [{"Action": "deny", "HTTP": {"PathRegex": pattern}}]})
}

fn put_source(source: Value) -> Command {
    let change = SourceChange::Put(serde_json::from_value(source).unwrap());
    Command::Intention(IntentionWrite { datacenter: "dc1".into(), destination: "web".into(), change })
}

#[test]
fn routes_share_what_they_lead_to_and_each_copy_counts() {
    let mut catalog = Catalog::default();
    propose(&mut catalog, command([http_everywhere(), splitter_with_headers("web"), router("web", 3)]))
        .unwrap();
    let chain = chain(&catalog, "web");
    let [(_, Next::Split(_, first)), .., (_, Next::Split(_, last))] = &chain.routes[..] else { panic!() };
    assert!(Arc::ptr_eq(first, last));
    assert!(chain.bytes.abs_diff(msgpack::bytes_of(&chain)) < 1000, "{}", chain.bytes);
    let error = propose(&mut catalog, command([router("web", 4000)])).unwrap_err();
    assert!(error.starts_with(r#"discovery chain "web" has more than 4194304 bytes"#), "{error}");
}

#[test]
fn every_large_part_of_a_chain_counts() {
    let long = "a".repeat(16_000);
    let resolver = |key: &str, value: Value| json!({"Kind": "service-resolver", "Name": "web", key: value});
    let mut subsets = resolver("Subsets", json!({"v1": {"Filter": format!("Service.ID == {long}")}}));
    subsets["DefaultSubset"] = "v1".into();
    let hash = json!({"Policy": "maglev", "HashPolicies": [{"Field": "header", "FieldValue": long}]});
    for entries in [
        vec![subsets, router("web", 300)],
        vec![resolver("LoadBalancer", hash), router("web", 300)],
        vec![json!({"Kind": "service-defaults", "Name": "web", "ExternalSNI": long}), router("web", 300)],
    ] {
        let command = command(entries.into_iter().chain([http_everywhere()]));
        assert!(Catalog::default().check_cost(&command).unwrap_err().contains("more than 4194304 bytes"));
    }
    assert_eq!(Catalog::default().check_cost(&command([http_everywhere(), router("web", 8000)])), Ok(()));
}

#[test]
fn chain_of_an_earlier_version_is_applied_and_blocks_no_write() {
    let mut catalog = Catalog::default();
    write(&mut catalog, [http_everywhere(), splitter_with_headers("web"), router("web", 4000)]).unwrap();
    let error = catalog.chain("web", &ChainOptions::default()).unwrap_err();
    assert_eq!(error, ChainError::TooManyBytes("web".into(), READ_BYTES_MAX));
    propose(&mut catalog, command([protocol("web", "http2")])).unwrap();
    propose(&mut catalog, put_source(source("mail", "/admin"))).unwrap();
    propose(&mut catalog, command([router("web", 20)])).unwrap();
    assert_eq!(chain(&catalog, "web").routes.len(), 21);
    // Shared routes count with all their steps, because all versions must reject the same commands.
    assert!(write(&mut catalog, [router("web", 4096)]).unwrap_err().contains("more than 8192 splits"));
}

#[test]
fn chains_of_one_write_share_a_budget() {
    let mut catalog = Catalog::default();
    let redirects = |count: usize| command((0..count).map(|at| redirect(&format!("s{at}"), "hub")));
    let large = [json!({"Kind": "service-defaults", "Name": "far", "ExternalSNI": "a".repeat(100_000)})];
    let mut hub = failover("hub", 30);
    hub["Failover"]["*"]["Service"] = "far".into();
    propose(&mut catalog, command(large.into_iter().chain([hub.clone()]))).unwrap();
    let error = propose(&mut catalog, redirects(800)).unwrap_err();
    assert!(error.starts_with("this write changes the discovery chains of 800 services"), "{error}");
    // The order of the writes does not matter, and small chains are free.
    propose(&mut catalog, command([failover("hub", 3)])).unwrap();
    propose(&mut catalog, redirects(800)).unwrap();
    assert!(propose(&mut catalog, command([hub])).unwrap_err().contains("chains of 801 services"));
    let mut budget = ChainBudget::new(10);
    let fits = [FREE_BYTES + 10, FREE_BYTES + 1, FREE_BYTES].map(|bytes| budget.spend(|_| bytes));
    assert_eq!(fits, [true, false, true]);
}

#[test]
fn expressions_of_a_request_share_a_budget() {
    let subsets = |count: usize, filter: &str| {
        let subsets: BTreeMap<_, _> =
            (0..count).map(|at| (format!("v{at}"), json!({"Filter": filter}))).collect();
        json!({"Kind": "service-resolver", "Name": "web", "Subsets": subsets})
    };
    let routes = |count: usize, http: Value| json!({"Kind": "service-router", "Name": "web", "Routes": vec![json!({"Match": {"HTTP": http}}); count]});
    let sources = |count: usize, pattern: &str| {
        let sources: Vec<_> = (0..count).map(|at| source(&format!("s{at}"), pattern)).collect();
        json!({"Kind": "service-intentions", "Name": "web", "Sources": sources})
    };
    let spend = |entries: &[Value]| {
        let mut budget = EntryBudget::default();
        entries
            .iter()
            .try_for_each(|it| budget.spend(&ConfigEntry::parse_file("test", &it.to_string()).unwrap()[0]))
    };
    let (filter, named) =
        (format!("not Service.ID matches `{COSTLY}`"), json!([{"Name": "a", "Regex": COSTLY}]));
    for entries in [
        vec![subsets(3, &filter)],
        vec![sources(3, COSTLY)],
        vec![routes(3, json!({"PathRegex": COSTLY}))],
        vec![routes(1, json!({"Header": named, "QueryParam": named})), sources(1, COSTLY)],
    ] {
        assert!(spend(&entries).unwrap_err().contains("too many large character classes"), "{entries:?}");
    }
    let five = ["Service.ID matches a"; 5].join(" or ");
    assert!(spend(&[subsets(128, &five)]).unwrap_err().contains("more than 512 regular expressions"));
    let usual = r"(?i)^/v\d+/[\w.-]+/[^/]*$";
    let usual = [
        subsets(128, "Service.ID matches `^v1`"),
        sources(500, usual),
        routes(500, json!({"PathRegex": usual})),
    ];
    assert_eq!(spend(&usual), Ok(()));
}

#[test]
fn single_intentions_cannot_add_up_to_a_costly_entry() {
    let mut catalog = Catalog::default();
    write(&mut catalog, [http_everywhere()]).unwrap();
    let results =
        ["a", "b", "c", "b"].map(|name| propose(&mut catalog, put_source(source(name, COSTLY))).is_ok());
    assert_eq!(results, [true, true, false, true]);
    assert!(IntentionList::new(false, catalog.intentions_to("web")).cost(usize::MAX) > 4_000_000);
    let denial = put_source(json!({"Name": "c", "Action": "deny"}));
    assert!(!denial.has_shared_cost() && propose(&mut catalog, denial).is_ok());

    let meta: BTreeMap<_, _> = (0..64).map(|at| (format!("{at:02}"), "a".repeat(506))).collect();
    let entry_with = |count: usize| {
        let sources: Vec<_> =
            (0..count).map(|at| json!({"Name": format!("s{at}"), "Action": "deny"})).collect();
        json!({"Kind": "service-intentions", "Name": "web", "Meta": meta, "Sources": sources})
    };
    assert_eq!(
        [127, 128].map(|count| EntryBudget::default().spend(&entry(&entry_with(count))).is_ok()),
        [true, false]
    );
    write(&mut catalog, [entry_with(127)]).unwrap();
    let error = propose(&mut catalog, put_source(json!({"Name": "new", "Action": "allow"}))).unwrap_err();
    assert!(error.contains("each of 128 sources gets a copy"), "{error}");
}

#[test]
fn defaults_are_quick_to_check_only_for_a_service_outside_all_chains() {
    let write = |text: &str| Command::ConfigEntries(EntryWrite::parse("dc1", text).unwrap());
    let defaults = |name| write(&json!({"Kind": "service-defaults", "Name": name}).to_string());
    let redirect = write(r#"{"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "api"}}"#);
    let mut catalog = Catalog::default();
    assert!(catalog.is_slow_to_check(&redirect));
    propose(&mut catalog, redirect).unwrap();
    for (name, is_slow) in [("Web", true), ("API", true), ("db", false)] {
        assert_eq!(catalog.is_slow_to_check(&defaults(name)), is_slow, "{name}");
    }
}
