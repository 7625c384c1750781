//! Tests that the status reports the names which programs use and which have no answer, and that it lists their users.

use std::fs;

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    site::{Program, Site, servers, sleep},
    support::{DEADLINE, exchange_tcp, query},
};

scenarios![
    rules_that_select_nothing_are_down_until_they_are_repaired,
    lost_tag_stays_down_on_every_host_while_all_agents_restart,
    deleted_service_is_down_until_five_minutes_after_the_last_query,
    prepared_query_is_watched_without_revealing_its_id,
    name_of_another_datacenter_is_down_where_it_is_used,
    typos_other_types_nodes_and_maintenance_raise_nothing,
    removed_instance_from_a_file_is_down_until_it_leaves_the_file,
    timer_spares_a_service_that_may_use_failing_instances,
    removal_counts_only_if_it_took_the_last_instance,
    readers_see_only_the_users_and_outages_that_their_token_allows,
    host_reports_only_with_the_right_to_its_node,
    reason_leaves_out_the_output_of_a_check,
];

const DB: &str = "db.service.consul";
const PRIMARY: &str = "primary.db.service.consul";

/// Returns a server and a client agent.
pub fn pair() -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    let fir = Site::joined("fir", &[&oak.invite(&[])]);
    [oak, fir]
}

/// Looks names up once a second.
pub fn ask(site: &Site, names: &[&str], secs: u64) {
    for _ in 0..secs {
        names.iter().for_each(|name| drop(site.resolve(name)));
        sleep(1);
    }
}

fn status(site: &Site) -> Value {
    serde_json::from_str(&site.run(&["status", "-format=json"]).stdout).unwrap()
}

/// Returns a line with the service for each reason in the status, without its advice.
fn reasons(site: &Site) -> String {
    let status = status(site);
    let mut lines = Vec::new();
    for service in status["ServiceHealth"]["Items"].as_array().unwrap() {
        for reason in service["Reasons"].as_array().into_iter().flatten() {
            assert_eq!([&status["Verdict"], &service["Condition"]], ["failing", "down"]);
            let reason = reason.as_str().unwrap().split("; if that is intended").next().unwrap();
            lines.push(format!("{}: {reason}", service["Name"].as_str().unwrap()));
        }
    }
    lines.join("\n")
}

fn define_db(site: &Site, tag: &str) {
    site.define(&json!({"name": "db", "port": 5432, "tags": [tag]}));
}

fn delete(site: &Site, service: &str) {
    fs::remove_file(site.folder.join(format!("{service}.json"))).unwrap();
    site.run(&["reload"]).success();
}

fn set_defaults(server: &Site, meta: Value) {
    server.administer(
        "/v1/config",
        &json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http", "Meta": meta}),
    );
}

/// Returns the names of the hosts that `explain` lists as users.
fn users(site: &Site, name: &str) -> Vec<String> {
    let explained: Value =
        serde_json::from_str(&site.run(&["explain", "-format=json", name]).stdout).unwrap();
    let hosts = explained["Users"]["Hosts"].as_array().unwrap();
    hosts.iter().map(|host| host["Node"].as_str().unwrap().into()).collect()
}

fn with_timer(program: &Program, name: &str) -> Value {
    program.service(name, json!({"deregister_critical_service_after": "1m"}))
}

fn register(site: &Site, server: &Site, service: &Value) {
    let (status, text) =
        site.request(&server.token("admin"), "PUT", "/v1/agent/service/register", &service.to_string());
    assert_eq!(status, 200, "{text}");
}

