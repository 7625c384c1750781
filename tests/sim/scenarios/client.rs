//! A client agent with its server: forwarded requests, blocking queries and registrations.

use std::{
    io::{Read, Write},
    net::Ipv4Addr,
};

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::{Value, json};

use crate::support::{
    self, Agent, Folder, ask, ask_tcp, ask_with_edns, fresh_address, run_cli,
    system::{TcpStream, thread},
    try_request, wait_for,
};

scenarios![
    client_agent_lists_no_servers_of_other_datacenters,
    services_of_a_client_agent_are_visible_on_all_agents,
    requests_about_the_datacenter_are_forwarded_to_a_server,
    forwarded_blocking_query_returns_after_a_change,
    blocking_query_returns_the_current_value_when_its_agent_stops,
    dns_settings_of_the_client_agent_apply_to_forwarded_queries,
    client_agent_without_a_server_accepts_registrations,
    changes_during_a_server_failure_are_registered_later,
    services_that_a_restored_snapshot_lacks_are_registered_again,
    returning_server_causes_no_unnecessary_writes,
    client_agent_that_leaves_is_removed_from_the_catalog,
    client_agent_registers_nothing_after_it_has_left,
    client_agent_can_stop_while_its_server_hangs,
    near_agent_sorts_by_distance_from_the_client_agent,
    alias_can_follow_a_node_of_another_agent,
    blocking_queries_wait_at_the_client_agent,
    blocking_queries_of_a_client_agent_return_after_a_change,
    errors_of_a_blocking_query_do_not_depend_on_the_index,
    blocking_query_survives_a_restart_of_the_server,
    stale_reads_are_answered_without_a_server,
    client_agent_shows_its_registrations_at_once,
];

fn start(name: &str, address: Ipv4Addr, arguments: &[&str], files: &[(&str, &str)]) -> Agent {
    Agent::start_at(address, &[&["-dev", &format!("-node={name}")], arguments].concat(), files)
}

fn server() -> Agent {
    start("oak", fresh_address(), &[], &[])
}

fn client_of(server: &Agent, name: &str, files: &[(&str, &str)]) -> Agent {
    let join = format!("-retry-join={}", server.address);
    let agent = start(name, fresh_address(), &["-server=false", "-bootstrap=false", &join], files);
    wait_for_server(&agent);
    agent
}

fn wait_for_server(agent: &Agent) {
    let known = || (agent.get("/v1/agent/self")["Stats"]["consul"]["known_servers"] == "1").then_some(());
    wait_for("a server to be known", known, || agent.log());
}

const WEB: (&str, &str) = ("web.hcl", "service {\n  name = \"web\"\n  port = 80\n  tags = [\"blue\"]\n}\n");

fn client_agent_lists_no_servers_of_other_datacenters() {
    let elm = start("elm", fresh_address(), &["-server=false", "-bootstrap=false"], &[]);
    let (output, error, code) = run_cli(&elm, &["members", "-wan"]);
    assert_eq!((output.as_str(), code), ("", 2));
    assert!(error.contains("Run this on a server"), "{error}");
}

fn services_of_a_client_agent_are_visible_on_all_agents() {
    let oak = server();
    let elm = client_of(&oak, "elm", &[WEB]);
    let expected = "SRV 1 1 80 elm.node.dc1.consul.";
    for agent in [&oak, &elm] {
        agent.wait_for_answers("web.service.consul", RecordType::SRV, &[expected]);
        agent.wait_for_answers("blue.web.service.consul", RecordType::A, &[&format!("A {}", elm.address)]);
    }
    let about = elm.get("/v1/agent/self");
    assert_eq!(
        (&about["Config"]["Server"], &about["Member"]["Tags"]["role"]),
        (&json!(false), &json!("node"))
    );
    let (status, _) = elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"db\", \"Port\": 5432}");
    assert_eq!(status, 200);
    let service = oak.get("/v1/health/service/db");
    assert_eq!((&service[0]["Node"]["Node"], &service[0]["Service"]["Port"]), (&json!("elm"), &json!(5432)));
    assert_eq!(elm.request("PUT", "/v1/agent/service/deregister/db", "").0, 200);
    assert_eq!(oak.get("/v1/health/service/db"), json!([]));
    // Reports of a TTL check reach the server.
    let checks = "{\"Name\": \"up\", \"TTL\": \"1h\", \"ServiceID\": \"web\"}";
    assert_eq!(elm.request("PUT", "/v1/agent/check/register", checks).0, 200);
    elm.wait_for_answers("web.service.consul", RecordType::SRV, &[]);
    assert_eq!(elm.request("PUT", "/v1/agent/check/pass/up", "").0, 200);
    elm.wait_for_answers("web.service.consul", RecordType::SRV, &[expected]);
}

