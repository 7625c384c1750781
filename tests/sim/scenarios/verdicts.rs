//! Whether an instance is in an answer, for each consumer and in each datacenter.

use serde_json::{Value, json};

use crate::{
    api::Api,
    simulator::{
        disk::Syncs,
        links::{Quality, links},
        now,
    },
    site::{Program, Site, servers, sleep, watch_name},
    support::machine,
    world::World,
};

scenarios![
    replica_has_the_last_seconds_after_a_power_failure,
    client_agent_answers_for_another_datacenter_without_either_servers,
    token_with_fewer_rights_gets_nothing_from_the_replicas_of_the_servers,
    instances_of_a_dead_datacenter_are_only_a_last_choice,
    queries_stop_waiting_for_a_datacenter_that_was_never_reached,
    failure_on_a_host_without_servers_is_gone_for_every_consumer,
    flapping_report_causes_few_writes,
    leader_writes_no_unsigned_report,
    agents_use_their_own_evidence_if_no_server_can_commit,
    host_without_descriptors_is_named_and_returns_after_all_servers_have_restarted,
    dns_and_http_fail_over_to_the_same_nearest_datacenter,
    failover_and_aliases_prefer_a_living_datacenter,
    alias_has_the_same_instances_as_its_target,
    failover_past_a_datacenter_without_a_replica_resolves_host_names,
];

const DB_IN_DC2: &str = "db.service.dc2.consul";
const DB: &str = "db.service.consul";

/// Returns a server and a client agent, and a server in `dc2` that has an instance of `db`.
fn two_datacenters() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    far.define(&json!({"name": "db"}));
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(10);
    [oak, ash, far]
}

fn replica_has_the_last_seconds_after_a_power_failure() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(20);
    let file = ash.folder.join("data/replica.snapshot");
    let saved = std::fs::read(&file).unwrap();
    oak.administer("/v1/kv/key", &json!(1));
    sleep(20);
    assert!(std::fs::read(&file).unwrap() == saved, "a key has caused a write of the replica");

    oak.define(&json!({"name": "db"}));
    sleep(4);
    for site in [&mut ash, &mut oak] {
        site.agent = None;
        machine(&site.address.to_string()).disk.lose_power();
    }
    ash.restart();
    watch_name(&[&ash], DB, &[&oak], 5);
}

fn client_agent_answers_for_another_datacenter_without_either_servers() {
    let [mut oak, mut ash, mut far] = two_datacenters();
    let fir = Site::joined("fir", &[&oak.invite(&[])]);
    ash.folder.write("failover.hcl", r#"lictor { dns { failover = ["dc2"] } }"#);
    ash.define(&json!({"name": "alias", "address": DB_IN_DC2}));
    sleep(5);
    watch_name(&[&ash], DB_IN_DC2, &[&far], 1);

    // The second client agent was never asked for that datacenter.
    far.agent = None;
    sleep(60);
    watch_name(&[&fir], "web.service.dc2.consul", &[&far], 1);
    oak.agent = None;
    sleep(10);
    ash.restart();
    for (site, name) in [(&fir, DB_IN_DC2), (&ash, DB_IN_DC2), (&ash, DB), (&ash, "alias.service.consul")] {
        let answer = Api(site.address).resolve(name).unwrap();
        assert!(
            answer.is_stale && answer.addresses == [far.address].into(),
            "{name} at {}: {answer:?}",
            site.name
        );
    }
}

fn token_with_fewer_rights_gets_nothing_from_the_replicas_of_the_servers() {
    let [oak, ash, mut far] = two_datacenters();
    let rules = ["node", "service", "query"]
        .map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}"))
        .join("\n");
    let mut policy = oak.administer("/v1/acl/policy", &json!({"Name": "all", "Rules": rules}));
    let use_token = |is_local: bool| {
        let token =
            oak.administer("/v1/acl/token", &json!({"Policies": [{"Name": "all"}], "Local": is_local}));
        ash.folder.write("token.json", &json!({"acl": {"tokens": {"dns": token["SecretID"]}}}).to_string());
        ash.run(&["reload"]).success();
    };
    oak.wait_for_name(DB_IN_DC2, &[&far]);
    use_token(true);
    watch_name(&[&ash], DB_IN_DC2, &[], 15);
    use_token(false);
    sleep(5);
    far.agent = None;
    watch_name(&[&ash], DB_IN_DC2, &[&far], 15);

    policy["Datacenters"] = json!(["dc1"]);
    oak.administer(&format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap()), &policy);
    sleep(10);
    watch_name(&[&ash], DB_IN_DC2, &[], 15);
    watch_name(&[&oak], DB_IN_DC2, &[&far], 1);
}

