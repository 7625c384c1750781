//! Tests of the log, and of clients that follow the log or the metrics over HTTP.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::PathBuf,
};

use hickory_proto::rr::RecordType;

use crate::support::{Agent, DEADLINE, ask, ask_tcp, wait_for};

/// A connection of a client that follows the log. The headers of the response are already read.
struct Follower(BufReader<TcpStream>);

impl Follower {
    fn start(agent: &Agent, path: &str) -> Follower {
        let mut stream = TcpStream::connect(agent.http()).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let mut follower = Follower(BufReader::new(stream));
        let mut head = follower.line();
        assert!(head.contains(" 200 "), "{head}");
        while head != "\r\n" {
            head = follower.line();
        }
        follower
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line
    }

    /// Reads until a line contains `wanted`. Lines with chunk lengths are skipped.
    fn read_until(&mut self, wanted: &str) -> String {
        loop {
            let line = self.line();
            assert!(!line.is_empty(), "the stream ended before {wanted:?}");
            if line.contains(wanted) {
                return line;
            }
        }
    }
}

/// Reports a result of the TTL check `c`, for example `fail/c?note=full`.
fn report(agent: &Agent, result: &str) {
    let (status, text) = agent.request("PUT", &format!("/v1/agent/check/{result}"), "");
    assert_eq!(status, 200, "{text}");
}

fn start() -> Agent {
    let check = r#"check { id = "c" name = "c" ttl = "1h" }"#;
    Agent::start_with(&["-dev", "-log-level=info"], &[("c.hcl", check)])
}

/// Returns the open sockets of the agent.
fn sockets(agent: &Agent) -> BTreeSet<PathBuf> {
    let folder = format!("/proc/{}/fd", agent.id());
    let targets =
        std::fs::read_dir(folder).unwrap().flatten().filter_map(|fd| std::fs::read_link(fd.path()).ok());
    targets.filter(|target| target.to_string_lossy().starts_with("socket:")).collect()
}

/// Lines of the log that contain a text, without their time.
fn logged(agent: &Agent, text: &str) -> Vec<String> {
    let log = agent.log();
    let lines = log.lines().filter(|line| line.contains(text));
    lines.filter_map(|line| Some(line.split_once(' ')?.1.to_string())).collect()
}

#[test]
fn failing_and_recovered_checks_are_logged_once() {
    let agent = start();
    for change in ["fail/c?note=disk+full", "fail/c?note=disk+still+full", "warn/c?note=90%25", "pass/c"] {
        report(&agent, change);
    }
    agent.wait_for_log("Check is now passing");
    let expected = [
        r#"[WARN]  agent: Check is now critical: check=c output="disk full""#,
        "[WARN]  agent: Check is now warning: check=c output=90%",
        "[INFO]  agent: Check is now passing: check=c",
    ];
    assert_eq!(logged(&agent, "Check is now"), expected);
}