fn requests_about_the_datacenter_are_forwarded_to_a_server() {
    let oak = server();
    let elm = client_of(&oak, "elm", &[]);
    assert_eq!(
        elm.request("PUT", "/v1/kv/a/b", "value"),
        (200, "true\n".into()),
        "in dev mode, responses are indented"
    );
    assert_eq!(elm.request("GET", "/v1/kv/a/b?raw", ""), (200, "value".into()));
    assert_eq!(oak.request("GET", "/v1/kv/a/b?raw", ""), (200, "value".into()));
    assert_eq!(elm.request("GET", "/v1/kv/none", "").0, 404);
    // Sessions and queries without a node are for the client agent, not for the server.
    wait_for(
        "elm to be registered",
        || (elm.get("/v1/catalog/node/elm") != Value::Null).then_some(()),
        || elm.log(),
    );
    let (status, session) =
        elm.request("PUT", "/v1/session/create", "{\"Name\": \"mine\", \"NodeChecks\": []}");
    assert_eq!(status, 200, "{session}");
    let session: Value = serde_json::from_str(&session).unwrap();
    let info = elm.get(&format!("/v1/session/info/{}", session["ID"].as_str().unwrap()));
    assert_eq!(info[0]["Node"], "elm");
    let query = "{\"Name\": \"near\", \"Service\": {\"Service\": \"consul\", \"Near\": \"_agent\"}}";
    assert_eq!(elm.request("POST", "/v1/query", query).0, 200);
    assert_eq!(elm.get("/v1/query/near/execute")["Nodes"][0]["Node"]["Node"], "oak");
    // Errors of the server have a prefix that says that the request was forwarded.
    assert_eq!(elm.request("GET", "/v1/kv/a?index=x", ""), (400, "Invalid index".into()));
    let unknown = (500, "rpc error making call: No path to datacenter".into());
    assert_eq!(elm.request("GET", "/v1/catalog/nodes?dc=dc9", ""), unknown);
    let large = "x".repeat(600 * 1024);
    let (status, text) = elm.request("PUT", "/v1/kv/large", &large);
    assert_eq!(status, 413, "{text}");
    assert!(
        text.contains("too large, max size: 524288 bytes. To accept more, raise limits.kv_max_value_size."),
        "{text}"
    );
    // The complete list is forwarded.
    for n in 0..300 {
        let body = format!(
            "{{\"Node\": \"n{n}\", \"Address\": \"10.0.0.1\", \"Service\": {{\"Service\": \"many\"}}}}"
        );
        assert_eq!(elm.request("PUT", "/v1/catalog/register", &body).0, 200);
    }
    let (status, list) = elm.request("GET", "/v1/health/service/many", "");
    assert_eq!((status, &list), (200, &oak.request("GET", "/v1/health/service/many", "").1));
    assert!(list.len() > 100_000, "{}", list.len());
    // This response is larger than the maximum size of an RPC message.
    for n in 0..10 {
        assert_eq!(elm.request("PUT", &format!("/v1/kv/large/{n}"), &large[..500_000]).0, 200);
    }
    let (status, list) = elm.request("GET", "/v1/kv/large/?recurse", "");
    assert!(status == 200 && list.len() > 6_000_000, "{status}: {} bytes", list.len());
    assert!(list == oak.request("GET", "/v1/kv/large/?recurse", "").1);
    // Snapshots can be saved and restored through the client agent.
    let (status, archive) = elm.request_bytes("GET", "/v1/snapshot", b"");
    assert_eq!((status, &archive[..2]), (200, &[0x1f, 0x8b][..]));
    elm.request("DELETE", "/v1/kv/a/b", "");
    assert_eq!(elm.request_bytes("PUT", "/v1/snapshot", &archive).0, 200);
    assert_eq!(elm.request("GET", "/v1/kv/a/b?raw", ""), (200, "value".into()));
    let (status, _) = elm.request_bytes("PUT", "/v1/snapshot", &archive[..archive.len() / 2]);
    assert_eq!(status, 500, "an incomplete snapshot is rejected");
}

