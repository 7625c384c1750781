//! Tests with the program `consul`: as a client of lictor, and as the source of `lictor import`. `.ci/install` installs
//! it.

use std::{
    cell::RefCell,
    ffi::OsStr,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{
    Agent, Folder, Process, authority::Authority, fresh_address, host::Host, installed, jwt::Issuer,
    lictor_path, piped, request, run, run_cli, security::ROOT, try_request, wait_for,
};

/// Returns a command that uses the agent at this address, and does not check for updates.
pub fn command(program: impl AsRef<OsStr>, http: SocketAddr) -> Command {
    let mut command = piped(program);
    command.env_clear().env("CHECKPOINT_DISABLE", "1").env("CONSUL_HTTP_ADDR", http.to_string());
    command
}

/// Starts a client agent of Consul, and waits until `is_up`. With access control, Consul 1.7.3 sometimes crashes at its
/// start, because it reads its list of servers before it has one. It is then started again, as systemd would do.
pub fn start_agent(agent: &mut Command, is_up: impl Fn() -> bool) -> Process {
    let process = RefCell::new(Process::start(agent));
    let has_started = || {
        if process.borrow().log().contains("monitorACLMode") {
            process.borrow_mut().kill();
            process.replace(Process::start(agent));
        }
        is_up().then_some(())
    };
    wait_for("Consul's agent", has_started, || process.borrow().log());
    process.into_inner()
}

pub fn program() -> Option<PathBuf> {
    installed("clients/consul/bin/consul")
}

/// A server of Consul with access control. Its management token is [`ROOT`], as that of lictor.
pub struct Consul {
    _process: Process,
    pub http: SocketAddr,
    pub data: Folder,
}

impl Consul {
    pub fn start(program: &Path) -> Consul {
        let (address, data) = (fresh_address(), Folder::new());
        let settings = format!(
            r#"disable_update_check = true
            primary_datacenter = "dc1"
            connect {{ enabled = true }}
            performance {{ raft_multiplier = 1 }}
            acl {{ enabled = true, default_policy = "deny", tokens {{ master = "{ROOT}", agent = "{ROOT}" }} }}"#
        );
        let http = SocketAddr::from((address, 8500));
        let mut agent = command(program, http);
        agent.args([
            "agent",
            "-server",
            "-bootstrap",
            &data.data_flag(),
            "-node=old",
            "-log-level=warn",
            "-hcl",
            &settings,
        ]);
        let process = Process::start(agent.args([format!("-bind={address}"), format!("-client={address}")]));
        let nodes = || try_request(http, "GET", &format!("/v1/catalog/service/consul?token={ROOT}"), "").ok();
        wait_for("Consul", || nodes().filter(|(_, body)| body.contains("\"old\"")), || process.log());
        Consul { _process: process, http, data }
    }

    /// Sends a request that must succeed, and returns the response.
    #[track_caller]
    pub fn send(&self, method: &str, path: &str, body: &impl ToString) -> Value {
        let (status, text) = request(self.http, method, &format!("{path}?token={ROOT}"), &body.to_string());
        assert_eq!(status, 200, "{method} {path}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    fn register(&self, service: Value) {
        self.send(
            "PUT",
            "/v1/catalog/register",
            &json!({"Node": "oak", "Address": "10.0.0.1", "Service": service}),
        );
    }
}

pub const WITH_MESH: &str = "connect { enabled = true }";

/// Returns a server with this setting, and a client agent that can write.
pub fn datacenter(hcl: &str) -> (Host, Host) {
    let (mut server, mut client) = (Host::new("ash"), Host::new("elm"));
    server.start(&[], &["-server", "-bootstrap", "-hcl", hcl]);
    client.start(&[server.address], &[]);
    wait_for("a leader", || client.put("ready").then_some(()), || client.log());
    (server, client)
}

#[test]
fn consul_and_lictor_save_and_restore_snapshots_of_lictor() {
    let Some(consul) = program() else { return };
    let (consul, current) = (&*consul, Path::new(lictor_path()));
    let (server, client) = datacenter("connect { enabled = false }");
    check_snapshot(&client, [consul, consul, consul]);
    check_snapshot(&server, [consul, current, current]);
    check_snapshot(&server, [current, current, consul]);

    let (server, _client) = datacenter_with_authority();
    check_snapshot(&server, [consul, current, consul]);
}

/// Saves, inspects and restores a snapshot, each with its own program.
fn check_snapshot(agent: &Agent, [saver, inspector, restorer]: [&Path; 3]) {
    let folder = Folder::new();
    let snapshot = |program: &Path, verb: &str| {
        let finished =
            run(command(program, agent.http()).current_dir(&folder).args(["snapshot", verb, "file"]));
        assert!(finished.is_success(), "{}", finished.text());
        finished.stdout
    };
    agent.put_ok("/v1/kv/a", "saved");
    assert!(snapshot(saver, "save").starts_with("Saved and verified snapshot to index "));
    assert!(snapshot(inspector, "inspect").contains("Term"));
    agent.put_ok("/v1/kv/a", "changed");
    assert_eq!(snapshot(restorer, "restore"), "Restored snapshot\n");
    assert_eq!(agent.request("GET", "/v1/kv/a?raw", ""), (200, "saved".into()));
}

/// Returns a server and a client agent, once the mesh has its authority.
fn datacenter_with_authority() -> (Host, Host) {
    let (server, client) = datacenter(WITH_MESH);
    let has_root = || (server.request("GET", "/v1/connect/ca/roots", "").0 == 200).then_some(());
    wait_for("the authority", has_root, || server.log());
    (server, client)
}

/// Returns the numbers of a row in the comparison that `lictor import` prints.
fn row(output: &str, name: &str) -> String {
    let line = output.lines().find(|line| line.starts_with(&format!("{name}  ")));
    Vec::from_iter(line.unwrap_or_else(|| panic!("{name}: {output}")).split_whitespace().skip(1)).join(" ")
}

#[test]
fn auth_method_for_kubernetes_is_imported_with_its_binding_rules() {
    let Some(program) = program() else { return };
    let (consul, (_server, lictor)) = (Consul::start(&program), datacenter(WITH_MESH));
    let host = format!("https://{}:6443", fresh_address());
    let config = json!({"Host": host, "CACert": Authority::new().pem, "ServiceAccountJWT": Issuer::new().sign(&json!({}))});
    consul.send(
        "PUT",
        "/v1/acl/auth-method",
        &json!({"Name": "pods", "Type": "kubernetes", "Config": config}),
    );
    let rule = json!({
        "AuthMethod": "pods", "Selector": "serviceaccount.namespace==shop",
        "BindType": "service", "BindName": "${serviceaccount.name}",
    });
    consul.send("PUT", "/v1/acl/binding-rule", &rule);
    let (from, from_token) = (format!("-from={}", consul.http), format!("-from-token={ROOT}"));
    let (output, errors, code) = run_cli(&lictor, &["import", &from, &from_token, "-with=acls"]);
    assert_eq!((&*errors, code), ("", 0), "{output}");
    assert_eq!(
        ["auth-methods", "binding-rules"].map(|name| row(&output, name)),
        ["1 1 0 0 0"; 2],
        "{output}"
    );
    assert_eq!(lictor.get("/v1/acl/auth-method/pods")["Config"], config);
}

#[test]
fn everything_is_imported_from_consul_and_odd_objects_are_reported() {
    let Some(program) = program() else { return };
    let (consul, (_server, lictor)) = (Consul::start(&program), datacenter(WITH_MESH));
    let set = |key: String| json!({"KV": {"Verb": "set", "Key": key, "Flags": 7, "Value": "/wA="}});
    for batch in 0..20 {
        consul.send("PUT", "/v1/txn", &Value::from_iter((0..60).map(|at| set(format!("app/{batch}/{at}")))));
    }
    consul.send("PUT", "/v1/txn", &json!([set("odd//key".into())]));
    let large = "x".repeat(500_000);
    consul.send("PUT", "/v1/kv/large", &large);
    consul.send("PUT", "/v1/kv/empty/", &"");
    let rules = r#"key_prefix "app/" { policy = "read" }"#;
    let policy = consul.send("PUT", "/v1/acl/policy", &json!({"Name": "App", "Rules": rules}));
    consul.send("PUT", "/v1/acl/role", &json!({"Name": "reader", "Policies": [{"Name": "App"}]}));
    let token = json!({"Roles": [{"Name": "reader"}], "ServiceIdentities": [{"ServiceName": "web"}], "ExpirationTTL": "1h"});
    let token = consul.send("PUT", "/v1/acl/token", &token);
    let anonymous = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
    consul.send("PUT", anonymous, &json!({"Policies": [{"Name": "App"}]}));
    consul.send("POST", "/v1/query", &json!({"Name": "nearest", "Service": {"Service": "web"}}));
    let session = consul.send("PUT", "/v1/session/create", &json!({}));
    consul.send("POST", "/v1/query", &json!({"Session": session["ID"], "Service": {"Service": "web"}}));
    consul.register(json!({"Service": "web", "Port": 80}));
    let (from, from_token) = (format!("-from={}", consul.http), format!("-from-token={ROOT}"));
    let import = || run_cli(&lictor, &["import", &from, &from_token, "-with=all"]);

    let (output, errors, code) = import();
    assert_eq!((&*errors, code), ("", 0), "{output}");
    assert!(output.contains("Writing keys: 1203 of 1203\n"), "{output}");
    // In Consul, in lictor, skipped, missing, different.
    for (name, numbers) in [
        ("keys", "1203 1204 0 0 0"),
        ("policies", "1 1 0 0 0"),
        ("roles", "1 1 0 0 0"),
        ("tokens", "3 3 0 0 0"),
        ("queries", "2 1 1 0 0"),
        ("instances", "1 1 0 0 0"),
    ] {
        assert_eq!(row(&output, name), numbers, "{output}");
    }
    let secret = token["SecretID"].as_str().unwrap();
    assert!(!output.contains(secret));
    assert_eq!(lictor.get(&format!("/v1/acl/token/self?token={secret}"))["AccessorID"], token["AccessorID"]);
    for secret in [secret, "anonymous"] {
        let entry = &lictor.get(&format!("/v1/kv/app/19/59?token={secret}"))[0];
        assert_eq!((&entry["Flags"], &entry["Value"]), (&json!(7), &json!("/wA=")));
        assert_eq!(lictor.request("GET", &format!("/v1/kv/large?token={secret}"), "").0, 403);
    }
    assert!(lictor.get("/v1/kv/large")[0]["Value"] == BASE64_STANDARD.encode(large));
    assert_eq!(lictor.get("/v1/kv/odd?keys"), json!(["odd//key"]));
    lictor.wait_for_answers("nearest.query.consul.", RecordType::A, &["A 10.0.0.1"]);

    // A second run writes only what has changed. All odd services are on the node of a new one.
    let path = format!("/v1/acl/policy/{}", policy["ID"].as_str().unwrap());
    consul.send("PUT", &path, &json!({"Name": "App", "Rules": rules.replace("app/", "app/1")}));
    consul.send("PUT", "/v1/acl/create", &json!({"Name": "old", "Rules": r#"key "" { policy = "read" }"#}));
    consul.send("PUT", "/v1/kv/ready", &"of Consul");
    let session: Value =
        serde_json::from_str(&lictor.put_ok("/v1/session/create", r#"{"Checks":[]}"#)).unwrap();
    lictor.put_ok(&format!("/v1/kv/ready?acquire={}", session["ID"].as_str().unwrap()), "locked");
    let meta = Value::from_iter((0..64).map(|at| (format!("key{at}"), "")));
    consul.register(json!({"Service": "crowded", "Meta": meta}));
    consul.register(json!({"Service": "http://shop"}));
    consul.register(
        json!({"Service": "bad-port", "TaggedAddresses": {"wan": {"Address": "a", "Port": 70_000}}}),
    );
    consul.register(json!({"Service": "db", "Port": 5432}));
    let (output, errors, code) = import();
    let copied: Vec<&str> = output.lines().filter(|line| line.starts_with("Copying")).collect();
    assert_eq!((copied, code), (vec!["Copying policies: 1 of 1 are new or changed"], 1), "{output}{errors}");
    for expected in [
        "keys: cannot copy \"ready\": a session in lictor has locked it",
        "(\"old\"): it is a legacy token",
        "cannot copy the service \"http://shop\"",
        "crowded on oak has 64 keys",
        "lictor rejects the copy of bad-port on oak",
        "Error! The copy is incomplete",
    ] {
        assert!(errors.contains(expected), "{expected:?} is missing: {errors}");
    }
    let rows = ["keys", "policies", "tokens", "instances"].map(|name| row(&output, name));
    assert_eq!(rows, ["1204 1204 0 0 1", "1 1 0 0 0", "4 3 0 1 0", "4 2 0 2 0"], "{output}");
    lictor.wait_for_answers("db.service.consul.", RecordType::A, &["A 10.0.0.1"]);
}

/// This version of Consul has intentions only in their own table, and not as config entries.
#[test]
fn config_entries_and_intentions_are_imported_from_consul() {
    let Some(program) = program() else { return };
    let (consul, (_server, lictor)) = (Consul::start(&program), datacenter(WITH_MESH));
    let route = json!({"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "api", "RequestTimeout": "3s"}});
    let subsets = json!({"v1": {"Filter": "Service.Meta.v == 1"}});
    for entry in [
        json!({"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}),
        json!({"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}),
        json!({"Kind": "service-resolver", "Name": "web", "Subsets": subsets, "ConnectTimeout": "9s"}),
        json!({"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "web", "ServiceSubset": "v1"}}),
        json!({"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]}),
        json!({"Kind": "service-router", "Name": "web", "Routes": [route]}),
    ] {
        consul.send("PUT", "/v1/config", &entry);
    }
    for (source, action) in [("web", "allow"), ("*", "deny")] {
        let intention = json!({"SourceName": source, "DestinationName": "db", "Action": action, "Description": "d", "Meta": {"a": "b"}});
        consul.send("POST", "/v1/connect/intentions", &intention);
    }
    let (from, from_token) = (format!("-from={}", consul.http), format!("-from-token={ROOT}"));
    let import = || run_cli(&lictor, &["import", &from, &from_token, "-with=mesh"]);

    let (output, errors, code) = import();
    assert_eq!((&*errors, code), ("", 0), "{output}");
    assert_eq!([row(&output, "config-entries"), row(&output, "intentions")], ["6 6 0 0 0", "2 2 0 0 0"]);
    for (source, is_allowed) in [("web", true), ("mail", false)] {
        let check = lictor.get(&format!("/v1/connect/intentions/check?source={source}&destination=db"));
        assert_eq!(check["Allowed"], is_allowed);
    }
    let targets = &lictor.get("/v1/discovery-chain/api")["Chain"]["Targets"];
    assert_eq!(targets["v1.web.default.default.dc1"]["ConnectTimeout"], "9s");

    // The new resolver of `old` contradicts an entry that only lictor has.
    lictor.put_ok("/v1/config", r#"{"Kind":"service-defaults","Name":"old","Protocol":"tcp"}"#);
    for name in ["old", "new"] {
        consul.send(
            "PUT",
            "/v1/config",
            &json!({"Kind": "service-resolver", "Name": name, "Redirect": {"Service": "web"}}),
        );
    }
    let (output, errors, code) = import();
    let copied: Vec<&str> = output.lines().filter(|line| line.starts_with("Copying")).collect();
    assert_eq!(
        (copied, code),
        (vec!["Copying config-entries: 2 of 8 are new or changed"], 1),
        "{output}{errors}"
    );
    assert!(errors.contains(r#"cannot copy the service-resolver "old": "#), "{errors}");
    assert_eq!(lictor.get("/v1/config/service-resolver/new")["Redirect"]["Service"], "web");
}
