//! Tests of config entries with several agents: the configuration of servers, other datacenters, and released agents.

use serde_json::{Value, json};

use crate::support::{Agent, host::Host, try_request, wait_for};

const SERVER: [&str; 2] = ["-server", "-bootstrap-expect=1"];
/// The splitter comes before the entry that it needs.
const BOOTSTRAP: &str = r#"-hcl=config_entries {
    bootstrap { kind = "service-splitter", name = "web", splits = [{ weight = 100, service = "new" }] }
    bootstrap { kind = "proxy-defaults", name = "global", config { protocol = "http" } }
    bootstrap { kind = "service-intentions", name = "*", sources { name = "*", action = "deny" } }
}"#;

/// Waits until the datacenter of an agent has exactly these entries.
fn wait_for_entries(agent: &Agent, expected: &[&str]) {
    let found = || {
        let (_, body) = try_request(agent.http(), "GET", "/v1/config/", "").ok()?;
        let entries: Vec<Value> = serde_json::from_str(&body).ok()?;
        let name = |entry: &Value| format!("{}/{}", entry["Kind"], entry["Name"]).replace('"', "");
        Some(entries.iter().map(name).collect::<Vec<_>>())
    };
    let state = || format!("{:?}\n{}", found(), agent.log());
    wait_for("the config entries", || found().filter(|found| found == expected), state);
}

fn write(agent: &Agent, body: &Value) {
    let send = || try_request(agent.http(), "PUT", "/v1/config", &body.to_string()).ok();
    let state = || format!("{:?}\n{}", send(), agent.log());
    wait_for("a write", || send().filter(|(status, _)| *status == 200), state);
}

#[test]
fn entries_are_written_in_the_primary_datacenter_and_copied() {
    check_two_datacenters(Host::new);
}

#[test]
fn entries_are_copied_without_access_control() {
    check_two_datacenters(Host::unsecured);
}

fn check_two_datacenters(host: fn(&'static str) -> Host) {
    let [mut north, mut south, mut client] = ["oak", "elm", "fir"].map(host);
    (south.primary, client.primary) = (Some("north"), Some("north"));
    let in_north = [&SERVER[..], &["-datacenter=north", BOOTSTRAP]].concat();
    north.start(&[], &in_north);
    north.wait_for_log("agent running!");
    let join = format!("-retry-join-wan={}", north.address);
    let in_south = ["-datacenter=south", r#"-hcl=primary_datacenter = "north""#];
    south.start(&[], &[&SERVER[..], &in_south, &[&*join, "-retry-interval-wan=1s"]].concat());
    south.wait_for_log("agent running!");
    client.start(&[south.address], &in_south);
    wait_for_entries(&client, &["proxy-defaults/global", "service-intentions/*", "service-splitter/web"]);

    let resolver =
        json!({"Kind": "service-resolver", "Name": "web", "Failover": {"*": {"Datacenters": ["north"]}}});
    let grpc = json!({"Kind": "proxy-defaults", "Config": {"protocol": "grpc"}});
    write(&client, &json!([resolver, grpc, {"Kind": "service-splitter", "Name": "web", "Delete": true}]));
    let changed = ["proxy-defaults/global", "service-intentions/*", "service-resolver/web"];
    [&north, &client].into_iter().for_each(|agent| wait_for_entries(agent, &changed));
    let chain =
        || try_request(client.http(), "GET", "/v1/discovery-chain/web", "").ok().filter(|it| it.0 == 200);
    let chain: Value = serde_json::from_str(&wait_for("a chain", chain, || south.log()).1).unwrap();
    let failover = &chain["Chain"]["Nodes"]["resolver:web.default.default.south"]["Resolver"]["Failover"];
    assert_eq!(*failover, json!({"Targets": ["web.default.default.north"]}));

    north.kill();
    wait_for_entries(&client, &changed);
    assert_eq!(
        client.request("PUT", "/v1/config", &grpc.to_string()).0,
        500,
        "only the primary datacenter writes"
    );
    north.start(&[], &in_north);
    wait_for_entries(&client, &[&changed[..], &["service-splitter/web"]].concat());
    let protocol = &client.get("/v1/config/proxy-defaults/global")["Config"]["protocol"];
    assert_eq!(protocol, "grpc", "a new leader writes only the entries that are missing");
}

#[test]
fn valid_entries_of_the_configuration_are_written_although_another_one_is_rejected() {
    let agent = Agent::start(&["-dev", &BOOTSTRAP.replace("\"http\"", "\"tcp\"")]);
    agent.wait_for_log("cannot write an entry of config_entries.bootstrap");
    wait_for_entries(&agent, &["proxy-defaults/global", "service-intentions/*"]);
}

#[test]
fn unsupported_entry_in_the_configuration_leaves_the_mesh_off() {
    let gateway = r#"-hcl=config_entries { bootstrap { kind = "ingress-gateway", name = "edge" } }"#;
    let agent = Agent::start(&["-dev", BOOTSTRAP, gateway]);
    agent.wait_for_log("the service mesh stays off because of config_entries.bootstrap");
    let (status, text) = agent.request("GET", "/v1/connect/ca/roots", "");
    assert_eq!((status, &*text), (500, "Connect must be enabled in order to use this endpoint"));
    wait_for_entries(&agent, &[]);
}