fn forwarded_blocking_query_returns_after_a_change() {
    let oak = server();
    let elm = client_of(&oak, "elm", &[]);
    elm.request("PUT", "/v1/kv/x", "1");
    let index = elm.get("/v1/kv/x")[0]["ModifyIndex"].as_u64().unwrap();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| elm.get(&format!("/v1/kv/x?index={index}&wait=60s")));
        let asked = || (oak.get("/v1/agent/metrics?format=now") != Value::Null).then_some(());
        wait_for("the server to be there", asked, String::new);
        oak.request("PUT", "/v1/kv/x", "2");
        let value = waiting.join().unwrap();
        assert!(value[0]["ModifyIndex"].as_u64().unwrap() > index);
    });
    let same = elm.get("/v1/kv/x")[0]["ModifyIndex"].as_u64().unwrap();
    let waited = elm.get(&format!("/v1/kv/x?index={same}&wait=10ms"));
    assert_eq!(
        waited[0]["ModifyIndex"].as_u64(),
        Some(same),
        "the response after the wait time has the same index"
    );
}

fn blocking_query_returns_the_current_value_when_its_agent_stops() {
    let oak = server();
    let mut elm = client_of(&oak, "elm", &[]);
    elm.request("PUT", "/v1/kv/x", "1");
    let index = elm.get("/v1/kv/x")[0]["ModifyIndex"].as_u64().unwrap();
    let mut waiting = TcpStream::connect(elm.http()).unwrap();
    waiting.set_read_timeout(Some(support::DEADLINE)).unwrap();
    let head = "Host: test\r\nConnection: close\r\n\r\n";
    write!(waiting, "GET /v1/kv/x?raw&index={index}&wait=5m HTTP/1.1\r\n{head}").unwrap();
    // This request is sent later, so the blocking query is being handled when its response arrives.
    elm.get("/v1/agent/self");
    elm.signal("TERM");
    assert_eq!(elm.exit_code(), Some(0));
    let mut answer = String::new();
    waiting.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with("\r\n\r\n1"), "{answer}");
}

fn dns_settings_of_the_client_agent_apply_to_forwarded_queries() {
    let oak = server();
    let own = "dns_config {\n  service_ttl { \"*\" = \"7s\" }\n}\ndomain = \"elms.\"\n";
    let elm = client_of(&oak, "elm", &[WEB, ("own.hcl", own)]);
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    elm.wait_for_answers("web.service.elms", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.elms."]);
    for asked in [ask, ask_tcp, ask_with_edns] {
        let reply = asked(elm.dns(), "web.service.elms", RecordType::A);
        assert_eq!(
            (reply.answers[0].ttl, reply.metadata.authoritative),
            (7, true),
            "TTL and domain of the client agent"
        );
    }
    let none = ask(elm.dns(), "none.service.elms", RecordType::A);
    assert_eq!((none.metadata.response_code, none.authorities.len()), (ResponseCode::NXDomain, 1));
    assert_eq!(
        ask(elm.dns(), "web.service.consul", RecordType::A).metadata.response_code,
        ResponseCode::Refused
    );
    let [a, b, c, d] = elm.address.octets();
    elm.wait_for_answers(
        &format!("{d}.{c}.{b}.{a}.in-addr.arpa"),
        RecordType::PTR,
        &["PTR elm.node.dc1.elms."],
    );
    let unknown = ask(elm.dns(), "1.2.0.192.in-addr.arpa", RecordType::PTR);
    assert_eq!(unknown.metadata.response_code, ResponseCode::Refused, "the address is not in the catalog");
    let apex = ask(elm.dns(), "elms", RecordType::NS);
    assert_eq!(apex.answers.len(), 1, "the name servers are the Consul servers");
}

fn client_agent_without_a_server_accepts_registrations() {
    let elm = start("elm", fresh_address(), &["-server=false", "-bootstrap=false"], &[WEB]);
    let unknown = (500, "No known Consul servers".to_string());
    for path in ["/v1/kv/x", "/v1/catalog/nodes", "/v1/health/service/web?stale", "/v1/status/leader"] {
        assert_eq!(elm.request("GET", path, ""), unknown, "{path}");
    }
    assert_eq!(elm.request("PUT", "/v1/kv/x", "1"), unknown);
    assert_eq!(elm.get("/v1/agent/services")["web"]["Port"], 80);
    assert_eq!(elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"db\"}").0, 200);
    let reply = ask(elm.dns(), "web.service.consul", RecordType::A);
    assert_eq!(reply.metadata.response_code, ResponseCode::ServFail);
    assert_eq!(ask(elm.dns(), "localhost", RecordType::A).answers.len(), 1, "a static zone");
    // After joining a server, the client agent registers everything.
    let oak = server();
    assert_eq!(elm.request("PUT", &format!("/v1/agent/join/{}", oak.address), "").0, 200);
    for service in ["web", "db"] {
        let there = || (oak.get(&format!("/v1/catalog/service/{service}"))[0]["Node"] == "elm").then_some(());
        wait_for(&format!("{service} to be there"), there, || elm.log());
    }
}

