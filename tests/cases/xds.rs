//! Tests of the resources for Envoy. The cases are in `tests/xds/*.txt`. Each has its own agent, and real Envoys that must
//! accept all resources.
//!
//! ```text
//! == title of the case
//! agent HCL                   settings of the agent; only as the first line
//! service ID PROXY_JSON       registers a service with a sidecar; `api-v2` is the version `v2` of `api`
//! envoy FLAGS                 starts an Envoy, and waits for its configuration
//! $ COMMAND => OUTPUT         runs a shell command with the functions of `tests/xds/functions.sh`
//! until COMMAND => OUTPUT     repeats the command until it has this output
//! ```
//!
//! Without `=>`, a command must succeed. A line that starts with a space continues the one before it. `$IP` is the address
//! of everything, and `$TD` is the trust domain. Sidecars have the ports from 21000 in their order. Each service is a
//! [`Backend`], and the one with the ID `greeter` speaks first. The directory `$PWD` has `ca.pem`, and the certificate
//! `agent.pem` with `agent-key.pem` for `server.dc1.consul`.

mod denials;

use std::{collections::BTreeMap, fs, net::UdpSocket};

use serde_json::{Value, json};

use crate::support::{
    Agent, Backend, DEADLINE, ENVOY, Envoy, Folder, envoy_program, lictor_path, piped, repository, require,
    run, security::write_certificates, wait_for, xds::XdsClient,
};

#[test]
fn intentions_decide_at_envoy() {
    run_file("intentions.txt");
}

#[test]
fn traffic_follows_the_config_entries() {
    run_file("traffic.txt");
}

#[test]
fn settings_of_proxies_become_resources() {
    run_file("settings.txt");
}

#[test]
fn command_gives_envoy_its_bootstrap() {
    run_file("bootstrap.txt");
}

/// This is not in a file, because Envoy must reject something.
#[test]
fn rejected_access_log_keeps_no_denial_back() {
    require!(ENVOY, "curl", "jq", "openssl");
    let mut case = Case::start("");
    for line in [
        "service greeter",
        "envoy -sidecar-for greeter",
        "$ greetings 21000 web => hello",
        r#"$ entry proxy-defaults global '"AccessLogs": {"Enabled": true, "TextFormat": "%UNKNOWN%"}'"#,
        "until warnings | grep -c 'the access log is left out' => 1",
        "$ lictor intention create -deny web greeter",
        "until greetings 21000 web mail => - hello",
        r#"$ entry proxy-defaults global '"AccessLogs": {"Enabled": true}'"#,
        "until curl -s $ADMIN/config_dump | grep -q DOWNSTREAM_PEER_URI_SAN",
        "$ warnings =>",
    ] {
        assert_eq!(case.step(line), Ok(()), "{line}");
    }
}

#[test]
fn envoy_sends_metrics_and_traces_and_works_without_settings_that_it_rejects() {
    require!(ENVOY, "curl", "jq", "openssl");
    let mut case = Case::start("");
    let [statsd, dogstatsd] = [(); 2].map(|()| UdpSocket::bind((case.agent.address, 0)).unwrap());
    let collector = Backend::start(case.agent.address, "collector");
    let address =
        json!({ "socket_address": { "address": collector.addr.ip(), "port_value": collector.addr.port() } });
    let endpoints = json!({ "cluster_name": "zipkin", "endpoints": [{ "lb_endpoints": [{ "endpoint": { "address": address } }] }] });
    let tracer = |cluster: &str| {
        json!({ "name": "envoy.tracers.zipkin", "typedConfig": {
            "@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
            "collector_cluster": cluster, "collector_endpoint": "/spans", "collector_endpoint_version": "HTTP_JSON",
        } })
    };
    let mut config = json!({
        "Protocol": "http",
        "envoy_statsd_url": format!("udp://{}", statsd.local_addr().unwrap()),
        "envoy_dogstatsd_url": format!("udp://{}", dogstatsd.local_addr().unwrap()),
        "envoy_stats_flush_interval": "500ms",
        "envoy_extra_static_clusters_json": json!({ "name": "zipkin", "load_assignment": endpoints }).to_string(),
    });
    let mut steps = |key: &str, value: Value, lines: &[&str]| {
        config[key] = json!(value.to_string());
        case.agent.put_ok("/v1/config", &json!({ "Kind": "proxy-defaults", "Config": [config] }).to_string());
        lines.iter().for_each(|line| assert_eq!(case.step(line), Ok(()), "{line}"));
    };
    let sampled = "SEEN=1 get $IP:9191 -H 'x-show: x-b3-sampled,x-b3-traceid'";
    steps(
        "envoy_tracing_json",
        json!({ "http": tracer("zipkin") }),
        &[
            r#"service api {"Upstreams": [{"DestinationName": "api", "LocalBindPort": 9191}]}"#,
            "envoy -sidecar-for api",
            &format!("until {sampled} | cut -d ' ' -f 1-3 => 200 / 0"),
            &format!(
                "$ {sampled} -H 'x-b3-sampled: 1' -H 'x-b3-traceid: 00000000000000ab' -H 'x-b3-spanid: 00000000000000ab' => 200 / 1 00000000000000ab api"
            ),
        ],
    );
    let tags = json!([{ "tag": "team", "literal": { "value": "shop" } }]);
    steps(
        "envoy_listener_tracing_json",
        json!({ "random_sampling": { "value": 100 }, "customTags": tags }),
        &[
            &format!("until {sampled} | cut -d ' ' -f 1-3 => 200 / 1"),
            "until get $IP:9191 >/dev/null; curl -s $ADMIN/stats | grep -q 'cluster.zipkin.upstream_rq_total: [1-9]'",
            "$ warnings =>",
        ],
    );
    steps(
        "envoy_listener_tracing_json",
        json!({ "provider": tracer("unknown") }),
        &[
            "until warnings | grep -c 'tracing is left out' => 1",
            "$ lictor intention create -deny api api",
            "until get $IP:9191 => 403 RBAC: access denied",
        ],
    );
    steps(
        "envoy_extra_static_clusters_json",
        json!({ "name": "zipkin", "hosts": [] }),
        &["service db", "envoy -sidecar-for db", "$ as web https://$IP:21001 => 200"],
    );
    case.envoys[1].wait_for_log("Warning: Envoy starts without envoy_statsd_url, ");
    for (socket, has_tags) in [(statsd, false), (dogstatsd, true)] {
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut packet = [0; 2048];
        let length = socket.recv(&mut packet).unwrap();
        let line = String::from_utf8_lossy(&packet[..length]);
        assert!(
            line.starts_with("envoy.") && line.contains("consul.source.service:api") == has_tags,
            "{line}"
        );
    }
}

