//! What hosts from `lictor init` answer while they have no quorum, after other hosts have returned or died.

use serde_json::{Value, json};

use crate::{
    api::Api,
    grpc_client::GrpcClient,
    simulator::links::links,
    site::{Program, Site, servers, sleep, watch_closely, watch_name},
    support::machine,
};

scenarios![
    instances_return_after_a_shutdown_of_all_hosts_once_their_checks_pass,
    host_returns_after_a_power_failure_that_its_own_replica_lacks,
    removed_host_brings_no_instance_back_after_a_boot,
    majority_prefers_the_failover_to_a_dead_host_and_a_minority_does_not,
    last_resort_answers_if_the_failover_cannot_be_asked,
];

const WEB: &str = "web.service.consul";
const DB: &str = "db.service.consul";
/// Names with the failover of a resolver, of the settings and of a prepared query.
const WITH_FAILOVER: [&str; 3] = [DB, "cache.service.consul", "near.query.consul"];

fn boot(site: &mut Site) {
    machine(&site.address.to_string()).disk.boot();
    site.restart();
}

fn lose_power(site: &mut Site) {
    site.agent = None;
    machine(&site.address.to_string()).disk.lose_power();
}

/// Returns two client agents with a gRPC port and these further settings.
fn client_agents(server: &Site, settings: &str) -> [Site; 2] {
    ["ash", "fir"].map(|name| {
        let mut site = Site::joined(name, &[&server.invite(&[])]);
        site.folder.write("more.hcl", &format!("ports {{ grpc = 8502 }}\n{settings}"));
        site.restart();
        site
    })
}

/// Checks that DNS, gRPC and `lictor explain` have exactly the instance of `host` for a name.
#[track_caller]
fn assert_only_instance(site: &Site, name: &str, host: &Site, port: u16) {
    watch_name(&[site], name, &[host], 1);
    GrpcClient::follow(site.address, &[name]).wait_for(name, &format!("0 100% {}:{port}", host.address));
    let output = site.run(&["explain", "-format=json", name]);
    let explained: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
    let instances = explained["Instances"].as_array().unwrap();
    assert!(instances.iter().any(|instance| instance["Node"] == host.name), "{explained}");
    for instance in instances {
        assert_eq!(instance["Answered"], instance["Node"] == host.name, "{explained}");
    }
}

fn instances_return_after_a_shutdown_of_all_hosts_once_their_checks_pass() {
    let [mut oak, mut elm, mut yew] = servers();
    let [mut ash, mut fir] = client_agents(&oak, "");
    let mut program = Program::start();
    ash.define(&program.service("db", json!({})));
    for name in ["paused", "deleted"] {
        ash.define(&json!({"name": name}));
    }
    ash.run(&["maint", "-enable", "-service=paused"]).success();
    fir.wait_for_name(DB, &[&ash]);
    sleep(20);
    for site in [&mut ash, &mut fir, &mut oak, &mut elm, &mut yew] {
        site.run(&["maint", "-shutdown"]).success();
        site.stop();
    }
    program.set_running(false);
    std::fs::remove_file(ash.folder.join("deleted.json")).unwrap();

    // Only the client agents return.
    boot(&mut ash);
    boot(&mut fir);
    watch_name(&[&ash, &fir], DB, &[], 15);
    program.set_running(true);
    sleep(5);
    for site in [&ash, &fir] {
        assert_only_instance(site, DB, &ash, program.address.port());
        assert!(Api(site.address).resolve(DB).unwrap().is_stale);
    }

    // One server is no quorum, and a restart of the agent changes nothing.
    boot(&mut oak);
    ash.restart();
    watch_name(&[&fir], DB, &[&ash], 15);
    watch_name(&[&oak, &ash], DB, &[&ash], 1);
    for name in ["paused.service.consul", "deleted.service.consul"] {
        watch_name(&[&oak, &ash, &fir], name, &[], 1);
    }

    // The instance stays while the catalog takes over.
    boot(&mut elm);
    watch_closely(&fir, DB, &[&ash], 15);
    assert!(!Api(fir.address).resolve(DB).unwrap().is_stale);
}