/// A server with a data directory, which can be restarted.
struct DurableServer {
    data: Folder,
    address: Ipv4Addr,
}

impl DurableServer {
    fn new() -> DurableServer {
        DurableServer { data: Folder::new(), address: fresh_address() }
    }

    fn start(&self) -> Agent {
        let arguments = ["-node=oak", "-server", "-bootstrap-expect=1", &self.data.data_flag()];
        Agent::start_at(self.address, &arguments, &[])
    }
}

fn changes_during_a_server_failure_are_registered_later() {
    let server = DurableServer::new();
    let oak = server.start();
    let elm = client_of(&oak, "elm", &[WEB]);
    elm.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    oak.signal("KILL");
    drop(oak);
    // One service is registered before the client agent notices the failure, and one after it.
    assert_eq!(elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"db\"}").0, 200);
    let refused = "rpc error getting client: failed to get conn: dial tcp ";
    let is_gone = || {
        let (status, text) = elm.request("GET", "/v1/kv/x", "");
        assert_eq!(status, 500);
        assert!(
            text == "No known Consul servers"
                || text.starts_with(refused)
                || text.starts_with("rpc error making call: "),
            "{text}"
        );
        (text == "No known Consul servers").then_some(())
    };
    wait_for("the server to be gone", is_gone, || elm.log());
    assert_eq!(elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"cache\"}").0, 200);
    assert_eq!(elm.request("PUT", "/v1/agent/service/deregister/web", "").0, 200);
    let oak = server.start();
    let there = || {
        let services = oak.get("/v1/catalog/node-services/elm")["Services"].clone();
        let mut names: Vec<String> =
            services.as_array()?.iter().map(|service| service["Service"].as_str().unwrap().into()).collect();
        names.sort();
        (names == ["cache", "db"]).then_some(())
    };
    wait_for("all that was registered", there, || {
        format!("{}\n{}", oak.get("/v1/catalog/node-services/elm"), elm.log())
    });
}

/// Each client agent compares its registrations with the catalog when a server returns. Without differences, it writes
/// nothing.
fn services_that_a_restored_snapshot_lacks_are_registered_again() {
    let oak = server();
    let elm = client_of(&oak, "elm", &[]);
    let folder = Folder::new();
    let file = folder.join("empty.snap").display().to_string();
    assert_eq!(run_cli(&oak, &["snapshot", "save", &file]).2, 0);
    let mode = std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&file).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600, "the snapshot contains the secrets of all tokens");
    assert_eq!(elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"db\", \"Port\": 5432}").0, 200);
    assert_eq!(oak.get("/v1/health/service/db")[0]["Node"]["Node"], "elm");
    assert_eq!(run_cli(&oak, &["snapshot", "restore", "-all", &file]).2, 0);
    oak.wait_for_answers("db.service.consul", RecordType::SRV, &["SRV 1 1 5432 elm.node.dc1.consul."]);
}

fn returning_server_causes_no_unnecessary_writes() {
    let server = DurableServer::new();
    let oak = server.start();
    let join = format!("-retry-join={}", oak.address);
    let elm = start(
        "elm",
        fresh_address(),
        &["-server=false", "-bootstrap=false", &join, "-log-level=DEBUG"],
        &[WEB],
    );
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    let compared = || elm.log().matches("compared with the catalog: nothing differs").count();
    let rows = elm.get("/v1/catalog/node/elm");
    let before = compared();
    oak.signal("KILL");
    drop(oak);
    // The client agent must notice the failure first, so that it notices the return.
    let gone = || (elm.request("GET", "/v1/kv/x", "").1 == "No known Consul servers").then_some(());
    wait_for("the server to be gone", gone, || elm.log());
    let _oak = server.start();
    wait_for("a comparison", || (compared() > before).then_some(()), || elm.log());
    assert_eq!(elm.get("/v1/catalog/node/elm"), rows, "all indexes are unchanged");
}

fn client_agent_that_leaves_is_removed_from_the_catalog() {
    let prometheus = ("figures.hcl", "telemetry { prometheus_retention_time = \"60s\" }");
    let oak = start("oak", fresh_address(), &[], &[prometheus]);
    let mut elm = client_of(&oak, "elm", &[WEB]);
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    let (_, figures) = oak.request("GET", "/v1/agent/metrics?format=prometheus", "");
    let mut asked = figures.lines().filter(|line| line.starts_with("consul_rpc_request"));
    assert!(asked.any(|line| !line.ends_with(" 0")), "{figures}");
    elm.signal("TERM");
    assert_eq!(elm.exit_code(), Some(0), "a client agent leaves when it gets SIGTERM");
    let gone = || (oak.get("/v1/catalog/node/elm") == Value::Null).then_some(());
    wait_for("elm to be gone", gone, || oak.log());
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &[]);
}

