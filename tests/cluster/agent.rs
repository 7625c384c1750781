//! Tests of the agent process: start, errors at startup, reload, maintenance and shutdown.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    os::unix::{fs::PermissionsExt, net::UnixStream},
};

use hickory_proto::{op::ResponseCode, rr::RecordType};

use crate::support::{
    self, Agent, DEADLINE, Folder, ask, examples, has, lictor_path, piped, require, run, run_cli, wait_for,
};

#[test]
fn agent_in_dev_mode_introduces_itself_and_logs_no_queries() {
    let agent = Agent::start(&["-dev", "-node=oak"]);
    agent.answers("oak.node.consul.", RecordType::A);
    agent.wait_for_log("or open the web UI");
    let expected = format!(
        "==> Starting lictor {}, compatible with Consul 1.16.4
          Node: oak, a server in dc1
        Gossip: {address}:8301, and port 8302 between datacenters
           DNS: {address}:8600
      HTTP API: http://{address}:8500
    Protection: none

==> Log data will now stream in as it occurs:",
        env!("CARGO_PKG_VERSION"),
        address = agent.address
    );
    let log = agent.log();
    assert!(log.contains(&expected) && log.contains("Consul agent running!"), "{log}");
    assert!(!log.contains("[DEBUG]"), "{log}");
}

/// Uses the first example of the README.
#[test]
fn first_example_of_the_readme_works() {
    let folder = examples().join("one-agent");
    let agent = Agent::start(&["-dev", &format!("-config-dir={}", folder.display())]);
    let expected = ["SRV 1 1 8081 7f000001.addr.dc1.consul.", "SRV 1 10 8082 7f000002.addr.dc1.consul."];
    agent.wait_for_answers("web.service.dc1.consul.", RecordType::SRV, &expected);
    assert_eq!(agent.answers("blue.web.service.consul.", RecordType::A), ["A 127.0.0.1"]);
    let message = ask(agent.dns(), "web.service.consul.", RecordType::A);
    assert!(message.answers.iter().all(|record| record.ttl == 9), "the TTL set in the example");
    assert_eq!(agent.answers("consul.", RecordType::NS), ["NS test-1.node.dc1.consul."]);
    assert_eq!(agent.answers("ns.consul.", RecordType::A), [format!("A {}", agent.address)]);
    assert_eq!(
        ask(agent.dns(), "nosvc.service.consul.", RecordType::A).metadata.response_code,
        ResponseCode::NXDomain
    );
}

#[test]
fn signals_stop_an_agent_with_the_expected_exit_code() {
    for (signal, arguments, code) in [
        ("TERM", &["-dev"][..], 1),
        ("INT", &["-dev"], 1),
        ("TERM", &["-dev", "-hcl", "leave_on_terminate = true"], 0),
        ("INT", &["-dev", "-hcl", "skip_leave_on_interrupt = false"], 0),
    ] {
        let mut agent = Agent::start(arguments);
        agent.signal(signal);
        assert_eq!(agent.exit_code(), Some(code), "{signal} {arguments:?}: {}", agent.log());
        agent.wait_for_log(&format!("Exit code: code={code}"));
    }
}

#[test]
fn error_for_a_used_port_names_the_process_and_the_flag() {
    let first = Agent::start(&["-dev"]);
    let mut second = Agent::spawn(&["-dev", &format!("-client={}", first.address)], &[]);
    assert_eq!(second.exit_code(), Some(1));
    let log = second.finish(DEADLINE).text();
    assert!(log.contains(&format!("{}:8600", first.address)) && log.contains("-dns-port"), "{log}");
    if cfg!(target_os = "linux") {
        assert!(log.contains(&format!("used by lictor (pid {}, user ", first.id())), "{log}");
        assert!(log.contains("another lictor agent is already running"), "{log}");
    }
}

#[test]
fn error_for_an_unavailable_address_explains_the_reason() {
    let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let http = format!("ports {{ http = {} }}", held.local_addr().unwrap().port());
    let mut agent = Agent::spawn(&["-dev", "-client=127.0.0.1", "-dns-port=-1", "-hcl", &http], &[]);
    assert_eq!(agent.exit_code(), Some(1));
    if cfg!(target_os = "linux") {
        agent.wait_for_log(&format!("(pid {}, user ", std::process::id()));
    }
    let mut agent = Agent::spawn(&["-dev", "-bind=192.0.2.1"], &[]);
    assert_eq!(agent.exit_code(), Some(1));
    agent.wait_for_log("No interface of this machine has the address 192.0.2.1");
}

