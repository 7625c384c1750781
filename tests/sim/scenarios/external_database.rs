//! A database without an agent is registered once, and the history says what has happened to it.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use crate::{
    simulator::tcp::Listener,
    site::{Site, servers, sleep},
    support::{Finished, wait_for},
};
use lictor_client::routes::{EventList, InstanceList};

scenarios![
    two_commands_add_a_database_in_any_datacenter,
    database_outlasts_all_servers_and_an_outage_of_five_minutes,
    check_that_has_stopped_is_a_problem,
    removal_is_announced_and_spares_what_dns_keeps,
    only_writers_read_the_password_of_a_check,
    past_has_the_tags_and_the_policy_of_its_time,
    rolling_restart_leaves_no_gap,
    ignored_input_causes_a_warning,
    client_agent_explains_its_own_failover,
];

const TARGET: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const ALLOW: &str = "operator external-checks -allow 10.96.0.0/24";

fn lictor(site: &Site, line: &str) -> Finished {
    site.run(&Vec::from_iter(line.split_whitespace()))
}

#[track_caller]
fn expect(site: &Site, line: &str, code: i32, text: &str) -> String {
    let finished = lictor(site, line);
    assert!(finished.code == Some(code) && finished.text().contains(text), "{line}: {finished:?}");
    finished.text()
}

fn listen() -> Listener {
    Listener::bind((TARGET, 5432).into()).unwrap()
}

/// Returns a registration like those of Terraform.
fn registration(service: &str, check: &str) -> Value {
    let definition =
        json!({"TCP": "10.96.0.1:5432", "Interval": "5s", "DeregisterCriticalServiceAfter": "30s"});
    json!({
        "Node": "rds", "Address": TARGET, "NodeMeta": {"external-node": "true"}, "Service": {"Service": service},
        "Check": {"CheckID": check, "ServiceID": service, "Definition": definition},
    })
}

fn register(first: &Site, body: &Value) {
    first.administer("/v1/catalog/register", body);
}

/// Writes an instance of `db` whose status no server changes.
fn set(first: &Site, node: &str, tag: &str, status: &str) {
    let check = json!({"CheckID": "db", "ServiceID": "db", "Status": status});
    register(
        first,
        &json!({"Node": node, "Address": TARGET, "Service": {"Service": "db", "Tags": [tag]}, "Check": check}),
    );
}

fn keep_failing(first: &Site, percent: &str) {
    let meta = json!({"lictor-min-healthy": percent, "lictor-below-min": "failing"});
    first.administer("/v1/config", &json!({"Kind": "service-defaults", "Name": "db", "Meta": meta}));
}

#[track_caller]
fn wait_for_db(site: &Site, is_answered: bool) {
    let is_right =
        || (site.resolve("db.service.consul.").contains(&TARGET.to_string()) == is_answered).then_some(());
    wait_for("the database in DNS", is_right, || lictor(site, "explain db").text());
}

fn two_commands_add_a_database_in_any_datacenter() {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let _database = listen();
    for (site, flag) in [(&far, "-datacenter=dc2"), (&oak, "")] {
        let host = format!("-external {flag} -address=10.96.0.1");
        let add = format!("services register {host} -name=db -tcp=10.96.0.1:5432");
        expect(&oak, &add, 0, "Warning: never checked");
        expect(&oak, &format!("{ALLOW} {flag}"), 0, "Networks: 10.96.0.0/24\n");
        expect(&oak, &add, 0, "Its check is passing");
        expect(&oak, &format!("maint {host} -service=db -enable"), 0, "enabled");
        wait_for_db(site, false);
        expect(&oak, &format!("maint {host} -service=db -disable"), 0, "disabled");
        wait_for_db(site, true);
        expect(&oak, &format!("services deregister {host}"), 0, "Deregistered node");
        wait_for_db(site, false);
    }
    expect(
        &oak,
        "services register -external -name=db -address=10.95.0.1 -tcp=10.95.0.1:1",
        0,
        "10.95.0.1 is not in",
    );
    for network in ["127.0.0.0/8", "169.254.169.254", "::ffff:127.0.0.1", "168.63.129.16", "fd20:ce::254"] {
        expect(&oak, &format!("operator external-checks -allow {network}"), 1, "only the file of a server");
    }
    expect(&far, ALLOW, 1, "403");
}

