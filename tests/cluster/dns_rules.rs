//! Tests of traffic rules for DNS and of `lictor explain -from`, with tokens, TLS, a client agent and two datacenters.

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    replica::wait_for_replica,
    support::{Agent, host::Host, run_cli, try_request, wait_for},
};

const SERVER: [&str; 3] = ["-server", "-bootstrap-expect=1", MESH];
const MESH: &str = "-hcl=connect { enabled = true }";
const DNS_TOKEN: &str = "00000001-2222-4000-8000-000000000000";

/// Repeats a write until it succeeds.
fn put(agent: &Agent, path: &str, body: &Value) {
    let send = || try_request(agent.http(), "PUT", path, &body.to_string()).ok();
    wait_for(
        path,
        || send().filter(|(status, _)| *status == 200),
        || format!("{:?}\n{}", send(), agent.log()),
    );
}

fn register(agent: &Agent, service: &str, version: &str, address: &str) {
    let service = json!({"Service": service, "Port": 80, "Meta": {"version": version}});
    put(agent, "/v1/catalog/register", &json!({"Node": address, "Address": address, "Service": service}));
}

/// Waits until `lictor explain` prints all these texts and ends with this code. Returns its output.
fn wait_for_explanation(agent: &Agent, words: &[&str], texts: &[&str], code: i32) -> String {
    let explain = || run_cli(agent, &[&["explain"], words].concat());
    let is_expected =
        |it: &(String, String, i32)| it.2 == code && texts.iter().all(|text| it.0.contains(text));
    wait_for(&texts.join("; "), || Some(explain()).filter(is_expected), || format!("{:#?}", explain())).0
}

