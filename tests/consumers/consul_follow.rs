//! Restores a snapshot of the program `consul`, and lets `lictor import` follow the hosts that have not moved.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::{
    consul::{Consul, WITH_MESH, command, datacenter, program, start_agent},
    support::{
        Agent, Folder, Process, cli, fresh_address, host::Host, request, run, run_cli, security::ROOT,
        wait_for,
    },
};

/// The services of the host `fir`. Sessions depend on the checks `disk` and `service:shop`.
const FIR: &str = r#"
    services { name = "shop", address = "10.0.0.9", port = 80, check { ttl = "1h", status = "passing" } }
    services { name = "mail", address = "10.0.0.9", port = 25, check { ttl = "1h", status = "passing" } }
    check { id = "disk", name = "disk", ttl = "1h", status = "passing" }"#;
const LOCKS: [&str; 4] = ["of-agent", "of-disk", "of-shop", "of-db"];

/// Starts Consul's client agent `fir`. Returns it with the address of its API.
fn start_fir(program: &Path, server: &Consul, data: &Folder) -> (Process, SocketAddr) {
    let address = fresh_address();
    let settings = format!(
        "disable_update_check = true\nacl {{ enabled = true, tokens {{ default = {ROOT:?} }} }}{FIR}"
    );
    let mut agent = command(program, server.http);
    agent.args(["agent", "-node=fir", "-log-level=warn", &data.data_flag(), "-hcl", &settings]);
    agent.args([format!("-bind={address}"), format!("-client={address}")]);
    agent.arg(format!("-retry-join={}", server.http.ip()));
    let process = start_agent(&mut agent, || TcpStream::connect((address, 8500)).is_ok());
    let has_checks = || (server.send("GET", "/v1/health/node/fir", &"").as_array()?.len() == 4).then_some(());
    wait_for("Consul's client agent", has_checks, || process.log());
    (process, SocketAddr::from((address, 8500)))
}

/// Returns the registration of a service on a node without an agent. The check is one for consul-esm.
fn external(node: &str, address: &str, service: &str, status: &str) -> Value {
    let check = json!({
        "CheckID": service, "Name": "up", "Status": status, "ServiceID": service,
        "Definition": {"TCP": format!("{address}:1"), "Interval": "10s"},
    });
    json!({"Node": node, "Address": address, "Service": {"ID": service, "Service": service}, "Check": check})
}

fn save(program: &Path, consul: &Consul, folder: &Folder) -> String {
    let file = folder.join("consul.snap").display().to_string();
    run(command(program, consul.http).env("CONSUL_HTTP_TOKEN", ROOT).args(["snapshot", "save", &file]))
        .success();
    file
}

fn import(lictor: &Agent, consul: &Consul, flags: &[&str]) -> (String, String, i32) {
    let (from, token) = (format!("-from={}", consul.http), format!("-from-token={ROOT}"));
    run_cli(lictor, &[&["import", &from, &token], flags].concat())
}

#[track_caller]
fn wait_for_service(lictor: &Agent, service: &str, expected: &[&str]) {
    lictor.wait_for_answers(&format!("{service}.service.consul."), RecordType::A, expected);
}

#[track_caller]
fn assert_locked(lictor: &Agent) {
    for key in LOCKS {
        assert!(lictor.get(&format!("/v1/kv/{key}"))[0]["Session"].is_string(), "{key} is not locked");
    }
}