fn give_db_one_name(server: &Site) {
    let meta = json!({"lictor-datacenters": "dc1,dc2"});
    server.administer("/v1/config", &json!({"Kind": "service-defaults", "Name": "db", "Meta": meta}));
    server.define(&json!({"name": "db"}));
}

fn instances_of_a_dead_datacenter_are_only_a_last_choice() {
    let [oak, ash, far] = two_datacenters();
    give_db_one_name(&oak);
    ash.wait_for_name(DB, &[&oak, &far]);
    sleep(1);
    links().cut_off(far.address, &[oak.address]);
    sleep(15);
    watch_name(&[&oak, &ash], DB, &[&oak], 90);
    assert!(Api(ash.address).resolve(DB).unwrap().is_stale);
    assert!(ash.run(&["explain", DB]).text().contains("dc2, which does not respond"));

    oak.run(&["maint", "-enable", "-service=db", "-wait"]).success();
    watch_name(&[&oak, &ash], DB, &[&far], 5);
    oak.run(&["maint", "-disable", "-service=db"]).success();

    let meta =
        json!({"lictor-datacenters": "dc1,dc2", "lictor-min-healthy": "100%", "lictor-below-min": "failing"});
    oak.administer("/v1/config", &json!({"Kind": "service-defaults", "Name": "db", "Meta": meta}));
    ash.define(&json!({"name": "db", "check": {"ttl": "1h"}}));
    sleep(70);
    watch_name(&[&oak, &ash], DB, &[&oak, &ash, &far], 1);
    give_db_one_name(&oak);
    ash.wait_for_name(DB, &[&oak]);
    links().heal();
    ash.wait_for_name(DB, &[&oak, &far]);
}

fn queries_stop_waiting_for_a_datacenter_that_was_never_reached() {
    let [oak, ash, far] = two_datacenters();
    links().blocked_ports.insert((far.address.into(), 8300));
    give_db_one_name(&oak);
    ash.wait_for_name(DB, &[&oak]);
    sleep(20);
    let start = now();
    watch_name(&[&oak, &ash], DB, &[&oak], 30);
    assert!(now() - start < 36_000, "{} ms", now() - start);
    links().heal();
    ash.wait_for_name(DB, &[&oak, &far]);
}

/// Reads with the token of the administrator.
fn get(server: &Site, path: &str) -> Value {
    let (path, flag) = path.split_once('?').unwrap_or((path, ""));
    serde_json::from_str(&server.request(&format!("{}&{flag}", server.token("admin")), "GET", path, "").1)
        .unwrap()
}