/// Otherwise its node would be in the catalog again after it has left.
fn client_agent_registers_nothing_after_it_has_left() {
    let oak = server();
    let mut elm = client_of(&oak, "elm", &[WEB]);
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    elm.signal("TERM");
    let gone = || (oak.get("/v1/catalog/node/elm") == Value::Null).then_some(());
    wait_for("elm to be gone", gone, || oak.log());
    assert_eq!(elm.request("PUT", "/v1/agent/service/register", "{\"Name\": \"late\"}").0, 200);
    assert_eq!(oak.get("/v1/catalog/node/elm"), Value::Null);
    assert_eq!(elm.exit_code(), Some(0));
    assert_eq!(oak.get("/v1/catalog/node/elm"), Value::Null);
}

/// The server is stopped with SIGSTOP and does not respond.
fn client_agent_can_stop_while_its_server_hangs() {
    for leaves in ["true", "false"] {
        let oak = server();
        let file = format!("leave_on_terminate = {leaves}");
        let mut elm = client_of(&oak, "elm", &[WEB, ("leave.hcl", &file)]);
        oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
        oak.signal("STOP");
        let api = elm.http();
        let registration = thread::spawn(move || {
            try_request(api, "PUT", "/v1/agent/service/register", "{\"Name\": \"late\"}")
        });
        let here = || elm.get("/v1/agent/services").get("late").map(drop);
        wait_for("the registration on the client agent", here, || elm.log());
        elm.signal("TERM");
        assert_eq!(elm.exit_code(), Some(i32::from(leaves == "false")), "{}", elm.log());
        assert!(!elm.log().contains("did not stop in time"), "{}", elm.log());
        assert!(registration.join().unwrap().is_ok(), "the waiting client gets a response");
        oak.signal("CONT");
    }
}