/// The test runs as root, which can drop the capability.
#[cfg(target_os = "linux")]
#[test]
fn error_for_a_low_port_explains_how_to_allow_it() {
    // In a new network namespace, low ports need the capability, whatever the settings of this machine are.
    let script = "ip link set lo up && exec setpriv --bounding-set=-net_bind_service --inh-caps=-net_bind_service \"$@\"";
    require!("ip", "setpriv", "unshare --net true");
    let mut command = piped("unshare");
    command.args(["--net", "sh", "-c", script, "sh", lictor_path()]);
    let mut agent = Agent::launch(command, support::fresh_address(), &["-dev", "-dns-port=53"], &[]);
    assert_eq!(agent.exit_code(), Some(1));
    for text in ["ermission denied", "CAP_NET_BIND_SERVICE", "setcap", "lictor.socket", "lictor dns install"]
    {
        agent.wait_for_log(text);
    }
}

#[test]
fn dns_is_served_on_all_configured_addresses() {
    let address = support::fresh_address();
    let listen = format!("lictor {{ dns {{ listen = [\"{address}:5300\"] }} }}");
    let agent = Agent::start(&["-dev", "-hcl", &listen]);
    for dns in [agent.dns(), (address, 5300).into()] {
        assert!(ask(dns, "consul.", RecordType::NS).metadata.authoritative, "{dns}");
    }
    let expected =
        format!("[\"tcp://{0}\",\"udp://{0}\",\"tcp://{1}:5300\",\"udp://{1}:5300\"]", agent.dns(), address);
    assert_eq!(agent.get("/v1/agent/self")["DebugConfig"]["DNSAddrs"].to_string(), expected);
}

#[test]
fn agent_does_not_start_with_unsupported_or_invalid_settings() {
    for (arguments, text) in [
        (&["-dev", "-hcl", "encrypt = \"x\""][..], "encrypt has invalid key"),
        (&["-dev", "-foo"], "flag provided but not defined: -foo"),
    ] {
        let mut agent = Agent::spawn(arguments, &[]);
        assert_eq!(agent.exit_code(), Some(1));
        agent.wait_for_log(text);
    }
}

#[test]
fn errors_in_all_files_are_reported_at_once() {
    let files = [
        ("a.hcl", "service {\n  name = \"a\"\n  port = \"80\"\n}\n"),
        ("b.json", "{\"services\": [{\"name\": \"b\", \"web\": 1}]}"),
        ("c.hcl", "checks {\n  id = \"c\"\n  grpc = \"127.0.0.1:1\"\n}\n"),
    ];
    let mut agent = Agent::spawn(&["-dev"], &files);
    assert_eq!(agent.exit_code(), Some(1));
    let named = |file: &str| agent.folder.join(file).display().to_string();
    for fault in [
        format!("{}:3:10: 'service.port' expected type 'int'", named("a.hcl")),
        format!("{}:1:36: invalid config key services[0].web", named("b.json")),
        format!("{}:1:1: checks: check \"c\": Interval must be > 0", named("c.hcl")),
    ] {
        agent.wait_for_log(&fault);
    }
}

#[test]
fn sighup_reloads_the_files_and_an_error_changes_nothing() {
    let service = |port: u16| format!("service {{\n  name = \"web\"\n  port = {port}\n}}\n");
    let agent = Agent::start_with(&["-dev"], &[("web.hcl", &service(80))]);
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 80 test-1.node.dc1.consul."]);
    fs::write(agent.folder.join("web.hcl"), service(81)).unwrap();
    agent.folder.write("db.hcl", "service { name = \"db\" }");
    agent.signal("HUP");
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 81 test-1.node.dc1.consul."]);
    assert_eq!(agent.answers("db.service.consul.", RecordType::A).len(), 1);
    agent.folder.write("web.hcl", "service { port = 82 }");
    fs::remove_file(agent.folder.join("db.hcl")).unwrap();
    agent.signal("HUP");
    agent.wait_for_log("Service name missing");
    assert_eq!(
        agent.answers("db.service.consul.", RecordType::A).len(),
        1,
        "no part of an invalid configuration is used"
    );
    fs::write(agent.folder.join("web.hcl"), service(83)).unwrap();
    agent.signal("HUP");
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 83 test-1.node.dc1.consul."]);
    agent.wait_for_answers("db.service.consul.", RecordType::A, &[]);
}

