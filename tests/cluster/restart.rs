//! Tests that registrations survive a restart. The agents are kill, and started again with the same data directory.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use hickory_proto::rr::RecordType;
use serde_json::{Value, json};

use crate::support::{self, Agent, Folder, lictor_path, require, wait_for};

/// A temporary data directory, deleted when it is dropped.
struct Data(Folder);

impl Data {
    fn new() -> Data {
        Data(Folder::new())
    }

    fn start(&self, files: &[(&str, &str)]) -> Agent {
        Agent::start_with(&["-dev", &self.0.data_flag()], files)
    }

    /// Returns the sorted names of the files in a subdirectory.
    fn files(&self, part: &str) -> Vec<String> {
        let mut found: Vec<String> = match fs::read_dir(self.0.join(part)) {
            Ok(entries) => entries
                .map(|entry| entry.unwrap())
                .filter(|entry| entry.file_type().unwrap().is_file())
                .map(|entry| entry.file_name().into_string().unwrap())
                .collect(),
            Err(_) => vec![],
        };
        found.sort();
        found
    }

    /// Returns the path of the only file in a subdirectory.
    fn only(&self, part: &str) -> PathBuf {
        let files = self.files(part);
        assert_eq!(files.len(), 1, "{part}: {files:?}");
        self.0.join(part).join(&files[0])
    }
}

fn register(agent: &Agent, body: &str) {
    agent.put_ok("/v1/agent/service/register", body);
}

/// Returns the ID, status and output of each check.
fn check_status(agent: &Agent) -> Vec<String> {
    let checks = agent.get("/v1/agent/checks");
    let text = |check: &Value, key: &str| check[key].as_str().unwrap_or_default().to_string();
    let line = |(id, check): (&String, &Value)| {
        format!("{id} {} {}", text(check, "Status"), text(check, "Output")).trim_end().to_string()
    };
    checks.as_object().unwrap().iter().map(line).collect()
}

/// Checks that a service is in the catalog but not in DNS.
fn assert_not_in_dns(agent: &Agent, service: &str) {
    let path = format!("/v1/catalog/service/{service}");
    let is_there = || (agent.get(&path) != json!([])).then_some(());
    wait_for("the service in the catalog", is_there, || agent.log());
    let name = format!("{service}.service.consul.");
    assert_eq!(agent.answers(&name, RecordType::A), [] as [&str; 0]);
}

const WEB: &str = r#"{"Name":"web","ID":"Web-1","Tags":["a","b"],"Address":"10.0.0.7","Port":80,"Meta":{"k":"v"},
    "SocketPath":"/s","TaggedAddresses":{"x":{"Address":"h","Port":1}},"Weights":{"Passing":3,"Warning":2},
    "EnableTagOverride":true,"Kind":"odd","Locality":{"Region":"r","Zone":"z"},"Token":"t","Checks":[
    {"TTL":"1h","Status":"passing","Notes":"n"},
    {"HTTP":"http://127.0.0.1:1/","Interval":"1h","Timeout":"2s","Header":{"A":["b","c"]},"Method":"PUT","Body":"x",
     "TLSSkipVerify":true,"FailuresBeforeCritical":3,"OutputMaxSize":9,"DeregisterCriticalServiceAfter":"2h"}]}"#;