#[test]
fn names_obey_traffic_rules_with_the_rights_of_each_agent() {
    let [mut north, mut south, mut client] = ["oak", "elm", "fir"].map(Host::new);
    south.primary = Some("north");
    north.start(&[], &[&SERVER[..], &["-datacenter=north"]].concat());
    north.wait_for_log("agent running!");
    let join = format!("-retry-join-wan={}", north.address);
    let in_south =
        ["-datacenter=south", r#"-hcl=primary_datacenter = "north""#, &join, "-retry-interval-wan=1s"];
    south.start(&[], &[&SERVER[..], &in_south].concat());
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" } service "vault" { policy = "deny" }"#;
    put(&north, "/v1/acl/policy", &json!({"Name": "dns", "Rules": rules}));
    put(&north, "/v1/acl/token", &json!({"SecretID": DNS_TOKEN, "Policies": [{"Name": "dns"}]}));
    let token = format!("-hcl=acl {{ tokens {{ dns = {DNS_TOKEN:?} }} }}");
    client.start(&[north.address], &["-datacenter=north", &token]);
    south.wait_for_log("agent running!");
    client.wait_for_log("agent running!");
    register(&north, "web", "1", "10.0.0.1");
    register(&north, "vault", "1", "10.0.0.9");
    register(&south, "web", "1", "10.1.0.1");
    register(&south, "web", "2", "10.1.0.2");
    let (dns, version) =
        (json!({"lictor-dns": "true"}), |it| json!({"Filter": format!("Service.Meta.version == {it}")}));
    let entries = json!([
        {"Kind": "service-resolver", "Name": "web", "Meta": dns, "Subsets": {"v1": version(1), "v2": version(2)},
            "Failover": {"v2": {"Datacenters": ["south"]}}},
        {"Kind": "service-resolver", "Name": "vault", "Subsets": {"v1": version(1)}},
        {"Kind": "service-splitter", "Name": "shop", "Meta": dns, "Splits": [
            {"Weight": 99.99, "Service": "vault", "ServiceSubset": "v1"},
            {"Weight": 0.01, "Service": "web", "ServiceSubset": "v1"},
        ]},
    ]);
    put(&client, "/v1/config", &entries);
    wait_for_replica(&client);

    for agent in [&north, &client] {
        agent.wait_for_answers("v1.web.service.consul.", RecordType::A, &["A 10.0.0.1"]);
        agent.wait_for_answers("v2.web.service.consul.", RecordType::A, &["A 10.1.0.2"]);
        agent.wait_for_answers("v1.web.service.south.consul.", RecordType::A, &["A 10.1.0.1"]);
    }
    north.wait_for_answers("shop.service.consul.", RecordType::A, &["A 10.0.0.9"]);
    assert_eq!(
        client.answers("shop.service.consul.", RecordType::A),
        ["A 10.0.0.1"],
        "its token may not read vault"
    );
    let steps = [
        "the service-splitter of shop sends 99.99% of the queries to the subset v1 of vault",
        "the subset v1 of web has 1 healthy instance; this response comes from it",
        "left out: the token for DNS of this agent may not read it",
    ];
    wait_for_explanation(&client, &["shop"], &steps, 0);
    let steps = ["the subset v2 of web fails over to the subset v2 of web in south", "10.1.0.2"];
    wait_for_explanation(&client, &["v2.web.service.consul"], &steps, 0);
    let output = wait_for_explanation(&north, &["-token", DNS_TOKEN, "shop"], &["Traffic rules:"], 0);
    assert!(!output.contains("10.0.0.9"), "{output}");

    north.kill();
    assert_eq!(
        client.answers("v1.web.service.consul.", RecordType::A),
        ["A 10.0.0.1"],
        "the replica has the rules"
    );
}

#[test]
fn explanation_names_what_prevents_a_connection() {
    let [mut server, mut client] = ["oak", "fir"].map(Host::new);
    server.start(&[], &SERVER);
    client.start(&[server.address], &[MESH]);
    server.wait_for_log("agent running!");
    client.wait_for_log("agent running!");
    let check = |texts: &[&str], code| {
        wait_for_explanation(&client, &["-from", "web", "db.connect.consul"], texts, code)
    };
    let sidecar = |service: &str, upstream: &str, port: u16| {
        let upstreams = json!([{"DestinationName": upstream, "LocalBindPort": port + 1}]);
        let body = json!({
            "Name": format!("{service}-proxy"), "Kind": "connect-proxy", "Port": port,
            "Proxy": {"DestinationServiceName": service, "Upstreams": upstreams},
            "Check": {"Name": "listening", "TTL": "1h", "Status": "passing"},
        });
        put(&client, "/v1/agent/service/register", &body);
    };
    let intention = |source: &str, action: &str| {
        put(
            &client,
            &format!("/v1/connect/intentions/exact?source={source}&destination=db"),
            &json!({"Action": action}),
        );
    };
    put(&client, "/v1/agent/service/register", &json!({"Name": "db"}));
    check(
        &["web cannot connect to db.", "neither web nor a sidecar for it", "db has no sidecar; add connect"],
        1,
    );
    sidecar("web", "cache", 20_000);
    sidecar("db", "cache", 20_002);
    check(&["the sidecar web-proxy on fir has no upstream db", "the default policy denies it"], 1);
    sidecar("web", "db", 20_000);
    intention("web", "allow");
    check(&["this agent has no certificate for db"], 1);
    for service in ["web", "db"] {
        let leaf = || client.request("GET", &format!("/v1/agent/connect/ca/leaf/{service}"), "");
        wait_for("a leaf", || (leaf().0 == 200).then_some(()), || leaf().1);
    }
    let certificate = "the certificate of db on this agent is valid";
    check(&["web can connect to db.", "the intention web => db allows", certificate], 0);
    put(&client, "/v1/agent/check/fail/service:db-proxy?note=refused", &json!(null));
    check(&[r#"the sidecar db-proxy on fir is not healthy: the check "listening" is critical: refused"#], 1);
    put(&client, "/v1/agent/check/pass/service:db-proxy", &json!(null));

    // The intentions of the target count, and not those of the name.
    put(
        &client,
        "/v1/config",
        &json!({"Kind": "service-resolver", "Name": "old", "Redirect": {"Service": "db"}}),
    );
    sidecar("api", "old", 20_004);
    intention("*", "deny");
    let texts = ["100% of the connections go to the service db", "the intention * => db denies"];
    wait_for_explanation(&server, &["-from=api", "old"], &texts, 1);

    // This token may read everything except the intentions.
    let rules = r#"service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } service "db" { policy = "read" intentions = "deny" }"#;
    put(&server, "/v1/acl/policy", &json!({"Name": "reader", "Rules": rules}));
    put(&server, "/v1/acl/token", &json!({"SecretID": DNS_TOKEN, "Policies": [{"Name": "reader"}]}));
    let words = ["-token", DNS_TOKEN, "-from=web", "db"];
    let output = wait_for_explanation(&client, &words, &["may not read the intentions of the service db"], 2);
    assert!(!output.contains("=>"), "{output}");

    intention("web", "deny");
    let verdict = || client.request("GET", "/v1/agent/connect/intentions/db", "").1;
    wait_for("the intention", || (!verdict().contains(r#""allow""#)).then_some(()), verdict);
    server.kill();
    check(&["no server could explain the connection", "the intention web => db denies"], 1);
}
