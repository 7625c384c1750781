//! Tests of the registration of sidecars, and of the names under which they are found.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::{Value, json};

use crate::support::{Agent, SetOnDrop, ask, host::Host, wait_for};

/// Asserts that a response has these values. Its objects may have more keys.
#[track_caller]
fn assert_has(found: &Value, expected: Value) {
    fn has(found: &Value, expected: &Value) -> bool {
        match (found, expected) {
            (_, Value::Object(members)) => members.iter().all(|(key, value)| has(&found[key], value)),
            (Value::Array(found), Value::Array(items)) => {
                found.len() == items.len() && found.iter().zip(items).all(|(found, item)| has(found, item))
            }
            _ => found == expected,
        }
    }
    assert!(has(found, &expected), "found {found}; expected {expected}");
}

#[test]
fn sidecars_are_registered_found_and_removed() {
    let agent = Agent::start(&["-dev", "-hcl=ports { sidecar_max_port = 21001 }"]);
    let own = agent.address;
    let request = |service: Value| agent.request("PUT", "/v1/agent/service/register", &service.to_string());
    let register = |service: Value| assert_eq!(request(service), (200, String::new()));
    let with = |sidecar: Value| json!({ "SidecarService": sidecar });
    register(json!({
        "Name": "db", "ID": "db1", "Address": own, "Port": 5432, "Tags": ["t"], "Meta": { "m": "1" }, "Connect": with(json!({})),
    }));
    let proxy = json!({
        "DestinationServiceName": "db", "DestinationServiceID": "db1", "LocalServiceAddress": "127.0.0.1", "LocalServicePort": 5432,
    });
    let expected = json!({
        "Kind": "connect-proxy", "Service": "db-sidecar-proxy", "Tags": ["t"], "Meta": { "m": "1" }, "Address": own,
        "Port": 21000, "Proxy": proxy,
    });
    assert_has(&agent.get("/v1/agent/service/db1-sidecar-proxy"), expected);
    let checks = json!({
        "service:db1-sidecar-proxy:1": { "Name": "Connect Sidecar Listening", "Type": "tcp", "Interval": "10s", "Status": "critical" },
        "service:db1-sidecar-proxy:2": { "Name": "Connect Sidecar Aliasing db1", "Type": "alias", "Status": "passing" },
    });
    assert_has(&agent.get("/v1/agent/checks"), checks);

    let upstreams = json!({ "Proxy": { "Upstreams": [{ "DestinationName": "db", "LocalBindPort": 9191 }] } });
    register(
        json!({ "Name": "web", "ID": "web1", "Address": own, "Port": 8080, "Connect": with(upstreams) }),
    );
    let upstream = json!({ "DestinationType": "service", "DestinationName": "db", "LocalBindPort": 9191 });
    let expected = json!({ "Port": 21001, "Proxy": { "Upstreams": [upstream] } });
    assert_has(&agent.get("/v1/agent/service/web1-sidecar-proxy"), expected);

    let tagged = json!({ "consul-virtual": { "Address": "240.0.0.1", "Port": 21000 } });
    assert_has(&agent.get("/v1/health/connect/db"), json!([{ "Service": { "TaggedAddresses": tagged } }]));
    let expected = json!([{ "ServiceID": "db1-sidecar-proxy", "ServiceTaggedAddresses": tagged }]);
    assert_has(&agent.get("/v1/catalog/connect/db"), expected);
    assert_eq!(agent.get("/v1/health/connect/db?passing"), json!([]));
    assert_eq!(
        ask(agent.dns(), "db.connect.consul.", RecordType::A).metadata.response_code,
        ResponseCode::NXDomain
    );

    register(json!({ "Name": "own", "Port": 7000, "Connect": { "Native": true } }));
    assert_eq!(
        agent.answers("own.connect.consul.", RecordType::SRV),
        ["SRV 1 1 7000 test-1.node.dc1.consul."]
    );
    agent.put_ok("/v1/config", r#"{"Kind":"service-resolver","Name":"later"}"#);
    agent.put_ok("/v1/connect/intentions/exact?source=web&destination=*", r#"{"Action":"deny"}"#);
    let virtual_address =
        |name: &str, kind| agent.answers(&format!("{name}.virtual.consul."), kind).join(" ");
    let found =
        ["db", "WEB", "own", "later", "db-sidecar-proxy"].map(|name| virtual_address(name, RecordType::A));
    assert_eq!(found, ["A 240.0.0.1", "A 240.0.0.2", "A 240.0.0.3", "A 240.0.0.4", ""]);
    assert_eq!(virtual_address("db", RecordType::AAAA), "");
    assert_eq!(agent.get("/v1/discovery-chain/later")["Chain"]["AutoVirtualIPs"], json!(["240.0.0.4"]));

    let twice = json!([{ "DestinationName": "db", "LocalBindPort": 1 }, { "DestinationName": "db2", "LocalBindPort": 1 }]);
    for (sidecar, status, text) in [
        (json!({ "ID": "y" }), 400, "A SidecarService cannot specify an ID as this is managed by the agent"),
        (json!({ "Connect": with(json!({})) }), 400, "A SidecarService cannot have a nested SidecarService"),
        (json!({ "Proxy": { "Upstreams": twice } }), 400, r#""127.0.0.1:1" is specified twice"#),
        (json!({ "Check": { "Args": ["true"], "Interval": "1s" } }), 500, "Scripts are disabled"),
        (
            json!({}),
            500,
            "no port provided for sidecar_service and none left in the configured range [21000, 21001]",
        ),
    ] {
        let found = request(json!({ "Name": "x", "Address": own, "Port": 1, "Connect": with(sidecar) }));
        assert!(found.0 == status && found.1.contains(text), "{found:?}");
        assert_eq!(agent.request("GET", "/v1/agent/service/x", "").0, 404);
    }

    // A check of its own replaces both default checks.
    let sidecar = json!({ "Port": 20900, "Check": { "TTL": "1h", "Status": "passing" } });
    register(json!({ "Name": "db", "ID": "db1", "Port": 5432, "Connect": with(sidecar) }));
    assert_eq!(
        agent.answers("db.connect.consul.", RecordType::SRV),
        ["SRV 1 1 20900 test-1.node.dc1.consul."]
    );

    agent.put_ok("/v1/agent/service/deregister/web1", "");
    assert_eq!(agent.request("GET", "/v1/agent/service/web1-sidecar-proxy", "").0, 404);
    assert_eq!(agent.request("DELETE", "/v1/config/service-resolver/later", "").0, 200);
    register(json!({ "Name": "next", "Port": 7001, "Connect": { "Native": true } }));
    assert_eq!(
        ["web", "later", "next"].map(|name| virtual_address(name, RecordType::A)),
        ["", "", "A 240.0.0.5"]
    );
}

#[test]
fn agent_can_keep_central_defaults_out_of_its_proxies() {
    let agent = Agent::start(&["-dev", "-hcl=enable_central_service_config = false"]);
    agent.put_ok("/v1/config", r#"{"Kind":"service-defaults","Name":"db","Protocol":"http"}"#);
    let db = json!({ "Name": "db", "Address": agent.address, "Connect": { "SidecarService": {} } });
    agent.put_ok("/v1/agent/service/register", &db.to_string());
    let own = agent.get("/v1/agent/service/db-sidecar-proxy");
    assert_eq!(own["Proxy"]["Config"]["protocol"], Value::Null);
    let merged = agent.get("/v1/health/connect/db?merge-central-config");
    assert_eq!(merged[0]["Service"]["Proxy"]["Config"]["protocol"], "http");
    assert!(!agent.log().contains("enable_central_service_config"), "{}", agent.log());
}

/// The checks of a sidecar have their first results before the agent has found a server.
#[test]
fn agent_that_starts_before_the_servers_writes_no_check_before_its_service() {
    let [mut server, mut other, mut client] = ["oak", "elm", "fir"].map(Host::new);
    server.start(&[], &["-server", "-bootstrap-expect=1"]);
    server.wait_for_log("agent running!");
    server.wait_for_write("ready");
    // An agent writes nothing before it has joined another one.
    other.start(&[], &[]);
    other.wait_for_log("agent running!");
    client.start(&[other.address], &[r#"-hcl=service { name = "db", check { id = "beat", ttl = "1h" } }"#]);
    client.wait_for_log("failed to read this node from a server");
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_stopped);
        scope.spawn(|| {
            let states = ["pass", "warn"].into_iter().cycle();
            for state in states.take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                client.request("PUT", &format!("/v1/agent/check/{state}/beat"), "");
            }
        });
        server.put_ok(&format!("/v1/agent/join/{}", client.address), "");
        let is_written = || (server.get("/v1/catalog/service/db") != json!([])).then_some(());
        wait_for("the service", is_written, || client.log());
    });
    assert!(!client.log().contains("the catalog rejected"), "{}", client.log());
}