#[test]
fn restored_nodes_follow_consul_and_keep_their_sessions() {
    let Some(program) = program() else { return };
    let (consul, folder) = (Consul::start(&program), Folder::new());
    let (server, lictor) = datacenter(WITH_MESH);
    let (mut old_fir, fir_http) = start_fir(&program, &consul, &folder);
    let register = |body: Value| consul.send("PUT", "/v1/catalog/register", &body);
    let deregister = |node: &str| consul.send("PUT", "/v1/catalog/deregister", &json!({"Node": node}));
    for (at, service) in ["db", "cache", "queue", "early"].into_iter().enumerate() {
        register(external(service, &format!("10.0.1.{at}"), service, "passing"));
    }
    // Copies stay if most of them are missing at once.
    for number in 0..8 {
        register(external(&format!("web-{number}"), "10.0.2.1", "web", "passing"));
    }
    let proxy = json!({"Service": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": "db"}});
    register(json!({"Node": "db", "Address": "10.0.1.0", "Service": proxy}));
    let sessions = [
        json!({"Node": "fir"}),
        json!({"Node": "fir", "NodeChecks": ["serfHealth", "disk"]}),
        json!({"Node": "fir", "ServiceChecks": [{"ID": "service:shop"}]}),
        json!({"Node": "db", "NodeChecks": ["db"]}),
    ];
    for (key, session) in LOCKS.into_iter().zip(sessions) {
        let session = consul.send("PUT", "/v1/session/create", &session);
        let path = format!("/v1/kv/{key}?token={ROOT}&acquire={}", session["ID"].as_str().unwrap());
        assert_eq!(request(consul.http, "PUT", &path, "").1.trim(), "true");
    }
    lictor.run(&["snapshot", "restore", &save(&program, &consul, &folder)]);

    // Both sides change before the import starts.
    deregister("early");
    register(external("late", "10.0.1.9", "late", "passing"));
    lictor.put_ok("/v1/catalog/register", &external("own", "10.0.3.1", "own", "passing").to_string());
    lictor.put_ok("/v1/catalog/register", &external("cache", "10.0.1.1", "added", "passing").to_string());
    let (output, errors, code) = import(&lictor, &consul, &[]);
    assert_eq!((&*errors, code), ("", 0), "{output}");
    assert!(output.starts_with("Imported 13 nodes and 15 instances of dc1"), "{output}");
    wait_for_service(&lictor, "early", &[]);
    wait_for_service(&lictor, "late", &["A 10.0.1.9"]);
    assert_eq!(lictor.get("/v1/catalog/node/old"), Value::Null, "Consul's server is left out");
    let checks = || lictor.get("/v1/health/state/any");
    // The restore has removed the nodes of both agents, and the leader adds them again.
    let has_agents = |all: &Value| all.to_string().matches("\"serfHealth\"").count() >= 2;
    let before = wait_for("both agents", || Some(checks()).filter(has_agents), || checks().to_string());
    assert_eq!((import(&lictor, &consul, &[]).2, checks()), (0, before), "nothing is written again");

    // The token for lictor has no right for sessions.
    let rules = r#"node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }"#;
    lictor.put_ok("/v1/acl/policy", &json!({"Name": "import", "Rules": rules}).to_string());
    let token = lictor.put_ok("/v1/acl/token", r#"{"Policies":[{"Name":"import"}]}"#);
    let token: Value = serde_json::from_str(&token).unwrap();
    let restored = |token: &str| {
        lictor.get(&format!("/v1/catalog/overview?restored&token={token}"))["Restored"]["Sessions"].clone()
    };
    let token = token["SecretID"].as_str().unwrap();
    assert_eq!((restored(token).as_array().unwrap().len(), restored("anonymous")), (4, json!([])));
    let flags = [format!("-from={}", consul.http), format!("-from-token={ROOT}"), format!("-token={token}")];
    let follower = Process::start(cli(lictor.http(), &["import", "-follow"]).args(flags));
    follower.wait_for_log("Imported ");

    // Checks fail and recover, with and without a session.
    for (check, service) in [("service:mail", "mail"), ("service:shop", "shop"), ("disk", "mail")] {
        for (verb, expected) in [("fail", &[][..]), ("pass", &["A 10.0.0.9"])] {
            assert_eq!(request(fir_http, "PUT", &format!("/v1/agent/check/{verb}/{check}"), "").0, 200);
            wait_for_service(&lictor, service, expected);
            assert_locked(&lictor);
        }
    }
    register(external("queue", "10.0.1.2", "queue", "critical"));
    wait_for_service(&lictor, "queue", &[]);
    assert_eq!(lictor.get("/v1/health/checks/queue")[0]["Definition"]["TCP"], "10.0.1.2:1");

    // Nodes are deregistered, and Consul's agent leaves.
    deregister("db");
    deregister("cache");
    run(command(&program, fir_http).arg("leave")).success();
    old_fir.exit_code();
    for service in ["db", "db-proxy", "cache", "shop", "mail"] {
        wait_for_service(&lictor, service, &[]);
    }
    assert_locked(&lictor);
    wait_for_service(&lictor, "own", &["A 10.0.3.1"]);
    wait_for_service(&lictor, "added", &["A 10.0.1.1"]);

    // The host moves, and takes its node over with the sessions.
    let mut fir = Host::new("fir");
    fir.start(&[server.address], &["-hcl", FIR]);
    let check_ids = || {
        let checks = lictor.get("/v1/health/node/fir");
        let mut ids =
            Vec::from_iter(checks.as_array().unwrap().iter().map(|check| check["CheckID"].to_string()));
        ids.sort();
        ids.join(" ").replace('"', "")
    };
    let has_moved = || (check_ids() == "disk serfHealth service:mail service:shop").then_some(());
    wait_for("the checks of the new agent", has_moved, || check_ids() + &fir.log());
    wait_for_service(&lictor, "shop", &["A 10.0.0.9"]);
    assert_locked(&lictor);
    assert_eq!(follower.stderr(), "");
    drop(follower);

    let (output, errors, code) = run_cli(&lictor, &["import", "-undo"]);
    assert!(code == 0 && errors.contains("kept 1 node with restored sessions"), "{output}{errors}");
    wait_for_service(&lictor, "web", &[]);
    assert_locked(&lictor);
}

#[test]
fn mesh_needs_a_snapshot_which_may_be_the_folder_of_a_dead_consul() {
    let Some(program) = program() else { return };
    let (consul, folder) = (Consul::start(&program), Folder::new());
    let (server, lictor) = datacenter(WITH_MESH);
    let has_root = || (server.request("GET", "/v1/connect/ca/roots", "").0 == 200).then_some(());
    wait_for("the authority", has_root, || server.log());
    let data = consul.data.join("").display().to_string();
    let inspect = |path: &str| run_cli(&lictor, &["snapshot", "inspect", path]);
    let (_, errors, code) = inspect(&data);
    assert!(code == 1 && errors.contains("is a directory without a snapshot of Consul"), "{errors}");

    // Consul's mesh is only worth a warning once it has an instance.
    consul.send("PUT", "/v1/kv/a", &"first");
    consul.send("PUT", "/v1/catalog/register", &external("db", "10.0.1.0", "db", "passing"));
    assert_eq!(import(&lictor, &consul, &[]).1, "");
    let proxy = json!({"Service": "db-proxy", "Kind": "connect-proxy", "Port": 21000, "Proxy": {"DestinationServiceName": "db"}});
    consul.send(
        "PUT",
        "/v1/catalog/register",
        &json!({"Node": "db", "Address": "10.0.1.0", "Service": proxy}),
    );
    for flags in [&[][..], &["-with=keys"]] {
        let (_, errors, code) = import(&lictor, &consul, flags);
        assert!(code == 0 && errors.lines().count() == 1, "{errors}");
        assert!(errors.contains("will fail") && errors.contains("`lictor snapshot restore"), "{errors}");
    }

    // Each saved snapshot also leaves a folder in the data directory.
    save(&program, &consul, &folder);
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "service-defaults", "Name": "db"}),
        json!({"Kind": "service-defaults", "Name": "api", "Protocol": "grpc"}),
    ] {
        consul.send("PUT", "/v1/config", &entry);
    }
    consul.send("PUT", "/v1/kv/a", &"second");
    let file = save(&program, &consul, &folder);
    consul.send("PUT", "/v1/kv/a", &"lost");
    let (expected, _, _) = inspect(&file);
    let changes = "the service-defaults of the service):\n- the service \"db\": from \"tcp\" to \"http\"\n\n";
    assert!(expected.contains(changes), "{expected}");
    let snapshots = consul.data.join("raft/snapshots");
    let newest = snapshots.join(expected.split_whitespace().nth(1).unwrap());
    fs::create_dir(snapshots.join("9-999-1.tmp")).unwrap();
    for path in
        [consul.data.join(""), snapshots, newest.clone(), newest.join("state.bin"), newest.join("meta.json")]
    {
        let (output, errors, code) = inspect(&path.display().to_string());
        assert_eq!((&output, code), (&expected, 0), "{errors}");
        assert!(errors.contains("Later writes are not in it"), "{errors}");
    }
    let (output, errors, _) = run_cli(&lictor, &["snapshot", "restore", &data]);
    assert!(output == "Restored snapshot\n" && errors.contains("Later writes are not in it"), "{errors}");
    assert_eq!(lictor.request("GET", "/v1/kv/a?raw", ""), (200, "second".into()));
    let chain = "/v1/discovery-chain/db";
    let protocols = [consul.send("GET", chain, &""), lictor.get(chain)];
    assert_eq!(protocols.map(|body| body["Chain"]["Protocol"].clone()), ["tcp", "http"]);
    assert_eq!(import(&lictor, &consul, &[]).1, "", "lictor has the authority now");

    let state = fs::read(newest.join("state.bin")).unwrap();
    let at = state.windows(6).position(|bytes| bytes == b"second").unwrap();
    let changed = [&state[..at], b"S", &state[at + 1..]].concat();
    for (bytes, fault) in
        [(&changed[..], "checksum of state.bin does not match"), (&state[..at], "has the size")]
    {
        fs::write(newest.join("state.bin"), bytes).unwrap();
        let (_, errors, code) = run_cli(&lictor, &["snapshot", "restore", &data]);
        assert!(code == 1 && errors.contains(fault), "{errors}");
    }
    fs::remove_file(newest.join("meta.json")).unwrap();
    assert!(inspect(&data).1.contains("state.bin needs this file"));
}
