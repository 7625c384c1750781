//! Measures a datacenter of three servers: how long writes pause when the leader changes, what a write costs, the CPU
//! use of idle servers, and how fast a new server gets the catalog. The servers are processes with their own loopback
//! addresses.
//!
//! ```text
//! cargo bench --bench servers                      all measurements, with 50 killed leaders
//! cargo bench --bench servers -- kill 10           10 killed leaders
//! cargo bench --bench servers -- transfer|write|idle|join
//! ```

#![allow(clippy::disallowed_methods, reason = "a benchmark measures time and waits for the servers")]

mod support;

use std::{
    env, fs,
    net::Ipv4Addr,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use nix::time::ClockId;
use serde_json::Value;
use support::{Client, Outcome, Served, own_cpu_time};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};

/// Longest time that the benchmark waits for the servers.
const DEADLINE: Duration = Duration::from_secs(60);
const KILLS: usize = 50;
const TRANSFERS: usize = 20;
const WRITERS: usize = 64;
const WRITES: usize = 60_000;
const INSTANCES: usize = 100_000;
const SERVICES: usize = 1_000;

fn main() -> Outcome<()> {
    let args: Vec<String> = env::args().skip(1).filter(|arg| arg != "--bench").collect();
    println!("{:<66}{:>12}{:>14}", "three servers and the load on the same cores", "measured", "bound");
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => [idle, write, transfer, || kill(KILLS), join].iter().try_for_each(|measure| measure()),
        ["kill"] => kill(KILLS),
        ["kill", kills] => kill(kills.parse()?),
        ["transfer"] => transfer(),
        ["write"] => write(),
        ["idle"] => idle(),
        ["join"] => join(),
        _ => Err("servers [kill [COUNT] | transfer | write | idle | join]".into()),
    }
}

enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

fn print_row(what: &str, value: f64, unit: &str, bound: Bound) {
    let (sign, bound, is_met) = match bound {
        Bound::AtMost(bound) => ("<=", bound, value <= bound),
        Bound::AtLeast(bound) => (">=", bound, value >= bound),
    };
    // Three significant digits.
    let digits = |value: f64| if value < 10.0 { 2 } else { 0 };
    let value = format!("{value:.*} {unit}", digits(value));
    let bound = format!("{sign} {bound:.*} {unit}", digits(bound));
    println!("{what:<66}{value:>12}{bound:>14}  {}", if is_met { "met" } else { "MISSED" });
}

/// Kills the leader again and again, and measures the time until a write at another server succeeds.
fn kill(kills: usize) -> Outcome<()> {
    let mut cluster = Cluster::start()?;
    let (mut pauses, mut writes) = (Vec::new(), 0);
    for round in 0..kills {
        let leader = cluster.wait_for_leader()?;
        let other = cluster.servers[(leader + 1 + round % 2) % 3].address;
        let (written, killed) = write_during(other, &format!("kill-{round}"), || {
            let killed = Instant::now();
            cluster.servers[leader].agent.process.kill();
            Ok(killed)
        })?;
        pauses.push(written.last().ok_or("no write")?.confirmed.duration_since(killed).as_secs_f64());
        writes += written.len();
        let keys = format!("/v1/kv/kill-{round}/?keys");
        if !has_all(other, &keys, &written) {
            return Err("a confirmed write is lost".into());
        }
        cluster.servers[leader].agent.restart()?;
        let restarted = cluster.servers[leader].address;
        let index = applied_index(other).ok_or("the server does not report its applied index")?;
        wait_for("the killed server to return", || (applied_index(restarted)? >= index).then_some(()))?;
        if !has_all(restarted, &format!("{keys}&stale"), &written) {
            return Err("a confirmed write is missing on the restarted server".into());
        }
    }
    pauses.sort_by(f64::total_cmp);
    let (median, longest) = (pauses[kills / 2], pauses[kills - 1]);
    print_row(
        &format!("kill -9 of the leader to the next write, median of {kills}"),
        median,
        "s",
        Bound::AtMost(0.3),
    );
    print_row("    longest", longest, "s", Bound::AtMost(0.5));
    println!("    all {writes} confirmed writes are in the catalog");
    Ok(())
}