fn near_agent_sorts_by_distance_from_the_client_agent() {
    let oak = server();
    let elm = client_of(&oak, "elm", &[]);
    let instance = "{\"Node\": \"NODE\", \"Address\": \"10.0.0.1\", \"Service\": {\"Service\": \"web\"}}";
    for node in ["ash", "fir"] {
        assert_eq!(oak.request("PUT", "/v1/catalog/register", &instance.replace("NODE", node)).0, 200);
    }
    let query = "{\"Name\": \"near\", \"Service\": {\"Service\": \"web\", \"Near\": \"_agent\"}}";
    assert_eq!(elm.request("POST", "/v1/query", query).0, 200);
    let are_known = || {
        let nodes = oak.get("/v1/coordinate/nodes");
        let names = nodes.as_array().unwrap().iter().map(|one| one["Node"].as_str().unwrap().to_string());
        ["elm", "oak"].iter().all(|name| names.clone().any(|known| known == *name)).then_some(nodes.clone())
    };
    wait_for("the coordinates of both agents", are_known, || oak.get("/v1/coordinate/nodes").to_string());
    let (said, error, code) = run_cli(&elm, &["rtt", "elm", "oak"]);
    let millis = said.strip_prefix("Estimated elm <-> oak rtt: ");
    let millis = millis.and_then(|rest| rest.strip_suffix(" ms (using LAN coordinates)\n"));
    let millis: f64 =
        millis.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{said}{error}"));
    assert!(code == 0 && millis > 0.0 && millis < 1000.0, "{said}");

    // The other nodes get coordinates far away from all agents. At last, `elm` gets the coordinate of one of them.
    let place = |node: &str, at: f64| {
        let vec = [at, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        let coord = json!({"Vec": vec, "Error": 0.1, "Adjustment": 0.0, "Height": 0.00001});
        let body = json!({"Node": node, "Segment": "", "Coord": coord}).to_string();
        assert_eq!(elm.request("PUT", "/v1/coordinate/update", &body).0, 200);
    };
    let sorted = |agent: &Agent| {
        let near = agent.get("/v1/health/service/web?near=_agent");
        let asked = agent.get("/v1/query/near/execute")["Nodes"].clone();
        [near, asked].map(|list| list[0]["Node"]["Node"].as_str().unwrap_or("none").to_string())
    };
    let wait_for_order = |of_elm: &str, of_oak: &str, places: &[(&str, f64)]| {
        let ordered = || {
            places.iter().for_each(|(node, at)| place(node, *at));
            (sorted(&elm) == [of_elm; 2] && sorted(&oak) == [of_oak; 2]).then_some(())
        };
        wait_for(&format!("{of_elm} and {of_oak} to be first"), ordered, || {
            format!("{:?} {:?} {}", sorted(&elm), sorted(&oak), oak.get("/v1/coordinate/nodes"))
        });
    };
    wait_for_order("fir", "fir", &[("ash", 20.0), ("fir", 0.0)]);
    wait_for_order("ash", "ash", &[("ash", 0.0), ("fir", 20.0)]);
    wait_for_order("fir", "ash", &[("ash", 0.0), ("fir", 20.0), ("elm", 20.0)]);
}

/// A client agent learns of changes from its replica. Without a replica, it asks a server regularly.
fn alias_can_follow_a_node_of_another_agent() {
    let oak = start("oak", fresh_address(), &[], &[METRICS]);
    let waiting = || oak.metric("lictor_watch_waiting");
    for name in ["elm", "fir"] {
        let no_copy = ("copy.hcl", "lictor { replica { bytes_max = \"0\" } }");
        let mut agent = match name {
            "elm" => client_with_copy(&oak, &[WEB]),
            name => client_of(&oak, name, &[WEB, no_copy]),
        };
        let instance = format!("SRV 1 1 80 {name}.node.dc1.consul.");
        let set = |status: &str| {
            let check = json!({"Name": "up", "CheckID": "up", "Status": status, "Output": status});
            let node = json!({"Node": "ash", "Address": "10.0.0.9", "Check": check}).to_string();
            assert_eq!(oak.request("PUT", "/v1/catalog/register", &node).0, 200);
        };
        set("passing");
        agent.wait_for_answers("web.service.consul", RecordType::SRV, &[&instance]);
        let before = waiting();
        let alias =
            "{\"Name\": \"like-ash\", \"ID\": \"like-ash\", \"AliasNode\": \"ash\", \"ServiceID\": \"web\"}";
        assert_eq!(agent.request("PUT", "/v1/agent/check/register", alias).0, 200);
        let is = |status: &str| {
            let now = || agent.get("/v1/agent/checks")["like-ash"]["Status"].clone();
            wait_for(
                &format!("the alias to be {status}"),
                || (now() == status).then_some(()),
                || agent.log(),
            );
        };
        is("passing");
        set("critical");
        is("critical");
        agent.wait_for_answers("web.service.consul", RecordType::SRV, &[]);
        set("passing");
        is("passing");
        agent.wait_for_answers("web.service.consul", RecordType::SRV, &[&instance]);
        let is_idle = || (waiting() <= before).then_some(());
        wait_for("the server to have no reader for the alias", is_idle, || waiting().to_string());
        // The agent leaves, and takes its service with it.
        agent.signal("TERM");
        assert_eq!(agent.exit_code(), Some(0));
    }
}

/// Sends a GET request. Returns the headers in lower case, the index, and the body.
fn get_with_index(agent: &Agent, path: &str) -> (String, u64, String) {
    let (head, body) = support::exchange(agent.http(), "GET", path, "").unwrap();
    let index = support::index_in(&head);
    (head, index, body)
}

/// Lets a test read current metrics.
const METRICS: (&str, &str) =
    ("metrics.hcl", "telemetry { prometheus_retention_time = \"60s\" disable_hostname = true }");

/// Starts a client agent, and waits until it answers DNS queries from its replica.
fn client_with_copy(server: &Agent, files: &[(&str, &str)]) -> Agent {
    let elm = client_of(server, "elm", &[files, &[METRICS]].concat());
    let is_in_replica = || {
        let before = elm.metric("consul_client_rpc");
        let is_found = !elm.answers("consul.service.consul", RecordType::A).is_empty();
        (is_found && elm.metric("consul_client_rpc") == before).then_some(())
    };
    wait_for("the replica of the catalog", is_in_replica, || elm.log());
    elm
}

fn blocking_queries_wait_at_the_client_agent() {
    let oak = start("oak", fresh_address(), &[], &[METRICS]);
    let elm = client_with_copy(&oak, &[WEB]);
    oak.wait_for_answers("web.service.consul", RecordType::SRV, &["SRV 1 1 80 elm.node.dc1.consul."]);
    let before = oak.metric("lictor_watch_waiting");
    let (_, index, _) = get_with_index(&elm, "/v1/health/service/web");
    let connect = |_| {
        let mut waiting = TcpStream::connect(elm.http()).unwrap();
        waiting.set_read_timeout(Some(support::DEADLINE)).unwrap();
        let path = format!("/v1/health/service/web?index={index}&wait=5m");
        write!(waiting, "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").unwrap();
        waiting
    };
    let waiting: Vec<TcpStream> = (0..50).map(connect).collect();
    // These requests are sent later over the same connection between the agents.
    for _ in 0..3 {
        assert_eq!(elm.request("PUT", "/v1/kv/x", "1").0, 200);
    }
    let now = oak.metric("lictor_watch_waiting");
    assert!(now < before + 25.0, "{before} readers waited at the server, and now {now}");
    let body = "{\"Node\": \"ash\", \"Address\": \"10.0.0.1\", \"Service\": {\"Service\": \"web\"}}";
    assert_eq!(oak.request("PUT", "/v1/catalog/register", body).0, 200);
    for mut stream in waiting {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200 ") && response.contains("\"ash\""), "{response}");
    }
}