#[test]
fn restarted_agent_has_its_services_and_all_checks_are_critical() {
    let data = Data::new();
    let agent = data.start(&[]);
    register(&agent, WEB);
    agent.put_ok("/v1/agent/check/register", r#"{"ID":"Disk","Name":"disk","TTL":"1h","Status":"passing"}"#);
    agent.put_ok("/v1/agent/check/register", r#"{"ID":"more","Name":"m","TTL":"1h","ServiceID":"web-1"}"#);
    let services = agent.get("/v1/agent/services");
    let mut checks = agent.get("/v1/agent/checks");
    let file = data.only("services");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    // printf web-1 | sha256sum
    assert!(file.ends_with("c4719afa76fa448b5eca99e6736885846501d17956f2fcb2de5c916d723f3a87"), "{file:?}");
    drop(agent);

    let agent = data.start(&[]);
    assert_eq!(agent.get("/v1/agent/services"), services);
    for check in checks.as_object_mut().unwrap().values_mut() {
        check["Status"] = json!("critical");
    }
    // The HTTP check may have run and failed in either process.
    let mut found = agent.get("/v1/agent/checks");
    found["service:Web-1:2"]["Output"] = checks["service:Web-1:2"]["Output"].clone();
    assert_eq!(found, checks);
    assert_not_in_dns(&agent, "web");
    let log = agent.log();
    let has_warning =
        log.lines().any(|line| line.contains("WARN") && !line.contains("critical: check=service:Web-1:2"));
    assert!(data.files("quarantine").is_empty() && !has_warning, "{log}");
}

#[test]
fn registrations_are_lost_without_a_data_directory() {
    let agent = Agent::start(&["-dev"]);
    register(&agent, r#"{"Name":"web"}"#);
    drop(agent);
    assert_eq!(Agent::start(&["-dev"]).get("/v1/agent/services"), json!({}));
}

const CHECKS: &str = r#"
service { name = "web"  check { id = "inside" ttl = "1h" } }
checks { id = "node" ttl = "1h" }
checks { id = "beside" service_id = "web" ttl = "1h" }
checks { id = "lucky" ttl = "1h" status = "passing" }
"#;

#[test]
fn ttl_checks_keep_their_status_unless_a_file_defines_their_service() {
    let data = Data::new();
    let agent = data.start(&[("a.hcl", CHECKS)]);
    register(
        &agent,
        r#"{"Name":"api","Checks":[{"CheckID":"own","TTL":"1h"},{"CheckID":"mute","TTL":"1h"}]}"#,
    );
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"disk","TTL":"1h"}"#);
    for id in ["inside", "node", "beside", "own", "disk"] {
        agent.put_ok(&format!("/v1/agent/check/pass/{id}?note=first"), "");
        agent.put_ok(&format!("/v1/agent/check/warn/{id}?note=low+%22oil%22%0A{id}"), "");
    }
    agent.put_ok("/v1/agent/check/fail/lucky?note=out", "");
    drop(agent);
    let agent = data.start(&[("a.hcl", CHECKS)]);
    let expected = [
        "beside warning low \"oil\"\nbeside",
        "disk warning low \"oil\"\ndisk",
        "inside critical",
        "lucky critical out",
        "mute critical",
        "node warning low \"oil\"\nnode",
        "own warning low \"oil\"\nown",
    ];
    assert_eq!(check_status(&agent), expected);
    agent.put_ok("/v1/agent/check/pass/own?note=new", "");
    drop(agent);
    assert!(check_status(&data.start(&[("a.hcl", CHECKS)])).contains(&"own passing new".to_string()));
}

#[test]
fn recovery_of_a_restored_ttl_check_is_logged() {
    let data = Data::new();
    let agent = data.start(&[]);
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"c","TTL":"1h"}"#);
    agent.put_ok("/v1/agent/check/fail/c", "");
    drop(agent);
    let agent = data.start(&[]);
    agent.put_ok("/v1/agent/check/fail/c", "");
    agent.put_ok("/v1/agent/check/pass/c", "");
    agent.wait_for_log("[INFO]  agent: Check is now passing: check=c");
    assert!(!agent.log().contains("Check is now critical"), "it was critical before the restart");
}

#[test]
fn ttl_of_a_restored_check_expires() {
    let data = Data::new();
    let agent = data.start(&[]);
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"c","TTL":"1s","Status":"passing"}"#);
    drop(agent);
    let agent = data.start(&[]);
    let expired = || check_status(&agent).contains(&"c critical TTL expired".to_string()).then_some(());
    wait_for("the TTL to expire", expired, || format!("{:?}", check_status(&agent)));
}

