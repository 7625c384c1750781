//! Tests of the command line against a real agent: output, errors and exit codes.
//!
//! Most cases are data in `tests/cli/`. With `LICTOR_EXPECT=write`, the tests write the found output into these files.
//! This file contains the commands that run until they are stopped, and others that need more than text.

mod script;

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::net::UnixListener,
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use lictor_api::http::{Server, Settings};
use nix::{sys::signal::kill, unistd::Pid};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::support::{self, Agent, Finished, Folder, Process, cli, lictor_path, run};

/// Longest time that a test waits for the end of a command.
const COMMAND_LIMIT: Duration = Duration::from_secs(120);

macro_rules! scripts {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            script::run(concat!(stringify!($name), ".txt"));
        }
    )*};
}

scripts! { authority catalog config conventions deployments dns_key explain intention kv maintenance operator services sidecars status tls validate waiting }

#[test]
fn snapshot() {
    // The agent would write its coordinate at a random time, which adds a table.
    script::run_with("snapshot.txt", &script::start(&["-hcl=disable_coordinates = true"]));
}

#[test]
fn kv_put_stores_the_exact_bytes_of_a_file() {
    let agent = script::start(&[]);
    let folder = Folder::new();
    let path = folder.join("value");
    for (bytes, base64) in
        [(&b"\xff\xfea\0"[..], "//5hAA=="), (b"\xef\xbb\xbfa\r", "77u/YQ0="), (b"caf\xe9", "Y2Fm6Q==")]
    {
        std::fs::write(&path, bytes).unwrap();
        run(&mut cli(agent.http(), &["kv", "put", "key", &format!("@{}", path.display())])).success();
        assert_eq!(agent.get("/v1/kv/key")[0]["Value"], base64);
    }
}

#[test]
fn configuration_in_another_encoding_is_refused_with_a_line() {
    let folder = Folder::new();
    let path = folder.join("a.hcl");
    let text = "# name\nnode_name = \"oak\"\n";
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let utf32 =
        format!("\u{feff}{text}").chars().flat_map(|letter| u32::from(letter).to_le_bytes()).collect();
    let cases: [(Vec<u8>, i32, &str); 6] = [
        (utf16(&format!("\u{feff}{text}")), 0, "valid"),
        (text.replace('\n', "\r").into(), 0, "valid"),
        (b"a = 1\n# M\xfcller".into(), 1, "found the byte 0xfc in line 2, as in Latin-1"),
        (b"\xff\xfea\0b".into(), 1, "found invalid UTF-16 in line 1"),
        (utf16(text), 1, "a.hcl:2:1"),
        (utf32, 1, "a.hcl:1:1"),
    ];
    for (bytes, code, expected) in cases {
        std::fs::write(&path, bytes).unwrap();
        let result = run(support::piped(lictor_path()).arg("validate").arg(&path));
        assert!(
            result.code == Some(code) && result.text().contains(expected),
            "{expected}: {}",
            result.text()
        );
    }
}

#[test]
fn keyring() {
    let agent = script::start(&["-encrypt=AQEBAQEBAQEBAQEBAQEBAQ=="]);
    script::run_with("keyring.txt", &agent);
    let of_pool = |wan: bool| {
        serde_json::json!({
            "WAN": wan, "Datacenter": "dc1", "Segment": "",
            "Keys": {"AgICAgICAgICAgICAgICAgICAgICAgIC": 1}, "PrimaryKeys": {"AgICAgICAgICAgICAgICAgICAgICAgIC": 1},
            "NumNodes": 1,
        })
    };
    assert_eq!(agent.get("/v1/operator/keyring"), serde_json::json!([of_pool(true), of_pool(false)]));
    assert_eq!(agent.get("/v1/operator/keyring?local-only"), serde_json::json!([of_pool(false)]));
}