fn failure_on_a_host_without_servers_is_gone_for_every_consumer() {
    let [oak, mut ash, far] = two_datacenters();
    let mut program = Program::start();
    ash.define(&program.service("db", json!({"interval": "1s"})));
    oak.define(&json!({"name": "db"}));
    for (name, ignored) in [("db", "serfHealth"), ("any", "service:db")] {
        let query = json!({"Name": name, "Service": {"Service": "db", "IgnoreCheckIDs": [ignored]}});
        oak.request(&oak.token("admin"), "POST", "/v1/query", &query.to_string());
    }
    far.wait_for_name("db.service.dc1.consul", &[&oak, &ash]);
    let session = oak.create_session(&ash, &["service:db"]);
    let expect = |hosts: &[&Site], secs| {
        watch_name(&[&oak, &far], "db.service.dc1.consul", hosts, secs);
        assert_eq!(get(&oak, "/v1/health/service/db?passing").as_array().unwrap().len(), hosts.len());
        assert_eq!(get(&oak, "/v1/query/db/execute")["Nodes"].as_array().unwrap().len(), hosts.len());
        assert_eq!(oak.resolve("any.query.consul").len(), 2);
    };

    links().blocked_ports.insert((ash.address.into(), 8300));
    program.set_running(false);
    sleep(30);
    expect(&[&oak], 60);
    oak.wait_for_problem(&["host_cut_off", "ash"]);
    ash.restart();
    expect(&[&oak], 30);
    program.set_running(true);
    sleep(10);
    expect(&[&oak, &ash], 5);
    program.set_running(false);
    sleep(10);
    assert!(oak.has_session(&session));

    links().heal();
    expect(&[&oak], 40);
    assert!(!get(&oak, "/v1/health/node/ash").to_string().contains("_reported_by_gossip"));
    program.set_running(true);
    sleep(2);
    expect(&[&oak, &ash], 5);
}

fn flapping_report_causes_few_writes() {
    let [oak, ash, _far] = two_datacenters();
    let mut programs = ["db", "job"].map(|name| {
        let program = Program::start();
        ash.define(&program.service(name, json!({"interval": "1s"})));
        program
    });
    sleep(5);
    links().blocked_ports.insert((ash.address.into(), 8300));
    let mut states = Vec::new();
    for second in 0..120 {
        programs[0].set_running(second % 4 < 2);
        programs[1].set_running(second % 10 < 5);
        sleep(1);
        states.push(get(&oak, "/v1/health/state/critical"));
    }
    states.dedup();
    assert!((5..=30).contains(&states.len()), "{}", states.len());
}

fn leader_writes_no_unsigned_report() {
    World::run(&[(1, 1)], "", |world| {
        let instance = json!({"Name": "db", "Check": {"TTL": "20s", "Status": "passing"}});
        world.api(1).put("/v1/agent/service/register", &instance.to_string()).unwrap();
        world.network.block_port(1, 8300);
        sleep(60);
        assert!(world.api(0).resolve(DB).unwrap().addresses.is_empty());
        assert_eq!(world.api(0).get("/v1/health/state/critical").unwrap(), json!([]));
    });
}

fn agents_use_their_own_evidence_if_no_server_can_commit() {
    let servers = servers();
    let [oak, elm, _] = &servers;
    let [ash, mut fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    let mut program = Program::start();
    elm.define(&program.service("db", json!({"interval": "1s"})));
    [&ash, &fir].iter().for_each(|site| site.define(&json!({"name": "db"})));
    let set_disks = |syncs, free_bytes| {
        for server in servers.iter().map(|server| machine(&server.address.to_string())) {
            server.disk.set_syncs(syncs);
            server.disk.set_free_bytes(free_bytes);
        }
    };
    for (syncs, free_bytes) in [(Syncs::Hang, None), (Syncs::Work, Some(0))] {
        sleep(60);
        watch_name(&[oak, elm, &ash], DB, &[elm, &ash, &fir], 1);
        assert!(!Api(ash.address).resolve(DB).unwrap().is_stale);

        set_disks(syncs, free_bytes);
        fir.agent = None;
        sleep(30);
        watch_name(&[oak, elm, &ash], DB, &[elm, &ash], 20);
        program.set_running(false);
        sleep(30);
        watch_name(&[oak, elm, &ash], DB, &[&ash], 40);
        assert!(Api(ash.address).resolve(DB).unwrap().is_stale);

        set_disks(Syncs::Work, None);
        watch_name(&[oak, elm, &ash], DB, &[&ash], 40);
        program.set_running(true);
        fir.restart();
    }
}

/// No server knows the host after the restart, and it can accept no connection for a join.
fn host_without_descriptors_is_named_and_returns_after_all_servers_have_restarted() {
    let mut servers = servers();
    let ash = Site::joined("ash", &[&servers[0].invite(&[])]);
    ash.define(&json!({"name": "db"}));
    sleep(10);
    machine(&ash.address.to_string()).set_descriptors_free(false);
    servers.iter_mut().for_each(|server| server.agent = None);
    servers.iter_mut().for_each(Site::start);
    let [oak, ..] = &servers;
    oak.wait_for_name(DB, &[]);
    let status = oak.run(&["status"]);
    assert!(!status.is_success() && status.text().contains("ash"), "{status:?}");

    sleep(300);
    machine(&ash.address.to_string()).set_descriptors_free(true);
    sleep(40);
    watch_name(&[oak, &ash], DB, &[&ash], 5);
}

/// Returns a server, and one with an instance of `db` in each of `dc2` and `dc3`.
fn three_datacenters() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    let [elm, yew] = [("elm", "-datacenter=dc2"), ("yew", "-datacenter=dc3")]
        .map(|(name, flag)| Site::joined(name, &[&oak.invite(&[flag])]));
    [&elm, &yew].iter().for_each(|site| site.define(&json!({"name": "db"})));
    [oak, elm, yew]
}

