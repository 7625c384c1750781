//! Tests of DNS names in other datacenters, with the servers and client agents of two datacenters.

use std::fs;

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};

use crate::support::{Agent, ask_with_edns, host::Host, run_cli, wait_for};

scenarios![
    later_queries_cause_no_requests_to_the_other_datacenter,
    explanation_names_the_datacenter_that_has_a_missing_service,
    names_of_a_datacenter_are_answered_while_it_is_down,
    service_without_instances_here_is_answered_from_another_datacenter,
    client_agent_with_many_queries_answers_them_while_no_server_runs,
    names_of_unknown_datacenters_fail_until_the_first_one_is_reached,
    datacenter_that_was_known_before_a_restart_is_not_reported_as_missing,
    datacenters_share_tokens,
];

const METRICS: &str = r#"-hcl=telemetry { prometheus_retention_time = "60s" disable_hostname = true }"#;
const FAILOVER: &str = r#"-hcl=lictor { dns { failover = ["south"] } }"#;
const NORTH: &[&str] = &["-server", "-bootstrap-expect=1", "-datacenter=north", METRICS, FAILOVER];

/// Starts a server in each of the datacenters `north` and `south`, and a client agent in `north`. `south` has the
/// service `web`.
fn two_datacenters() -> [Host; 3] {
    let [mut north, mut south, mut client] = ["oak", "elm", "fir"].map(Host::new);
    north.start(&[], NORTH);
    north.wait_for_log("agent running!");
    start_south(&mut south, &north);
    client.start(&[north.address], &["-datacenter=north", FAILOVER, METRICS]);
    client.wait_for_log("agent running!");
    south.register_web();
    [north, south, client]
}

fn start_south(south: &mut Host, north: &Host) {
    south.primary = Some("north");
    let join = format!("-retry-join-wan={}", north.address);
    let more = ["-datacenter=south", "-retry-interval-wan=1s", METRICS, &join];
    south.start(&[], &[&["-server", "-bootstrap-expect=1"], &more[..]].concat());
}

fn ask(agent: &Agent, name: &str) -> Message {
    ask_with_edns(agent.dns(), name, RecordType::A)
}

/// Returns the number of requests that a server has received from other agents.
fn requests(server: &Agent) -> f64 {
    server.metric("consul_rpc_request")
}

fn later_queries_cause_no_requests_to_the_other_datacenter() {
    let [north, south, client] = two_datacenters();
    let replica = || {
        north.wait_for_addresses("web.service.south.consul", 1, false);
        has_replica(&north).then_some(())
    };
    wait_for("a replica", replica, || north.log());
    let before = requests(&south);
    for _ in 0..100 {
        assert_eq!(ask(&north, "web.service.south.consul").answers.len(), 1);
        assert_eq!(ask(&client, "elm.node.south.consul").answers.len(), 1);
    }
    // The replica may have connected again.
    assert!(requests(&south) - before < 5.0);
}

fn explanation_names_the_datacenter_that_has_a_missing_service() {
    let [north, south, client] = two_datacenters();
    north.put_ok("/v1/agent/service/register", r#"{"Name": "db"}"#);
    for (agent, name) in [(&south, "db"), (&client, "db.service.south.consul")] {
        let explain = || run_cli(agent, &["explain", name]).0;
        let note = "Note: the datacenter north has this service, as db.service.north.consul.";
        wait_for(note, || explain().contains(note).then_some(()), explain);
    }
    assert!(!run_cli(&south, &["explain", "mail"]).0.contains("Note: the datacenter north has"));
}

fn names_of_a_datacenter_are_answered_while_it_is_down() {
    let [mut north, mut south, client] = two_datacenters();
    for agent in [&north, &client] {
        agent.wait_for_addresses("web.service.south.consul", 1, false);
        let unknown = ask(agent, "web.service.east.consul");
        assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain);
    }
    let file = north.data.join("datacenters/south.snapshot");
    let first = wait_for("a stored replica", || fs::read(&file).ok(), || north.log());
    let second = r#"{"Node":"web-2","Address":"10.0.0.8","Service":{"Service":"web"}}"#;
    assert_eq!(south.request("PUT", "/v1/catalog/register", second).0, 200);
    client.wait_for_addresses("web.service.south.consul", 2, false);
    south.kill();
    for agent in [&north, &client] {
        agent.wait_for_addresses("web.service.south.consul", 2, true);
        // This name was never queried.
        agent.wait_for_addresses("web-1.node.south.consul", 1, true);
    }
    // A replica is stored again when its connection ends. Its responses are stale before the file is written.
    let is_stored = || fs::read(&file).ok().filter(|stored| *stored != first);
    wait_for("the second instance in the stored replica", is_stored, || north.log());
    north.kill();
    north.start(&[], NORTH);
    north.wait_for_log("agent running!");
    north.wait_for_addresses("web.service.south.consul", 2, true);
    client.wait_for_addresses("web.service.south.consul", 2, true);
    start_south(&mut south, &north);
    client.wait_for_addresses("web.service.south.consul", 2, false);
}