#[test]
fn validate_accepts_the_examples() {
    for (path, expected) in [
        (
            "one-agent",
            "Warning: data_dir is not set: start the agent with -data-dir=DIRECTORY, or with -dev; with -data-dir, it also needs protection",
        ),
        ("one-agent/web.hcl", ""),
        ("one-agent/api.json", ""),
        ("one-server-two-clients/oak.hcl", "Warning: data_dir is not set"),
        ("one-server-two-clients/ash.hcl", "Warning: data_dir is not set"),
        ("one-server-two-clients/elm.hcl", "Warning: data_dir is not set"),
        ("three-servers/server.hcl", "Warning: data_dir is not set"),
        ("three-servers/client.hcl", "Warning: data_dir is not set"),
        ("mesh/ash.hcl", "Warning: data_dir is not set"),
        ("systemd/lictor.hcl", ""),
    ] {
        let output =
            Command::new(lictor_path()).arg("validate").arg(support::examples().join(path)).output().unwrap();
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert_eq!((&*out, output.status.code()), ("Configuration is valid!\n", Some(0)), "{path}: {err}");
        assert!(err.starts_with(expected) && err.lines().count() <= 1, "{path}: {err}");
    }
}

/// A Rust program that panics exits with code 101.
#[test]
fn commands_do_not_panic_if_their_output_is_closed() {
    let agent = Agent::start(&["-dev"]);
    for arguments in ["members", "agent -help", "-help", "kv", "dns install -http-addr=127.0.0.1:1"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(lictor_path());
        command.args(arguments.split(' ')).env("CONSUL_HTTP_ADDR", agent.http().to_string());
        let status = command.stdout(writer.try_clone().unwrap()).stderr(writer).status().unwrap();
        assert!(matches!(status.code(), Some(0 | 1)), "{arguments}: {status}");
    }
}

#[test]
fn keygen_prints_a_key() {
    let key = || {
        let output = Command::new(lictor_path()).arg("keygen").output().unwrap();
        assert!(output.status.success());
        String::from_utf8(output.stdout).unwrap()
    };
    let (one, other) = (key(), key());
    assert_eq!(base64::Engine::decode(&base64::prelude::BASE64_STANDARD, one.trim_end()).unwrap().len(), 32);
    assert_ne!(one, other);
}

#[test]
fn acl() {
    const ROOT: &str = "00000001-0000-0000-0000-000000000001";
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (http, _backend) =
        runtime.block_on(async {
            let backend = crate::http::backend::Backend::with_acls().await;
            let server = Server::bind(&[([127, 0, 0, 1], 0).into()], Vec::new()).unwrap();
            let http = server.addrs()[0];
            tokio::spawn(server.run(backend.api(
                Arc::new(arc_swap::ArcSwap::from_pointee(Settings::default())),
                CancellationToken::new(),
            )));
            (http, backend)
        });
    let folder = Folder::new();
    let issuer = support::jwt::Issuer::new();
    let config = json!({ "JWTValidationPubKeys": [issuer.public_key_pem()], "BoundAudiences": ["aud"], "ClaimMappings": { "sub": "user" } });
    fs::write(folder.join("root"), format!("{ROOT}\n")).unwrap();
    fs::write(folder.join("method.json"), config.to_string()).unwrap();
    fs::write(folder.join("bob.jwt"), issuer.sign(&json!({ "sub": "bob" }))).unwrap();
    script::run_at("acl.txt", &script::Target { http, folder: folder.to_path_buf(), token: ROOT });
}

/// Starts a command that uses the agent.
fn start(agent: &Agent, words: &[&str]) -> Process {
    Process::start(&mut cli(agent.http(), words))
}

/// Waits for the next connection.
fn accepted(listener: &TcpListener) -> TcpStream {
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = support::wait_for("a request", || listener.accept().ok(), String::new);
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(support::DEADLINE)).unwrap();
    stream
}