#[test]
fn service_with_a_failing_check_is_not_in_dns() {
    // No other test can take the port at this address while it is closed.
    let listener = std::net::TcpListener::bind((support::fresh_address(), 0)).unwrap();
    let target = listener.local_addr().unwrap();
    let file = format!(
        "service {{\n  name = \"web\"\n  port = 80\n  check {{\n    tcp = \"{target}\"\n    interval = \"1s\"\n    status = \"passing\"\n  }}\n}}\n"
    );
    let agent = Agent::start_with(&["-dev"], &[("web.hcl", &file)]);
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 80 test-1.node.dc1.consul."]);
    drop(listener);
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &[]);
    let _back = std::net::TcpListener::bind(target).unwrap();
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 80 test-1.node.dc1.consul."]);
}

#[test]
fn script_checks_must_be_enabled_and_report_by_exit_code() {
    let file = |program: &str| {
        format!(
            "checks {{\n  id = \"c\"\n  args = [\"/bin/sh\", \"-c\", \"{program}\"]\n  interval = \"1s\"\n}}\n"
        )
    };
    let mut refused = Agent::spawn(&["-dev"], &[("c.hcl", &file("exit 0"))]);
    assert_eq!(refused.exit_code(), Some(1));
    refused.wait_for_log("Scripts are disabled on this agent");
    let service = "service { name = \"web\" }";
    let agent = Agent::start_with(
        &["-dev", "-enable-local-script-checks"],
        &[("c.hcl", &file("exit 1")), ("web.hcl", service)],
    );
    let answer = [format!("A {}", agent.address)];
    agent.wait_for_answers("web.service.consul.", RecordType::A, &[&answer[0]]);
}

#[test]
fn service_is_visible_as_soon_as_its_registration_returns() {
    let agent = Agent::start(&["-dev"]);
    let body = r#"{"Name":"web","Port":80,"Address":"10.0.0.7","Check":{"TTL":"60s"}}"#;
    assert_eq!(agent.request("PUT", "/v1/agent/service/register", body), (200, String::new()));
    assert_eq!(
        agent.answers("web.service.consul.", RecordType::A),
        [] as [&str; 0],
        "the TTL check is critical before its first report"
    );
    assert_eq!(agent.request("PUT", "/v1/agent/check/pass/service:web?note=fine", "").0, 200);
    assert_eq!(agent.answers("web.service.consul.", RecordType::A), ["A 10.0.0.7"]);
    let health = agent.get("/v1/health/service/web?passing");
    assert_eq!(
        health[0]["Checks"].as_array().map(Vec::len),
        Some(2),
        "the check of the node and the check of the service: {health}"
    );
    assert_eq!(health[0]["Service"]["TaggedAddresses"]["lan_ipv4"]["Port"], 80);
    assert_eq!(agent.request("PUT", "/v1/agent/service/deregister/web", "").0, 200);
    assert_eq!(agent.answers("web.service.consul.", RecordType::A), [] as [&str; 0]);
    let catalog = r#"{"Node":"printer","Address":"10.0.0.90","Service":{"Service":"ipp","Port":631}}"#;
    assert_eq!(agent.request("PUT", "/v1/catalog/register", catalog).0, 200);
    assert_eq!(
        agent.answers("ipp.service.consul.", RecordType::SRV),
        ["SRV 1 1 631 printer.node.dc1.consul."]
    );
    let script = r#"{"Name":"s","Check":{"Args":["true"],"Interval":"1s"}}"#;
    let (status, text) = agent.request("PUT", "/v1/agent/service/register", script);
    assert_eq!(status, 500);
    assert!(text.starts_with("Scripts are disabled on this agent from remote calls"), "{text}");
    assert_eq!(agent.get("/v1/status/leader"), format!("{}:8300", agent.address));
    assert_eq!(agent.get("/v1/agent/self")["Config"]["NodeName"], "test-1");
}

