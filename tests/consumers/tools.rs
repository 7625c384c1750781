//! Tests with tools that use Consul: OpenTofu, Traefik, client libraries, `consul snapshot`, and uploads of curl.
//! `.ci/install` installs them. All but curl take their token and their settings from `docs/connect/programs.md`.

use std::{
    env, fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    process::Command,
};

use serde_json::{Value, json};

use crate::support::{
    Backend, DEADLINE, Folder, Process, certificate, host::Host, installed, piped, programs::Datacenter,
    require, run, try_request, wait_for,
};

/// A server, and a client agent that also listens for HTTPS on port 8501. Their default token has all rights.
struct OpenDatacenter {
    server: Host,
    client: Host,
    certificates: Folder,
}

impl OpenDatacenter {
    fn start() -> OpenDatacenter {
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
        OpenDatacenter { server, client, certificates }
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
    let datacenter = OpenDatacenter::start();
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
    let token = datacenter.token("OpenTofu", "opentofu");
    let value = "0123456789".repeat(500_000);
    folder.write("value.txt", &value);
    folder.write("backend.tf", &datacenter.block("OpenTofu", "terraform"));
    let output = json!({"value": "${file(\"value.txt\")}", "sensitive": true});
    folder.write("main.tf.json", &json!({"output": {"large": output}}).to_string());
    let tofu = |words: &[&str]| {
        let mut command = piped(&program);
        command.env_clear().env("HOME", &folder).env("CHECKPOINT_DISABLE", "1").current_dir(&folder);
        run(command.envs(token.variable()).args(words)).success()
    };

    // The state is written over HTTPS.
    let address = format!("-backend-config=address={}:8501", datacenter.client.address);
    let authority = datacenter.client.folder.join("keys/ca.pem");
    let ca_file = format!("-backend-config=ca_file={}", authority.display());
    tofu(&["init", "-input=false", &address, "-backend-config=scheme=https", &ca_file]);
    tofu(&["apply", "-auto-approve", "-input=false"]);
    assert!(!folder.join("errored.tfstate").exists());
    let index: Value = datacenter.get("/v1/kv/tofu/state?raw");
    assert!(index["chunks"].as_array().is_some_and(|chunks| chunks.len() > 1), "{index}");
    assert!(tofu(&["output", "-raw", "large"]) == value, "the state has another value over HTTPS");

    // From here on, the backend is exactly that of the manual.
    tofu(&["init", "-input=false", "-reconfigure"]);
    assert!(tofu(&["output", "-raw", "large"]) == value, "the state has another value");
    tofu(&["workspace", "new", "staging"]);
    assert!(datacenter.get("/v1/kv/tofu/state-env:staging?raw").is_object());
    datacenter.assert_refused(&token, &["GET /v1/kv/tofu/state2", "PUT /v1/kv/tofu/other x", REGISTER_DB]);
}

/// A request that only a token for the service `db` may send.
const REGISTER_DB: &str = r#"PUT /v1/agent/service/register {"Name": "db"}"#;

#[test]
fn traefik_routes_to_services_of_the_catalog_and_of_keys() {
    let Some(programs) = installed("clients/traefik/bin") else { return };
    let datacenter = Datacenter::start();
    let host = &datacenter.client;
    let token = datacenter.token("Traefik", "traefik");
    let (api, web) = (Backend::start(host.address, "api"), Backend::start(host.address, "web"));
    for (key, value) in [
        ("services/api/loadbalancer/servers/0/url", &*format!("http://{}", api.addr)),
        ("routers/api/service", "api"),
        ("routers/api/rule", "Path(`/api`)"),
    ] {
        datacenter.administer("PUT", &format!("/v1/kv/traefik/http/{key}"), value);
    }
    let script = format!(r#"exec {} "$@""#, datacenter.block("Traefik", "sh").trim());
    let mut command = piped("/bin/sh");
    command.env_clear().env("PATH", programs).envs(token.variable()).args(["-c", &script, "sh"]);
    let traefik = Process::start(command.args([
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        &format!("--providers.consul.endpoints={}", datacenter.http()),
        "--providers.providersThrottleDuration=10ms",
    ]));
    let wait_for_response = |path: &str, status: u16, text: &str| {
        let response = || try_request((host.address, 8080).into(), "GET", path, "");
        let is_expected = || response().ok().filter(|found| found.0 == status && found.1.contains(text));
        wait_for(path, is_expected, || format!("{:?}\n{}", response(), traefik.log()));
    };
    wait_for_response("/api", 200, "api");
    datacenter.administer("PUT", "/v1/kv/traefik/http/routers/api/rule", "Path(`/v2`)");
    wait_for_response("/v2", 200, "api");

    let service = datacenter.block("Traefik", "hcl").replace("8081", &web.addr.port().to_string());
    host.folder.write("web.hcl", &service);
    run(&mut host.command(&["reload"])).success();
    let check = json!({"Name": "up", "ServiceID": "web", "TTL": "10m", "Status": "passing"});
    datacenter.administer("PUT", "/v1/agent/check/register", &check.to_string());
    wait_for_response("/", 200, "web");
    datacenter.administer("PUT", "/v1/agent/check/fail/up", "");
    wait_for_response("/", 404, "not found");
    datacenter.assert_refused(&token, &["PUT /v1/kv/traefik/a x", "GET /v1/kv/traefik2", REGISTER_DB]);
}

#[test]
fn client_libraries_register_and_find_their_service_with_a_token() {
    require!("python3", "node");
    let packages =
        ["python", "node/node_modules", "examples"].map(|name| installed(&format!("clients/{name}")));
    let [Some(python), Some(node), Some(go)] = packages else { return };
    let datacenter = Datacenter::start();
    let token = |program: &str| {
        let token = datacenter.token("Client libraries", program);
        datacenter.assert_refused(&token, &[REGISTER_DB, "GET /v1/kv/a"]);
        token
    };
    // The catalog gets an instance shortly after its registration.
    let wait_for_instance = |command: &mut Command| {
        let has_found = || (run(command).success() == "1\n").then_some(());
        wait_for("the instance", has_found, || datacenter.client.log());
        datacenter.administer("PUT", "/v1/agent/service/deregister/web-1", "");
        datacenter.server.wait_for_name("web.service.consul.", &[]);
    };

    let code = datacenter.block("Client libraries", "python") + "print(len(instances))";
    let mut command = piped("python3");
    command.env_clear().env("PATH", env::var_os("PATH").unwrap()).env("PYTHONPATH", python);
    wait_for_instance(command.envs(token("py-consul").variable()).args(["-c", &code]));

    let code = datacenter.block("Client libraries", "js");
    let code = code.replace(r#"defaults: { token: "SECRET" }"#, token("node-consul").setting());
    let code = format!("(async () => {{ {code} console.log(`${{instances.length}}`) }})()");
    wait_for_instance(piped("node").env("NODE_PATH", node).args(["-e", &code]));

    let token = token("go");
    let [_register, find] = ["register", "find"].map(|name| {
        let mut command = piped(go.join(name));
        Process::start(command.env_clear().envs(token.variable()).arg(datacenter.client.address.to_string()))
    });
    find.wait_for_log("healthy: 127.0.0.1:");
}

#[test]
fn consul_saves_a_snapshot_with_its_token() {
    let Some(programs) = installed("clients/consul/bin") else { return };
    let (datacenter, folder) = (Datacenter::start(), Folder::new());
    let token = datacenter.token("The command consul", "consul");
    let mut command = piped("/bin/sh");
    command.env_clear().env("PATH", programs).env("CHECKPOINT_DISABLE", "1").envs(token.variable());
    run(command.current_dir(&folder).args(["-c", &datacenter.block("The command consul", "sh")])).success();
    run(datacenter.client.command(&["snapshot", "inspect"]).arg(folder.join("lictor.snap"))).success();
    datacenter.assert_refused(&token, &["GET /v1/kv/a", REGISTER_DB]);
}
