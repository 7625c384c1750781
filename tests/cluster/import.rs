//! Tests of moving from Consul while both run. Another agent is in Consul's place, or a server with the documented
//! responses of Consul.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::{Value, json};

use crate::support::{Agent, Process, ask, cli, fresh_address, run_cli, spawn, wait_for};

/// Starts `lictor import` with these flags.
fn start_import(from: SocketAddr, to: &Agent, flags: &[&str]) -> Process {
    Process::start(cli(to.http(), &["import", &format!("-from=http://{from}")]).args(flags))
}

/// Sends SIGTERM and returns the exit code.
fn stop(mut import: Process) -> Option<i32> {
    import.signal("TERM");
    import.exit_code()
}

fn register(agent: &Agent, body: &Value) {
    let (status, text) = agent.request("PUT", "/v1/catalog/register", &body.to_string());
    assert_eq!((status, text.trim()), (200, "true"), "{body}");
}

/// Registers a node with the health of its agent, as Consul does, and one service.
fn register_host(consul: &Agent, node: &str, address: &str, service: &str, port: u16) {
    let checks = json!([
        {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"},
        {"CheckID": format!("service:{service}"), "Name": "up", "Status": "passing", "ServiceID": service},
    ]);
    let service = json!({"ID": service, "Service": service, "Port": port});
    register(consul, &json!({"Node": node, "Address": address, "Service": service, "Checks": checks}));
}

fn set_health(consul: &Agent, node: &str, check: &str, service: &str, status: &str) {
    let check = json!({"CheckID": check, "Name": "up", "Status": status, "ServiceID": service});
    register(consul, &json!({"Node": node, "SkipNodeUpdate": true, "Check": check}));
}

/// Returns the names of the nodes that have an instance of a service.
fn nodes_of(agent: &Agent, service: &str) -> Vec<String> {
    let instances = agent.get(&format!("/v1/health/service/{service}"));
    let name = |instance: &Value| instance["Node"]["Node"].as_str().unwrap().to_string();
    instances.as_array().unwrap().iter().map(name).collect()
}

fn wait_for_nodes(agent: &Agent, service: &str, expected: &[&str]) {
    let found = || nodes_of(agent, service);
    let what = format!("the nodes of {service} to be {expected:?}");
    wait_for(&what, || (found() == expected).then_some(()), || format!("{:?}", found()));
}

#[test]
fn host_moves_from_consul_while_dns_answers() {
    let consul = spawn(fresh_address(), "consul-1", &[]).running();
    let fallback = format!("-hcl=lictor {{ dns {{ fallback = \"{}\" }} }}", consul.dns());
    let server = spawn(fresh_address(), "server-1", &[&fallback]).running();
    register_host(&consul, "oak", "10.9.0.1", "web", 80);
    register_host(&consul, "oak", "10.9.0.1", "db", 5432);
    register_host(&consul, "elm", "10.9.0.2", "web", 80);
    assert_eq!(server.answers("web.service.consul", RecordType::A), ["A 10.9.0.1", "A 10.9.0.2"], "fallback");

    let import = start_import(consul.http(), &server, &["-follow"]);
    wait_for_nodes(&server, "web", &["elm", "oak"]);
    wait_for_nodes(&server, "db", &["oak"]);
    let consul_servers = server.get("/v1/health/service/consul");
    assert_eq!(consul_servers.as_array().unwrap().len(), 1, "Consul's own servers are not copied");

    // The health of instances and of agents counts as in Consul.
    set_health(&consul, "elm", "service:web", "web", "critical");
    server.wait_for_answers("web.service.consul", RecordType::A, &["A 10.9.0.1"]);
    set_health(&consul, "elm", "service:web", "web", "passing");
    server.wait_for_answers("web.service.consul", RecordType::A, &["A 10.9.0.1", "A 10.9.0.2"]);
    set_health(&consul, "elm", "serfHealth", "", "critical");
    server.wait_for_answers("web.service.consul", RecordType::A, &["A 10.9.0.1"]);
    set_health(&consul, "elm", "serfHealth", "", "passing");
    server.wait_for_answers("web.service.consul", RecordType::A, &["A 10.9.0.1", "A 10.9.0.2"]);

    // An agent of lictor starts on oak, and registers one of its two services.
    let is_over = Arc::new(AtomicBool::new(false));
    let (dns, over) = (server.dns(), is_over.clone());
    let client = thread::spawn(move || {
        let mut answered = 0;
        while !over.load(Ordering::Relaxed) {
            for name in ["web.service.consul", "db.service.consul"] {
                let response = ask(dns, name, RecordType::A);
                assert!(!response.answers.is_empty(), "{name} has no address: {response:?}");
                answered += 1;
            }
        }
        answered
    });
    let join = format!("-retry-join={}", server.address);
    let service = "-hcl=service { name = \"web\", port = 80, address = \"10.9.0.1\" }";
    let oak = spawn(fresh_address(), "oak", &["-server=false", "-bootstrap=false", &join, service]);
    let is_moved = || {
        let instances = server.get("/v1/health/service/web");
        let on_oak = instances.as_array().unwrap().iter().find(|it| it["Node"]["Node"] == "oak").cloned()?;
        (on_oak["Node"]["Address"] == oak.address.to_string()
            && on_oak["Node"]["Meta"]["lictor-version"].is_string())
        .then_some(on_oak)
    };
    let moved = wait_for("the agent to take over its node", is_moved, || oak.log());
    assert_eq!(moved["Node"]["Meta"]["lictor-imported-from"], Value::Null);
    wait_for_nodes(&server, "web", &["elm", "oak"]);
    // The other service is still in Consul only.
    wait_for_nodes(&server, "db", &["oak-consul"]);
    is_over.store(true, Ordering::Relaxed);
    assert!(client.join().unwrap() > 0);

    let left = json!({"Node": "oak"}).to_string();
    assert_eq!(consul.request("PUT", "/v1/catalog/deregister", &left).0, 200);
    wait_for_nodes(&server, "db", &[]);
    import.wait_for_log("Removed db on oak-consul");
    assert_eq!(nodes_of(&server, "web"), ["elm", "oak"]);
    assert_eq!(stop(import), Some(0), "SIGTERM is a normal end");

    let (output, errors, code) = run_cli(&server, &["import", "-undo"]);
    // The nodes are elm and Consul's server.
    assert_eq!((output.trim(), &*errors, code), ("Removed 2 imported nodes", "", 0));
    assert_eq!(nodes_of(&server, "web"), ["oak"]);
}

#[test]
fn copies_stay_if_consul_stops_or_loses_its_state() {
    let address = fresh_address();
    let start_consul = || spawn(address, "consul-1", &[]).running();
    let consul = start_consul();
    for number in 0..30 {
        register_host(&consul, "oak", "10.9.0.1", &format!("web-{number}"), 80);
    }
    let server = Agent::start(&["-dev"]);
    let import = start_import(consul.http(), &server, &["-follow"]);
    import.wait_for_log("Imported 2 nodes and 30 instances of dc1");
    drop(consul);
    import.wait_for_log("cannot read from Consul");
    assert_eq!(server.answers("web-7.service.consul", RecordType::A), ["A 10.9.0.1"]);

    let consul = start_consul();
    import.wait_for_log("Consul has suddenly lost 1 node and 30 instances");
    assert_eq!(server.answers("web-7.service.consul", RecordType::A), ["A 10.9.0.1"]);
    // The agents register their services again. Changes are copied in the meantime.
    register_host(&consul, "oak", "10.9.0.7", "web-7", 80);
    server.wait_for_answers("web-7.service.consul", RecordType::A, &["A 10.9.0.7"]);
    assert_eq!(nodes_of(&server, "web-8"), ["oak"]);

    let from = format!("-from=http://{}", consul.http());
    let (output, errors, code) = run_cli(&server, &["import", &from, "-remove-missing"]);
    assert_eq!((&*errors, code), ("", 0), "{output}");
    assert_eq!(nodes_of(&server, "web-8"), Vec::<String>::new());
    import.wait_for_log("Nothing is missing in Consul any more");
}

#[test]
fn agents_that_are_each_others_fallback_do_not_forward_forever() {
    let (one, other) = (fresh_address(), fresh_address());
    let fallback = |to| format!("-hcl=lictor {{ dns {{ fallback = [\"{to}:8600\"] }} }}");
    let agents = [spawn(one, "one", &[&fallback(other)]), spawn(other, "other", &[&fallback(one)])];
    agents.iter().for_each(|agent| agent.wait_for_log("agent running!"));
    register(&agents[1], &json!({"Node": "elm", "Address": "10.9.0.2", "Service": {"Service": "web"}}));
    assert_eq!(agents[0].answers("web.service.consul", RecordType::A), ["A 10.9.0.2"]);
    let response = ask(agents[0].dns(), "nosvc.service.consul", RecordType::A);
    assert_eq!(response.metadata.response_code, ResponseCode::NXDomain);

    let [one, other] = agents;
    drop(other);
    // The results of failed queries are cached for a short time.
    (0..3).for_each(|number| drop(ask(one.dns(), &format!("nosvc-{number}.service.consul"), RecordType::A)));
    one.wait_for_log("the DNS fallback does not respond");
}

/// Responses of Consul 1.16 with all of their fields.
const NODE: &str = r#"{"ID":"7b1f0d3e-52c4-4a0c-9a53-6f1f4b0f9a11","Node":"oak","Address":"10.0.0.1","Datacenter":"north","TaggedAddresses":{"lan":"10.0.0.1","lan_ipv4":"10.0.0.1","wan":"198.51.100.7","wan_ipv4":"198.51.100.7"},"Meta":{"consul-network-segment":"","consul-version":"1.16.4"},"CreateIndex":13,"ModifyIndex":15}"#;
const SERVICE: &str = r#"{"ID":"orders-1","Service":"orders","Tags":["v2"],"Address":"10.0.0.1","TaggedAddresses":{"lan_ipv4":{"Address":"10.0.0.1","Port":8080},"wan_ipv4":{"Address":"10.0.0.1","Port":8080}},"Meta":{"team":"shop"},"Port":8080,"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Proxy":{"Mode":"","MeshGateway":{},"Expose":{}},"Connect":{},"PeerName":"","CreateIndex":41,"ModifyIndex":57}"#;
const PROXY: &str = r#"{"Kind":"connect-proxy","ID":"orders-1-proxy","Service":"orders-proxy","Tags":[],"Address":"","Meta":null,"Port":21000,"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Proxy":{"DestinationServiceName":"orders","DestinationServiceID":"orders-1","LocalServiceAddress":"127.0.0.1","LocalServicePort":8080,"Mode":"","Config":{"protocol":"http","retries":0},"MeshGateway":{},"Expose":{}},"Connect":{},"PeerName":"","CreateIndex":42,"ModifyIndex":58}"#;
const AGENT_CHECK: &str = r#"{"Node":"oak","CheckID":"serfHealth","Name":"Serf Health Status","Status":"passing","Notes":"","Output":"Agent alive and reachable","ServiceID":"","ServiceName":"","ServiceTags":[],"Type":"","Interval":"","Timeout":"","ExposedPort":0,"Definition":{},"CreateIndex":13,"ModifyIndex":13}"#;
const SERVICE_CHECK: &str = r#"{"Node":"oak","CheckID":"service:orders-1","Name":"Service 'orders' check","Status":"passing","Notes":"","Output":"HTTP GET http://10.0.0.1:8080/up: 200 OK Output: ok","ServiceID":"orders-1","ServiceName":"orders","ServiceTags":["v2"],"Type":"http","Interval":"10s","Timeout":"","ExposedPort":0,"Definition":{},"CreateIndex":41,"ModifyIndex":57}"#;

/// Starts a server that responds like Consul, with the instances of each service. Returns its URL.
fn start_consul(services: &[(&'static str, String)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let services = services.to_vec();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let services = services.clone();
            thread::spawn(move || answer_as_consul(stream.unwrap(), &services));
        }
    });
    url
}