fn register(agent: &Agent, name: &str) {
    agent.put_ok("/v1/agent/service/register", &format!(r#"{{"Name":"{name}"}}"#));
}

#[test]
fn watch_runs_the_program_on_each_change_until_it_is_interrupted() {
    let agent = Agent::start(&["-dev"]);
    let words = ["watch", "-type=services", "cat; test $CONSUL_INDEX -gt 0 && echo changed"];
    let mut watch = start(&agent, &words);
    watch.wait_for_log("{\"consul\":[]}\nchanged");
    register(&agent, "web");
    watch.wait_for_log("{\"consul\":[],\"web\":[]}\nchanged");
    // The program is not started again if only the index has changed.
    register(&agent, "api");
    watch.wait_for_log("\"web\":[]}\nchanged\n{\"api\":[],\"consul\":[],\"web\":[]}\nchanged");
    watch.signal("INT");
    assert_eq!((watch.finish(COMMAND_LIMIT).code, watch.stderr()), (Some(0), String::new()));
    assert_eq!(watch.stdout().matches("changed").count(), 3, "{}", watch.stdout());
}

#[test]
fn interrupt_also_stops_the_program_of_a_watch() {
    let agent = Agent::start(&["-dev"]);
    let mut watch = start(&agent, &["watch", "-type=nodes", "echo started $$; sleep 1000"]);
    watch.wait_for_log("started");
    let program = watch.stdout().trim().trim_start_matches("started ").parse().unwrap();
    watch.signal("INT");
    assert_eq!(watch.finish(COMMAND_LIMIT).code, Some(0));
    assert!(kill(Pid::from_raw(program), None).is_err(), "the program still runs");
}

/// A blocking query starts again without an index if the index went backwards. The index is never below 1.
#[test]
fn watch_continues_after_errors_and_lower_indexes() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let answers = [
        ("200 OK", "1", "{}"),
        ("200 OK", "7", r#"["a"]"#),
        ("500 Internal Server Error", "1", "No cluster leader"),
        ("200 OK", "5", r#"["b"]"#),
        ("200 OK", "0", r#"["c"]"#),
        ("200 OK", "3", r#"["d"]"#),
    ];
    let asked = thread::spawn(move || {
        let each = answers.map(|(status, index, body)| {
            let mut stream = accepted(&listener);
            let mut head = String::new();
            let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
            while let Some(Ok(line)) = lines.next().filter(|line| line.as_ref().is_ok_and(|line| !line.is_empty())) {
                head.push_str(&format!("{line}\n"));
            }
            let length = body.len();
            write!(stream, "HTTP/1.1 {status}\r\nX-Consul-Index: {index}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
                .unwrap();
            for shown in ["x-consul-token: secret\n", "authorization: Basic YTpi\n"] {
                assert!(head.contains(shown), "{head}");
            }
            head.lines().next().unwrap_or_default().to_string()
        });
        // The watch may send one more request before it is interrupted. This request must not fail.
        (each, listener)
    });
    let mut command = Command::new(lictor_path());
    command.args(["watch", "-type=nodes", "cat; echo $CONSUL_INDEX"]);
    command.env("CONSUL_HTTP_ADDR", address.to_string());
    command.env("CONSUL_HTTP_TOKEN", "secret").env("CONSUL_HTTP_AUTH", "a:b");
    let mut watch = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    support::wait_for(
        "the last result",
        || watch.stdout().contains("[\"d\"]\n3").then_some(()),
        || watch.log(),
    );
    watch.signal("INT");
    assert_eq!(watch.finish(COMMAND_LIMIT).code, Some(0));
    assert_eq!(watch.stdout(), "[\"a\"]\n7\n[\"b\"]\n5\n[\"c\"]\n1\n[\"d\"]\n3\n");
    assert_eq!(
        watch.stderr(),
        "[ERR] watch: Unexpected response code: 500 (No cluster leader); retry in 5s\n"
    );
    let (asked, _held) = asked.join().unwrap();
    let line = |query: &str| format!("GET /v1/catalog/nodes{query} HTTP/1.1");
    let expected = [
        "GET /v1/agent/self HTTP/1.1".into(),
        line(""),
        line("?index=7&wait=300000ms"),
        line("?index=7&wait=300000ms"),
        line(""),
        line("?index=1&wait=300000ms"),
    ];
    assert_eq!(asked, expected);
}

/// The responses come from this test, because a single agent has no other members.
#[test]
fn members_are_filtered_by_status_also_as_json() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let server = thread::spawn(move || {
        let mut stream = accepted(&listener);
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        while lines.next().is_some_and(|line| !line.unwrap().is_empty()) {}
        let member = |name, status| {
            format!(r#"{{"Name":"{name}","Addr":"10.0.0.1","Port":1,"Tags":{{}},"Status":{status}}}"#)
        };
        let body = format!("[{},{}]", member("a", 1), member("b", 4));
        let length = body.len();
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
            .unwrap();
    });
    let mut command = Command::new(lictor_path());
    command.args(["members", "-status=failed", "-format=json"]).env("CONSUL_HTTP_ADDR", address.to_string());
    let Finished { code, stdout, stderr } = run(&mut command);
    server.join().unwrap();
    let members: Vec<serde_json::Value> = serde_json::from_str(&stdout).expect(&stderr);
    let names: Vec<_> = members.iter().map(|member| member["Name"].as_str()).collect();
    assert_eq!((code, names), (Some(0), vec![Some("b")]));
}

#[test]
fn monitor_prints_the_log_until_an_interrupt_or_the_end_of_the_agent() {
    let agent = Agent::start(&["-dev"]);
    // Nothing shows when the monitor receives the log, so the agent writes lines until one arrives.
    let hears = |monitor: &Process, text: &str| {
        let heard = || {
            assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
            monitor.stdout().contains(text).then_some(())
        };
        support::wait_for(text, heard, || format!("{}\n{}", monitor.stdout(), monitor.stderr()));
    };
    let mut monitor = start(&agent, &["monitor"]);
    hears(&monitor, "[INFO]  agent: configuration reloaded\n");
    monitor.signal("INT");
    assert_eq!((monitor.finish(COMMAND_LIMIT).code, monitor.stderr()), (Some(0), String::new()));
    let mut monitor = start(&agent, &["monitor", "-log-level=debug", "-log-json"]);
    hears(&monitor, "\"@message\":\"configuration reloaded\"");
    drop(agent);
    assert_eq!(monitor.finish(COMMAND_LIMIT).code, Some(1));
    assert_ne!(monitor.stderr(), "");
}

#[test]
fn events_are_printed_until_an_interrupt() {
    let agent = Agent::start(&["-dev"]);
    let put = |path: &str, body: &str| assert_eq!(agent.request("PUT", path, body).0, 200);
    let mut events = start(&agent, &["events", "-follow"]);
    events.wait_for_log("this agent was started");
    events.wait_for_log("test-1 is the leader now");
    put(
        "/v1/agent/service/register",
        r#"{"Name":"web","Check":{"Name":"alive","TTL":"1h","Status":"passing"}}"#,
    );
    events.wait_for_log("passing   web was registered on test-1");
    put("/v1/agent/check/fail/service:web?note=queue%1Bis+full", "");
    // Control characters are escaped.
    events.wait_for_log("critical  check 'alive' of web is critical: queue\\u001bis full");
    put("/v1/agent/reload", "");
    events.wait_for_log("passing   the configuration was reloaded");
    events.signal("INT");
    assert_eq!((events.finish(COMMAND_LIMIT).code, events.stderr()), (Some(0), String::new()));

    let printed = start(&agent, &["events", "-format=json"]).finish(COMMAND_LIMIT).stdout;
    let events: Vec<serde_json::Value> =
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let failed = events.iter().find(|event| event["Status"] == "critical").unwrap();
    assert_eq!((&failed["Service"], &failed["Node"]), (&json!("web"), &json!("test-1")));
}

#[test]
fn events_continue_after_a_restart_of_the_agent() {
    let address = support::fresh_address();
    let agent = Agent::start_at(address, &["-dev"], &[]);
    assert!(support::run_cli(&agent, &["events", "-follow", "-service=web"]).1.contains("-follow cannot be"));
    let mut events = start(&agent, &["events", "-follow"]);
    events.wait_for_log("test-1 is the leader now");
    drop(agent);
    let _agent = Agent::start_at(address, &["-dev", "-node=second"], &[]);
    events.wait_for_log("second is the leader now");
    assert_eq!(events.stdout().matches("test-1 is the leader now").count(), 1);
    events.signal("INT");
    assert_eq!(events.finish(COMMAND_LIMIT).code, Some(0));
}

#[test]
fn leave_ends_the_agent() {
    let mut agent = Agent::start(&["-dev"]);
    let output = cli(agent.http(), &["leave"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "Graceful leave complete\n");
    assert_eq!((output.status.code(), agent.exit_code()), (Some(0), Some(0)));
}

#[test]
fn second_lock_waits_until_the_first_is_released() {
    let agent = Agent::start(&["-dev"]);
    let mut first = start(&agent, &["lock", "p", "echo first; sleep 1000"]);
    first.wait_for_log("first");
    let held = agent.get("/v1/kv/p/.lock");
    assert_eq!(held[0]["Flags"].as_u64(), Some(3_304_740_253_564_472_344));
    let mut second = start(&agent, &["lock", "-verbose", "p", "echo second"]);
    second.wait_for_log("Attempting lock acquisition");
    let Finished { code, stdout, stderr } =
        start(&agent, &["lock", "-timeout=100ms", "p", "echo never"]).finish(COMMAND_LIMIT);
    let waited = (code, stdout, stderr);
    assert_eq!(
        waited,
        (Some(1), String::new(), "Shutdown triggered or timeout during lock acquisition\n".into())
    );
    assert!(!second.stdout().contains("second"));
    first.signal("INT");
    assert_eq!(first.finish(COMMAND_LIMIT).code, Some(2));
    second.wait_for_log("second");
    assert_eq!(second.finish(COMMAND_LIMIT).code, Some(0));
    assert!(
        second.stdout().ends_with("Child terminated, releasing lock\nCleanup succeeded\n"),
        "{}",
        second.stdout()
    );
    assert_eq!(agent.get("/v1/kv/?keys"), serde_json::json!([]));
    assert_eq!(agent.get("/v1/session/list"), serde_json::json!([]));
}

/// The program is killed if it ignores SIGTERM, and the lock leaves no keys behind.
#[test]
fn losing_the_lock_stops_the_program() {
    let agent = Agent::start(&["-dev"]);
    for n in ["-n=1", "-n=2"] {
        let stubborn = "trap 'echo asked' TERM; echo started $$; while true; do sleep 0.1; done";
        let mut lock = start(&agent, &["lock", n, "p", stubborn]);
        lock.wait_for_log("started");
        let program = lock.stdout().trim().trim_start_matches("started ").parse().unwrap();
        let sessions = agent.get("/v1/session/list");
        let session = sessions[0]["ID"].as_str().unwrap();
        assert_eq!(agent.request("PUT", &format!("/v1/session/destroy/{session}"), "").0, 200);
        lock.wait_for_log("Lock lost, killing child");
        lock.wait_for_log("asked");
        assert_eq!(lock.finish(COMMAND_LIMIT).code, Some(2));
        assert!(kill(Pid::from_raw(program), None).is_err(), "the program still runs");
        assert_eq!(agent.get("/v1/kv/?keys"), serde_json::json!([]), "{n}");
    }
}

/// Without the agent, it is unknown whether the lock is still held, so the program must stop.
#[test]
fn program_stops_if_the_agent_is_lost() {
    let agent = Agent::start(&["-dev"]);
    let mut lock = start(&agent, &["lock", "-monitor-retry=0", "p", "echo started; sleep 1000"]);
    lock.wait_for_log("started");
    drop(agent);
    assert_eq!(lock.finish(COMMAND_LIMIT).code, Some(2));
    assert!(lock.stderr().starts_with("Lock lost, killing child\n"), "{}", lock.stderr());
}

/// The lock ends with its session, so the command does not wait for an agent that hangs.
#[test]
fn lock_can_be_interrupted_while_the_agent_hangs() {
    let agent = Agent::start(&["-dev"]);
    let mut lock = start(&agent, &["lock", "p", "echo started; sleep 1000"]);
    lock.wait_for_log("started");
    agent.signal("STOP");
    lock.signal("INT");
    lock.wait_for_log("Error running handler: the program was stopped");
    lock.signal("INT");
    assert_eq!(lock.finish(COMMAND_LIMIT).code, Some(2));
    let stderr = lock.stderr();
    assert!(stderr.contains("the agent does not respond; the lock ends with its session"), "{stderr}");
}

#[test]
fn lock_has_at_most_the_allowed_number_of_holders() {
    let agent = Agent::start(&["-dev"]);
    let hold = || start(&agent, &["lock", "-n=2", "p", "echo held; sleep 1000"]);
    let (mut first, mut second) = (hold(), hold());
    first.wait_for_log("held");
    second.wait_for_log("held");
    let mut third = hold();
    let contends = || (agent.get("/v1/session/list").as_array().unwrap().len() == 3).then_some(());
    support::wait_for("the third to contend", contends, String::new);
    assert_eq!(third.stdout(), "");
    first.signal("INT");
    assert_eq!(first.finish(COMMAND_LIMIT).code, Some(2));
    third.wait_for_log("held");
    second.signal("INT");
    third.signal("INT");
    assert_eq!((second.finish(COMMAND_LIMIT).code, third.finish(COMMAND_LIMIT).code), (Some(2), Some(2)));
    assert_eq!(agent.get("/v1/kv/?keys"), serde_json::json!([]));
}

#[test]
fn shells_complete_commands_and_flags() {
    let script = |shell: &str| {
        let output = Command::new(lictor_path()).args(["completions", shell]).output().unwrap();
        assert!(output.status.success(), "{shell}");
        String::from_utf8(output.stdout).unwrap()
    };
    for shell in ["bash", "zsh", "fish"] {
        let script = script(shell);
        for word in ["catalog", "datacenters", "list-peers", "config-dir", "node-meta"] {
            assert!(script.contains(word), "{shell}: {word}");
        }
    }
    assert!(script("fish").contains("set -l cmd") && script("fish").contains("\" -o separator "));
    assert!(!script("zsh").contains("(-s "), "flags with one dash are not several flags of one letter");
    let folder = Folder::new();
    let complete = |words: &str| {
        let ask = format!(
            "{}\nCOMP_WORDS=({words}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); _lictor lictor \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[*]}}\"",
            script("bash")
        );
        // The script is too long for an argument.
        let file = folder.join("ask");
        fs::write(&file, ask).unwrap();
        let output = Command::new("bash").arg(&file).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_string()
    };
    assert_eq!(complete("lictor cat"), "catalog");
    assert_eq!(complete("lictor catalog ''"), "datacenters nodes services");
    assert_eq!(complete("lictor catalog nodes -det"), "-detailed");
    assert_eq!(complete("lictor operator raft l"), "list-peers");
    assert_eq!(complete("lictor kv get -stale -sep"), "-separator");
    assert_eq!(complete("lictor kv get a"), "");
}

#[test]
fn every_command_has_a_man_page() {
    let folder = Folder::new();
    let output = Command::new(lictor_path()).arg("man").arg(&folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let page = fs::read_to_string(folder.join("lictor-operator-raft-remove-peer.1")).unwrap();
    assert!(page.contains(r"\fB\-address\fR \fI<HOST:PORT>\fR") && !page.contains(r"\-\-"), "{page}");
    let page = fs::read_to_string(folder.join("lictor-connect-envoy.1")).unwrap();
    assert!(page.contains(r"web \-\- \-l debug"), "{page}");
}

#[test]
fn agent_is_reached_over_a_unix_socket() {
    let folder = Folder::new();
    let path = folder.join("agent.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let asked = thread::spawn(move || {
        listener.set_nonblocking(true).unwrap();
        let mut stream = support::wait_for("a request", || listener.accept().ok(), String::new).0;
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(support::DEADLINE)).unwrap();
        let mut head = [0; 1024];
        let length = stream.read(&mut head).unwrap();
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nX-Consul-Results-Filtered-By-ACLs: true\r\nConnection: close\r\n\r\n[\"dc9\"]")
            .unwrap();
        String::from_utf8_lossy(&head[..length]).into_owned()
    });
    let address = format!("-http-addr=unix://{}", path.display());
    let output = Command::new(lictor_path()).args(["catalog", "datacenters", &address]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "dc9\n");
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("Some results are hidden"));
    assert!(asked.join().unwrap().starts_with("GET /v1/catalog/datacenters HTTP/1.1\r\n"));
}
