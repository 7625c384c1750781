//! Moves a client agent from the program `consul` to lictor on the same data directory, and back.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{Process, host::Host, installed, piped, request, security::ROOT, try_request, wait_for};

const TOKEN: &str = "7a1b0c52-0000-4000-8000-000000000001";

/// Starts a client agent of Consul without servers, with the name, the address and the data directory of a host.
fn start_consul(program: &Path, host: &Host) -> Process {
    let mut command = piped(program);
    command.env_clear().args(["agent", "-node", host.name, &host.data.data_flag()]);
    command.args([format!("-bind={}", host.address), format!("-client={}", host.address)]);
    let process = Process::start(command.args(["-hcl", "disable_update_check = true"]));
    let responds = || try_request((host.address, 8500).into(), "GET", "/v1/agent/self", "").ok();
    wait_for("Consul", responds, || process.log());
    process
}

/// Returns the node ID, the services and the checks of an agent, with the keys that both programs have.
fn describe(http: SocketAddr) -> BTreeMap<String, Value> {
    // lictor needs a server to resolve its default token.
    let get = |path| -> Value {
        let send = || request(http, "GET", path, "");
        wait_for(path, || serde_json::from_str(&send().1).ok(), || format!("{:?}", send()))
    };
    let mut all = BTreeMap::from([("node".into(), get("/v1/agent/self")["Config"]["NodeID"].clone())]);
    let service = "Kind Service Tags Address Port Meta Weights TaggedAddresses/wan EnableTagOverride \
        Proxy/DestinationServiceID Proxy/Config Proxy/Upstreams/0/LocalBindPort";
    for (path, keys) in [("/v1/agent/services", service), ("/v1/agent/checks", "Name Notes ServiceID Type")] {
        for (id, object) in get(path).as_object().unwrap() {
            let values = keys.split(' ').map(|key| json!(object.pointer(&format!("/{key}"))));
            all.insert(id.clone(), values.collect());
        }
    }
    all.insert("status".into(), get("/v1/agent/checks")["service:db"]["Status"].clone());
    all.insert("output".into(), get("/v1/agent/checks")["service:db"]["Output"].clone());
    all
}

/// Returns the contents of all files below a directory, except those of lictor.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match path.is_dir() {
        true => contents(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    };
    paths.filter(|path| !path.ends_with("lictor")).flat_map(read).collect()
}

#[test]
fn agent_takes_over_the_directory_of_consul_once_and_consul_can_return() {
    let Some(program) = installed("clients/consul/bin/consul") else { return };
    let (mut server, mut host) = (Host::new("ash"), Host::new("elm"));
    server.start(&[], &["-server", "-bootstrap"]);
    let (consul, http) = (start_consul(&program, &host), SocketAddr::from((host.address, 8500)));
    let web = json!({
        "Name": "web", "ID": "Web-1", "Port": 80, "Tags": ["blue"], "Meta": {"team": "a"}, "EnableTagOverride": true,
        "Weights": {"Passing": 5, "Warning": 0}, "TaggedAddresses": {"wan": {"Address": "192.0.2.1", "Port": 81}},
        "Checks": [
            {"HTTP": format!("http://{http}/v1/agent/self"), "Interval": "1s", "Header": {"A": ["b"]}},
            {"TCP": http.to_string(), "Interval": "1s", "Notes": "the API", "DeregisterCriticalServiceAfter": "1h"},
        ],
        "Connect": {"SidecarService": {"Proxy": {
            "LocalServiceAddress": host.address, "Config": {"protocol": "http"},
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}],
        }}},
    });
    let db = json!({"Name": "db", "Address": "192.0.2.2", "Tags": ["a"], "Meta": {"a": ""}, "Check": {"TTL": "1h"}});
    for (path, body) in [
        (format!("service/register?token={ROOT}"), web),
        (format!("service/register?token={TOKEN}"), db),
        ("check/register".into(), json!({"Name": "disk", "TTL": "1h"})),
        ("check/pass/disk".into(), Value::Null),
        ("check/warn/service:db?note=slow".into(), Value::Null),
        ("service/maintenance/Web-1?enable=true&reason=upgrade".into(), Value::Null),
        ("maintenance?enable=true&reason=move".into(), Value::Null),
    ] {
        // Consul resets the connection if it has not read a body.
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, text) = request(http, "PUT", &format!("/v1/agent/{path}"), &body);
        assert_eq!(status, 200, "{path}: {text}");
    }
    let described = describe(http);
    drop(consul);
    let files = contents(&host.data);

    let start = |host: &mut Host| {
        host.kill();
        host.start(&[server.address], &[]);
        host.wait_for_log("agent running!");
    };
    start(&mut host);
    assert_eq!(describe(http), described, "{}", host.log());
    assert!(!host.log().contains("cannot take over"), "{}", host.log());
    host.put_ok("/v1/agent/maintenance?enable=false", "");
    host.put_ok("/v1/agent/service/maintenance/Web-1?enable=false", "");
    server.wait_for_answers("blue.web.service.consul.", RecordType::A, &[&format!("A {}", host.address)]);
    assert!(server.answers("db.service.consul.", RecordType::A).is_empty(), "its token does not exist yet");
    let token = json!({"SecretID": TOKEN, "ServiceIdentities": [{"ServiceName": "db"}]});
    server.put_ok("/v1/acl/token", &token.to_string());

    host.put_ok("/v1/agent/service/deregister/Web-1", "");
    start(&mut host);
    // The list is refused until a server has resolved the default token. It is never empty.
    let list = || Some(host.request("GET", "/v1/agent/services", "")).filter(|(status, _)| *status != 403);
    let (_, body) = wait_for("the services", list, || host.log());
    let services: Value = serde_json::from_str(&body).expect(&body);
    assert_eq!(Vec::from_iter(services.as_object().unwrap().keys()), ["db"]);
    server.wait_for_answers("db.service.consul.", RecordType::A, &["A 192.0.2.2"]);

    host.kill();
    assert_eq!(contents(&host.data), files);
    let consul = start_consul(&program, &host);
    assert_eq!(describe(http), described, "{}", consul.log());
}