/// Answers the requests of a connection. Blocking queries never end, because nothing changes.
fn answer_as_consul(mut stream: TcpStream, services: &[(&str, String)]) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head).unwrap_or(0) == 0 {
                return;
            }
        }
        let path = head.split(' ').nth(1).unwrap();
        assert!(head.to_lowercase().contains("x-consul-token: secret"), "{head}");
        let service = path.strip_prefix("/v1/health/service/");
        let service = services.iter().find(|(name, _)| Some(*name) == service);
        let (status, body) = match path {
            "/v1/catalog/datacenters" => ("200 OK", r#"["north","south"]"#.into()),
            "/v1/catalog/nodes" => ("200 OK", format!("[{NODE}]")),
            "/v1/catalog/services" => {
                let names = services.iter().map(|(name, _)| (*name, json!(["v2"])));
                ("200 OK", Value::from_iter(names.chain([("consul", json!([]))])).to_string())
            }
            _ if path.contains("index=") => {
                let _closed = reader.read(&mut [0]);
                return;
            }
            _ => match service {
                Some((_, instances)) => ("200 OK", instances.clone()),
                None => ("404 Not Found", "Invalid URL path: not a recognized HTTP API endpoint\n".into()),
            },
        };
        let length = body.len();
        let headers = format!("X-Consul-Index: 58\r\nContent-Length: {length}");
        write!(stream, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").unwrap();
    }
}

