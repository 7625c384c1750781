//! Named ports in a datacenter that has agents of the released version.

use std::net::Ipv4Addr;

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{
    Agent,
    host::{Host, NAMES, ONE_OF_THREE, addresses, create_datacenter, leader},
    lictor_path, program_without_named_ports, wait_for,
};

const DEFAULT_PORT: &[&str] = &["SRV 1 1 80 fir.node.dc1.consul."];
const NAMED_PORT: &[&str] = &["SRV 1 1 90 fir.node.dc1.consul."];

fn ports() -> Value {
    json!([{"Name": "http", "Port": 80, "Default": true}, {"Name": "grpc", "Port": 90, "Default": false}])
}

fn start_client(host: &mut Host, join: &[Ipv4Addr]) {
    host.start(join, &[]);
    host.agent = host.agent.take().map(Agent::running);
}

/// Stops an agent in an orderly way, and starts the program of its host.
fn restart(host: &mut Host, join: &[Ipv4Addr], arguments: &[&str]) {
    let mut agent = host.agent.take().unwrap();
    agent.signal("TERM");
    agent.exit_code();
    host.start(join, arguments);
    host.agent = host.agent.take().map(Agent::running);
}

/// Registers a service at an agent, as soon as a server can check the token.
fn register(host: &Host, service: Value) {
    let request = || host.request("PUT", "/v1/agent/service/register", &service.to_string());
    wait_for("the registration", || (request().0 == 200).then_some(()), || host.log());
}

/// Writes an instance with named ports to the catalog, and returns the ports that were stored.
fn stored_ports(server: &Host) -> Value {
    let service = json!({"Service": "external", "Ports": ports()});
    let body = json!({"Node": "external", "Address": "10.0.0.7", "Service": service});
    server.put_ok("/v1/catalog/register", &body.to_string());
    let stored = &server.get("/v1/catalog/node/external")["Services"]["external"];
    assert_eq!(stored["Port"], 80);
    stored["Ports"].clone()
}

#[test]
#[ignore = "needs .ci/build-release --older"]
fn instance_has_its_default_port_during_an_upgrade_and_its_named_ports_after_it() {
    let Some(released) = program_without_named_ports() else { return };
    let mut servers = NAMES.map(Host::new);
    servers[2].program.clone_from(&released);
    create_datacenter(&mut servers);
    let join = addresses(&servers);
    while leader(&servers, &servers[0]) == 2 {
        servers[2].transfer_leadership();
    }
    let (mut fir, mut yew) = (Host::new("fir"), Host::with_program("yew", &released));
    start_client(&mut fir, &join);
    start_client(&mut yew, &join);
    register(&fir, json!({"Name": "api", "Ports": ports()}));
    for host in servers.iter().chain([&fir, &yew]) {
        host.wait_for_answers("api.service.consul.", RecordType::SRV, DEFAULT_PORT);
    }
    assert_eq!(servers[0].get("/v1/catalog/service/api")[0].get("ServicePorts"), None);
    assert_eq!(stored_ports(&servers[0]), Value::Null);

    // After its start, the agent compares everything. It writes only the new service.
    fir.kill();
    start_client(&mut fir, &join);
    register(&fir, json!({"Name": "other", "Port": 80}));
    servers[0].wait_for_answers("other.service.consul.", RecordType::SRV, DEFAULT_PORT);
    // A comparison that starts before the agent has joined counts its writes as failed.
    let failed = fir.metric("lictor_agent_sync_failures_total");
    assert_eq!(fir.metric("lictor_agent_sync_writes_total") - failed, 1.0, "{}", fir.log());

    servers[2].program = lictor_path().into();
    restart(&mut servers[2], &join, ONE_OF_THREE);
    servers[0].wait_for_voters(&NAMES);
    let has_ports = || (stored_ports(&servers[0]) == ports()).then_some(());
    wait_for("the new version of commands", has_ports, || servers[0].log());
    // Otherwise the next comparison would take up to two minutes.
    fir.kill();
    start_client(&mut fir, &join);
    for host in servers.iter().chain([&fir]) {
        host.wait_for_answers("api.service.grpc.port.consul.", RecordType::SRV, NAMED_PORT);
    }

    // The released agent compares the digest of its replica when it connects again.
    let index = |host: &Host| host.get("/v1/catalog/service/api?stale")[0]["ModifyIndex"].clone();
    wait_for(
        "the change at the released agent",
        || (index(&yew) == index(&servers[0])).then_some(()),
        || yew.log(),
    );
    let copies = || servers.iter().map(|it| it.metric("lictor_replica_complete_copies_total")).sum::<f64>();
    let before = copies();
    restart(&mut yew, &join, &[]);
    servers[0].register_web();
    yew.wait_for_web();
    yew.wait_for_answers("api.service.consul.", RecordType::SRV, DEFAULT_PORT);
    assert_eq!(copies(), before, "{}", yew.log());

    // Its stored replica lacks the ports, although it has the current index.
    yew.program = lictor_path().into();
    restart(&mut yew, &join, &[]);
    yew.wait_for_answers("api.service.grpc.port.consul.", RecordType::SRV, NAMED_PORT);
}
