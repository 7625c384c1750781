//! Tests of agents with settings that work with Consul, or that earlier versions of lictor started with.
#![cfg(target_os = "linux")]

use std::{
    fs::File,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use hickory_proto::rr::RecordType;
use serde_json::json;

use crate::support::{Agent, DEADLINE, Folder, fresh_address, lictor_path, piped, wait_for};

const ROOT: &str = "11111111-0000-4000-8000-000000000000";

#[test]
fn agent_starts_with_the_settings_of_an_existing_host() {
    let (address, folder) = (fresh_address(), Folder::new());
    let name = format!("lictor-test-{address}");
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    manager.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut command = piped(lictor_path());
    command.env("NOTIFY_SOCKET", format!("@{name}"));
    let hcl = r#"
        ports { https = 8501 }
        ui_config { content_path = "/consul/" }
        advertise_addr_ipv6 = "fd00::1"
        service { name = "down", address = "192.0.2.8", check { ttl = "1h", status = "Critical" } }
        service { name = "up", address = "192.0.2.9 ", check { ttl = "1h", status = "Passing " } }"#;
    let log_file = format!("-log-file={}/missing/a.log", folder.display());
    let arguments = ["-dev", "-serf-lan-port=8302", &log_file];
    let agent = Agent::launch(command, address, &arguments, &[("a.hcl", hcl)]).running();
    let mut message = [0; 64];
    let length = manager.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1\n");
    assert!(agent.log().contains("cannot write the log to"), "{}", agent.log());
    assert!(std::net::TcpStream::connect((address, 8501)).is_err(), "the port of HTTPS is closed");
    agent.wait_for_answers("up.service.consul", RecordType::A, &["A 192.0.2.9"]);
    assert_eq!(agent.get("/v1/health/state/critical")[0]["ServiceName"], "down");
    assert!(agent.answers("down.service.consul", RecordType::A).is_empty());
    agent.wait_for_answers("test-1.node.consul", RecordType::AAAA, &["AAAA fd00::1"]);
    let statuses = ["/consul/", "/consul/page.js", "/ui/"].map(|path| agent.request("GET", path, "").0);
    assert_eq!(statuses, [200; 3]);
    assert!(agent.request("GET", "/", "").1.contains("href=\"/consul/\""));
    let debug = &agent.get("/v1/agent/self")["DebugConfig"];
    let for_nomad = ["ConnectEnabled", "EnableDebug", "GRPCPort", "GRPCTLSPort"].map(|key| &debug[key]);
    assert_eq!(json!(for_nomad), json!([true, false, 8502, -1]));
    assert!(agent.metric("process_uptime_seconds") > 0.0);
    std::fs::create_dir(folder.join("missing")).unwrap();
    let has_file =
        || agent.request("PUT", "/v1/agent/reload", "").0 == 200 && folder.join("missing/a.log").exists();
    wait_for("the log file", || has_file().then_some(()), || agent.log());
}

#[test]
fn slips_are_corrected_in_every_api() {
    let agent = Agent::start(&["-dev"]);
    let service =
        json!({"Name": "a", "Address": " 192.0.2.1\n", "Check": {"TTL": "1h", "Status": "WARNING"}});
    agent.put_ok("/v1/agent/service/register", &service.to_string());
    let node = json!({"Node": "b", "Address": "192.0.2.2 ", "Service": {"Service": "b", "Address": "192.0.2.3 "},
        "Check": {"CheckID": "b", "Status": "Critical"}});
    agent.put_ok("/v1/catalog/register", &node.to_string());
    let operations = json!([
        {"Node": {"Verb": "set", "Node": {"Node": "c", "Address": "192.0.2.4 "}}},
        {"Service": {"Verb": "set", "Node": "c", "Service": {"ID": "c", "Service": "c", "Address": "192.0.2.5 "}}},
        {"Check": {"Verb": "set", "Check": {"Node": "c", "CheckID": "c", "Status": "Critical"}}},
    ]);
    agent.put_ok("/v1/txn", &operations.to_string());
    let stored = |name: &str| {
        let instance = &agent.get(&format!("/v1/health/service/{name}"))[0];
        let check =
            instance["Checks"].as_array().unwrap().iter().find(|check| check["CheckID"] != "serfHealth");
        json!([instance["Node"]["Address"], instance["Service"]["Address"], check.unwrap()["Status"]])
    };
    assert_eq!(stored("a"), json!([agent.address, "192.0.2.1", "warning"]));
    assert_eq!(stored("b"), json!(["192.0.2.2", "192.0.2.3", "critical"]));
    assert_eq!(stored("c"), json!(["192.0.2.4", "192.0.2.5", "critical"]));
    agent.put_ok("/v1/agent/check/update/service:a", r#"{"Status": "Critical"}"#);
    assert_eq!(stored("a")[2], "critical");
}

#[test]
fn server_that_should_ignore_access_control_does_not_start() {
    let acl = format!(
        r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}" }} }}"#
    );
    let data = Folder::new();
    let flags = ["-server", "-bootstrap", &data.data_flag(), "-ignore-security-key=acl"];
    let mut agent = Agent::launch(piped(lictor_path()), fresh_address(), &flags, &[("acl.hcl", &acl)]);
    let output = agent.finish(4 * DEADLINE);
    assert_eq!(output.code, Some(1));
    assert!(output.text().contains("delete the key from the configuration, too"), "{}", output.text());
}

#[test]
fn oversized_configuration_is_refused_before_it_is_parsed() {
    let folder = Folder::new();
    let validate = || {
        let output = piped(lictor_path()).arg("validate").arg(folder.join("")).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    // The files are sparse, so that they need no space.
    let create = |name: &str, bytes: u64| File::create(folder.join(name)).unwrap().set_len(bytes).unwrap();
    create("a.json", 1 << 40);
    assert!(validate().contains("a.json: the file is too large; expected at most 16 MiB"), "{}", validate());
    ["a.json", "b.json", "c.json", "d.json", "e.json"].into_iter().for_each(|name| create(name, 16 << 20));
    assert!(validate().contains("have 83886080 bytes; expected at most 64 MiB"), "{}", validate());
}

/// The programs are scripts that save their arguments. `PATH` has nothing else, so no real one can run.
#[test]
fn providers_run_the_programs_of_their_clouds_without_a_shell() {
    use std::{fs, os::unix::fs::PermissionsExt};
    let (first, programs) = (Agent::start(&["-dev"]), Folder::new());
    for name in ["aws", "gcloud", "kubectl"] {
        let save = r#"printf '%s|' "$@" "$AWS_SECRET_ACCESS_KEY" > "$0.arguments""#;
        programs.write(name, &format!("#!/bin/sh\n{save}\necho {}\n", first.address));
        fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let entries = [
        r#"provider=aws tag_key=role tag_value="$(exit 1); a" secret_access_key=s3cr3t"#,
        "provider=azure tag_name=role tag_value=a",
        "provider=gce tag_value=a",
        "provider=k8s label_selector=app=a",
    ];
    programs.write("az", "#!/bin/sh\necho 'not logged in' >&2; exit 1");
    fs::set_permissions(programs.join("az"), fs::Permissions::from_mode(0o755)).unwrap();
    let start = |entries: &[&str]| {
        let (mut command, config) = (piped(lictor_path()), json!({ "retry_join": entries }).to_string());
        command.env("PATH", programs.join("")).env_remove("AWS_SECRET_ACCESS_KEY");
        let data = format!("-data-dir={}", programs.join(format!("data-{}", entries.len())).display());
        Agent::launch(command, fresh_address(), &["-node=test-2", &data], &[("a.json", &config)]).running()
    };
    start(&entries[1..2]).wait_for_log("the command az of provider=azure failed with exit status: 1");
    let second = start(&entries);
    second.wait_for_log("Join cluster completed");
    for (name, expected) in [
        ("aws", "|Name=tag:role,Values=$(exit 1); a|"),
        ("aws", "|text|s3cr3t|"),
        ("gcloud", "|--filter=tags.items=a|"),
        ("kubectl", "|--selector|app=a|"),
    ] {
        let arguments = fs::read_to_string(programs.join(format!("{name}.arguments"))).unwrap();
        assert!(arguments.contains(expected), "{arguments}");
    }
    assert!(!format!("{}{}", second.log(), second.get("/v1/agent/self")).contains("s3cr3t"));
}