fn service_without_instances_here_is_answered_from_another_datacenter() {
    let [north, south, client] = two_datacenters();
    let best = r#"{"Name": "best", "Service": {"Service": "web", "Failover": {"NearestN": 1}}}"#;
    assert_eq!(north.request("POST", "/v1/query", best).0, 200);
    for agent in [&client, &north] {
        agent.wait_for_addresses("web.service.consul", 1, false);
        agent.wait_for_addresses("best.query.consul", 1, false);
        let failover = "no instance in the datacenter north is healthy, so the response has instances of the datacenter south";
        for (name, text) in [("web.service.consul", failover), ("web.service.south.consul", "web-1")] {
            let explain = || run_cli(agent, &["explain", name]).0;
            let is_explained =
                || Some(explain()).filter(|output| output.contains(text) && output.contains("answered"));
            wait_for(text, is_explained, explain);
        }
    }
    let own = r#"{"Node": "own", "Address": "10.0.0.9", "Service": {"Service": "web"}}"#;
    assert_eq!(north.request("PUT", "/v1/catalog/register", own).0, 200);
    for agent in [&client, &north] {
        for name in ["web.service.consul", "best.query.consul"] {
            agent.wait_for_answers(name, RecordType::A, &["A 10.0.0.9"]);
        }
    }
    drop(south);
}

/// Returns whether an agent has a replica of the datacenter `south`.
fn has_replica(agent: &Agent) -> bool {
    let (_, metrics) = agent.request("GET", "/v1/agent/metrics?format=prometheus", "");
    metrics.contains(r#"lictor_replica_age{datacenter="south"}"#)
}

fn client_agent_with_many_queries_answers_them_while_no_server_runs() {
    let [mut north, mut south, client] = two_datacenters();
    let replica = || {
        for _ in 0..5 {
            ask(&client, "web.service.south.consul");
        }
        has_replica(&client).then_some(())
    };
    wait_for("a replica", replica, || client.log());
    let second = r#"{"Node":"web-2","Address":"10.0.0.8","Service":{"Service":"web"}}"#;
    assert_eq!(south.request("PUT", "/v1/catalog/register", second).0, 200);
    // The short form is a name in `south` only because this agent knows that datacenter.
    client.wait_for_addresses("web.south.consul", 2, false);
    north.kill();
    south.kill();
    client.wait_for_addresses("web.south.consul", 2, true);
    client.wait_for_addresses("web-1.node.south.consul", 1, true);
}

/// A resolver would cache an NXDOMAIN response.
fn names_of_unknown_datacenters_fail_until_the_first_one_is_reached() {
    let [mut north, mut south] = ["oak", "elm"].map(Host::new);
    let join = format!("-retry-join-wan={}", south.address);
    north.start(&[], &[NORTH, &["-retry-interval-wan=1s", &join]].concat());
    north.wait_for_log("agent running!");
    let rcode = |name: &str| ask(&north, name).metadata.response_code;
    assert_eq!(rcode("web.service.south.consul"), ResponseCode::ServFail);
    start_south(&mut south, &north);
    south.register_web();
    north.wait_for_addresses("web.service.south.consul", 1, false);
    assert_eq!(rcode("web.service.east.consul"), ResponseCode::NXDomain);
}

fn datacenter_that_was_known_before_a_restart_is_not_reported_as_missing() {
    let [mut north, mut south] = ["oak", "elm"].map(Host::new);
    north.start(&[], NORTH);
    north.wait_for_log("agent running!");
    start_south(&mut south, &north);
    let file = north.data.join("datacenters/names.json");
    wait_for("the stored names", || file.exists().then_some(()), || north.log());
    south.kill();
    north.kill();
    north.start(&[], NORTH);
    north.wait_for_log("agent running!");
    let rcode = |name: &str| ask(&north, name).metadata.response_code;
    // A server that has just started cannot rule out other datacenters.
    let is_missing = || (rcode("web.service.east.consul") == ResponseCode::NXDomain).then_some(());
    wait_for("a response for an unknown datacenter", is_missing, || north.log());
    assert_eq!(rcode("web.service.south.consul"), ResponseCode::ServFail);
}

/// The datacenter `north` owns the tokens. They work in `south`, also while `north` is down, and DNS keeps answering.
fn datacenters_share_tokens() {
    let [mut north, south, client] = two_datacenters();
    let put = |agent: &Agent, path: &str, body: &str| {
        let (status, text) = agent.request("PUT", path, body);
        assert_eq!(status, 200, "{path}: {text}");
        text
    };
    put(&north, "/v1/acl/policy", r#"{"Name":"keys","Rules":"key_prefix \"\" { policy = \"write\" }"}"#);
    let token = put(&north, "/v1/acl/token", r#"{"Policies":[{"Name":"keys"}]}"#);
    let token: serde_json::Value = serde_json::from_str(&token).unwrap();
    let path = format!("/v1/kv/a?token={}", token["SecretID"].as_str().unwrap());
    let is_copied = || (south.request("PUT", &path, "1").0 == 200).then_some(());
    wait_for("a copied token", is_copied, || south.log());
    for agent in [&north, &client] {
        agent.wait_for_addresses("web.service.south.consul", 1, false);
    }
    // Policies are written in the primary datacenter.
    put(&south, "/v1/acl/policy", r#"{"Name":"other"}"#);
    assert_eq!(north.request("GET", "/v1/acl/policy/name/other", "").0, 200);
    let has_replica = || has_replica(&north).then_some(());
    wait_for("a replica", has_replica, || north.log());
    north.kill();
    assert_eq!(south.request("PUT", &path, "2"), (200, "true".into()));
    assert_eq!(south.request("PUT", "/v1/acl/policy", r#"{"Name":"third"}"#).0, 500);
}