fn dns_and_http_fail_over_to_the_same_nearest_datacenter() {
    let [oak, far, near] = three_datacenters();
    links().poor.push((far.address.into(), Quality { loss_percent: 0, delay_millis_max: 150 }));
    let query = json!({"Name": "db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}});
    oak.request(&oak.token("admin"), "POST", "/v1/query", &query.to_string());
    sleep(600);
    assert_eq!(get(&oak, "/v1/query/db/execute")["Datacenter"], "dc3");
    watch_name(&[&oak], "db.query.consul", &[&near], 5);
}

fn failover_and_aliases_prefer_a_living_datacenter() {
    let [oak, mut first, second] = three_datacenters();
    let failover = json!({"*": {"Datacenters": ["dc2", "dc3"]}});
    let resolver = json!({"Kind": "service-resolver", "Name": "db", "Failover": failover, "Meta": {"lictor-dns": "true"}});
    oak.administer("/v1/config", &resolver);
    oak.define(&json!({"name": "alias", "address": DB}));
    oak.wait_for_name("db.service.dc3.consul", &[&second]);
    oak.wait_for_name("alias.service.consul", &[&first]);
    first.agent = None;
    sleep(15);
    for name in [DB, "alias.service.consul"] {
        watch_name(&[&oak], name, &[&second], 5);
    }
}

fn alias_has_the_same_instances_as_its_target() {
    let [oak, _ash, far] = two_datacenters();
    oak.folder.write("more.hcl", r#"lictor { dns { failover = ["dc2"] } }"#);
    oak.define(&json!({"name": "alias", "address": DB}));
    oak.wait_for_name("alias.service.consul", &[&far]);

    let failover =
        json!({"*": {"Targets": [{"Datacenter": "dc2"}, {"Service": "web", "Datacenter": "dc1"}]}});
    let resolver = json!({"Kind": "service-resolver", "Name": "db", "Failover": failover, "Meta": {"lictor-dns": "true"}});
    oak.administer("/v1/config", &resolver);
    oak.folder.write("more.hcl", "dns_config { allow_stale = false }");
    oak.run(&["reload"]).success();
    for name in [DB, "alias.service.consul"] {
        watch_name(&[&oak], name, &[&far], 5);
    }
}

fn failover_past_a_datacenter_without_a_replica_resolves_host_names() {
    let [oak, mut first, second] = three_datacenters();
    let mut outside = Site::joined("out", &[]);
    outside.folder.write("more.hcl", r#"alt_domain = "example""#);
    outside.restart();
    second.define(&json!({"name": "cloud", "address": "out.node.example"}));
    first.agent = None;
    let config = json!({"recursors": [format!("{}:8600", outside.address)], "lictor": {"dns": {"failover": ["dc2", "dc3"]}}});
    oak.folder.write("more.json", &config.to_string());
    oak.run(&["reload"]).success();
    oak.wait_for_name(DB, &[&second]);
    sleep(10);
    watch_name(&[&oak], "cloud.service.consul", &[&outside], 5);
    let explanation = oak.run(&["explain", DB]).text();
    assert!(explanation.contains("dc3") && !explanation.contains("dc2"), "{explanation}");
}
