//! Tests real Envoys on hosts without an agent. They get their configuration from a secured server, over TLS.

use std::net::{Ipv4Addr, SocketAddr};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{
    Backend, ENVOY, Envoy, Folder, authority::Authority, fresh_address, host::Host, require, try_request,
    wait_for,
};

/// Registers a host with one instance, its proxy, and a check that follows the proxy. Returns a token of the service.
fn register(server: &Host, name: &str, address: Ipv4Addr, port: u16, upstreams: &Value) -> String {
    let proxy = json!({"DestinationServiceName": name, "LocalServiceAddress": address, "LocalServicePort": port,
        "Upstreams": upstreams});
    let check = json!({"CheckID": "envoy", "Type": "xds", "Definition": {"Timeout": "1s"}});
    for service in [
        json!({"Service": name, "Port": port}),
        json!({"Service": format!("{name}-sidecar-proxy"), "Kind": "connect-proxy", "Address": address, "Port": 21000, "Proxy": proxy}),
    ] {
        let node =
            json!({"Node": format!("{name}-pod"), "Address": address, "Service": service, "Check": check});
        server.put_ok("/v1/catalog/register", &node.to_string());
    }
    let token =
        server.put_ok("/v1/acl/token", &json!({"ServiceIdentities": [{"ServiceName": name}]}).to_string());
    serde_json::from_str::<Value>(&token).unwrap()["SecretID"].as_str().unwrap().into()
}

#[test]
fn envoys_carry_requests_without_client_agents_and_dead_hosts_leave_dns() {
    require!(ENVOY);
    let (mut server, folder) = (Host::new("oak"), Folder::new());
    let tls = Authority::new().write_agent_files(&folder, server.address).replace("https", "grpc");
    server.start(&[], &["-server", "-bootstrap", "-hcl", &tls]);
    server.wait_for_write("ready");
    server.put_ok("/v1/config", r#"{"Kind":"proxy-defaults","Name":"global","Config":{"protocol":"http"}}"#);
    let (web_address, db_address) = (fresh_address(), fresh_address());
    let (backend, upstream) = (Backend::start(db_address, "db"), SocketAddr::from((web_address, 9191)));
    let upstreams =
        json!([{"DestinationName": "db", "LocalBindAddress": web_address, "LocalBindPort": 9191}]);
    let web_token = register(&server, "web", web_address, 8080, &upstreams);
    let db_token = register(&server, "db", db_address, backend.addr.port(), &json!([]));
    let db_in_dns =
        |expected: &[&str]| server.wait_for_answers("db.service.consul.", RecordType::A, expected);
    db_in_dns(&[]);

    let start = |name: &str, address, token: &str| {
        let flags = [
            format!("-proxy-id={name}-sidecar-proxy"),
            format!("-node-name={name}-pod"),
            format!("-token={token}"),
            format!("-grpc-addr=https://{}:8503", server.address),
            format!("-grpc-ca-file={}", folder.join("ca.pem").display()),
        ];
        Envoy::start(server.http(), address, &flags.each_ref().map(String::as_str))
    };
    let (web, db) = (start("web", web_address, &web_token), start("db", db_address, &db_token));
    let wait_for_response = |status: u16, text: &str| {
        let get = || try_request(upstream, "GET", "/", "").unwrap_or_default();
        let state = || format!("{:?}\n{}\n{}", get(), web.log(), server.log());
        wait_for(text, || (get() == (status, text.into())).then_some(()), state);
    };
    let db_record = format!("A {db_address}");
    db_in_dns(&[&db_record]);
    wait_for_response(403, "RBAC: access denied");
    server.run(&["intention", "create", "web", "db"]);
    wait_for_response(200, "db");
    web.assert_accepted_all();
    db.assert_accepted_all();

    drop(db);
    db_in_dns(&[]);
    wait_for_response(503, "no healthy upstream");
    let _db = start("db", db_address, &db_token);
    db_in_dns(&[&db_record]);
    wait_for_response(200, "db");
    assert_eq!(server.get("/v1/agent/members").as_array().unwrap().len(), 1, "the server is the only agent");
}
