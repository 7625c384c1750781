//! Tests of a host that takes over unusual files of a client agent of Consul. `tests/consumers` has the real program.

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt};

use serde_json::{Value, json};

use crate::support::{
    Agent, Folder, Process, fresh_address, lictor_path, piped, request, run, site::Site, wait_for,
};

#[test]
fn bad_files_are_named_and_make_no_instance_look_healthy() {
    let (data, marks) = (Folder::new(), Folder::new());
    let check = |id: &str, definition: Value| json!({"Check": {"CheckID": id, "Name": id, "ServiceID": "web"}, "ChkType": definition});
    let state = |id: &str, expires: u64| json!({"CheckID": id, "Status": "passing", "Expires": expires});
    let script = json!({"ScriptArgs": ["touch", marks.join("ran")], "Interval": 1_000_000_000});
    let files = [
        ("node-id", json!("short")),
        ("acl-tokens.json", json!({"agent": "saved"})),
        ("services/web", json!({"Service": {"ID": "web", "Service": "web"}})),
        ("services/port", json!({"Service": {"ID": "db", "Service": "db", "Port": 70000}})),
        ("services/list", json!([1])),
        ("services/half.tmp", json!({"Service": {"ID": "half", "Service": "half"}})),
        ("checks/script", check("script", script)),
        ("checks/future", check("future", json!({"Quantum": "yes", "Interval": 1}))),
        ("checks/state/future", state("future", u64::MAX)),
        ("checks/expired", check("expired", json!({"TTL": 3_600_000_000_000_u64}))),
        ("checks/state/expired", state("expired", 1)),
    ];
    files.iter().for_each(|(name, json)| data.write(name, &json.to_string()));
    let agent = Agent::start(&["-dev", &data.data_flag(), "-enable-local-script-checks"]);
    for words in [
        ["node-id", "expected a UUID"],
        ["services/port", "invalid port 70000"],
        ["services/list", "not the JSON that Consul writes"],
        ["checks/future", "Quantum"],
    ] {
        let has_words = |line: &str| words.iter().all(|word| line.contains(word));
        assert!(agent.log().lines().any(has_words), "{words:?}: {}", agent.log());
    }
    assert_eq!(Vec::from_iter(agent.get("/v1/agent/services").as_object().unwrap().keys()), ["web"]);
    let checks = agent.get("/v1/agent/checks");
    for (id, output) in [("script", "Scripts are disabled"), ("future", "registered again"), ("expired", "")]
    {
        assert_eq!(checks[id]["Status"], "critical", "{checks}");
        assert!(checks[id]["Output"].as_str().unwrap().contains(output), "{checks}");
    }
    assert!(!marks.join("ran").exists());
    for (name, json) in files {
        assert_eq!(fs::read_to_string(data.join(name)).unwrap(), json.to_string());
    }
    assert_eq!(fs::read_to_string(data.join("lictor/acl-tokens.json")).unwrap(), r#"{"agent":"saved"}"#);

    drop(agent);
    let agent = Agent::start(&["-dev", &data.data_flag(), "-enable-script-checks"]);
    wait_for("the script", || marks.join("ran").exists().then_some(()), || agent.log());
}

/// Registers the node `ash` as a snapshot of Consul has it, with the service `web` and a session that needs its check `alive`.
fn restore_node(oak: &Site) -> impl Fn(&str, &str, &str) -> Value + use<> {
    let (http, token) = ((oak.address, 8500).into(), oak.admin_flag().replace("-token", "?token"));
    let send = move |method: &str, path: &str, body: &str| {
        let (status, text) = request(http, method, &format!("{path}{token}"), body);
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).unwrap()
    };
    let check = |id: &str, status: &str, service: &str| json!({"CheckID": id, "Name": id, "Status": status, "ServiceID": service});
    let checks = [
        check("restored-serfHealth", "critical", ""),
        check("alive", "passing", "web"),
        check("slow", "warning", "web"),
        check("alias", "warning", ""),
        check("port", "passing", "web"),
    ];
    let node =
        json!({"Node": "ash", "Address": "192.0.2.1", "Service": {"Service": "web"}, "Checks": checks});
    send("PUT", "/v1/catalog/register", &node.to_string());
    send(
        "PUT",
        "/v1/session/create",
        r#"{"Node": "ash", "NodeChecks": [], "ServiceChecks": [{"ID": "alive"}]}"#,
    );
    send
}