fn blocking_queries_of_a_client_agent_return_after_a_change() {
    let oak = server();
    let elm = client_with_copy(&oak, &[]);
    let register = |service: &str, output: &str, status: &str| {
        let body = json!({
            "Node": "ash", "Address": "10.0.0.1", "Service": {"Service": service},
            "Check": {"CheckID": "disk", "Name": "disk", "Status": status, "Output": output},
        });
        assert_eq!(oak.request("PUT", "/v1/catalog/register", &body.to_string()).0, 200);
    };
    register("web", "a", "passing");
    // A new service changes the responses of the first paths, and only another output of a check those of the last
    // ones.
    let by_service = [
        "/v1/catalog/services",
        "/v1/catalog/nodes",
        "/v1/catalog/node/ash",
        "/v1/catalog/service/db",
        "/v1/catalog/connect/db",
        "/v1/health/service/db",
        "/v1/health/service/db?passing&filter=Service.Service==db",
    ];
    let by_output = [
        "/v1/health/service/web",
        "/v1/health/node/ash",
        "/v1/health/checks/web",
        "/v1/health/state/passing",
        "/v1/health/state/any",
    ];
    let wait_for_change = |paths: &[&str], change: &dyn Fn()| {
        thread::scope(|scope| {
            let read = |path: &&str| {
                let (index, join) =
                    (get_with_index(&elm, path).1, if path.contains('?') { '&' } else { '?' });
                let (elm, path) = (&elm, format!("{path}{join}index={index}&wait=60s"));
                (path.clone(), index, scope.spawn(move || get_with_index(elm, &path)))
            };
            let waiting: Vec<_> = paths.iter().map(read).collect();
            change();
            for (path, index, response) in waiting {
                let (_, now, body) = response.join().unwrap();
                assert!(now > index, "{path}: {now}, {body}");
            }
        });
    };
    let register_db = || {
        let body = json!({
            "Node": "fir", "Address": "10.0.0.2",
            "Service": {"Service": "db", "Connect": {"Native": true}},
        });
        assert_eq!(oak.request("PUT", "/v1/catalog/register", &body.to_string()).0, 200);
        register("cache", "a", "passing");
    };
    wait_for_change(&by_service, &register_db);
    wait_for_change(&by_output, &|| register("web", "b", "passing"));
}

fn errors_of_a_blocking_query_do_not_depend_on_the_index() {
    let oak = server();
    let elm = client_with_copy(&oak, &[]);
    for path in [
        "/v1/health/service/web?passing=perhaps",
        "/v1/health/service/?stale",
        "/v1/catalog/nodes?dc=dc9",
        "/v1/catalog/service/web?filter=((",
        "/v1/catalog/services?stale&consistent",
    ] {
        let expected = elm.request("GET", path, "");
        assert!(expected.0 >= 400, "{path}: {expected:?}");
        let (_, index, _) = get_with_index(&elm, "/v1/catalog/nodes");
        assert_eq!(elm.request("GET", &format!("{path}&index={index}"), ""), expected, "{path}");
    }
}

fn blocking_query_survives_a_restart_of_the_server() {
    let server = DurableServer::new();
    let oak = server.start();
    let elm = client_with_copy(&oak, &[]);
    let (_, index, _) = get_with_index(&elm, "/v1/catalog/service/web");
    let path = format!("/v1/catalog/service/web?stale&index={index}&wait=5m");
    thread::scope(|scope| {
        let waiting = scope.spawn(|| get_with_index(&elm, &path));
        elm.get("/v1/agent/self");
        oak.signal("KILL");
        drop(oak);
        let (_, _, services) = get_with_index(&elm, "/v1/catalog/services?stale");
        assert!(services.contains("consul"), "{services}");
        let oak = server.start();
        let body = "{\"Node\": \"ash\", \"Address\": \"10.0.0.1\", \"Service\": {\"Service\": \"web\"}}";
        let written = || (oak.request("PUT", "/v1/catalog/register", body).0 == 200).then_some(());
        wait_for("the server to accept writes", written, || oak.log());
        assert!(waiting.join().unwrap().2.contains("\"ash\""));
    });
}