/// This has no real Envoy, because a sidecar without an address listens at all addresses of the machine.
#[tokio::test]
async fn resources_have_the_names_that_consul_gives_them() {
    let Case { agent, trust_domain, .. } = Case::start("");
    let db = json!({ "Kind": "connect-proxy", "Service": "db-proxy", "Port": 1, "Proxy": { "DestinationServiceName": "db" } });
    agent.put_ok(
        "/v1/catalog/register",
        &json!({ "Node": "pod", "Address": "127.0.0.77", "Service": db }).to_string(),
    );
    let sidecar = json!({ "Proxy": { "Upstreams": [{ "DestinationName": "db", "LocalBindPort": 9191 }] }, "Check": { "TTL": "1h" } });
    let web = json!({ "Name": "web", "ID": "web1", "Port": 8080, "Connect": { "SidecarService": sidecar } });
    agent.put_ok("/v1/agent/service/register", &web.to_string());
    let grpc = (agent.address, 8502).into();
    let mut client = XdsClient::connect(grpc, "web1-sidecar-proxy", "", BTreeMap::new()).await;
    client.accept_until(XdsClient::is_complete).await.unwrap();
    let (db, public) = (format!("db.default.dc1.internal.{trust_domain}"), "public_listener:0.0.0.0:21000");
    for (kind, name, text) in [
        ("Cluster", "local_app", "127.0.0.1"),
        ("Cluster", &db, &format!("spiffe://{trust_domain}/ns/default/dc/dc1/svc/db")),
        ("Endpoints", &db, "127.0.0.77"),
        ("Listener", public, "envoy.filters.network.rbac"),
        ("Listener", public, "local_app"),
        ("Listener", "db:127.0.0.1:9191", "upstream.db.default.default.dc1"),
    ] {
        assert!(client.has(kind, name, text), "{kind} {name} {text}: {:?}", client.resources.keys());
    }

    agent.put_ok("/v1/connect/intentions/exact?source=*&destination=web", r#"{"Action":"deny"}"#);
    let updates = client.accept_until(|client| !client.has("Listener", public, "spiffe://")).await.unwrap();
    assert!(client.has("Listener", public, "consul-intentions-layer4"));
    assert_eq!(updates.iter().flat_map(|update| &update.names).collect::<Vec<_>>(), [public]);

    agent.put_ok("/v1/config", r#"{"Kind":"service-defaults","Name":"db","Protocol":"http"}"#);
    let route =
        json!({ "Match": { "HTTP": { "PathPrefix": "/v2" } }, "Destination": { "PrefixRewrite": "/two" } });
    agent.put_ok(
        "/v1/config",
        &json!({ "Kind": "service-router", "Name": "db", "Routes": [route] }).to_string(),
    );
    client
        .accept_until(|client| client.has("Route", "db", "/v2") && client.has("Route", "db", "/two"))
        .await
        .unwrap();
}

/// The programs of a running case.
struct Case {
    envoys: Vec<Envoy>,
    backends: BTreeMap<String, Backend>,
    agent: Agent,
    trust_domain: String,
    /// The directory of the commands.
    folder: Folder,
}

fn run_file(name: &str) {
    require!(ENVOY, "curl", "jq", "openssl");
    let script = fs::read_to_string(repository().join("tests/xds").join(name)).unwrap();
    let script = script.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n");
    let (mut cases, mut differences) = (0, Vec::new());
    for text in format!("\n{script}").replace("\n ", " ").split("\n== ").skip(1) {
        let mut lines = text.lines().filter(|line| !line.is_empty()).peekable();
        let title = lines.next().unwrap();
        let settings = lines.next_if(|line| line.starts_with("agent ")).map_or("", |line| &line[6..]);
        let mut case = Case::start(settings);
        for line in lines {
            if let Err(found) = case.step(line) {
                differences.push(format!("{name}: {title}\n{line}\n  found: {found}"));
            }
        }
        case.envoys.iter().for_each(Envoy::assert_accepted_all);
        cases += 1;
    }
    assert!(cases > 0 && differences.is_empty(), "{}", differences.join("\n"));
}

impl Case {
    fn start(settings: &str) -> Case {
        let folder = Folder::new();
        write_certificates(&folder, "server.dc1.consul");
        let settings = settings.replace("$PWD", folder.to_str().unwrap());
        let agent = Agent::start_with(&["-dev"], &[("case.hcl", &settings)]);
        let roots =
            || serde_json::from_str::<Value>(&agent.request("GET", "/v1/connect/ca/roots", "").1).ok();
        let domain = || Some(roots()?["TrustDomain"].as_str().filter(|name| !name.is_empty())?.to_string());
        let trust_domain = wait_for("the trust domain", domain, || agent.log());
        Case { envoys: Vec::new(), backends: BTreeMap::new(), agent, trust_domain, folder }
    }

    /// Runs one line. Returns the output of a command if it is not the expected one.
    fn step(&mut self, line: &str) -> Result<(), String> {
        let (step, rest) = line.split_once(' ').unwrap();
        let (command, expected) = rest.rsplit_once(" =>").map_or((rest, None), |(a, b)| (a, Some(b.trim())));
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let compare = |case: &Case| match (case.shell(command), expected) {
            ((true, _), None) => Ok(()),
            ((_, output), Some(expected)) if words(&output) == words(expected) => Ok(()),
            ((_, output), _) => Err(words(&output)),
        };
        let rest = rest.replace("$IP", &self.agent.address.to_string());
        match step {
            "$" => compare(self)?,
            "until" => {
                wait_for(line, || compare(self).ok(), || format!("{:?}\n{}", compare(self), self.logs()))
            }
            "service" => self.register(&rest),
            "envoy" => {
                let flags = rest.replace("$PWD", self.folder.to_str().unwrap());
                let flags: Vec<&str> = flags.split_whitespace().collect();
                self.envoys.push(Envoy::start(self.agent.http(), self.agent.address, &flags));
                self.envoys.last().unwrap().wait_until_ready();
            }
            _ => panic!("unknown step: {line}"),
        }
        Ok(())
    }

    fn register(&mut self, text: &str) {
        let (address, (id, proxy)) = (self.agent.address, text.split_once(' ').unwrap_or((text, "{}")));
        let start = || {
            if id == "greeter" { Backend::greeting(address, "hello") } else { Backend::start(address, id) }
        };
        let port = self.backends.entry(id.into()).or_insert_with(start).addr.port();
        let proxy = proxy.replace("$PORT", &port.to_string());
        let mut proxy: Value = serde_json::from_str(&proxy).unwrap_or_else(|error| panic!("{text}: {error}"));
        proxy["LocalServiceAddress"] = json!(address);
        for upstream in proxy["Upstreams"].as_array_mut().into_iter().flatten() {
            upstream.as_object_mut().unwrap().entry("LocalBindAddress").or_insert(json!(address));
        }
        let (name, version) = id.split_once('-').unwrap_or((id, ""));
        let sidecar = json!({ "Proxy": proxy, "Check": { "TTL": "1h", "Status": "passing" } });
        let service = json!({
            "ID": id, "Name": name, "Address": address, "Port": port, "Meta": { "version": version },
            "Connect": { "SidecarService": sidecar },
        });
        self.agent.put_ok("/v1/agent/service/register", &service.to_string());
    }

    /// Runs a command. Returns whether it has succeeded, and its output with variables for the values of this case.
    fn shell(&self, command: &str) -> (bool, String) {
        let (address, functions) =
            (self.agent.address.to_string(), repository().join("tests/xds/functions.sh"));
        let mut shell = piped("sh");
        shell.args(["-c", &format!(". \"$0\"; {command}")]).arg(functions).current_dir(&self.folder);
        shell
            .env("IP", &address)
            .env("TD", &self.trust_domain)
            .env("LICTOR", lictor_path())
            .env("ENVOY", envoy_program());
        shell.envs(self.envoys.last().map(|envoy| ("ADMIN", envoy.admin_addr.to_string())));
        let output = run(&mut shell);
        (output.is_success(), output.text().replace(&self.trust_domain, "$TD").replace(&address, "$IP"))
    }

    fn logs(&self) -> String {
        self.envoys.iter().map(|envoy| envoy.log()).chain([self.agent.log()]).collect()
    }
}
