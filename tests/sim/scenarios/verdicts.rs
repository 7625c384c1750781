//! Whether an instance is in an answer, for each consumer and in each datacenter. All hosts are from `lictor init`.

use serde_json::json;

use crate::{
    api::Api,
    simulator::{links::links, now},
    site::{Site, sleep, watch_name},
    support::machine,
};

scenarios![
    replica_has_the_last_seconds_after_a_power_failure,
    client_agent_answers_for_another_datacenter_without_either_servers,
    token_with_fewer_rights_gets_nothing_from_the_replicas_of_the_servers,
    instances_of_a_dead_datacenter_are_only_a_last_choice,
    queries_stop_waiting_for_a_datacenter_that_was_never_reached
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