#[test]
fn http_can_be_served_only_on_a_unix_socket() {
    let folder = Folder::new();
    let path = folder.join("http.sock");
    let hcl = format!(
        "-hcl=addresses {{ http = \"unix://{}\" }} unix_sockets {{ mode = \"0700\" }}",
        path.display()
    );
    let mut agent = Agent::start(&["-dev", &hcl]);
    let mut stream = UnixStream::connect(&path).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(b"GET /v1/status/leader HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 200"), "{answer}");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(TcpStream::connect(agent.http()).is_err(), "the TCP port is closed");
    agent.signal("TERM");
    agent.exit_code();
    assert!(!path.exists(), "the agent deletes its socket");
}

#[test]
fn agent_can_run_without_dns_or_http() {
    let agent = Agent::start(&["-dev", "-dns-port=-1"]);
    assert_eq!(agent.request("GET", "/v1/status/leader", "").0, 200);
    assert!(!agent.log().contains("  DNS:"), "{}", agent.log());
    agent.signal("INT");
    agent.wait_for_log("Caught");
    let agent = Agent::start(&["-dev", "-http-port=-1"]);
    agent.wait_for_answers("consul.service.consul", RecordType::A, &[&format!("A {}", agent.address)]);
    agent.signal("INT");
    agent.wait_for_log("Caught");
}

/// The serial number of the SOA record is the index of the catalog.
#[test]
fn unchanged_registrations_do_not_change_the_catalog() {
    let agent = Agent::start_with(&["-dev"], &[("web.hcl", "service { name = \"web\" }")]);
    agent.wait_for_answers("web.service.consul.", RecordType::A, &[&format!("A {}", agent.address)]);
    let serial = || {
        let message = ask(agent.dns(), "consul.", RecordType::SOA);
        message.answers[0].data.to_string()
    };
    let before = serial();
    for _ in 0..3 {
        assert_eq!(agent.request("PUT", "/v1/agent/reload", ""), (200, String::new()));
    }
    let same = r#"{"Name":"web"}"#;
    assert_eq!(agent.request("PUT", "/v1/agent/service/register", same), (200, String::new()));
    assert_eq!(serial(), before);
}