fn database_outlasts_all_servers_and_an_outage_of_five_minutes() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let database = listen();
    lictor(&oak, ALLOW).success();
    register(&oak, &registration("db", "db"));
    let [elm, _yew] = ["elm", "yew"].map(|name| Site::joined(name, &[&oak.invite(&["-server"])]));
    wait_for("three voters", || (elm.voters() == 3).then_some(()), || elm.log());
    elm.run(&["remove", "-token", &oak.token("admin"), "oak"]).success();
    drop((oak, database));
    wait_for_db(&ash, false);
    sleep(300);
    let _database = listen();
    wait_for_db(&ash, true);

    let events = lictor(&ash, "events -service db.service.consul -since -1h").stdout;
    let times = Vec::from_iter(events.lines().rev().take(2).map(|line| &line[11..19]));
    expect(&ash, "explain db -at 2m", 1, &format!("critical  {}  {}", times[1], times[0]));
    expect(&ash, &format!("explain db -at {}", times[1]), 1, "-at means 2030-01-01");
    expect(&ash, "catalog nodes -service db.service.dc1.consul", 0, "rds");
}

fn check_that_has_stopped_is_a_problem() {
    let oak = Site::joined("oak", &[]);
    let _database = listen();
    lictor(&oak, ALLOW).success();
    let unmarked = json!({"Node": "rds", "Address": TARGET, "Service": {"Service": "cache"}});
    for (second, text) in
        [(unmarked, "lacks the metadata"), (registration("cache", "alive"), "the same CheckID")]
    {
        register(&oak, &registration("db", "alive"));
        oak.wait_for_status(Finished::is_success);
        register(&oak, &second);
        register(&oak, &second);
        oak.wait_for_problem(&["check_stopped", text]);
        expect(&oak, "explain db", 0, text);
    }
    register(&oak, &registration("db", "db"));
    oak.wait_for_status(Finished::is_success);
    register(&oak, &json!({"Node": "printer", "Address": TARGET, "NodeMeta": {"external-probe": "true"}}));
    expect(&oak, "status", 0, "has external-probe");
    expect(&oak, "operator external-checks -remove 10.96.0.1/24", 0, "Networks: none");
    oak.wait_for_problem(&["check_stopped", "is not set"]);
}

fn removal_is_announced_and_spares_what_dns_keeps() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    expect(&oak, &format!("{ALLOW} -deregister-critical"), 0, "applies");
    register(&oak, &registration("db", "db"));
    wait_for(
        "the warning",
        || lictor(&ash, "explain db").stdout.contains("may be removed").then_some(()),
        String::new,
    );
    sleep(70);
    ash.wait_for_problem(&["instance_removed", "of db on rds"]);
    assert!(oak.log().contains("removed an instance"));
    expect(&ash, "explain db -at 30s", 1, ", then removed");

    keep_failing(&oak, "1%");
    register(&oak, &registration("db", "db"));
    sleep(120);
    assert!(!expect(&ash, "explain db", 0, "10.96.0.1").contains("may be removed"));
    assert!(!lictor(&ash, "status").stdout.contains("instance_removed"));
}

fn only_writers_read_the_password_of_a_check() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    lictor(&oak, ALLOW).success();
    let mut body = registration("db", "db");
    body["Check"]["Definition"] =
        json!({"HTTP": "http://hunter2:x@10.96.0.1/", "Header": {"Authorization": ["hunter2"]}});
    register(&oak, &body);
    sleep(5);
    let transaction =
        json!([{"Check": {"Verb": "get", "Check": {"Node": "rds", "CheckID": "db"}}}]).to_string();
    let reads = ["node/rds", "checks/db", "state/any", "service/db"]
        .map(|path| ("GET", format!("/v1/health/{path}"), ""));
    for (method, path, body) in reads.into_iter().chain([("PUT", "/v1/txn".into(), &*transaction)]) {
        let (_, text) = ash.request(&ash.token("host"), method, &path, body);
        assert!(text.contains("//***@") && !text.contains("hunter2"), "{path}: {text}");
    }
    let writer = oak.token_with(r#"service "db" { policy = "write" } node "rds" { policy = "read" }"#);
    assert_eq!(ash.request(&writer, "GET", "/v1/health/checks/db", "").1.matches("hunter2").count(), 2);
}

