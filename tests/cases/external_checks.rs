//! A real server checks hosts without an agent, and sends only what its configuration allows.

use std::{
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::{Value, json};

use crate::support::{Process, exchange_bytes, fresh_address, run, site::Site, wait_for};

/// An HTTP server that redirects `/to/ADDRESS` to that address, and answers everything else with a secret.
struct Target {
    address: SocketAddr,
    /// The first line of each connection.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Target {
    fn start(ip: Ipv4Addr) -> Target {
        let listener = TcpListener::bind((ip, 0)).unwrap();
        let target = Target { address: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = target.requests.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let first = head.first().cloned().unwrap_or_default();
                let response = match first.split(' ').nth(1).and_then(|path| path.strip_prefix("/to/")) {
                    Some(to) => format!("HTTP/1.1 302 Found\r\nLocation: http://{to}/\r\n\r\n"),
                    None => "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret".into(),
                };
                requests.lock().unwrap().push(first);
                let _is_closed = (&stream).write_all(response.as_bytes());
            }
        });
        target
    }

    fn has_received(&self, start: &str) -> bool {
        self.requests.lock().unwrap().iter().any(|line| line.starts_with(start))
    }
}

/// Sends a request with the token of the administrator, and returns the JSON of the response.
fn send(site: &Site, method: &str, path: &str, body: &Value) -> Value {
    let header = format!("X-Consul-Token: {}\r\n", site.admin_flag().trim_start_matches("-token="));
    let (http, body) = ((site.address, 8500).into(), body.to_string());
    let (status, response) =
        exchange_bytes(http, method, path, &header, body.as_bytes(), crate::support::DEADLINE).unwrap();
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&response));
    serde_json::from_slice(&response).unwrap_or_default()
}

/// Waits until a check of the node `rds` has a status, and an output with this end.
fn wait_for_check(site: &Site, id: &str, status: &str, end: &str) {
    let read = || send(site, "GET", "/v1/health/node/rds", &Value::Null);
    let is_expected = |check: &Value| {
        check["CheckID"] == id
            && check["Status"] == status
            && check["Output"].as_str().unwrap().ends_with(end)
    };
    let found = || read().as_array().unwrap().iter().any(is_expected).then_some(());
    wait_for(&format!("{id} to be {status} with {end:?}"), found, || format!("{:#}", read()));
}