/// Without a server, only reads that may be stale are answered.
fn stale_reads_are_answered_without_a_server() {
    let oak = server();
    let elm = client_with_copy(&oak, &[WEB]);
    let check = "{\"Name\": \"up\", \"TTL\": \"1h\", \"ServiceID\": \"web\", \"Notes\": \"secret\"}";
    assert_eq!(elm.request("PUT", "/v1/agent/check/register", check).0, 200);
    let copied = || (ask(elm.dns(), "web.service.consul", RecordType::A).answers.is_empty()).then_some(());
    wait_for("the critical check in the copy", copied, || elm.log());
    let (head, index, _) = get_with_index(&elm, "/v1/health/service/web?stale");
    assert!(head.contains("x-consul-knownleader: true") && !head.contains("\r\nage: "), "{head}");
    oak.signal("KILL");
    drop(oak);
    for path in [
        "/v1/health/service/web?stale",
        "/v1/health/service/web?max_stale=1h",
        "/v1/health/service/web?cached",
    ] {
        let (head, now, body) = get_with_index(&elm, path);
        let list: Value = serde_json::from_str(&body).unwrap();
        assert!(now >= index && list[0]["Node"]["Node"] == "elm", "{path}: {now}, {body}");
        let check = &list[0]["Checks"][0];
        assert_eq!((&check["CheckID"], &check["Status"]), (&json!("up"), &json!("critical")), "{path}");
        assert!(head.contains("x-consul-knownleader: false"), "{head}");
        assert!(head.contains("\r\nage: ") && head.contains("x-consul-lastcontact: "), "{head}");
    }
    assert!(elm.get("/v1/catalog/nodes?stale").as_array().unwrap().iter().any(|node| node["Node"] == "oak"));
    assert!(elm.get("/v1/catalog/services?stale")["web"].is_array());
    let overview = elm.get("/v1/catalog/overview?stale");
    let first = |list: &str, key: &str| overview[list]["Items"][0][key].clone();
    assert_eq!((first("Services", "Name"), first("Checks", "CheckID")), (json!("web"), json!("up")));
    // One event is about the service, and the other one says that no server responds.
    for (key, value) in [("Service", "web"), ("Kind", "agent")] {
        let is_wanted = |event: &Value| event[key] == value && event["Status"] == "critical";
        let is_listed = || elm.get("/v1/agent/events").as_array()?.iter().any(is_wanted).then_some(());
        wait_for(value, is_listed, || elm.get("/v1/agent/events").to_string());
    }
    // A blocking query that may be stale waits, and then returns the same.
    let (_, index, body) = get_with_index(&elm, "/v1/health/service/web?stale");
    let (_, now, same) =
        get_with_index(&elm, &format!("/v1/health/service/web?stale&index={index}&wait=10ms"));
    assert_eq!((now, same), (index, body));
    for path in [
        "/v1/health/service/web",
        "/v1/health/service/web?max_stale=1ns",
        "/v1/kv/x?stale",
        "/v1/catalog/nodes?consistent",
    ] {
        let (status, text) = elm.request("GET", path, "");
        assert_eq!(status, 500, "{path}: {text}");
    }
}

fn client_agent_shows_its_registrations_at_once() {
    let oak = server();
    let elm = client_with_copy(&oak, &[]);
    let count = |name: &str| elm.answers(name, RecordType::A).len();
    for round in 0..50 {
        let (name, service) = (format!("s{round}.service.consul"), format!("{{\"Name\": \"s{round}\"}}"));
        assert_eq!(elm.request("PUT", "/v1/agent/service/register", &service).0, 200);
        assert_eq!(count(&name), 1, "after the registration of {name}");
        let check = format!("{{\"Name\": \"c{round}\", \"TTL\": \"1h\", \"ServiceID\": \"s{round}\"}}");
        assert_eq!(elm.request("PUT", "/v1/agent/check/register", &check).0, 200);
        assert_eq!(count(&name), 0, "after the registration of a critical check of {name}");
        assert_eq!(elm.request("PUT", &format!("/v1/agent/check/pass/c{round}"), "").0, 200);
        assert_eq!(count(&name), 1, "after the check of {name} passed");
        assert_eq!(elm.request("PUT", &format!("/v1/agent/service/deregister/s{round}"), "").0, 200);
        assert_eq!(count(&name), 0, "after the deregistration of {name}");
    }
}