fn past_has_the_tags_and_the_policy_of_its_time() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    set(&oak, "one", "primary", "critical");
    set(&oak, "two", "replica", "passing");
    sleep(60);
    set(&oak, "one", "replica", "critical");
    set(&oak, "two", "primary", "passing");
    keep_failing(&oak, "100%");
    ash.run(&["leave", "-token", &oak.token("admin")]).success();
    sleep(60);
    keep_failing(&oak, "1%");

    expect(
        &oak,
        "explain primary.db.service.consul -at 90s",
        1,
        "1 of 1 instance of the service db with the tag primary",
    );
    expect(&oak, "explain primary.db.service.consul -at 30s", 0, "0 of 1 instance");
    expect(&oak, "explain db -at 90s", 1, "1 of 2 instances");
    expect(&oak, "explain db -at 30s", 0, r#"lictor-below-min kept "db" on "one""#);
    expect(&oak, "explain web -at 90s", 0, "0 of 2 instances");
    expect(&oak, "explain web -at 30s", 1, "its host has left");
    expect(&oak, "explain wbe -at 30s", 2, "Did you mean web");
    for node in ["one", "two"] {
        oak.administer("/v1/catalog/deregister", &json!({"Node": node}));
    }
    sleep(10);
    expect(&oak, "explain db -at 5s", 1, "had no instance");
}

fn rolling_restart_leaves_no_gap() {
    let mut all = servers();
    let ash = Site::joined("ash", &[&all[0].invite(&[])]);
    ash.folder.write("keys/admin.token", &all[0].token("admin"));
    set(&ash, "one", "a", "passing");
    for server in &mut all {
        sleep(20);
        server.stop();
        for status in ["critical", "passing"] {
            sleep(5);
            set(&ash, "one", "a", status);
        }
        server.restart();
    }
    sleep(20);

    let read = |path: &str| {
        let uri = format!("/v1/health/history{path}?service=db&since=110s&token={}", ash.token("host"));
        crate::support::try_request((ash.address, 8500).into(), "GET", &uri, "").unwrap().1
    };
    let events: EventList = serde_json::from_str(&read("")).unwrap();
    let changes = events.events.iter().filter(|event| !event.check.is_empty());
    let changes = Vec::from_iter(changes.map(|event| (&*event.after, event.is_approximate)));
    assert_eq!(changes, [("critical", false), ("passing", false)].repeat(3), "{events:?}");
    let instances: InstanceList = serde_json::from_str(&read("/instances")).unwrap();
    let outages = instances.instances[0].outages.iter();
    let secs = Vec::from_iter(outages.map(|outage| (outage.until.unwrap().0 - outage.from.0 + 500) / 1000));
    assert_eq!((secs, events.gaps, instances.gaps), (vec![5; 3], vec![], vec![]));
}

fn ignored_input_causes_a_warning() {
    let oak = Site::joined("oak", &[]);
    let meta = json!({"lictor_min_healthy": "50%", "lictor-datacenters": "dc1,dc9", "location": "a"});
    let entry = json!({"Kind": "service-defaults", "Name": "db", "Meta": meta}).to_string();
    oak.folder.write("keys/db.json", &entry);
    let written = lictor(&oak, &format!("config write {}/keys/db.json", oak.folder.display())).stderr;
    assert!(
        written.contains(r#"expected "lictor-min-healthy""#) && written.contains("names dc9"),
        "{written}"
    );
    assert!(!written.contains("location"), "{written}");

    let mut body = registration("db", "db");
    body["Check"]["Definition"]["Timeout"] = 5.into();
    register(&oak, &body);
    assert!(oak.log().contains("a timeout of 5 nanoseconds"), "{}", oak.log());

    let service = r#"{"service": {"name": "a", "meta": {"lictor-spread": "true"}, "check": {"ttl": "1s"}, "check": {"ttl": "2s"}}}"#;
    for (name, text) in [(".a.json", service), (".#a.json", "root@oak.7"), ("._a.json", "\0\x05\x16\x07")] {
        oak.folder.write(name, text);
    }
    lictor(&oak, "reload").success();
    let validated =
        expect(&oak, &format!("validate {}", oak.folder.display()), 0, r#"has the key "check" again"#);
    assert!(validated.contains("in its service-defaults"), "{validated}");
}

fn client_agent_explains_its_own_failover() {
    let mut oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    far.define(&json!({"name": "db"}));
    oak.folder.write("failover.hcl", r#"lictor { dns { failover = ["dc2"] } }"#);
    oak.restart();
    oak.wait_for_name("db.service.consul.", &[&far]);
    set(&oak, "one", "a", "critical");
    sleep(20);
    let explained = expect(&ash, "explain db", 1, "NXDOMAIN");
    assert!(!explained.contains("dc2") && !explained.contains("far"), "{explained}");
}