/// Moves the leadership again and again while one client writes.
fn transfer() -> Outcome<()> {
    let cluster = Cluster::start()?;
    let mut longest = Duration::ZERO;
    for round in 0..TRANSFERS {
        let leader = cluster.servers[cluster.wait_for_leader()?].address;
        let writer = cluster.servers[round % 3].address;
        let (written, _) = write_during(writer, &format!("transfer-{round}"), || {
            let response = Client::connect((leader, 8500).into())?.ask(
                "POST",
                "/v1/operator/raft/transfer-leader",
                "",
            )?;
            let is_moved = response.starts_with(br#"{"Success":true}"#);
            is_moved.then(Instant::now).ok_or_else(|| String::from_utf8_lossy(&response).into())
        })?;
        let pauses = written.windows(2).map(|pair| pair[1].confirmed - pair[0].confirmed);
        longest = longest.max(pauses.max().unwrap_or_default());
    }
    print_row(
        &format!("leadership transfer, longest pause between writes in {TRANSFERS}"),
        longest.as_secs_f64(),
        "s",
        Bound::AtMost(0.5),
    );
    Ok(())
}

/// Measures the CPU time of a write on all servers, with 64 clients that wait for their responses.
fn write() -> Outcome<()> {
    let cluster = Cluster::start()?;
    let leader = [cluster.servers[cluster.wait_for_leader()?].address];
    for (via, addresses) in [("the leader", &leader[..]), ("all servers", &cluster.join)] {
        let put = |writes| {
            send_all(addresses, writes, |number| {
                (format!("/v1/kv/write-{}", number % 10_000), format!("{number:0100}"))
            })
        };
        put(WRITES / 10)?;
        let (start, cpu, other) = (Instant::now(), cluster.cpu_time()?, cluster.other_cpu_time()?);
        put(WRITES)?;
        let (elapsed, cpu) = (start.elapsed(), cluster.cpu_time()? - cpu);
        let other = cluster.other_cpu_time()?.saturating_sub(other).as_secs_f64() / elapsed.as_secs_f64();
        print_row(
            &format!("CPU time of a write, {WRITERS} writers at {via}"),
            cpu.as_secs_f64() * 1e6 / WRITES as f64,
            "us",
            Bound::AtMost(250.0),
        );
        print_row(
            &format!("    writes per second, while other programs used {other:.1} cores"),
            WRITES as f64 / elapsed.as_secs_f64(),
            "/s",
            Bound::AtLeast(6_000.0),
        );
    }
    Ok(())
}

/// Measures the CPU use of servers without clients.
fn idle() -> Outcome<()> {
    const DURATION: Duration = Duration::from_secs(10);
    let cluster = Cluster::start()?;
    cluster.wait_for_leader()?;
    thread::sleep(DURATION);
    let (start, cpu) = (Instant::now(), cluster.cpu_time()?);
    thread::sleep(DURATION);
    let cpu = cluster.cpu_time()? - cpu;
    let percent = 100.0 * cpu.as_secs_f64() / start.elapsed().as_secs_f64();
    print_row("CPU use of three idle servers, of one core", percent, "%", Bound::AtMost(1.0));
    Ok(())
}

/// Starts a fourth server without data, while clients write at the leader.
fn join() -> Outcome<()> {
    let mut cluster = Cluster::start()?;
    let leader = cluster.servers[cluster.wait_for_leader()?].address;
    send_all(&cluster.join, INSTANCES, |number| {
        let service = format!("service-{}", number % SERVICES);
        ("/v1/catalog/register".into(), support::registration(&service, number, 0))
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
    print_row(
        &format!("a new server has all {INSTANCES} instances"),
        elapsed.as_secs_f64(),
        "s",
        Bound::AtMost(10.0),
    );
    print_row(
        &format!("    p99 latency of 500 writes/s at the leader; before: {:.1} ms", before * 1e3),
        during * 1e3,
        "ms",
        Bound::AtMost(2.0 * before * 1e3),
    );
    Ok(())
}

fn percentile_99(mut latencies: Vec<f64>) -> f64 {
    latencies.sort_by(f64::total_cmp);
    latencies[latencies.len() * 99 / 100]
}

/// A write that a server confirmed.
struct Write {
    key: String,
    confirmed: Instant,
}

/// Runs `event` while one client writes at `address`. Returns the confirmed writes and the result of `event`, which is
/// a time. The last write is the first one that was sent after it.
fn write_during(
    address: Ipv4Addr,
    folder: &str,
    event: impl FnOnce() -> Outcome<Instant>,
) -> Outcome<(Vec<Write>, Instant)> {
    let (event_time, count) = (OnceLock::new(), AtomicUsize::new(0));
    thread::scope(|scope| {
        let writer = scope.spawn(|| -> std::io::Result<Vec<Write>> {
            let (mut client, mut written) = (Client::connect((address, 8500).into())?, Vec::new());
            for number in 0.. {
                let (key, sent) = (format!("{folder}/{number}"), Instant::now());
                if !client.ask("PUT", &format!("/v1/kv/{key}"), &key)?.starts_with(b"true") {
                    continue;
                }
                written.push(Write { key, confirmed: Instant::now() });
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
        let time = *event_time.get_or_init(|| *event.as_ref().unwrap_or(&Instant::now()));
        let written = writer.join().expect("the thread does not panic")?;
        event.map(|_| (written, time))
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

/// A server whose address and data remain when its process is killed.
struct Server {
    address: Ipv4Addr,
    agent: Served,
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
        self.servers.push(Server { address, agent: Served::spawn(address, &arguments.collect::<Vec<_>>()) });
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

    /// Returns the CPU time that all processes have used, including that of threads that have ended.
    fn cpu_time(&self) -> Outcome<Duration> {
        let mut sum = Duration::ZERO;
        for server in &self.servers {
            let process = nix::unistd::Pid::from_raw(server.agent.process.id().try_into()?);
            sum += Duration::from(ClockId::pid_cpu_clock_id(process)?.now()?);
        }
        Ok(sum)
    }

    /// Returns the CPU time of all other programs on this machine since its start.
    fn other_cpu_time(&self) -> Outcome<Duration> {
        const TICKS_PER_SEC: f64 = 100.0;
        // The first line begins with the ticks of user, nice, system, idle, iowait, irq, softirq and steal.
        let stat = fs::read_to_string("/proc/stat")?;
        let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = ticks.map(str::parse).collect::<Result<_, _>>()?;
        let busy: f64 = ticks.iter().sum::<f64>() - ticks[3] - ticks[4];
        let own = own_cpu_time() + self.cpu_time()?;
        Ok(Duration::from_secs_f64(busy / TICKS_PER_SEC).saturating_sub(own))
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

/// Returns whether the response, a list of keys, contains all written keys.
fn has_all(address: Ipv4Addr, path: &str, written: &[Write]) -> bool {
    let keys = get_json(address, path).unwrap_or_default();
    let keys: std::collections::HashSet<&str> =
        keys.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    written.iter().all(|write| keys.contains(&*write.key))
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