#[test]
fn responses_of_consul_are_copied_completely() {
    let orders =
        format!(r#"[{{"Node":{NODE},"Service":{SERVICE},"Checks":[{AGENT_CHECK},{SERVICE_CHECK}]}}]"#);
    let proxies = format!(r#"[{{"Node":{NODE},"Service":{PROXY},"Checks":[{AGENT_CHECK}]}}]"#);
    let consul = start_consul(&[("orders", orders), ("orders-proxy", proxies)]);
    let from = format!("-from={consul}");
    let agent = Agent::start(&["-dev"]);
    let import = || run_cli(&agent, &["import", &from, "-from-token=secret"]);
    let expected = [
        &format!("Imported 1 node and 2 instances of north from {consul}\n\n"),
        "Objects    Consul  lictor  Skipped  Missing  Different\n",
        "nodes      1       2       0        0        0\n",
        "services   2       2       0        0        0\n",
        "instances  2       2       0        0        0\n",
    ]
    .concat();
    assert_eq!(import(), (expected.clone(), String::new(), 0));

    let without_indexes = |mut value: Value| {
        for key in ["CreateIndex", "ModifyIndex"] {
            value.as_object_mut().unwrap().remove(key);
        }
        value
    };
    let of_consul = |text: &str| {
        let mut copy = without_indexes(serde_json::from_str(text).unwrap());
        copy["Meta"]["lictor-imported-from"] = "north".into();
        copy
    };
    let instances = agent.get("/v1/health/service/orders");
    let mut node = of_consul(NODE);
    node["ID"] = "".into();
    node["Datacenter"] = "dc1".into();
    assert_eq!(without_indexes(instances[0]["Node"].clone()), node);
    assert_eq!(without_indexes(instances[0]["Service"].clone()), of_consul(SERVICE));
    let proxies = agent.get("/v1/health/service/orders-proxy");
    let mut proxy = of_consul(PROXY);
    proxy["TaggedAddresses"]["consul-virtual"] = json!({"Address": "240.0.0.1", "Port": 21000});
    assert_eq!(without_indexes(proxies[0]["Service"].clone()), proxy);
    let checks = instances[0]["Checks"].as_array().unwrap();
    let fields = ["CheckID", "Status", "Output", "ServiceName", "Type"];
    let checks: Vec<Vec<&str>> =
        checks.iter().map(|check| fields.map(|field| check[field].as_str().unwrap()).to_vec()).collect();
    let output = "HTTP GET http://10.0.0.1:8080/up: 200 OK Output: ok";
    assert_eq!(
        checks,
        [
            ["consul-serfHealth", "passing", "Agent alive and reachable", "", ""],
            ["service:orders-1", "passing", output, "orders", "http"]
        ]
    );
    assert_eq!(
        agent.answers("orders.service.consul", RecordType::SRV),
        ["SRV 1 1 8080 0a000001.addr.dc1.consul."]
    );

    // Copying the same again writes nothing.
    let indexes = || {
        let paths = ["/v1/catalog/nodes", "/v1/health/service/orders", "/v1/health/service/orders-proxy"];
        paths.map(|path| agent.get(path))
    };
    let before = indexes();
    assert_eq!(import(), (expected, String::new(), 0));
    assert_eq!(indexes(), before);
}

#[test]
fn services_that_cannot_be_read_do_not_stop_the_copy_of_others() {
    let instance = |name: &str, port: i64| {
        let service = json!({"ID": name, "Service": name, "Port": port});
        format!(r#"[{{"Node":{NODE},"Service":{service},"Checks":[{AGENT_CHECK}]}}]"#)
    };
    let agent = Agent::start(&["-dev"]);
    let import = |services: &[(&'static str, String)]| {
        let from = format!("-from={}", start_consul(services));
        run_cli(&agent, &["import", &from, "-from-token=secret"])
    };
    assert_eq!(import(&[("web", instance("web", 80)), ("job", instance("job", 1))]).2, 0);

    let (output, errors, code) = import(&[
        ("db", instance("db", 5432)),
        ("job", instance("job", -1)),
        ("large", instance("large", 70_000)),
        ("web", "damaged".into()),
    ]);
    assert!(output.starts_with("Imported 1 node and "), "{output}");
    for expected in [
        "cannot read the service web, so its copies stay unchanged: invalid response",
        "cannot copy 1 instance of the service job, because of invalid ports: job on oak has the port -1",
        "large on oak has the port 70000",
        "Error! The copy is incomplete, because services could not be read",
    ] {
        assert!(errors.contains(expected), "{expected:?} is missing: {errors}");
    }
    assert_eq!(code, 1);
    for (service, nodes) in [("db", &["oak"][..]), ("job", &[]), ("large", &[]), ("web", &["oak"])] {
        assert_eq!(nodes_of(&agent, service), nodes, "{service}");
    }
}

/// The tested version of Consul has no auth methods of the type `jwt`, so an agent of lictor is the source.
#[test]
fn auth_methods_are_copied_with_their_binding_rules() {
    let acls = r#"acl { enabled = true, tokens { initial_management = "root", default = "root" } }"#;
    let [source, target] = [(); 2].map(|()| Agent::start(&["-dev", "-hcl", acls]));
    for agent in [&source, &target] {
        wait_for(
            "the token",
            || (agent.request("GET", "/v1/acl/tokens", "").0 == 200).then_some(()),
            || agent.log(),
        );
    }
    let key = rcgen::PublicKeyData::subject_public_key_info(&rcgen::KeyPair::generate().unwrap());
    let key =
        format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", BASE64_STANDARD.encode(key));
    let config = json!({"JWTValidationPubKeys": [key], "JWTSupportedAlgs": ["ES256"]});
    let method = json!({"Name": "ci", "Type": "jwt", "MaxTokenTTL": "5m", "Config": config});
    source.put_ok("/v1/acl/auth-method", &method.to_string());
    source.put_ok("/v1/acl/binding-rule", r#"{"AuthMethod":"ci","BindType":"service","BindName":"web"}"#);
    let from = format!("-from={}", source.http());
    for is_first in [true, false] {
        let (output, errors, code) = run_cli(&target, &["import", &from, "-with=acls"]);
        assert_eq!((&*errors, code, output.contains("Copying binding-rules")), ("", 0, is_first), "{output}");
        assert_eq!(target.get("/v1/acl/auth-method/ci")["Config"], config);
        assert_eq!(target.get("/v1/acl/binding-rules").as_array().unwrap().len(), 1);
    }
    let (_, errors, code) = run_cli(&target, &["import", &from, "-with=acls", "-follow"]);
    assert!(code == 1 && errors.contains("-with copies once"), "{errors}");
}

#[test]
fn consul_is_not_changed_if_it_is_also_the_target() {
    let consul = start_consul(&[]);
    let agent = Agent::start(&["-dev"]);
    let (from, to) = (format!("-from={consul}"), format!("-http-addr={consul}"));
    for flags in [&["-from-token=secret", &from][..], &["-undo"]] {
        let result = run_cli(&agent, &[&["import", "-token=secret", &to], flags].concat());
        let expected = format!("Error! The agent at {consul} is not lictor; set -http-addr\n");
        assert_eq!(result, (String::new(), expected, 1));
    }
}

#[test]
fn interrupted_copy_is_an_error_unless_it_follows_changes() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let agent = Agent::start(&["-dev"]);
    for (flags, code) in [(&[][..], 1), (&["-follow"], 0)] {
        let import = start_import(silent.local_addr().unwrap(), &agent, flags);
        let _connection = silent.accept().unwrap();
        assert_eq!(stop(import), Some(code), "{flags:?}");
    }
}