#[test]
fn host_moves_with_the_status_of_its_checks_and_no_failed_attempt_spends_the_invitation() {
    let oak = Site::start("oak", &[]);
    let (send, invitation) = (restore_node(&oak), oak.invite(&[]));
    let (etc, address) = (Folder::new(), fresh_address());
    let [files, own, data] =
        ["consul.d", "lictor.d", "data"].map(|name| etc.join(name).display().to_string());
    let settings = format!(
        r#"node_name = "ash"
        bind_addr = "{address}"
        client_addr = "{address}"
        data_dir = "{data}"
        encrypt = "AAAAAAAAAAAAAAAAAAAAAA=="
        acl {{ enabled = true, default_policy = "deny", enable_token_persistence = true }}"#
    );
    let definitions = format!(
        r#"# The shop.
        service {{
          name = "web"
          checks = [{{ id = "alive", ttl = "1h" }}, {{ id = "slow", ttl = "1h" }}, {{ id = "port", tcp = "{address}:1", interval = "1s" }}]
        }}
        check {{ id = "alias", name = "alias", alias_node = "ash" }}"#
    );
    etc.write("consul.d/agent.hcl", &settings);
    etc.write("consul.d/web.hcl", &definitions);
    etc.write("data/node-id", "7a1b0c52-0000-4000-8000-000000000001");
    etc.write("data/acl-tokens.json", r#"{"agent": "former", "agent_master": "rescue"}"#);
    etc.write("data/services/list", "[1]");

    // Each attempt fails with its reason, and leaves nothing.
    let init =
        |flags: &[&str]| run(piped(lictor_path()).args(["init", "-dir", &own]).args(flags).arg(&invitation));
    let from_consul = || init(&["-from-consul", &files]);
    let start = || {
        run(piped(lictor_path()).args(["agent", "-config-dir", &files]).env("LICTOR_INVITATION", &invitation))
    };
    let refuses = |text: String, reason: &str| {
        assert!(text.contains(reason), "{text}");
        assert!(
            !etc.join("lictor.d").exists() && !etc.join("data/lictor/config/lictor.hcl").exists(),
            "{text}"
        );
    };
    let flags = ["init", "-node=elm", &format!("-bind={}", fresh_address()), "-dir"];
    let plain = run(piped(lictor_path()).args(flags).arg(etc.join("plain.d")).arg(oak.invite(&[])));
    assert!(
        plain.is_success() && plain.stderr.contains(&format!("`-from-consul {files}`")),
        "{}",
        plain.text()
    );
    refuses(init(&["-node=ash"]).text(), "the catalog would lose its services");
    refuses(start().text(), "would replace its values: encrypt.");
    etc.write("consul.d/x.hcl", r#"auto_encrypt { tls = true } ca_file = "ca.pem""#);
    refuses(start().text(), "would replace its values: encrypt, auto_encrypt.tls.");
    for (text, reason) in [
        (r#"datacenter = "north""#, "are north.consul, but those of the invitation are dc1.consul"),
        ("server = true", "this is a server of Consul"),
        (r#"data_dir = "/nowhere""#, "found no files of a client agent of Consul in /nowhere"),
        ("ports { http = -1 }", "the files turn HTTP off"),
    ] {
        etc.write("consul.d/x.hcl", text);
        refuses(from_consul().text(), reason);
    }
    fs::remove_file(etc.join("consul.d/x.hcl")).unwrap();
    etc.write("lictor.d/consul-former.hcl", "");
    assert!(from_consul().stderr.contains("consul-former.hcl is no copy of a current file"));
    fs::remove_dir_all(etc.join("lictor.d")).unwrap();
    let consul = TcpListener::bind((address, 8301)).unwrap();
    refuses(from_consul().text(), "Consul still listens");
    drop(consul);
    etc.write("consul.d/x.hcl", r#"service { name = "db", port = 1, connect { sidecar_service {} } }"#);

    let moved = from_consul();
    assert!(moved.success().contains("lack these keys: acl.default_policy,"), "{}", moved.text());
    assert!(
        moved.stderr.contains("services/list: it is not the JSON that Consul writes"),
        "{}",
        moved.text()
    );
    assert!(moved.stderr.contains(r#"the sidecars of ["db"] have no token"#), "{}", moved.text());
    fs::remove_file(etc.join("lictor.d/consul-x.hcl")).unwrap();
    let copy = etc.join("lictor.d/consul-web.hcl");
    assert_eq!(fs::read_to_string(&copy).unwrap(), definitions);
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o600);
    let secrets = fs::read_to_string(etc.join("lictor.d/secrets.hcl")).unwrap();
    assert!(secrets.contains("rescue") && !secrets.contains("former"), "{secrets}");

    // Only a result changes a status. The alias ignores the failed check of Consul's agent.
    let ash = Process::start(piped(lictor_path()).args(["agent", "-config-dir", &own]));
    let statuses = || {
        let checks = send("GET", "/v1/health/node/ash", "");
        let status = |check: &Value| format!("{} {}", check["CheckID"], check["Status"]).replace('"', "");
        let mut all: Vec<String> = checks.as_array().unwrap().iter().map(status).collect();
        all.sort();
        all.join(", ")
    };
    let expected = "alias passing, alive passing, port critical, serfHealth passing, slow warning";
    wait_for("the checks", || (statuses() == expected).then_some(()), || statuses() + &ash.log());
    assert_eq!(send("GET", "/v1/session/node/ash", "").as_array().unwrap().len(), 1);
    assert!(!ash.log().contains("Aliased check"), "{}", ash.log());
    assert_eq!(send("GET", "/v1/catalog/node/ash", "")["Node"]["ID"], "7a1b0c52-0000-4000-8000-000000000001");

    drop(ash);
    let reset = run(piped(lictor_path()).args(["reset", "-yes", "-local", "-dir", &own])).success();
    assert!(reset.contains(&format!("Kept {}", copy.display())), "{reset}");
}
