//! Measures a datacenter of three servers: how long writes pause when the leadership is transferred, and how fast a new
//! server gets the catalog. The servers are processes with their own loopback addresses.
//!
//! ```text
//! cargo bench --bench cluster -- servers                   both measurements
//! cargo bench --bench cluster -- servers transfer|join     one of them
//! ```

use std::{
    net::Ipv4Addr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};

use crate::support::{Client, Outcome, REGISTER, Served, registration};

/// Longest time that the benchmark waits for the servers.
const DEADLINE: Duration = Duration::from_secs(60);
const TRANSFERS: usize = 20;
const WRITERS: usize = 64;
const INSTANCES: usize = 100_000;
const SERVICES: usize = 1_000;

pub fn run(arguments: &[&str]) -> Outcome<()> {
    println!("{:<66}{:>12}{:>14}", "three servers and the load on the same cores", "measured", "bound");
    match arguments {
        [] => transfer().and_then(|()| join()),
        ["transfer"] => transfer(),
        ["join"] => join(),
        _ => Err("servers [transfer | join]".into()),
    }
}

fn print_row(what: &str, value: f64, unit: &str, bound: f64) {
    let is_met = value <= bound;
    // Three significant digits.
    let digits = |value: f64| if value < 10.0 { 2 } else { 0 };
    let value = format!("{value:.*} {unit}", digits(value));
    let bound = format!("<= {bound:.*} {unit}", digits(bound));
    println!("{what:<66}{value:>12}{bound:>14}  {}", if is_met { "met" } else { "MISSED" });
}

/// Moves the leadership again and again while one client writes.
fn transfer() -> Outcome<()> {
    let cluster = Cluster::start()?;
    let mut longest = Duration::ZERO;
    for round in 0..TRANSFERS {
        let leader = cluster.servers[cluster.wait_for_leader()?].address;
        let writer = cluster.servers[round % 3].address;
        let confirmed = write_during(writer, &format!("transfer-{round}"), || {
            let response = Client::connect((leader, 8500).into())?.ask(
                "POST",
                "/v1/operator/raft/transfer-leader",
                "",
            )?;
            let is_moved = response.starts_with(br#"{"Success":true}"#);
            is_moved.then(Instant::now).ok_or_else(|| String::from_utf8_lossy(&response).into())
        })?;
        let pauses = confirmed.windows(2).map(|pair| pair[1] - pair[0]);
        longest = longest.max(pauses.max().unwrap_or_default());
    }
    print_row(
        &format!("leadership transfer, longest pause between writes in {TRANSFERS}"),
        longest.as_secs_f64(),
        "s",
        0.5,
    );
    Ok(())
}

/// Starts a fourth server without data, while clients write at the leader.
fn join() -> Outcome<()> {
    let mut cluster = Cluster::start()?;
    let leader = cluster.servers[cluster.wait_for_leader()?].address;
    send_all(&cluster.join, INSTANCES, |number| {
        let service = format!("service-{}", number % SERVICES);
        (REGISTER.into(), registration(&service, number, 0))
    })?;
    let before = percentile_99(latencies_during(leader, || {
        thread::sleep(Duration::from_secs(10));
        Ok(())
    })?);
    let registered = applied_index(leader).ok_or("the leader does not report its applied index")?;
    let mut elapsed = Duration::ZERO;
    let during = latencies_during(leader, || {
        let start = Instant::now();
        let address = cluster.add()?;
        wait_for("the new server to have all instances", || {
            (applied_index(address)? >= registered).then_some(())
        })?;
        elapsed = start.elapsed();
        Ok(())
    })?;
    let during = percentile_99(during);
    print_row(&format!("a new server has all {INSTANCES} instances"), elapsed.as_secs_f64(), "s", 10.0);
    print_row(
        &format!("    p99 latency of 500 writes/s at the leader; before: {:.1} ms", before * 1e3),
        during * 1e3,
        "ms",
        2.0 * before * 1e3,
    );
    Ok(())
}

fn percentile_99(mut latencies: Vec<f64>) -> f64 {
    latencies.sort_by(f64::total_cmp);
    latencies[latencies.len() * 99 / 100]
}

/// Runs `event` while one client writes at `address`. Returns the time at which each write was confirmed. The last write
/// is the first one that was sent after the time that `event` returns.
fn write_during(
    address: Ipv4Addr,
    folder: &str,
    event: impl FnOnce() -> Outcome<Instant>,
) -> Outcome<Vec<Instant>> {
    let (event_time, count) = (OnceLock::new(), AtomicUsize::new(0));
    thread::scope(|scope| {
        let writer = scope.spawn(|| -> std::io::Result<Vec<Instant>> {
            let (mut client, mut written) = (Client::connect((address, 8500).into())?, Vec::new());
            for number in 0.. {
                let (key, sent) = (format!("{folder}/{number}"), Instant::now());
                if !client.ask("PUT", &format!("/v1/kv/{key}"), &key)?.starts_with(b"true") {
                    continue;
                }
                written.push(Instant::now());
                count.fetch_add(1, Ordering::Relaxed);
                if event_time.get().is_some_and(|event| sent >= *event) {
                    break;
                }
            }
            Ok(written)
        });
        let event =
            wait_for("writes", || (count.load(Ordering::Relaxed) > 20).then_some(())).and_then(|()| {
                // The event occurs at various times between two heartbeats.
                thread::sleep(Duration::from_millis(fastrand::u64(..200)));
                event()
            });
        event_time.get_or_init(|| *event.as_ref().unwrap_or(&Instant::now()));
        let written = writer.join().expect("the thread does not panic")?;
        event.map(|_| written)
    })
}

/// Runs `event` while 32 clients send 500 writes per second, and returns the latency of each write in seconds. A late
/// response also counts for the writes that it delays.
fn latencies_during(address: Ipv4Addr, event: impl FnOnce() -> Outcome<()>) -> Outcome<Vec<f64>> {
    const CLIENTS: u32 = 32;
    const INTERVAL: Duration = Duration::from_millis(2);
    let end = AtomicBool::new(false);
    thread::scope(|scope| {
        let write = |client: u32| -> std::io::Result<Vec<f64>> {
            let (mut connection, mut latencies) = (Client::connect((address, 8500).into())?, Vec::new());
            let mut scheduled = Instant::now() + INTERVAL * client;
            while !end.load(Ordering::Relaxed) {
                thread::sleep(scheduled.saturating_duration_since(Instant::now()));
                let (path, body) = (format!("/v1/kv/latency-{client}"), latencies.len().to_string());
                if !connection.ask("PUT", &path, &body)?.starts_with(b"true") {
                    return Err(std::io::Error::other("a write failed"));
                }
                latencies.push(scheduled.elapsed().as_secs_f64());
                scheduled += INTERVAL * CLIENTS;
            }
            Ok(latencies)
        };
        let clients: Vec<_> = (0..CLIENTS).map(|client| scope.spawn(move || write(client))).collect();
        let result = event();
        end.store(true, Ordering::Relaxed);
        let mut latencies = Vec::new();
        for client in clients {
            latencies.extend(client.join().expect("the thread does not panic")?);
        }
        result.map(|()| latencies)
    })
}

/// Sends `count` PUT requests over 64 connections to these servers. Each connection waits for its response. One thread
/// handles all connections, so that the clients leave the cores to the servers.
fn send_all(
    addresses: &[Ipv4Addr],
    count: usize,
    request: impl Fn(usize) -> (String, String) + Clone + 'static,
) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (address, request) = (addresses[writer % addresses.len()], request.clone());
            writers.spawn_local(async move {
                let mut stream = TcpStream::connect((address, 8500)).await?;
                stream.set_nodelay(true)?;
                for number in (writer..count).step_by(WRITERS) {
                    let (path, body) = request(number);
                    put(&mut stream, &path, &body).await?;
                }
                std::io::Result::Ok(())
            });
        }
        while let Some(writer) = writers.join_next().await {
            writer??;
        }
        Ok(())
    })
}