fn rules_that_select_nothing_are_down_until_they_are_repaired() {
    let [oak, fir] = pair();
    let deploy = |version: &str| oak.define(&json!({"name": "db", "meta": {"version": version}}));
    deploy("1");
    set_defaults(&oak, json!({"lictor-dns": "true"}));
    let subsets =
        json!({"v1": {"Filter": "Service.Meta.version == 1"}, "v2": {"Filter": "Service.Meta.version == 2"}});
    oak.administer("/v1/config", &json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets}));
    let splits = json!([{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]);
    oak.administer("/v1/config", &json!({"Kind": "service-splitter", "Name": "db", "Splits": splits}));
    fir.wait_for_name(DB, &[&oak]);

    deploy("3");
    ask(&fir, &[DB], 17);
    oak.run(&["status"]).success();
    ask(&fir, &[DB], 11);
    let reason = "db.service.consul has no answer, but is looked up on fir: db on oak is left out: it is in no subset to which this name leads";
    assert_eq!(reasons(&oak), format!("db: {reason}"));
    fir.wait_for_problem(&["DOWN", "1 of 1", "no answer since", reason, "2 of 3 healthy"]);
    fir.run(&["status", "-lictor-only"]).success();
    fir.run(&["status", "-wait=5s"]).success();
    let read_metrics =
        || oak.request(&oak.token("admin"), "GET", "/v1/agent/metrics?format=prometheus", "").1;
    assert!(!read_metrics().contains("lictor_service_down{"), "an alert needs a minute of failed lookups");
    ask(&fir, &[DB], 50);
    let metrics = read_metrics();
    assert!(
        metrics.lines().any(|line| line.starts_with("lictor_service_down{") && line.contains(reason)),
        "{metrics}"
    );

    // The repair counts without another query.
    deploy("2");
    sleep(1);
    fir.run(&["status"]).success();
}

