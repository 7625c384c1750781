//! Tests that real Envoys carry each request while the root is rotated, and while servers and agents fail.

use std::{
    fs,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use crate::support::{
    Agent, Backend, ENVOY, Envoy, SetOnDrop, fresh_address,
    host::{Host, NAMES, addresses, leader},
    require, run_cli, try_request, wait_for,
};

const GRPC: &str = "-grpc-port=8502";
const SERVER: &[&str] = &["-server", "-bootstrap-expect=3", GRPC];
const WEB: &str = "00000001-1111-4000-8000-000000000000";
const DB: &str = "00000002-1111-4000-8000-000000000000";
/// Pause between the requests of the traffic.
const PACE: Duration = Duration::from_millis(20);

/// Requests to `db` through several proxies. Each has a new connection, and so a new TLS handshake.
#[derive(Default)]
struct Traffic {
    rounds: AtomicUsize,
    failures: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
}

impl Traffic {
    fn run(&self, upstreams: &[SocketAddr]) {
        while !self.is_stopped.load(Relaxed) {
            let failures = upstreams.iter().filter_map(|upstream| ask(*upstream).err());
            let failures: Vec<_> = failures.collect();
            self.failures.lock().unwrap().extend(failures);
            self.rounds.fetch_add(1, Relaxed);
            thread::park_timeout(PACE);
        }
    }

    /// Waits for some more requests, and asserts that none has failed so far.
    #[track_caller]
    fn assert_flows(&self, when: &str) {
        let rounds = self.rounds.load(Relaxed) + 5;
        wait_for("requests", || (self.rounds.load(Relaxed) >= rounds).then_some(()), String::new);
        let failures = self.failures.lock().unwrap().clone();
        assert_eq!(failures, [""; 0], "{when}");
    }
}

fn ask(upstream: SocketAddr) -> Result<(), String> {
    match try_request(upstream, "GET", "/", "") {
        Ok((200, body)) if body == "db" => Ok(()),
        other => Err(format!("{upstream}: {other:?}")),
    }
}

/// Repeats a request until it succeeds, and returns the JSON of its response.
fn eventually(agent: &Agent, method: &str, path: &str, body: Value) -> Value {
    let send = || agent.request(method, path, &if body.is_null() { String::new() } else { body.to_string() });
    let found =
        wait_for(path, || Some(send()).filter(|it| it.0 == 200), || format!("{:?}\n{}", send(), agent.log()));
    serde_json::from_str(&found.1).unwrap_or_default()
}

fn set_intention(agent: &Agent, source: &str, action: &str) {
    let path = format!("/v1/connect/intentions/exact?source={source}&destination=db");
    eventually(agent, "PUT", &path, json!({"Action": action}));
}

fn wait_for_page(envoy: &Envoy, page: &str, text: &str) {
    wait_for(text, || envoy.admin(page).contains(text).then_some(()), || envoy.admin(page) + &envoy.log());
}

/// Waits until `lictor connect status` lists this many proxies with a state.
fn wait_for_states(agent: &Agent, state: &str, count: usize) {
    let read = || run_cli(agent, &["connect", "status", &format!("-token={WEB}")]);
    let has_state = || (read().0.lines().filter(|line| line.ends_with(state)).count() == count).then_some(());
    wait_for(state, has_state, || format!("{:?}\n{}", read(), agent.log()));
}

/// Waits until a file of the agent, whose name starts with `kind`, contains a text.
fn wait_for_file(host: &Host, kind: &str, text: &str) {
    let has_text = || {
        fs::read_dir(host.data.join("mesh")).ok()?.flatten().find(|file| {
            let (name, content) =
                (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap_or_default());
            name.starts_with(kind) && !name.contains('.') && String::from_utf8_lossy(&content).contains(text)
        })
    };
    wait_for(&format!("a file for {kind} with {text}"), has_text, || host.log());
}

#[test]
fn no_request_fails_during_a_rotation_a_leader_crash_or_an_outage() {
    require!(ENVOY);
    let (mut servers, mut client) = (NAMES.map(Host::new), Host::new("fir"));
    let join = addresses(&servers);
    servers.iter_mut().for_each(|server| server.start(&join, SERVER));
    client.start(&join, &[GRPC]);
    client.wait_for_log("agent running!");
    for (secret, service) in [(WEB, "web"), (DB, "db")] {
        let token = json!({"SecretID": secret, "ServiceIdentities": [{"ServiceName": service}]});
        eventually(&client, "PUT", "/v1/acl/token", token);
    }
    set_intention(&client, "web", "allow");

    // `web` and `db` run on the client agent. A second `web` has no agent, and connects to the leader.
    let (address, pod_address, first) = (client.address, fresh_address(), leader(&servers, &client));
    let (backend, upstreams) =
        (Backend::start(address, "db"), [address, pod_address].map(|it| SocketAddr::from((it, 9191))));
    let to_db = |at: SocketAddr| json!([{"DestinationName": "db", "LocalBindAddress": at.ip(), "LocalBindPort": at.port()}]);
    let proxies = [
        json!({"DestinationServiceName": "db", "LocalServiceAddress": address, "LocalServicePort": backend.addr.port()}),
        json!({"DestinationServiceName": "web", "Upstreams": to_db(upstreams[0])}),
    ];
    for (proxy, port) in proxies.iter().zip(21000..) {
        let name = format!("{}-sidecar-proxy", proxy["DestinationServiceName"].as_str().unwrap());
        let service =
            json!({"Kind": "connect-proxy", "Name": name, "Address": address, "Port": port, "Proxy": proxy});
        eventually(&client, "PUT", "/v1/agent/service/register", service);
    }
    let proxy = json!({"DestinationServiceName": "web", "Upstreams": to_db(upstreams[1])});
    let service = json!({"Kind": "connect-proxy", "Service": "web-sidecar-proxy", "Address": pod_address, "Port": 21000, "Proxy": proxy});
    eventually(
        &client,
        "PUT",
        "/v1/catalog/register",
        json!({"Node": "pod1", "Address": pod_address, "Service": service}),
    );
    let start = |host: &Host, address, flags: &[&str]| {
        Envoy::start(host.http(), address, &[flags, &[&format!("-grpc-addr={}:8502", host.address)]].concat())
    };
    let start_sidecars = |client: &Host| {
        [("db", DB), ("web", WEB)].map(|(name, token)| {
            start(client, address, &[&format!("-proxy-id={name}-sidecar-proxy"), &format!("-token={token}")])
        })
    };
    let [db, web] = start_sidecars(&client);
    let flags = ["-proxy-id=web-sidecar-proxy", "-node-name=pod1", &format!("-token={WEB}")];
    let pod = start(&servers[first], pod_address, &flags);
    [&db, &web, &pod].iter().for_each(|envoy| envoy.wait_until_ready());
    for upstream in upstreams {
        wait_for("the first request", || ask(upstream).ok(), || web.log() + &pod.log());
    }
    wait_for_states(&client, "up to date", 3);

    let traffic = Traffic::default();
    thread::scope(|scope| {
        let _stop = SetOnDrop(&traffic.is_stopped);
        scope.spawn(|| traffic.run(&upstreams));
        let rotation = json!({"Provider": "consul", "Config": {"PrivateKeyBits": 384}});
        eventually(&client, "PUT", "/v1/connect/ca/configuration", rotation);
        let renewals =
            [(&web, &client, "web", WEB), (&db, &client, "db", DB), (&pod, &servers[first], "web", WEB)];
        for (envoy, agent, service, token) in renewals {
            // A read renews the leaf at once. Otherwise, that takes up to 30 s.
            let read = || {
                eventually(
                    agent,
                    "GET",
                    &format!("/v1/agent/connect/ca/leaf/{service}?token={token}"),
                    Value::Null,
                )
            };
            let has_bridge = |leaf: &Value| leaf["CertPEM"].as_str().unwrap().matches("BEGIN").count() == 2;
            let leaf = wait_for("a new leaf", || Some(read()).filter(has_bridge), || agent.log());
            let serial = leaf["SerialNumber"].as_str().unwrap().replace(':', "");
            wait_for_page(envoy, "/certs", serial.trim_start_matches('0'));
            traffic.assert_flows("during a rotation");
        }

        servers[first].kill();
        set_intention(&client, "afterthecrash", "allow");
        wait_for_page(&db, "/config_dump", "afterthecrash");
        traffic.assert_flows("after a crash of the leader");

        wait_for_file(&client, "proxy", "afterthecrash");
        servers.iter_mut().for_each(Host::kill);
        traffic.assert_flows("without servers");
        client.kill();
        traffic.assert_flows("without an agent");
        client.start(&join, &[GRPC]);
        servers[first].start(&join, SERVER);
        for envoy in [&db, &web, &pod] {
            wait_for_page(envoy, "/stats?filter=control_plane", "connected_state: 1");
        }
        traffic.assert_flows("after a restart of the agent and of one server");
    });
    [&db, &web, &pod].iter().for_each(|envoy| envoy.assert_accepted_all());

    // The host restarts while there is no server at all.
    servers[first].kill();
    client.kill();
    drop((db, web));
    client.start(&join, &[GRPC]);
    client.wait_for_log("agent running!");
    let sidecars = start_sidecars(&client);
    sidecars.iter().for_each(Envoy::wait_until_ready);
    assert_eq!(upstreams.map(ask), [Ok(()), Ok(())], "the first requests after the restart");

    servers.iter_mut().for_each(|server| server.start(&join, SERVER));
    set_intention(&client, "web", "deny");
    for upstream in upstreams {
        wait_for("the denial", || ask(upstream).err(), || client.log());
    }
    wait_for_states(&client, "up to date", 3);
}