#[test]
fn service_in_a_file_replaces_the_stored_one_and_keeps_its_checks() {
    let data = Data::new();
    let agent = data.start(&[]);
    register(&agent, r#"{"Name":"web","Port":80,"Check":{"CheckID":"c1","TTL":"1h"}}"#);
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"node","TTL":"1h"}"#);
    drop(agent);

    let file = "service { name = \"web\" port = 81 }\nchecks { id = \"node\" name = \"files\" ttl = \"1h\" }";
    let agent = data.start(&[("a.hcl", file)]);
    assert_eq!(agent.get("/v1/agent/services")["web"]["Port"], 81);
    assert_eq!(agent.get("/v1/agent/checks")["node"]["Name"], "files");
    assert_eq!(check_status(&agent), ["c1 critical", "node critical"]);
    assert_eq!(data.files("checks"), [""; 0], "a check that is also in a file is no longer stored");
    let stored = fs::read_to_string(data.only("services")).unwrap();
    assert!(stored.contains("\"c1\"") && !stored.contains("\"port\""), "only the check is stored: {stored}");
    drop(agent);

    // Without the file, the service and its check are removed.
    let agent = data.start(&[]);
    assert_eq!(agent.get("/v1/agent/services"), json!({}));
    assert_eq!(check_status(&agent), [""; 0]);
    assert_eq!(data.files("services"), [""; 0]);
}