fn lost_tag_stays_down_on_every_host_while_all_agents_restart() {
    let mut servers = servers();
    let mut fir = Site::joined("fir", &[&servers[0].invite(&[])]);
    define_db(&fir, "primary");
    servers[1].wait_for_name(PRIMARY, &[&fir]);
    define_db(&fir, "standby");
    ask(&fir, &[PRIMARY], 40);
    let expected = "db: primary.db.service.consul has no answer, but is looked up on fir: db on fir is left out: it does not have the tag primary, only standby";
    for at in 0..servers.len() {
        servers.iter().chain([&fir]).for_each(|site| assert_eq!(reasons(site), expected, "{}", site.name));
        servers[at].stop();
        servers[at].restart();
        sleep(5);
    }
    assert_eq!(users(&servers[2], "db"), ["fir", servers[1].name]);
    fir.stop();
    fir.restart();
    ask(&fir, &[PRIMARY], 310);
    assert_eq!(reasons(&fir), expected);

    for (value, is_down) in [("canary", true), ("canary, Primary", false), ("false", true), ("true", false)] {
        set_defaults(&servers[0], json!({"lictor-may-be-empty": value}));
        sleep(1);
        assert_eq!(reasons(&fir), if is_down { expected } else { "" }, "{value}");
    }
    let invalid = json!({"Kind": "service-defaults", "Name": "db", "Meta": {"lictor-may-be-empty": "*"}});
    let refusal = servers[0].request(&servers[0].token("admin"), "PUT", "/v1/config", &invalid.to_string()).1;
    assert!(refusal.contains(r#"is "*"; expected "true", or tags"#), "{refusal}");
}

/// No program has asked for the name before.
fn deleted_service_is_down_until_five_minutes_after_the_last_query() {
    let [oak, fir] = pair();
    define_db(&oak, "primary");
    sleep(15);
    delete(&oak, "db");
    ask(&fir, &["_db._tcp.service.dc1.consul"], 30);
    sleep(290);
    assert_eq!(
        reasons(&fir),
        "db: db.service.consul has no answer, but is looked up on fir: no instance is registered"
    );
    let services = &status(&oak)["ServiceHealth"];
    assert_eq!([&services["Failing"], &services["Total"]], [1, 3]);
    let alone = fir.run(&["status", "-service=db"]);
    assert!(!alone.is_success() && alone.stdout.contains("is looked up on fir"), "{}", alone.text());
    sleep(15);
    fir.run(&["status"]).success();
}

fn prepared_query_is_watched_without_revealing_its_id() {
    let [oak, fir] = pair();
    define_db(&oak, "primary");
    let body = json!({"Name": "writer", "Service": {"Service": "db", "Tags": ["primary"]}}).to_string();
    let created: Value =
        serde_json::from_str(&oak.request(&oak.token("admin"), "POST", "/v1/query", &body).1).unwrap();
    let by_id = format!("{}.query.consul", created["ID"].as_str().unwrap());
    let ask_both = |secs| {
        ask(&oak, &[&by_id], secs);
        ask(&fir, &["writer.query.consul"], secs);
    };
    ask_both(4);
    define_db(&oak, "standby");
    ask_both(30);
    let listed = oak.request(&oak.token("admin"), "GET", "/v1/health/names", "").1;
    assert!(
        listed.contains("writer.query.consul has no answer, but is looked up on fir, oak: db on oak"),
        "{listed}"
    );
    let token = oak.token_with(r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#);
    let listed = oak.request(&token, "GET", "/v1/health/names", "").1;
    assert!(listed.contains("a prepared query has no answer") && !listed.contains("primary"), "{listed}");
}

fn name_of_another_datacenter_is_down_where_it_is_used() {
    let [oak, fir] = pair();
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let name = "db.service.dc2.consul";
    define_db(&far, "primary");
    fir.wait_for_name(name, &[&far]);
    far.run(&["maint", "-enable"]).success();
    ask(&fir, &[name], 30);
    assert_eq!(reasons(&oak), "");
    far.run(&["maint", "-disable"]).success();
    delete(&far, "db");
    ask(&fir, &[name], 40);
    assert!(reasons(&oak).starts_with("db.dc2: db.service.dc2.consul has no answer"), "{}", reasons(&oak));
    assert_eq!(users(&oak, name), ["fir"]);
    far.run(&["status"]).success();
}

fn typos_other_types_nodes_and_maintenance_raise_nothing() {
    let [oak, fir] = pair();
    define_db(&oak, "primary");
    oak.define(&json!({"name": "old"}));
    oak.define(&json!({"name": "six", "address": "fd00::6"}));
    let node = json!({"Node": "gone", "Address": "10.9.9.9"});
    oak.administer("/v1/catalog/register", &node);
    ask(&fir, &["gone.node.consul", "old.service.consul", DB, PRIMARY], 12);
    oak.administer("/v1/catalog/deregister", &json!({"Node": "gone"}));
    delete(&oak, "old");
    oak.run(&["maint", "-enable", "-service=db"]).success();
    let names = "wbe.service.consul typo.web.service.consul web.service.consul.service.consul web.service.dc9.consul \
        web.service.consul.dc1.consul web.service.typo.port.consul web.connect.consul gone.node.consul six.service.consul";
    let names = Vec::from_iter(names.split(' ').chain([DB, PRIMARY]));
    let lacks_record = query("web.service.consul", RecordType::AAAA).to_vec().unwrap();
    for _ in 0..20 {
        assert_eq!(exchange_tcp((fir.address, 8600).into(), &lacks_record, DEADLINE).unwrap().answers, []);
        // An operator who looks for the reason is not a user.
        assert_eq!(fir.run(&["explain", "old"]).code, Some(1));
        ask(&fir, &names, 2);
        assert_eq!(reasons(&oak), "");
    }
}

fn removed_instance_from_a_file_is_down_until_it_leaves_the_file() {
    let [mut oak, fir] = pair();
    let mut program = Program::start();
    fir.define(&with_timer(&program, "db"));
    oak.wait_for_name(DB, &[&fir]);
    program.set_running(false);
    oak.wait_for_problem(&["DOWN"]);
    sleep(55);
    for _ in 0..40 {
        assert_eq!(oak.run(&["status"]).code, Some(1));
        sleep(1);
    }
    oak.restart();
    sleep(120);
    let expected = "db: DeregisterCriticalServiceAfter has removed its last instance, on fir; repair it";
    assert!(reasons(&oak).starts_with(expected), "{}", reasons(&oak));
    fir.run(&["status", "-wait=5s"]).success();
    delete(&fir, "db");
    sleep(4);
    oak.run(&["status"]).success();
}

fn timer_spares_a_service_that_may_use_failing_instances() {
    let [oak, fir] = pair();
    set_defaults(&oak, json!({"lictor-min-healthy": "50%", "lictor-below-min": "failing"}));
    let mut program = Program::start();
    for name in ["db", "other"] {
        [&oak, &fir].iter().for_each(|site| site.define(&with_timer(&program, name)));
    }
    program.set_running(false);
    sleep(130);
    assert_eq!(fir.resolve(DB).len(), 2);
    assert!(reasons(&fir).starts_with("other: Deregister"), "{}", reasons(&fir));
}

fn removal_counts_only_if_it_took_the_last_instance() {
    let oak = Site::joined("oak", &[]);
    let mut program = Program::start();
    oak.define(&with_timer(&program, "filed"));
    oak.define(&json!({"name": "shared", "id": "healthy"}));
    for name in ["lost", "replaced", "shared"] {
        register(&oak, &oak, &with_timer(&program, name));
    }
    program.set_running(false);
    sleep(120);
    let down =
        || Vec::from_iter(reasons(&oak).lines().map(|line| line.split(':').next().unwrap().to_string()));
    assert_eq!(down(), ["filed", "lost", "replaced"]);
    register(&oak, &oak, &json!({"name": "replaced", "id": "new"}));
    sleep(5);
    for id in ["healthy", "new"] {
        assert_eq!(
            oak.request(&oak.token("admin"), "PUT", &format!("/v1/agent/service/deregister/{id}"), "").0,
            200
        );
    }
    sleep(3500);
    assert_eq!(down(), ["filed", "lost"]);
    sleep(100);
    assert_eq!(down(), ["filed"]);
    program.set_running(true);
    oak.run(&["reload"]).success();
    oak.wait_for_status(|status| status.is_success());
}

fn readers_see_only_the_users_and_outages_that_their_token_allows() {
    let [oak, fir] = pair();
    define_db(&oak, "primary");
    oak.define(&json!({"name": "secret"}));
    let text = fir.run(&["explain", "web"]).success();
    assert!(text.contains("No host that you may read has looked this service up since"), "{text}");
    ask(&oak, &[DB], 12);
    define_db(&oak, "standby");
    delete(&oak, "secret");
    ask(&fir, &[DB, PRIMARY, "secret.service.consul"], 30);
    assert_eq!(users(&fir, "db"), ["fir", "oak"]);
    let text = fir.run(&["explain", "db"]).success();
    for part in
        ["Used by", "db.service.consul, primary.db.service.consul", "counted since", "behind a DNS cache"]
    {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(reasons(&oak).lines().count(), 2);

    let token = oak.token_with(r#"service "db" { policy = "read" } node "oak" { policy = "read" }"#);
    for (path, shown) in [("/v1/health/names", PRIMARY), ("/v1/health/users/db", r#""Total":1,"#)] {
        let text = fir.request(&token, "GET", path, "").1;
        assert!(
            text.contains(shown) && ["fir", "secret", "standby"].iter().all(|word| !text.contains(word)),
            "{text}"
        );
    }
    assert_eq!(fir.request(&token, "GET", "/v1/health/users/secret", "").0, 403);
}

fn host_reports_only_with_the_right_to_its_node() {
    let [oak, fir] = pair();
    let weak = oak.token_with(r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#);
    let body = json!({"Token": weak}).to_string();
    assert_eq!(fir.request(&oak.token("admin"), "PUT", "/v1/agent/token/agent", &body).0, 200);
    [&oak, &fir].iter().for_each(|site| ask(site, &["web.service.consul"], 15));
    assert_ne!(fir.resolve("web.service.consul").len(), 0);
    assert_eq!(users(&oak, "web"), ["oak"]);
}

fn reason_leaves_out_the_output_of_a_check() {
    let oak = Site::joined("oak", &[]);
    oak.define(&json!({"name": "db", "check": {"ttl": "1h", "status": "passing"}}));
    assert_eq!(
        oak.request(&oak.token("admin"), "PUT", "/v1/agent/check/fail/service:db?note=password", "").0,
        200
    );
    ask(&oak, &[DB], 30);
    assert!(oak.run(&["explain", "db"]).stdout.contains("is critical: password"));
    assert!(reasons(&oak).ends_with("is critical"), "{}", reasons(&oak));
}
