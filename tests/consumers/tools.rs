//! Tests with tools that use Consul: OpenTofu, Traefik, and uploads of curl. `.ci/install` installs them.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
};

use serde_json::{Value, json};

use crate::support::{
    Agent, DEADLINE, Folder, Process, certificate, fresh_address, host::Host, installed, piped, require, run,
    wait_for,
};

/// A server, and a client agent that also listens for HTTPS on port 8501. Their default token has all rights.
struct Datacenter {
    server: Host,
    client: Host,
    certificates: Folder,
}

impl Datacenter {
    fn start() -> Datacenter {
        let (mut server, mut client) = (Host::new("ash"), Host::new("elm"));
        let certificates =
            certificate::create(&[&format!("-client -additional-ipaddress={}", client.address)]);
        let [file, key] = ["", "-key"].map(|end| certificates.join(format!("dc1-client-consul-0{end}.pem")));
        let https = format!(
            "ports {{ https = 8501 }} tls {{ https {{ cert_file = {file:?}, key_file = {key:?} }} }}"
        );
        server.start(&[], &["-server", "-bootstrap"]);
        client.start(&[server.address], &["-hcl", &https]);
        client.wait_for_write("ready");
        Datacenter { server, client, certificates }
    }

    fn ca_file(&self) -> String {
        self.certificates.join("consul-agent-ca.pem").display().to_string()
    }
}

/// Sends a whole request before it reads, as Python's clients do. Returns the response.
fn send_then_read(server: SocketAddr, head: &str, body: &[u8]) -> String {
    let mut stream = TcpStream::connect(server).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let head = format!("{head}\r\nHost: test\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap_or_else(|error| panic!("{head}: {error}"));
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap_or_else(|error| panic!("{head}: {error}"));
    response
}

#[test]
fn errors_before_the_end_of_a_large_body_can_be_read() {
    require!("curl");
    let datacenter = Datacenter::start();
    // This is more than the buffers of a connection hold.
    let body = vec![b'x'; 16 << 20];
    let file = datacenter.certificates.join("body");
    fs::write(&file, &body).unwrap();
    for (path, status) in [
        ("/v1/kv/large", "413"),
        ("/v1/txn", "413"),
        ("/v1/snapshot?token=anonymous", "403"),
        ("/v1/snapshot", "500"),
        ("/v1/unknown", "404"),
        ("/v1/status/leader", "405"),
    ] {
        for host in [&datacenter.server, &datacenter.client] {
            let response = send_then_read(host.http(), &format!("PUT {path} HTTP/1.1"), &body);
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status} ")),
                "{path} at {}: {response}",
                host.name
            );
        }
        for version in ["--http1.1", "--http2"] {
            let mut curl = piped("curl");
            curl.args([
                "-sS",
                version,
                "--noproxy",
                "*",
                "-o",
                "/dev/null",
                "-w",
                "%{http_code}",
                "-H",
                "Expect:",
            ]);
            curl.args(["--cacert", &datacenter.ca_file(), "-T"]).arg(&file);
            let output = run(curl.arg(format!("https://{}:8501{path}", datacenter.client.address)));
            assert_eq!(output.success(), status, "{path} with {version}");
        }
    }
    let long_head = format!("PUT /v1/kv/a HTTP/1.1\r\nCookie: {}", "x".repeat(100_000));
    assert!(send_then_read(datacenter.client.http(), &long_head, &body).starts_with("HTTP/1.1 431 "));
}

/// OpenTofu splits its state into several keys after it has received the status 413.
#[test]
fn opentofu_stores_a_state_that_is_larger_than_a_key() {
    let Some(program) = installed("clients/opentofu/bin/tofu") else { return };
    let (datacenter, folder) = (Datacenter::start(), Folder::new());
    let value = "0123456789".repeat(500_000);
    folder.write("value.txt", &value);
    let address = datacenter.client.address;
    let backend = json!({
        "address": format!("{address}:8501"), "scheme": "https", "ca_file": datacenter.ca_file(), "path": "tofu/state",
    });
    let output = json!({"value": "${file(\"value.txt\")}", "sensitive": true});
    let configuration = json!({"terraform": {"backend": {"consul": backend}}, "output": {"large": output}});
    folder.write("main.tf.json", &configuration.to_string());
    let tofu = |words: &[&str]| {
        let mut command = piped(&program);
        command.env_clear().env("HOME", &folder).env("CHECKPOINT_DISABLE", "1").current_dir(&folder);
        run(command.args(words)).success()
    };
    tofu(&["init", "-input=false"]);
    tofu(&["apply", "-auto-approve", "-input=false"]);
    assert!(!folder.join("errored.tfstate").exists());
    let index: Value = datacenter.server.get("/v1/kv/tofu/state?raw");
    assert!(index["chunks"].as_array().is_some_and(|chunks| chunks.len() > 1), "{index}");
    assert!(tofu(&["output", "-raw", "large"]) == value, "the state has another value");
}

#[test]
fn traefik_routes_to_services_of_the_catalog_and_of_keys() {
    let Some(program) = installed("clients/traefik/bin/traefik") else { return };
    let (agent, address) = (Agent::start(&["-dev"]), SocketAddr::from((fresh_address(), 8080)));
    // The service behind both routes is the HTTP API of the agent.
    let api = agent.http();
    agent.put_ok("/v1/kv/traefik/http/services/api/loadbalancer/servers/0/url", &format!("http://{api}"));
    agent.put_ok("/v1/kv/traefik/http/routers/api/service", "api");
    agent.put_ok("/v1/kv/traefik/http/routers/api/rule", "Path(`/v1/status/leader`)");
    let traefik = Process::start(piped(program).env_clear().args([
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        &format!("--entryPoints.web.address={address}"),
        &format!("--providers.consul.endpoints={api}"),
        &format!("--providers.consulCatalog.endpoint.address={api}"),
        "--providers.consulCatalog.exposedByDefault=false",
        "--providers.consulCatalog.watch=true",
        "--providers.providersThrottleDuration=10ms",
    ]));
    let wait_for_status = |path: &str, expected: u16| {
        let response = || crate::support::try_request(address, "GET", path, "");
        let has_status = || response().ok().filter(|(status, _)| *status == expected);
        wait_for(path, has_status, || format!("{:?}\n{}", response(), traefik.log()));
    };
    wait_for_status("/v1/status/leader", 200);
    let tags = ["traefik.enable=true", "traefik.http.routers.web.rule=Path(`/v1/status/peers`)"];
    let check = json!({"CheckID": "up", "TTL": "10m", "Status": "passing"});
    let service =
        json!({"Name": "web", "Address": api.ip(), "Port": api.port(), "Tags": tags, "Check": check});
    agent.put_ok("/v1/agent/service/register", &service.to_string());
    wait_for_status("/v1/status/peers", 200);
    agent.put_ok("/v1/agent/check/fail/up", "");
    wait_for_status("/v1/status/peers", 404);
}