#[test]
fn checks_that_fail_because_scripts_were_disabled_are_logged() {
    let scripts = |enabled: bool| format!("enable_script_checks = {enabled}");
    let agent = Agent::start_with(&["-dev"], &[("a.hcl", &scripts(true))]);
    let put = |path: &str, body: &str| assert_eq!(agent.request("PUT", path, body).0, 200, "{path}");
    put("/v1/agent/check/register", r#"{"Name":"c","Args":["true"],"Interval":"1h","Status":"passing"}"#);
    std::fs::write(agent.folder.join("a.hcl"), scripts(false)).unwrap();
    put("/v1/agent/reload", "");
    agent.wait_for_log("[WARN]  agent: Check is now critical: check=c output=\"Scripts are disabled");
}

#[test]
fn registrations_are_logged() {
    let agent = start();
    assert_eq!(logged(&agent, "egistered"), ["[INFO]  agent: Registered check: check=c"]);
    let put = |path: &str, body: &str| assert_eq!(agent.request("PUT", path, body).0, 200, "{path}");
    let web = r#"{"Name":"web","Check":{"CheckID":"up","TTL":"1h"}}"#;
    put("/v1/agent/service/register", web);
    put("/v1/agent/service/register", web); // changes nothing
    put("/v1/agent/service/deregister/web", "");
    std::fs::remove_file(agent.folder.join("c.hcl")).unwrap();
    put("/v1/agent/reload", "");
    agent.wait_for_log("Deregistered check: check=c");
    let expected = [
        "[INFO]  agent: Registered check: check=c",
        "[INFO]  agent: Registered service: service=web",
        "[INFO]  agent: Registered check: check=up service=web",
        "[INFO]  agent: Deregistered service: service=web",
        "[INFO]  agent: Deregistered check: check=up service=web",
        "[INFO]  agent: Deregistered check: check=c",
    ];
    assert_eq!(logged(&agent, "egistered"), expected);
}

#[test]
fn http_requests_and_dns_queries_are_logged_at_debug() {
    let agent = Agent::start(&["-dev", "-log-level=debug", "-recursor=127.0.0.1:1"]);
    assert_eq!(agent.request("GET", "/v1/kv/none?token=s3cret&raw", "").0, 404);
    agent.wait_for_log("url=\"/v1/kv/none?");
    let request = &logged(&agent, "/v1/kv/none")[0];
    let start = r#"[DEBUG] agent.http: Request finished: from="#;
    assert!(request.starts_with(start) && request.contains(" latency="), "{request}");
    let end = r#" method=GET status=404 url="/v1/kv/none?token=<hidden>&raw""#;
    assert!(request.ends_with(end) && !agent.log().contains("s3cret"), "{request}");

    ask(agent.dns(), "none.service.consul.", RecordType::SRV);
    ask_tcp(agent.dns(), "consul.", RecordType::SOA);
    // The recursor does not respond, so that this response is written by another task.
    ask(agent.dns(), "example.com.", RecordType::A);
    let query = |rest: &str| format!("[DEBUG] agent.dns: DNS query answered: client=127.0.0.1 {rest}");
    agent.wait_for_log("name=example.com.");
    let expected = [
        query("name=none.service.consul. rcode=NXDOMAIN type=SRV"),
        query("name=consul. rcode=NOERROR type=SOA"),
        query("name=example.com. rcode=SERVFAIL type=A"),
    ];
    assert_eq!(logged(&agent, "DNS query answered"), expected);
}

#[test]
fn follower_at_debug_receives_a_line_from_a_quiet_agent() {
    let agent = start();
    let mut follower = Follower::start(&agent, "/v1/agent/monitor?loglevel=debug");
    let line = follower.read_until("A client follows the log");
    assert!(line.ends_with("[DEBUG] agent: A client follows the log: level=DEBUG\n"), "{line}");
}

#[test]
fn each_follower_chooses_its_log_level() {
    let agent = start();
    let mut debug = Follower::start(&agent, "/v1/agent/monitor?loglevel=debug");
    let mut json = Follower::start(&agent, "/v1/agent/monitor?loglevel=DEBUG&logjson");
    let mut warnings = Follower::start(&agent, "/v1/agent/monitor?loglevel=warn");
    report(&agent, "pass/c");
    let line = debug.read_until("Check status updated");
    assert!(line.ends_with("Z [DEBUG] agent: Check status updated: check=c status=passing\n"), "{line}");
    let line = json.read_until("Check status updated");
    let line: serde_json::Value =
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
    assert_eq!(
        (&line["@level"], &line["check"], &line["status"]),
        (&"debug".into(), &"c".into(), &"passing".into())
    );
    assert!(!agent.log().contains("[DEBUG]"), "{}", agent.log());
    // A changed key that cannot be reloaded causes a warning.
    agent.folder.write("d.hcl", "log_json = true");
    assert_eq!(agent.request("PUT", "/v1/agent/reload", "").0, 200);
    let first = loop {
        let line = warnings.line();
        if line.contains('[') {
            break line;
        }
    };
    assert!(
        first.contains("[WARN]  agent: this key has changed"),
        "the client receives only warnings and errors: {first}"
    );
}

#[test]
#[cfg(target_os = "linux")]
fn followers_are_limited_and_end_with_the_agent() {
    let mut agent = start();
    let followers: Vec<Follower> = (0..32).map(|_| Follower::start(&agent, "/v1/agent/monitor")).collect();
    // The agent can also open and close sockets for its own work.
    let open = sockets(&agent);
    let (status, text) = agent.request("GET", "/v1/agent/monitor", "");
    assert_eq!((status, &*text), (429, "Too many clients follow the log of this agent, try again later"));
    drop(followers);
    let closed = || open.difference(&sockets(&agent)).count();
    wait_for("the connections to end", || (closed() >= 32).then_some(()), || closed().to_string());
    let mut last = Follower::start(&agent, "/v1/agent/monitor");
    let mut metrics = Follower::start(&agent, "/v1/agent/metrics/stream");
    agent.signal("TERM");
    let mut rest = String::new();
    last.0.read_to_string(&mut rest).unwrap();
    assert!(rest.contains("agent: Caught: signal=terminated") && rest.ends_with("0\r\n\r\n"), "{rest}");
    metrics.0.read_to_string(&mut rest).unwrap();
    assert_eq!(agent.exit_code(), Some(1));
}
