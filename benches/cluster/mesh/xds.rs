//! Measures a server with access control that has 2,000 xDS streams, each with its own token and connection.

use std::{
    env,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use nix::{time::clock_getcpuclockid, unistd::Pid};
use serde_json::{Value, json};

use crate::support::{
    Client, DEADLINE, Outcome, Process, Served, lictor_path, poll, raise_open_files_limit, xds::XdsClient,
};

/// What all streams have received, and how they answer.
#[derive(Default)]
struct Received {
    /// Number of streams that have their whole configuration.
    configured: AtomicUsize,
    /// Number of later responses with the endpoints of only the changed service.
    expected: AtomicUsize,
    unexpected: AtomicUsize,
    /// Whether the streams answer without their node.
    omits_node: AtomicBool,
}

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 77, 30, 1);
const CONFIG: &str = r#"-hcl=
    acl { enabled = true default_policy = "deny" tokens { initial_management = "root" default = "root" } }
    connect { ca_config { csr_max_per_second = 0 } }
    limits { http_max_conns_per_client = 10000 }
    telemetry { prometheus_retention_time = "60s" disable_hostname = true }"#;
const STREAMS: usize = 2000;
const SERVICES: usize = 100;
/// Number of services that are upstreams. Each has this many instances, too.
const BACKENDS: usize = 20;
const UPSTREAMS: usize = 5;
/// Number of proxies that use one backend.
const USERS: usize = STREAMS * UPSTREAMS / BACKENDS;
const CHANGES: usize = 40;
const UNRELATED_WRITES: usize = 2000;
const DENIALS: usize = 20;

pub fn run() -> Outcome<()> {
    raise_open_files_limit()?;
    let server = Served::agent_at(ADDRESS, &["-server", "-bootstrap", "-grpc-port=8502", CONFIG])?;
    let mut client = Client::connect(server.http)?;
    for path in ["/v1/connect/ca/roots", "/v1/acl/tokens"] {
        wait(path, || client.exchange("GET", path, "").is_ok_and(|it| it.0))?;
    }
    for (backend, at) in (0..BACKENDS).flat_map(|backend| (0..BACKENDS).map(move |at| (backend, at))) {
        register_native(&mut client, &format!("backend-{backend}"), at, 7000)?;
    }
    let tokens: Vec<String> =
        (0..STREAMS).map(|at| register_proxy(&mut client, at)).collect::<Outcome<_>>()?;
    let write_alone = unrelated_micros(&server, &mut client, 0)?;

    let (memory, cpu, received) = (server.rss_mb()?, cpu_micros(&server)?, Arc::<Received>::default());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    for (at, token) in tokens.iter().enumerate() {
        let (address, proxy) = ((ADDRESS, 8502).into(), format!("pod-{at}/proxy"));
        let stream = runtime.block_on(XdsClient::connect(address, &proxy, token, Default::default()));
        runtime.spawn(follow(stream, received.clone()));
    }
    wait("the first configurations", || received.configured.load(Relaxed) == STREAMS)?;
    // The server stores the data of the proxies in the background.
    let mut idle = f64::MAX;
    wait("an idle server", || {
        idle_share(&server).is_ok_and(|share| std::mem::replace(&mut idle, share).max(share) < 0.04)
    })?;
    println!("{STREAMS} streams with {UPSTREAMS} upstreams each; {USERS} of them use the changed service");
    println!("memory for a proxy            {:8.1} kB", (server.rss_mb()? - memory) * 1e3 / STREAMS as f64);
    println!(
        "first configuration           {:8.0} us CPU for each proxy",
        (cpu_micros(&server)? - cpu) / STREAMS as f64
    );

    let encodings = metric(&mut client, "lictor_xds_encodings_total")?;
    for (first, answers) in [(1, "with a node of 49 kB, as Envoy 1.36"), (CHANGES + 1, "without its node")] {
        received.omits_node.store(first > 1, Relaxed);
        let cpu = cpu_micros(&server)?;
        for change in first..first + CHANGES {
            register_native(&mut client, "backend-0", 0, 7000 + change)?;
            wait("a changed instance", || received.expected.load(Relaxed) >= change * USERS)?;
        }
        let each = (cpu_micros(&server)? - cpu) / (CHANGES * USERS) as f64;
        println!(
            "changed instance              {each:8.1} us CPU for each proxy that uses it and answers {answers}"
        );
    }
    println!(
        "for each changed instance     {:8} responses, {} encoding",
        received.expected.load(Relaxed) / (2 * CHANGES),
        (metric(&mut client, "lictor_xds_encodings_total")? - encodings) / (2 * CHANGES) as f64,
    );
    println!("memory after the changes      {:8.1} kB", (server.rss_mb()? - memory) * 1e3 / STREAMS as f64);
    let write = unrelated_micros(&server, &mut client, UNRELATED_WRITES)?;
    println!(
        "unrelated write               {write:8.1} us CPU, {:.2} times as much as without streams",
        write / write_alone
    );
    println!("other responses               {:8}", received.unexpected.load(Relaxed));
    match denial_millis(&server, &mut client)? {
        Some(millis) => println!(
            "denied intention at an Envoy  {:8.1} ms in the median, at most {:.1} ms, from the start of the write",
            millis[DENIALS / 2],
            millis[DENIALS - 1]
        ),
        None => println!("denied intention: Envoy is not installed; see .ci/install"),
    }
    Ok(())
}