#[test]
fn changed_files_are_loaded_if_the_agent_watches_them() {
    let agent =
        Agent::start_with(&["-dev", "-auto-reload-config"], &[("web.hcl", r#"service { name = "web" }"#)]);
    let write = |name: &str, text: &str| fs::write(agent.folder.join(name), text).unwrap();
    let wait_for_services = |expected: &[&str]| {
        let names =
            || agent.get("/v1/agent/services").as_object().unwrap().keys().cloned().collect::<Vec<_>>();
        let found = || (names() == expected).then_some(());
        wait_for("the services", found, || format!("{:?}\n{}", names(), agent.log()));
    };
    wait_for_services(&["web"]);
    write("db.hcl", r#"service { name = "db" }"#);
    wait_for_services(&["db", "web"]);
    write("web.hcl", "service {");
    agent.wait_for_log("Reload config failed");
    fs::remove_file(agent.folder.join("web.hcl")).unwrap();
    wait_for_services(&["db"]);
}

#[test]
fn reload_command_reports_success_or_the_error() {
    let agent = Agent::start(&["-dev"]);
    let reload = || {
        let address = format!("-http-addr={}", agent.http());
        let out = std::process::Command::new(lictor_path()).args(["reload", &address]).output().unwrap();
        (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
    };
    assert_eq!(reload(), (Some(0), "Configuration reload triggered\n".into()));
    agent.folder.write("a.hcl", "domain = \"lan\"");
    agent.folder.write("web.hcl.new", "");
    let (code, text) = reload();
    assert!(
        code == Some(0) && text.contains("Warning: this change needs a restart of the agent: domain\n"),
        "{text}"
    );
    assert!(text.contains("Warning: skipping file ") && text.contains("web.hcl.new"), "{text}");
    assert_eq!(agent.put_ok("/v1/agent/reload", ""), "", "the response is Consul's without the parameter");
    agent.folder.write("a.hcl", "nonsense = 1");
    let (code, text) = reload();
    assert_eq!(code, Some(1));
    assert!(
        text.starts_with("Error reloading: Unexpected response code: 500 (") && text.contains("nonsense"),
        "{text}"
    );
}

#[test]
fn services_and_nodes_in_maintenance_are_not_in_dns() {
    let agent = Agent::start(&["-dev"]);
    let put = |path: &str| agent.request("PUT", path, "");
    for name in ["web", "db"] {
        let body = format!(r#"{{"Name":"{name}","Port":80,"Check":{{"TTL":"60s","Status":"passing"}}}}"#);
        assert_eq!(agent.request("PUT", "/v1/agent/service/register", &body).0, 200);
    }
    let here = |name: &str| agent.answers(&format!("{name}.service.consul."), RecordType::A).len();
    assert_eq!(put("/v1/agent/service/maintenance/WEB?enable=true&reason=new+disk"), (200, String::new()));
    assert_eq!(put("/v1/agent/service/maintenance/web?enable=true&reason=later"), (200, String::new()));
    assert_eq!((here("web"), here("db")), (0, 1));
    let check = &agent.get("/v1/agent/checks")["_service_maintenance:web"];
    for (key, value) in [
        ("Name", "Service Maintenance Mode"),
        ("Status", "critical"),
        ("Notes", "new disk"),
        ("Type", "maintenance"),
        ("ServiceID", "web"),
        ("ServiceName", "web"),
    ] {
        assert_eq!(check[key], value, "{check}");
    }
    assert_eq!(put("/v1/agent/maintenance?enable=true"), (200, String::new()));
    assert_eq!((here("web"), here("db")), (0, 0));
    let check = &agent.get("/v1/agent/checks")["_node_maintenance"];
    assert_eq!((&check["Name"], &check["Type"]), (&"Node Maintenance Mode".into(), &"maintenance".into()));
    assert_eq!(put("/v1/agent/reload").0, 200);
    assert_eq!((here("web"), here("db")), (0, 0), "maintenance continues after a reload");
    assert_eq!(put("/v1/agent/service/maintenance/web?enable=false"), (200, String::new()));
    assert_eq!(put("/v1/agent/maintenance?enable=false"), (200, String::new()));
    assert_eq!((here("web"), here("db")), (1, 1));
    let unknown = r#"Unknown service ID "x". Ensure that the service ID is passed, not the service name."#;
    assert_eq!(put("/v1/agent/service/maintenance/x?enable=true"), (404, unknown.into()));
    assert_eq!(put("/v1/agent/service/maintenance/x?enable=false"), (404, unknown.into()));
}

/// The command of the README that adds a service without a program.
const ADD: &str = "./target/debug/lictor services add db 5432";
/// A command of the README whose result depends on the first run of a check.
const EXPLAIN: &str = "./target/debug/lictor explain db.service.consul";

/// Runs the commands of the README in order. The agent is started as the README says, but with
/// its own address, which replaces 127.0.0.1 in the commands.
#[test]
fn readme_commands_work() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let readme = fs::read_to_string(root.join("README.md")).unwrap();
    let commands: Vec<&str> = readme.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let start = "cargo run -- agent -dev -config-dir examples/one-agent";
    assert!(commands.contains(&start), "{commands:?}");
    // A check of the example asks the agent itself, which has another address here.
    let (own, example) = (support::fresh_address(), examples().join("one-agent"));
    let read = |name| {
        fs::read_to_string(example.join(name)).unwrap().replace("127.0.0.1:8500", &format!("{own}:8500"))
    };
    let files = ["agent.hcl", "api.json", "web.hcl"].map(|name| (name, read(name)));
    let agent = Agent::start_at(own, &["-dev"], &files.each_ref().map(|(name, text)| (*name, text.as_str())));
    agent.wait_for_answers("web.service.consul.", RecordType::A, &["A 127.0.0.1", "A 127.0.0.2"]);
    assert!(commands.contains(&ADD), "{commands:?}");
    let folder = Folder::new();
    let binary = std::path::Path::new(lictor_path());
    let mut ran = 0;
    for command in commands.into_iter().filter(|command| ![start, ADD, EXPLAIN].contains(command)) {
        let program = command.split(' ').next().unwrap();
        if program != "lictor" && !program.contains('/') && !has(program) {
            continue;
        }
        let address = agent.address.to_string();
        let here = command.replace("127.0.0.1", &address).replace("./target/debug/lictor", "lictor");
        let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
        let output = run(piped("sh")
            .args(["-c", &here])
            .current_dir(&folder)
            .env("PATH", path)
            .env("CONSUL_HTTP_ADDR", agent.http().to_string()));
        let text = &output.stdout;
        assert!(output.is_success(), "{command}: {}", output.text());
        if let Some((_, after)) = readme.split_once(&format!("$ {command}\n")) {
            let mut expected: Vec<&str> = after
                .lines()
                .take_while(|line| !line.starts_with("```") && !line.starts_with("$ "))
                .collect();
            let mut found: Vec<&str> = text.lines().collect();
            expected.sort_unstable();
            found.sort_unstable();
            assert!(expected.is_empty() || found == expected, "{command}: {text}");
        }
        ran += 1;
    }
    assert!(ran >= 2, "{ran} commands were run");
    let (_, error, code) = run_cli(&agent, &Vec::from_iter(ADD.split(' ').skip(1)));
    assert!(code == 1 && error.contains("connection refused"), "{error}");
    agent.wait_for_answers("db.service.consul.", RecordType::SRV, &[]);
    for name in ["/v1/agent/service/db", "/v1/agent/service/api"] {
        assert_eq!(agent.request("GET", name, "").0, 200, "{name}: registered as the README says");
    }
    let (_, expected) =
        readme.split_once(&format!("$ {EXPLAIN}\n")).expect("the README contains this command");
    let expected: Vec<&str> = expected.split("```").next().unwrap().split_whitespace().collect();
    let explain = || {
        let text = run_cli(&agent, &["explain", "db.service.consul"]).0.replace(" or earlier", "");
        // The README leaves out the last paragraph, which lists the users.
        let text = text.rsplit_once("\n\n").unwrap_or_default().0.to_string();
        let time = text.split_once(" since ").and_then(|(_, rest)| rest.split_once(" UTC"));
        let text = time.map_or(text.clone(), |(time, _)| text.replace(time, "03:12:07"));
        text.replace(&agent.address.to_string(), "127.0.0.1").replace("test-1", "oak")
    };
    let is_expected = || explain().split_whitespace().eq(expected.iter().copied()).then_some(());
    wait_for("the explanation in the README", is_expected, explain);
    assert_eq!(run_cli(&agent, &["services", "remove", "-yes", "db"]).2, 0);
    assert_eq!(agent.request("GET", "/v1/agent/service/db", "").0, 404);
}

const ROOT: &str = "5f6d5a39-6d8c-4b0b-8b47-3c1d9a2a7f10";
const RECOVERY: &str = "c3c5a6b0-3b7d-4a54-9d3c-0f2a7a1b9e42";
const UNKNOWN: &str = "0d2f2a53-8c1b-4f1e-a7c4-2b6f0e9d7c35";

/// Returns the number of nodes that a client with this token sees. An empty secret means that the request has no token.
fn visible_nodes(agent: &Agent, secret: &str) -> usize {
    agent.get(&format!("/v1/catalog/nodes?token={secret}")).as_array().unwrap().len()
}

/// Waits until the leader has created the built-in policies and the token in the configuration.
fn wait_for_acls(agent: &Agent, secret: &str) {
    let is_known = || agent.request("GET", &format!("/v1/acl/policies?token={secret}"), "").0 == 200;
    wait_for("the first token", || is_known().then_some(()), || agent.log());
}

#[test]
fn tokens_in_the_configuration_are_used() {
    let file = |tokens: &str| {
        format!(
            r#"acl {{ enabled = true, default_policy = "deny", tokens {{ initial_management = "{ROOT}", agent_recovery = "{RECOVERY}" {tokens} }} }}"#
        )
    };
    let agent = Agent::start_with(&["-dev"], &[("acl.hcl", &file(""))]);
    wait_for_acls(&agent, ROOT);
    assert_eq!((visible_nodes(&agent, ROOT), agent.request("GET", "/v1/catalog/nodes", "").0), (1, 403));
    let unknown = agent.request("GET", &format!("/v1/catalog/nodes?token={UNKNOWN}"), "");
    assert_eq!(unknown, (403, "ACL not found".into()));
    let (status, text) = agent.request("PUT", "/v1/acl/bootstrap", "");
    assert!(status == 403 && text.contains("no longer allowed"), "the ACLs are bootstrapped: {text}");

    let own = agent.get(&format!("/v1/agent/self?token={RECOVERY}"));
    assert_eq!(own["DebugConfig"]["ACLResolverSettings"]["ACLDefaultPolicy"], "deny");
    assert_eq!(own["DebugConfig"]["ACLTokens"]["ACLAgentRecoveryToken"], "hidden");
    assert_eq!(own["Member"]["Tags"]["acls"], "1");
    assert_eq!(own["Stats"]["consul"]["acl"], "enabled");
    assert_eq!(agent.get(&format!("/v1/agent/members?token={RECOVERY}")).as_array().unwrap().len(), 1);
    let (status, text) = agent.request("GET", &format!("/v1/kv/a?token={RECOVERY}"), "");
    assert!(status == 403 && text.contains("AccessorID 'agent-recovery:test-1' lacks"), "{text}");

    fs::write(agent.folder.join("acl.hcl"), file(&format!(r#", default = "{ROOT}""#))).unwrap();
    let reload = format!("/v1/agent/reload?token={RECOVERY}");
    assert_eq!(agent.request("PUT", &reload, ""), (200, String::new()));
    assert_eq!(visible_nodes(&agent, ""), 1, "requests without a token use the default one");
    let log = agent.log();
    assert!([ROOT, RECOVERY].iter().all(|secret| !log.contains(secret) && !own.to_string().contains(secret)));
}

#[test]
fn recovery_token_needs_no_server() {
    let data = Folder::new();
    let data_dir = data.data_flag();
    let hcl = format!(r#"-hcl=acl {{ enabled = true, tokens {{ agent_recovery = "{RECOVERY}" }} }}"#);
    let agent = Agent::start(&[&data_dir, &hcl]);
    let own = agent.get(&format!("/v1/agent/self?token={RECOVERY}"));
    assert_eq!(own["Stats"]["consul"]["acl"], "enabled");
    let path = format!("/v1/agent/token/default?token={RECOVERY}");
    assert_eq!(agent.request("PUT", &path, r#"{"Token":""}"#), (200, String::new()));
    drop(agent);
}

#[test]
fn bootstrap_creates_a_token_that_the_agent_can_save_and_use() {
    let data = Folder::new();
    let data_dir = data.data_flag();
    let hcl = r#"-hcl=acl { enabled = true, default_policy = "deny", enable_token_persistence = true }"#;
    let start = || Agent::start(&["-server", "-bootstrap-expect=1", &data_dir, hcl]);
    let agent = start();
    wait_for(
        "the built-in policies",
        || {
            let (status, text) = agent.request("PUT", "/v1/acl/bootstrap", r#"{"BootstrapSecret":"abc"}"#);
            (status == 500 && text == "uuid string is wrong length").then_some(())
        },
        || agent.log(),
    );
    let unknown = agent.request("GET", &format!("/v1/catalog/nodes?token={UNKNOWN}"), "");
    assert!(unknown.0 == 403 && unknown.1.starts_with("ACL system must be bootstrapped"), "{unknown:?}");
    let secret = |body: &str| {
        let (status, text) = agent.request("PUT", "/v1/acl/bootstrap", body);
        assert_eq!(status, 200, "{text}");
        let token: serde_json::Value = serde_json::from_str(&text).unwrap();
        token["SecretID"].as_str().unwrap().to_string()
    };
    assert_eq!(secret(&format!(r#"{{"BootstrapSecret":"{ROOT}"}}"#)), ROOT);
    let (status, text) = agent.request("PUT", "/v1/acl/bootstrap", "");
    let index = text.split_once("reset index: ").and_then(|(_, rest)| rest.split_once(')')).unwrap().0;
    assert_eq!(status, 403);
    fs::write(data.join("acl-bootstrap-reset"), index).unwrap();
    let other = secret("");
    assert!(!data.join("acl-bootstrap-reset").exists(), "the file permits one bootstrap only");
    assert_eq!((visible_nodes(&agent, ROOT), visible_nodes(&agent, &other)), (1, 1));

    assert_eq!(agent.request("GET", "/v1/catalog/nodes", "").0, 403);
    let body = format!(r#"{{"Token":"{other}"}}"#);
    let path = format!("/v1/agent/token/default?token={ROOT}");
    assert_eq!(agent.request("PUT", &path, &body), (200, String::new()));
    assert_eq!(visible_nodes(&agent, ""), 1);
    drop(agent);
    let agent = start();
    assert_eq!(visible_nodes(&agent, ""), 1, "the agent still uses the token after a restart");
    drop(agent);
}