#[test]
fn server_sends_only_what_its_configuration_allows() {
    let [inside, outside, local] = [fresh_address(), fresh_address(), Ipv4Addr::LOCALHOST].map(Target::start);
    let (at, beyond, ip) = (inside.address, outside.address, inside.address.ip());
    let site = Site::start("oak", &[]);
    let admin = site.admin_flag();
    let configure = |more: &str| {
        let block =
            format!(r#"lictor {{ external_checks {{ networks = ["{ip}", "{}"] {more} }} }}"#, site.address);
        site.folder.write("external.hcl", &block);
        run(&mut site.command(&["reload", &admin])).success();
    };

    // The command warns while the servers run no checks.
    let flags = [admin.clone(), format!("-address={ip}"), format!("-http=http://{at}/health")];
    let registered = run(site.command(&["services", "register", "-external", "-name=pay"]).args(&flags));
    assert!(registered.is_success() && registered.stderr.contains("never checked"), "{registered:?}");
    configure("");
    site.run_until(&["explain", "pay"], |explained| explained.is_success());
    let own_node =
        run(site.command(&["services", "register", "-external", "-name=pay", "-node=oak"]).args(&flags));
    assert!(own_node.stderr.contains("lacks the metadata external-node=true"), "{own_node:?}");

    let datagrams = UdpSocket::bind((ip, 0)).unwrap();
    let program_ran = site.folder.join("program-ran");
    let not_in_networks = "is not in lictor.external_checks.networks";
    let cases = [
        ("get", json!({"HTTP": format!("http://{at}/")}), "passing", ": 200 OK"),
        ("head", json!({"HTTP": format!("http://{at}/"), "Method": "HEAD"}), "passing", ": 200 OK"),
        ("tcp", json!({"TCP": at}), "passing", "Success"),
        ("udp", json!({"UDP": datagrams.local_addr().unwrap(), "Timeout": "100ms"}), "passing", "Success"),
        ("grpc", json!({"GRPC": at}), "critical", ""),
        ("redirect", json!({"HTTP": format!("http://{at}/to/{at}")}), "passing", ": 200 OK"),
        ("redirect-out", json!({"HTTP": format!("http://{at}/to/{beyond}")}), "critical", not_in_networks),
        ("lookup", json!({"TCP": format!("localhost:{}", local.address.port())}), "warning", not_in_networks),
        ("http-out", json!({"HTTP": format!("http://{beyond}/")}), "warning", not_in_networks),
        ("udp-out", json!({"UDP": beyond}), "warning", not_in_networks),
        ("grpc-out", json!({"GRPC": beyond}), "warning", not_in_networks),
        ("h2ping-out", json!({"H2PING": beyond}), "warning", not_in_networks),
        ("post", json!({"HTTP": format!("http://{at}/"), "Method": "POST"}), "warning", "allow_methods"),
        ("agent", json!({"TCP": format!("{}:8500", site.address)}), "warning", "allow_agent_ports"),
        ("program", json!({"ScriptArgs": ["touch", program_ran], "Interval": "1s"}), "warning", ""),
    ];
    let checks = cases
        .iter()
        .map(|(id, definition, ..)| json!({"CheckID": id, "Status": "warning", "Definition": definition}));
    let body = json!({
        "Node": "rds", "Address": ip, "NodeMeta": {"external-node": "true"}, "Checks": Vec::from_iter(checks),
    });
    send(&site, "PUT", "/v1/catalog/register", &body);
    cases.iter().for_each(|(id, _, status, end)| wait_for_check(&site, id, status, end));
    assert!(!inside.has_received("POST"));
    let status = run(&mut site.command(&["status"])).stdout;
    assert!(
        status.contains("check_refused") && status.contains("only an agent runs a check of this type"),
        "{status}"
    );

    configure(r#", allow_methods = ["POST"], allow_response_bodies = true, allow_agent_ports = true"#);
    wait_for_check(&site, "post", "passing", "200 OK Output: secret");
    wait_for_check(&site, "agent", "passing", "Success");
    assert!(!outside.has_received("") && !local.has_received("") && !program_ran.exists());
}

#[test]
fn reload_reads_the_authorities_of_the_system() {
    let mut site = Site::start("oak", &[]);
    let ip = site.address;
    site.folder.write(
        "external.hcl",
        &format!(r#"lictor {{ external_checks {{ networks = ["{ip}"], allow_agent_ports = true }} }}"#),
    );
    site.folder.write("keys/system.pem", "");
    let system = site.folder.join("keys/system.pem");
    site.agent = None;
    let mut agent = site.command(&["agent", &format!("-config-dir={}", site.folder.display())]);
    site.agent = Some(Process::start(agent.env("SSL_CERT_FILE", &system).env_remove("SSL_CERT_DIR")));
    site.run_until(&["status"], |status| status.is_success());

    let flags =
        [format!("-address={ip}"), format!("-tcp={ip}:8501"), "-check-tls".into(), "-interval=1s".into()];
    let register = |more: &[&str]| {
        run(site.command(&["services", "register", "-external", "-node=rds"]).args(&flags).args(more))
            .success()
    };
    assert!(register(&["-name=any", "-check-skip-verify"]).contains("is passing"));
    assert!(register(&["-name=pay"]).contains("is critical"));
    std::fs::copy(site.folder.join("keys/ca.pem"), system).unwrap();
    run(&mut site.command(&["reload"])).success();
    wait_for_check(&site, "service:pay", "passing", "Success");
}
