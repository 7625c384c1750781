//! Tests of an agent that starts on unusual files of a client agent of Consul. `tests/consumers` has the real program.

use std::fs;

use serde_json::{Value, json};

use crate::support::{Agent, Folder, wait_for};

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