#[test]
fn reload_replaces_a_registration_by_the_service_in_a_file() {
    let file = [("a.hcl", "service { name = \"web\" port = 81 }")];
    let data = Data::new();
    let agent = data.start(&file);
    let port = |agent: &Agent| agent.get("/v1/agent/services")["web"]["Port"].clone();
    register(&agent, r#"{"Name":"web","Port":80}"#);
    assert_eq!(port(&agent), 80);
    assert!(fs::read_to_string(data.only("services")).unwrap().contains("80"));
    agent.put_ok("/v1/agent/reload", "");
    assert_eq!(port(&agent), 81);
    assert_eq!(data.files("services"), [""; 0]);

    register(&agent, r#"{"Name":"web","Port":80}"#);
    drop(agent);
    let agent = data.start(&file);
    assert_eq!(port(&agent), 81);
    assert_eq!(data.files("services"), [""; 0]);
}

#[test]
fn invalid_files_are_moved_to_quarantine() {
    let data = Data::new();
    let agent = data.start(&[]);
    for name in ["torn", "newer", "good"] {
        register(&agent, &format!(r#"{{"Name":"{name}"}}"#));
    }
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"c","TTL":"1h"}"#);
    agent.put_ok("/v1/agent/check/pass/c?note=fine", "");
    drop(agent);
    let mut paths = std::collections::BTreeMap::new();
    for file in data.files("services") {
        let path = data.0.join("services").join(file);
        let text = fs::read_to_string(&path).unwrap();
        let name = ["torn", "newer", "good"].into_iter().find(|name| text.contains(name)).unwrap();
        paths.insert(name, (path, text));
    }
    let (torn, text) = &paths["torn"];
    fs::write(torn, &text[..text.len() - 9]).unwrap();
    let (newer, text) = &paths["newer"];
    fs::write(newer, text.replacen("service 1 ", "service 2 ", 1)).unwrap();
    fs::write(data.0.join("services/x.tmp"), "half").unwrap();
    fs::write(data.0.join("services/foreign"), r#"{"Token":"","Service":{"ID":"web"}}"#).unwrap();
    fs::copy(&paths["good"].0, data.0.join("checks/copied")).unwrap();
    let journal = data.0.join("checks/state/journal");
    fs::write(&journal, fs::read_to_string(&journal).unwrap() + "0123456789abcdef {\"check\":\"c\"}\n")
        .unwrap();

    let agent = data.start(&[]);
    let services = agent.get("/v1/agent/services");
    assert_eq!(services.as_object().unwrap().keys().collect::<Vec<_>>(), ["good"]);
    assert_eq!(check_status(&agent), ["c passing fine"], "the valid entries of the journal are used");
    let named = |path: &Path| path.display().to_string();
    for (path, reason) in [
        (named(torn), "its checksum is wrong"),
        (named(newer), "it has format version 2"),
        (named(&data.0.join("services/foreign")), "it was not written by lictor"),
        (named(&data.0.join("checks/copied")), "its name does not match its ID"),
        (named(&journal), "its checksum is wrong"),
    ] {
        let log = agent.log();
        let is_logged =
            log.lines().any(|line| line.contains("WARN") && line.contains(&path) && line.contains(reason));
        assert!(is_logged, "{path} {reason}: {log}");
    }
    agent.wait_for_log("Ignoring temporary service file");
    assert!(data.0.join("services/x.tmp").exists());
    let aside = data.files("quarantine");
    assert_eq!(aside.len(), 5, "{aside:?}");
    assert!(aside.contains(&"services-foreign".into()) && aside.contains(&"checks-state-journal".into()));
    drop(agent);

    // A second file with this name does not replace the first one in `quarantine`.
    fs::write(data.0.join("services/foreign"), "other").unwrap();
    let _agent = data.start(&[]);
    assert_eq!(fs::read_to_string(data.0.join("quarantine/services-foreign.1")).unwrap(), "other");
}

#[test]
fn deregistration_deletes_files_and_check_status() {
    let data = Data::new();
    let agent = data.start(&[]);
    let web = r#"{"Name":"web","Check":{"CheckID":"c","TTL":"1h"}}"#;
    register(&agent, web);
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"disk","TTL":"1h"}"#);
    for id in ["c", "disk"] {
        agent.put_ok(&format!("/v1/agent/check/pass/{id}"), "");
    }
    assert_eq!((data.files("services").len(), data.files("checks").len()), (1, 1));
    agent.put_ok("/v1/agent/service/deregister/web", "");
    agent.put_ok("/v1/agent/check/deregister/disk", "");
    assert_eq!((data.files("services").len(), data.files("checks").len()), (0, 0));
    register(&agent, web);
    drop(agent);
    assert_eq!(
        check_status(&data.start(&[])),
        ["c critical"],
        "the new check does not get the status of the removed one"
    );
}

#[test]
fn maintenance_mode_survives_a_restart() {
    let data = Data::new();
    let agent = data.start(&[("a.hcl", "service { name = \"db\" }")]);
    register(&agent, r#"{"Name":"web"}"#);
    agent.put_ok("/v1/agent/service/maintenance/web?enable=true&reason=disk", "");
    agent.put_ok("/v1/agent/service/maintenance/db?enable=true&reason=files", "");
    agent.put_ok("/v1/agent/maintenance?enable=true&reason=move", "");
    let checks = agent.get("/v1/agent/checks");
    drop(agent);
    let agent = data.start(&[("a.hcl", "service { name = \"db\" }")]);
    assert_eq!(agent.get("/v1/agent/checks"), checks);
    for (path, left) in [
        ("/v1/agent/maintenance", 2),
        ("/v1/agent/service/maintenance/web", 1),
        ("/v1/agent/service/maintenance/db", 0),
    ] {
        agent.put_ok(&format!("{path}?enable=false"), "");
        assert_eq!(agent.get("/v1/agent/checks").as_object().unwrap().len(), left);
    }
    drop(agent);
    let agent = data.start(&[("a.hcl", "service { name = \"db\" }")]);
    assert_eq!(check_status(&agent), [""; 0]);
    agent.wait_for_answers("web.service.consul.", RecordType::A, &[&format!("A {}", agent.address)]);
}

#[test]
fn registration_that_cannot_be_saved_changes_nothing() {
    let data = Data::new();
    let agent = data.start(&[]);
    register(&agent, r#"{"Name":"web","Port":80}"#);
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"c","TTL":"1h","Status":"passing"}"#);
    let (file, before) = (data.only("services"), fs::read(data.only("services")).unwrap());
    // The file cannot be written because its temporary path is a directory.
    let in_the_way = file.with_extension("tmp");
    fs::create_dir_all(in_the_way.join("x")).unwrap();
    let (status, text) = agent.request("PUT", "/v1/agent/service/register", r#"{"Name":"web","Port":81}"#);
    assert_eq!(status, 500);
    let named = format!("nothing was changed: failed to save the change: {}: ", in_the_way.display());
    assert!(text.starts_with(&named) && text.contains("os error"), "{text}");
    assert_eq!(agent.get("/v1/agent/services")["web"]["Port"], 80);
    assert_eq!(check_status(&agent), ["c passing"]);
    assert_eq!(fs::read(&file).unwrap(), before);
    assert_eq!(agent.answers("web.service.consul.", RecordType::SRV), ["SRV 1 1 80 test-1.node.dc1.consul."]);
    register(&agent, r#"{"Name":"other"}"#);
    fs::remove_dir_all(in_the_way).unwrap();
    register(&agent, r#"{"Name":"web","Port":81}"#);
    assert_eq!(agent.get("/v1/agent/services")["web"]["Port"], 81);

    // A status report of a TTL check takes effect although it cannot be saved.
    let state = data.0.join("checks/state");
    fs::remove_dir_all(&state).unwrap();
    fs::write(&state, "").unwrap();
    agent.put_ok("/v1/agent/check/pass/c?note=fine", "");
    assert_eq!(check_status(&agent), ["c passing fine"]);
}

/// The data directory is a file system of 256 KiB.
#[test]
fn registrations_fail_only_while_the_disk_is_full() {
    require!("mount", "unshare -rm true");
    let data = Data::new();
    let mut command = Command::new("unshare");
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).args(["-rm", "sh", "-c"]);
    command.arg(r#"mount -t tmpfs -o size=256k none "$0" && exec "$@""#);
    command.arg(&data.0).arg(lictor_path());
    let agent =
        Agent::launch(command, support::fresh_address(), &["-dev", &data.0.data_flag()], &[]).running();
    let try_register = |name: &str, port: u16| {
        let body = format!(r#"{{"Name":"{name}","Port":{port}}}"#);
        agent.request("PUT", "/v1/agent/service/register", &body)
    };
    agent.put_ok("/v1/agent/check/register", r#"{"Name":"c","TTL":"1h"}"#);
    let mut count = 0;
    let text = loop {
        match try_register(&format!("s{count}"), 80) {
            (200, _) => count += 1,
            (status, text) => break (status, text),
        }
        assert!(count < 200);
    };
    assert_eq!(text.0, 500);
    assert!(text.1.starts_with("nothing was changed: ") && text.1.contains("No space left"), "{}", text.1);
    assert_eq!(try_register("s0", 81).0, 500);
    let services = agent.get("/v1/agent/services");
    assert_eq!((services.as_object().unwrap().len(), &services["s0"]["Port"]), (count, &json!(80)));
    for report in 0..3 {
        agent.put_ok(&format!("/v1/agent/check/pass/c?note={report}{}", "x".repeat(3000)), "");
    }
    assert_eq!(
        check_status(&agent),
        [format!("c passing 2{}", "x".repeat(3000))],
        "a report takes effect although the disk is full"
    );
    agent.wait_for_log("failed to save the status of TTL checks");
    agent.put_ok("/v1/agent/service/deregister/s1", "");
    agent.put_ok("/v1/agent/service/deregister/s2", "");
    assert_eq!(try_register("s0", 81), (200, String::new()));
    agent.put_ok("/v1/agent/check/pass/c?note=fine", "");
    agent.wait_for_log("the status of TTL checks is saved again");
}

#[test]
fn node_id_is_generated_once() {
    let data = Data::new();
    let path = data.0.join("node-id");
    let id = |agent: &Agent| agent.get("/v1/agent/self")["Config"]["NodeID"].as_str().unwrap().to_string();
    let agent = data.start(&[]);
    let drawn = id(&agent);
    assert_eq!(fs::read_to_string(&path).unwrap(), drawn);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    drop(agent);
    assert_eq!(id(&data.start(&[])), drawn);

    let given = "7b1f0d3e-52c4-4a0c-9a53-6f1f4b0f9a11";
    let agent = Agent::start(&["-dev", &data.0.data_flag(), &format!("-node-id={given}")]);
    assert_eq!(id(&agent), given);
    assert_eq!(fs::read_to_string(&path).unwrap(), drawn, "an ID from the configuration is not saved");
    drop(agent);

    for (text, what) in [("half", "wrong length"), (&given.replace('7', "z"), "improperly formatted")] {
        fs::write(&path, text).unwrap();
        let mut agent = Agent::spawn(&["-dev", &data.0.data_flag()], &[]);
        assert_eq!(agent.exit_code(), Some(1));
        agent.wait_for_log(&format!("NodeID in {} is invalid: uuid", path.display()));
        agent.wait_for_log(what);
    }
}

/// A stored script check must not run if scripts have been disabled since its registration.
#[test]
fn stored_script_check_runs_only_while_scripts_are_enabled() {
    let data = Data::new();
    let may = |may: bool| format!("enable_script_checks = {may}");
    let agent = data.start(&[("a.hcl", &may(true))]);
    register(&agent, r#"{"Name":"web","Check":{"CheckID":"c","Args":["true"],"Interval":"1s"}}"#);
    let passes = |agent: &Agent| {
        let passing = || (check_status(agent) == ["c passing"]).then_some(());
        wait_for("the script to pass", passing, || format!("{:?}", check_status(agent)));
    };
    let refused = [
        "c critical Scripts are disabled on this agent from remote calls; to enable, configure 'enable_script_checks' to true",
    ];
    passes(&agent);
    drop(agent);
    let agent = data.start(&[("a.hcl", &may(false))]);
    assert_eq!(check_status(&agent), refused);
    assert_not_in_dns(&agent, "web");
    fs::write(agent.folder.join("a.hcl"), may(true)).unwrap();
    agent.put_ok("/v1/agent/reload", "");
    passes(&agent);
    fs::write(agent.folder.join("a.hcl"), may(false)).unwrap();
    agent.put_ok("/v1/agent/reload", "");
    assert_eq!(check_status(&agent), refused);
}

#[test]
fn coordinates_queries_and_autopilot_settings_survive_a_restart() {
    let data = Data::new();
    let start = || Agent::start(&["-server", "-bootstrap-expect=1", &data.0.data_flag()]);
    let agent = start();
    agent.put_ok("/v1/operator/autopilot/configuration", r#"{"MinQuorum":3}"#);
    agent.put_ok("/v1/coordinate/update", r#"{"Node":"test-1","Coord":{"Vec":[0.5,0,0,0,0,0,0,0]}}"#);
    let (status, text) = agent.request("POST", "/v1/query", r#"{"Name":"geo","Service":{"Service":"web"}}"#);
    assert_eq!(status, 200, "{text}");
    let is_there = || (agent.get("/v1/coordinate/nodes") != json!([])).then_some(());
    wait_for("the coordinate to be written", is_there, || agent.log());
    let read = |agent: &Agent| {
        let paths = ["/v1/coordinate/nodes", "/v1/operator/autopilot/configuration", "/v1/query"];
        paths.map(|path| agent.get(path))
    };
    let before = read(&agent);
    drop(agent);
    assert_eq!(read(&start()), before);
}

#[test]
fn snapshot_can_be_restored_on_another_server() {
    let (one, other) = (Data::new(), Data::new());
    let start = |data: &Data| Agent::start(&["-server", "-bootstrap-expect=1", &data.0.data_flag()]);
    let agent = start(&one);
    register(&agent, r#"{"Name":"left-behind"}"#);
    let body = r#"{"Node":"oak","Address":"10.0.0.1","Service":{"Service":"web","Port":80}}"#;
    agent.put_ok("/v1/catalog/register", body);
    agent.put_ok("/v1/operator/autopilot/configuration", r#"{"MinQuorum":3}"#);
    let (web, settings) =
        (agent.get("/v1/catalog/service/web"), agent.get("/v1/operator/autopilot/configuration"));
    let (status, archive) = agent.request_bytes("GET", "/v1/snapshot", b"");
    assert_eq!(status, 200);
    drop(agent);

    let agent = start(&other);
    register(&agent, r#"{"Name":"own"}"#);
    let mut damaged = archive.clone();
    damaged[archive.len() / 2] ^= 4;
    let before = agent.get("/v1/catalog/nodes");
    assert_eq!(agent.request_bytes("PUT", "/v1/snapshot", &damaged).0, 500);
    assert_eq!(agent.get("/v1/catalog/nodes"), before);
    let (status, text) = agent.request_bytes("PUT", "/v1/snapshot", &archive);
    assert_eq!((status, String::from_utf8_lossy(&text)), (200, "".into()));
    let is_restored = |agent: &Agent| {
        assert_eq!(agent.get("/v1/catalog/service/web"), web);
        assert_eq!(agent.get("/v1/operator/autopilot/configuration"), settings);
        assert_eq!(agent.answers("web.service.consul.", RecordType::A), ["A 10.0.0.1"]);
    };
    is_restored(&agent);
    // Anti-entropy registers the services of this agent again.
    let is_there = || (agent.get("/v1/catalog/service/own") != json!([])).then_some(());
    wait_for("the service of this agent", is_there, || agent.log());
    drop(agent);
    is_restored(&start(&other));
}
