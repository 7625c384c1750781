//! Measures a large datacenter: memory and CPU time of a client agent with 100,000 instances, and how quickly one server
//! sends changes and a restored catalog to 2,500 followers.
//!
//! ```text
//! cargo bench --bench cluster -- large
//! ```

use std::{
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use lictor_rpc::{self as rpc, ReplicaEnd, ReplicaRequest};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::support::{
    Client, Folder, Outcome, REGISTER, Served, lictor_path, put_all, query_packet, raise_open_files_limit,
    registration, wait_until,
};

const SERVER: Ipv4Addr = Ipv4Addr::new(127, 78, 1, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(127, 78, 1, 2);
const INSTANCES: usize = 100_000;
const SERVICES: usize = 1_000;
const ON_NODE: usize = 20;
/// Number of further instances that each have a service of their own.
const SINGLES: usize = 20_000;
const FOLLOWERS: u64 = 2_500;
const WRITERS: usize = 32;

/// What all followers together have received.
#[derive(Default)]
struct Received {
    batches: AtomicU64,
    /// Number of batches with a change of a service.
    changed: AtomicU64,
    complete_copies: AtomicU64,
    bytes: AtomicU64,
}

pub fn run() -> Outcome<()> {
    raise_open_files_limit()?;
    let limits = "-hcl=limits { rpc_max_conns_per_client = 10000 http_max_conns_per_client = 1000 }";
    let server = Served::agent_at(SERVER, &["-server", "-bootstrap", limits])?;
    let mut writer = Writer { client: Client::connect(server.http)?, turn: 0 };

    let empty = client_agent()?.rss_mb()?;
    register(0..1_000)?;
    row("one change at a client agent with 1,000 instances", cost_of_change(&mut writer)?, "us of CPU");
    register(1_000..INSTANCES)?;
    let agent = client_agent()?;
    let bytes = || Outcome::Ok((agent.rss_mb()? - empty) * 1e6 / INSTANCES as f64);
    row("memory of a client agent for each of 100,000 instances", bytes()?, "bytes");
    query_services()?;
    row("    after A and SRV queries for every service", bytes()?, "bytes");
    drop(agent);
    measure_followers(&server, &mut writer)?;
    register(INSTANCES..INSTANCES + SINGLES)?;
    row("one change with 120,000 instances of 21,000 services", cost_of_change(&mut writer)?, "us of CPU");
    Ok(())
}

fn row(what: &str, value: f64, unit: &str) {
    println!("{what:<64}{value:>10.2} {unit}");
}

/// Changes the port of one instance.
struct Writer {
    client: Client,
    turn: u16,
}

impl Writer {
    fn change(&mut self) -> Outcome<()> {
        self.turn = (self.turn + 1) % 50_000;
        let body = registration("service-0", 0, self.turn);
        let response = self.client.ask("PUT", REGISTER, &body)?;
        (response == b"true").then_some(()).ok_or("a registration failed".into())
    }

    /// Writes for three seconds. Returns the median and the 99th percentile of the durations, in ms.
    fn burst(&mut self) -> Outcome<[f64; 2]> {
        let (end, mut times) = (Instant::now() + Duration::from_secs(3), Vec::new());
        while Instant::now() < end {
            let start = Instant::now();
            self.change()?;
            times.push(start.elapsed());
        }
        times.sort();
        Ok([50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e3))
    }
}

/// Returns the CPU time of a client agent for a batch with one change, in µs. It includes waking up and receiving.
fn cost_of_change(writer: &mut Writer) -> Outcome<f64> {
    const CHANGES: u32 = 500;
    let agent = client_agent()?;
    let start = agent.cpu_micros()?;
    for _ in 0..CHANGES {
        writer.change()?;
        thread::sleep(Duration::from_millis(3));
    }
    Ok((agent.cpu_micros()? - start) / f64::from(CHANGES))
}

fn measure_followers(server: &Served, writer: &mut Writer) -> Outcome<()> {
    let alone = writer.burst()?;
    let (runtime, stop, received) = (Runtime::new()?, CancellationToken::new(), Arc::<Received>::default());
    let start = Instant::now();
    for _ in 0..FOLLOWERS {
        runtime.spawn(follow(stop.clone(), received.clone()));
    }
    wait_until(|| received.complete_copies.load(Relaxed) >= FOLLOWERS)?;
    row("time until 2,500 new followers have the catalog", start.elapsed().as_secs_f64(), "s");
    row("    size of a copy", received.bytes.load(Relaxed) as f64 / FOLLOWERS as f64 / 1e6, "MB");
    // Batches are rarer while many followers are new.
    thread::sleep(Duration::from_secs(10));

    // Each change follows the last one at once, so it has to wait for the next batch.
    let (mut times, cpu, batches) = (Vec::new(), server.cpu_micros()?, received.batches.load(Relaxed));
    for _ in 0..20 {
        let (start, before) = (Instant::now(), received.changed.load(Relaxed));
        writer.change()?;
        wait_until(|| received.changed.load(Relaxed) >= before + FOLLOWERS)?;
        times.push(start.elapsed().as_secs_f64());
        thread::sleep(Duration::from_millis(fastrand::u64(..50)));
    }
    times.sort_by(f64::total_cmp);
    row("time until a change has reached them all, median of 20", times[10], "s");
    row("    longest", times[19], "s");
    let batches = (received.batches.load(Relaxed) - batches) as f64;
    row("    at the server, for each follower", (server.cpu_micros()? - cpu) / batches, "us of CPU");
    for (what, [median, slow]) in [("without", alone), ("with", writer.burst()?)] {
        row(&format!("duration of a write in a burst {what} followers, median"), median, "ms");
        row("    99th percentile", slow, "ms");
    }

    let folder = Folder::new();
    let snapshot = |verb: &str, flags: &[&str]| -> Outcome<()> {
        let mut command = Command::new(lictor_path());
        command.args(["snapshot", verb, &format!("-http-addr={}", server.http)]);
        command.args(flags).arg(folder.join("snapshot"));
        command.output()?.status.success().then_some(()).ok_or(format!("snapshot {verb} failed").into())
    };
    snapshot("save", &[])?;
    let (start, copies) = (Instant::now(), received.complete_copies.load(Relaxed));
    snapshot("restore", &["-all"])?;
    wait_until(|| received.complete_copies.load(Relaxed) >= copies + FOLLOWERS)?;
    row("time of a restore, until they all have the catalog", start.elapsed().as_secs_f64(), "s");
    stop.cancel();
    Ok(())
}

/// Receives batches over a connection of its own, and counts them without decoding their rows.
async fn follow(stop: CancellationToken, received: Arc<Received>) {
    let client = rpc::Client::new(rpc::Settings::default(), stop);
    client.update(&[rpc::Address { name: "server".into(), address: (SERVER, 8300).into() }], 1);
    let mut last: Option<ReplicaEnd> = None;
    loop {
        let known = last.as_ref().map(|end| (end.datacenter_id, end.indexes.index));
        if let Ok(mut stream) =
            client.replica(ReplicaRequest { known, ..ReplicaRequest::default() }, &[]).await
        {
            while let Ok(part) = stream.next().await {
                received.bytes.fetch_add(part.rows.len() as u64, Relaxed);
                let Some(end) = part.end else { continue };
                let is_changed = last.is_some_and(|last| last.indexes.services < end.indexes.services);
                received.changed.fetch_add(is_changed.into(), Relaxed);
                received.complete_copies.fetch_add(part.is_complete.into(), Relaxed);
                received.batches.fetch_add(1, Relaxed);
                last = Some(end);
            }
        }
        tokio::time::sleep(Duration::from_millis(fastrand::u64(500..1_000))).await;
    }
}

/// Registers instances with a check, two tags and two keys of metadata.
fn register(numbers: Range<usize>) -> Outcome<()> {
    put_all((SERVER, 8500).into(), WRITERS, numbers.len(), &|at| {
        let number = numbers.start + at;
        let (node, service) = (number / ON_NODE, if number < INSTANCES { number % SERVICES } else { number });
        let (address, port) = (Ipv4Addr::from(0x0a00_0001 + node as u32), 8000 + number % 997);
        let body = format!(
            r#"{{"Node":"node-{node:05}","Address":"{address}","Service":{{"Service":"service-{service}",
"ID":"service-{service}-{number}","Port":{port},"Tags":["v1","http"],"Meta":{{"team":"oak","version":"1.4"}}}},
"Check":{{"CheckID":"service:{number}","Name":"HTTP","ServiceID":"service-{service}-{number}","Status":"passing"}}}}"#
        );
        (REGISTER.into(), body)
    })
}

/// Starts a client agent, and waits until it has received and stored its replica.
fn client_agent() -> Outcome<Served> {
    let node_id = "-node-id=0b6c3f5e-52a8-4a4c-9d0e-3f1c7a9b2d41";
    let agent = Served::agent_at(CLIENT, &[&format!("-retry-join={SERVER}"), node_id])?;
    wait_until(|| {
        let own = Client::connect(agent.http).and_then(|mut client| client.get("/v1/agent/self"));
        own.is_ok_and(|own| String::from_utf8_lossy(&own).contains(r#""usable":"true""#))
    })?;
    thread::sleep(Duration::from_secs(4));
    Ok(agent)
}

fn query_services() -> Outcome<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    for (service, kind) in (0..SERVICES).flat_map(|service| [(service, 1), (service, 33)]) {
        let query = query_packet(1, &format!("service-{service}.service.consul"), kind);
        socket.send_to(&query, (CLIENT, 8600))?;
        let mut response = [0; 1500];
        socket.recv(&mut response)?;
        (response[7] > 0).then_some(()).ok_or("a response has no record")?;
    }
    Ok(())
}