fn host_returns_after_a_power_failure_that_its_own_replica_lacks() {
    let mut oak = Site::joined("oak", &[]);
    let [mut ash, fir] = client_agents(&oak, "");
    let mut program = Program::start();
    ash.define(&program.service("db", json!({})));
    sleep(20);
    lose_power(&mut ash);
    fir.wait_for_name(WEB, &[&oak, &fir]);
    lose_power(&mut oak);

    // The report from before the second boot must not count after it.
    for _ in 0..2 {
        program.set_running(false);
        sleep(40);
        boot(&mut ash);
        watch_name(&[&fir], DB, &[], 15);
        watch_name(&[&fir], WEB, &[&ash, &fir], 1);
        program.set_running(true);
        sleep(5);
        watch_name(&[&fir], DB, &[&ash], 1);
        lose_power(&mut ash);
    }
}

/// The server dies before the gossip key has changed, so the report of the removed host arrives.
fn removed_host_brings_no_instance_back_after_a_boot() {
    let mut oak = Site::joined("oak", &[]);
    let [mut ash, fir] = client_agents(&oak, "");
    sleep(20);
    ash.run(&["maint", "-shutdown"]).success();
    ash.stop();
    assert_eq!(oak.request(&oak.token("admin"), "DELETE", "/v1/acl/host/dc1/ash", "").0, 200);
    sleep(1);
    lose_power(&mut oak);
    boot(&mut ash);
    for _ in 0..40 {
        assert!(!fir.resolve(WEB).contains(&ash.address.to_string()));
        sleep(1);
    }
    assert!(fir.run(&["members", "-status=alive"]).text().contains("ash"));
}

/// Returns the only servers of two datacenters. Both have an instance for each name in [`WITH_FAILOVER`].
fn servers_with_failover() -> [Site; 2] {
    let oak = Site::joined("oak", &[]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    for name in ["db", "cache"] {
        oak.define(&json!({"name": name, "port": 1}));
        far.define(&json!({"name": name, "port": 1}));
    }
    let failover = json!({"Datacenters": ["dc2"]});
    let meta = json!({"lictor-dns": "true"});
    let resolver =
        json!({"Kind": "service-resolver", "Name": "db", "Meta": meta, "Failover": {"*": failover}});
    oak.administer("/v1/config", &resolver);
    let query = json!({"Name": "near", "Service": {"Service": "cache", "Failover": failover}});
    assert_eq!(oak.request(&oak.token("admin"), "POST", "/v1/query", &query.to_string()).0, 200);
    [oak, far]
}

fn majority_prefers_the_failover_to_a_dead_host_and_a_minority_does_not() {
    let [mut oak, far] = servers_with_failover();
    let [ash, fir] = client_agents(&oak, r#"lictor { dns { failover = ["dc2"] } }"#);
    oak.define(&json!({"name": "local", "port": 1}));
    ash.define(&json!({"name": "alias", "address": DB}));
    sleep(20);

    lose_power(&mut oak);
    sleep(30);
    for name in WITH_FAILOVER {
        assert_only_instance(&ash, name, &far, 1);
    }
    watch_name(&[&ash, &fir], "alias.service.consul", &[&far], 1);
    for name in ["local.service.consul", "db.service.dc1.consul"] {
        assert_only_instance(&ash, name, &oak, 1);
    }

    links().cut_off(ash.address, &[fir.address]);
    sleep(60);
    for name in WITH_FAILOVER {
        assert_only_instance(&ash, name, &oak, 1);
    }
    watch_name(&[&ash], "alias.service.consul", &[&oak], 1);
}

fn last_resort_answers_if_the_failover_cannot_be_asked() {
    let [mut oak, _far] = servers_with_failover();
    // An agent with a local token gets no replica of another datacenter.
    let rules =
        ["node", "service", "query"].map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}"));
    oak.administer("/v1/acl/policy", &json!({"Name": "all", "Rules": rules.join("\n")}));
    let token = oak.administer("/v1/acl/token", &json!({"Policies": [{"Name": "all"}], "Local": true}));
    let [ash, _fir] = client_agents(&oak, r#"lictor { dns { failover = ["dc2"] } }"#);
    ash.folder.write("token.json", &json!({"acl": {"tokens": {"dns": token["SecretID"]}}}).to_string());
    ash.run(&["reload"]).success();
    sleep(20);

    lose_power(&mut oak);
    sleep(30);
    for name in WITH_FAILOVER {
        watch_name(&[&ash], name, &[&oak], 1);
    }
}