/// Accepts and counts the responses of a stream.
async fn follow(mut stream: XdsClient, received: Arc<Received>) {
    stream.accept_until(XdsClient::is_complete).await.expect("the stream stays open");
    received.configured.fetch_add(1, Relaxed);
    while let Ok(update) = stream.receive().await {
        stream.sends_node = !received.omits_node.load(Relaxed);
        stream.answer(&update, None);
        let is_expected =
            update.kind == "Endpoints" && update.names.iter().all(|it| it.starts_with("backend-0."));
        if is_expected { &received.expected } else { &received.unexpected }.fetch_add(1, Relaxed);
    }
}

/// Registers a proxy on a node of its own, and returns a new token for it.
fn register_proxy(client: &mut Client, at: usize) -> Outcome<String> {
    let name = format!("service-{}", at % SERVICES);
    let upstream = |it| json!({"DestinationName": format!("backend-{}", (at + it) % BACKENDS), "LocalBindPort": 9000 + it});
    let proxy =
        json!({"DestinationServiceName": name, "Upstreams": Value::from_iter((0..UPSTREAMS).map(upstream))});
    let service = json!({"Kind": "connect-proxy", "Service": format!("{name}-sidecar-proxy"), "ID": "proxy", "Port": 21000, "Proxy": proxy});
    let address = Ipv4Addr::from(0x0a01_0000 + at as u32);
    client.put(
        "/v1/catalog/register",
        &json!({"Node": format!("pod-{at}"), "Address": address, "Service": service}),
    )?;
    let token = client.put("/v1/acl/token", &json!({"ServiceIdentities": [{"ServiceName": name}]}))?;
    Ok(token["SecretID"].as_str().ok_or("a token has no secret")?.into())
}

fn register_native(client: &mut Client, service: &str, at: usize, port: usize) -> Outcome<()> {
    let (node, address) = (format!("{service}-{at}"), Ipv4Addr::from(0x0a02_0000 + at as u32));
    let service = json!({"Service": service, "Port": port, "Connect": {"Native": true}});
    client
        .put("/v1/catalog/register", &json!({"Node": node, "Address": address, "Service": service}))
        .map(drop)
}

/// Returns the CPU time for a write that no proxy depends on: an instance, a key, a token or an intention.
fn unrelated_micros(server: &Served, client: &mut Client, first: usize) -> Outcome<f64> {
    let cpu = cpu_micros(server)?;
    for at in (first..first + UNRELATED_WRITES).step_by(4) {
        register_native(client, "unrelated", 0, 1024 + at)?;
        client.put("/v1/kv/unrelated", &json!(at))?;
        client.put("/v1/acl/token", &json!({}))?;
        let intention = json!({"Action": "allow", "Description": at.to_string()});
        client.put("/v1/connect/intentions/exact?source=a&destination=unrelated", &intention)?;
    }
    Ok((cpu_micros(server)? - cpu) / UNRELATED_WRITES as f64)
}