/// Sends a request whose response is `true`.
async fn put(stream: &mut TcpStream, path: &str, body: &str) -> std::io::Result<()> {
    let (mut response, mut length) = ([0; 1024], 0);
    let size = body.len();
    let request = format!("PUT {path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {size}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await?;
    while !response[..length].trim_ascii_end().ends_with(b"\r\n\r\ntrue") {
        let received = stream.read(&mut response[length..]).await?;
        if received == 0 {
            let response = String::from_utf8_lossy(&response[..length]);
            return Err(std::io::Error::other(format!("unexpected response: {response}")));
        }
        length += received;
    }
    Ok(())
}

struct Server {
    address: Ipv4Addr,
    _agent: Served,
}

struct Cluster {
    servers: Vec<Server>,
    /// Addresses of the first three servers.
    join: Vec<Ipv4Addr>,
}

impl Cluster {
    fn start() -> Outcome<Cluster> {
        let mut cluster = Cluster { servers: Vec::new(), join: (1..=3).map(address).collect() };
        for _ in 0..3 {
            cluster.add()?;
        }
        Ok(cluster)
    }

    /// Starts another server, without data, and returns its address.
    fn add(&mut self) -> Outcome<Ipv4Addr> {
        let address = address(self.servers.len() + 1);
        let join: Vec<String> = self.join.iter().map(|address| format!("-retry-join={address}")).collect();
        let arguments = ["-server", "-bootstrap-expect=3"].into_iter().chain(join.iter().map(String::as_str));
        self.servers.push(Server { address, _agent: Served::spawn(address, &arguments.collect::<Vec<_>>()) });
        Ok(address)
    }

    /// Waits until all servers are healthy voters, and returns the position of the leader.
    fn wait_for_leader(&self) -> Outcome<usize> {
        wait_for("three healthy voters", || {
            let health = get_json(self.servers[0].address, "/v1/operator/autopilot/health")?;
            let leader = health["Servers"].as_array()?.iter().find(|server| server["Leader"] == true)?;
            let address: Ipv4Addr = leader["Address"].as_str()?.split(':').next()?.parse().ok()?;
            let is_complete = health["Healthy"] == true && health["FailureTolerance"] == 1;
            self.servers.iter().position(|server| is_complete && server.address == address)
        })
    }
}

/// Returns an address that differs from those of other benchmarks and tests that run at the same time.
fn address(number: usize) -> Ipv4Addr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 16 + high % 200, low, number as u8)
}

/// Returns the log index of the last entry that is in the catalog of this server itself. Even stale reads do not show
/// this, because a server that lacks a part of the log forwards them to the leader.
fn applied_index(address: Ipv4Addr) -> Option<u64> {
    get_json(address, "/v1/agent/self")?["Stats"]["raft"]["applied_index"].as_str()?.parse().ok()
}

fn get_json(address: Ipv4Addr, path: &str) -> Option<Value> {
    let body = Client::connect((address, 8500).into()).and_then(|mut client| client.get(path)).ok()?;
    serde_json::from_slice(&body).ok()
}

/// Waits until `condition` returns a value.
fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> Outcome<T> {
    let start = Instant::now();
    while start.elapsed() < DEADLINE {
        if let Some(value) = condition() {
            return Ok(value);
        }
        thread::sleep(Duration::from_millis(20));
    }
    Err(format!("timeout while waiting for {what}").into())
}