/// Returns the sorted times until a real Envoy refuses new connections of another one. `None` without Envoy.
fn denial_millis(server: &Served, client: &mut Client) -> Outcome<Option<Vec<f64>>> {
    let installed = env::var_os("LICTOR_INSTALLED").map_or("target".into(), PathBuf::from);
    let program = installed.join("clients/envoy/envoy/_bin/envoy");
    if !program.exists() {
        return Ok(None);
    }
    let upstream = SocketAddr::from((ADDRESS, 9191));
    let upstreams =
        json!([{"DestinationName": "db", "LocalBindAddress": ADDRESS, "LocalBindPort": upstream.port()}]);
    let mut envoys = Vec::new();
    for (at, (name, upstreams)) in [("db", json!([])), ("web", upstreams)].into_iter().enumerate() {
        // Envoy forwards to the HTTP API of the server, so that the bench needs no service.
        let proxy = json!({"DestinationServiceName": name, "LocalServiceAddress": ADDRESS, "LocalServicePort": 8500, "Upstreams": upstreams});
        let service = json!({"Kind": "connect-proxy", "Name": name.to_owned() + "-proxy", "Address": ADDRESS, "Port": 21000 + at, "Proxy": proxy});
        client.put("/v1/agent/service/register", &service)?;
        let mut command = Command::new(lictor_path());
        command.args([
            "connect",
            "envoy",
            &format!("-proxy-id={name}-proxy"),
            &format!("-http-addr={}", server.http),
        ]);
        command.args([format!("-grpc-addr={ADDRESS}:8502"), format!("-admin-bind={ADDRESS}:{}", 19000 + at)]);
        command.arg("-envoy-binary").arg(&program).args(["--", "--concurrency", "1", "--log-level", "error"]);
        envoys.push(Process::start(command.stdout(Stdio::null())));
    }
    let is_allowed = || Client::connect(upstream).and_then(|mut it| it.get("/v1/status/leader")).is_ok();
    let (path, mut millis) = ("/v1/connect/intentions/exact?source=web&destination=db", Vec::new());
    for _ in 0..DENIALS {
        client.put(path, &json!({"Action": "allow"}))?;
        wait("an allowed connection", is_allowed)?;
        let start = Instant::now();
        client.put(path, &json!({"Action": "deny"}))?;
        while is_allowed() {
            if start.elapsed() > DEADLINE {
                return Err("Envoy still allows the connections".into());
            }
        }
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    millis.sort_by(f64::total_cmp);
    Ok(Some(millis))
}

/// Returns the CPU time of the server, including that of threads that have ended.
fn cpu_micros(server: &Served) -> Outcome<f64> {
    let clock = clock_getcpuclockid(Pid::from_raw(server.process.id() as i32))?;
    Ok(Duration::from(clock.now()?).as_secs_f64() * 1e6)
}

/// Returns the share of a core that the server uses in the next half second.
fn idle_share(server: &Served) -> Outcome<f64> {
    let cpu = cpu_micros(server)?;
    thread::sleep(Duration::from_millis(500));
    Ok((cpu_micros(server)? - cpu) / 5e5)
}

fn metric(client: &mut Client, name: &str) -> Outcome<f64> {
    let text = String::from_utf8(client.get("/v1/agent/metrics?format=prometheus")?)?;
    Ok(text.lines().find_map(|line| line.strip_prefix(name)).ok_or("a metric is missing")?.trim().parse()?)
}

fn wait(what: &str, mut condition: impl FnMut() -> bool) -> Outcome<()> {
    if poll(4 * DEADLINE, &mut condition) {
        Ok(())
    } else {
        Err(format!("timeout while waiting for {what}").into())
    }
}
