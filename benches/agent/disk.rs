//! Measures the cost of durable writes and of TTL check updates, the time until a restarted server answers, and
//! the disk space used when the same services are registered again and again. It runs a real agent, and uses
//! HTTP and DNS.
//!
//! ```text
//! cargo bench --bench agent -- disk                                all of them
//! cargo bench --bench agent -- disk writes|ttl|restart|rewriting
//! ```

use std::{
    fs,
    net::Ipv4Addr,
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use hickory_proto::rr::RecordType;

use crate::support::{
    Folder, Outcome, REGISTER, Served, exchange_udp, put_all, query, resident_bytes, wait_until,
};

const WRITERS: usize = 64;
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 9, 8, 7);

pub fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        [] => [writes, ttl, restart, rewriting].iter().try_for_each(|part| part()),
        ["writes"] => writes(),
        ["ttl"] => ttl(),
        ["restart"] => restart(),
        ["rewriting"] => rewriting(),
        _ => Err("disk [writes | ttl | restart | rewriting]".into()),
    }
}

/// Measures registrations through 64 connections. Each registration changes something, and each connection
/// waits for its response.
fn writes() -> Outcome<()> {
    const WRITES: usize = 100_000;
    let folder = Folder::new();
    println!("durable writes: {WRITES} registrations over HTTP, {WRITERS} connections");
    println!(
        "  {:<44}{:>10.0} a second",
        "upper limit: 4 kB with fdatasync, one at a time",
        syncs_per_sec(&folder)?
    );
    for (storage, dev) in [("in memory (-dev)", true), ("on disk", false)] {
        let agent = start_agent(&folder.join(storage), dev)?;
        let (cpu, start) = (agent.cpu_micros()?, Instant::now());
        register(WRITES, |at| (format!("node-{}", at % 2_000), at))?;
        let (elapsed, cpu) = (start.elapsed().as_secs_f64(), agent.cpu_micros()? - cpu);
        println!(
            "  {:<44}{:>10.0} a second, {:.1} us CPU each",
            storage,
            WRITES as f64 / elapsed,
            cpu / WRITES as f64
        );
    }
    Ok(())
}

/// Measures what an agent needs to save its own registrations and the updates of its TTL checks. The catalog is
/// in memory.
fn ttl() -> Outcome<()> {
    const CHECKS: usize = 1_000;
    let folder = Folder::new();
    println!("registrations and TTL check updates of one agent, {CHECKS} checks");
    let data_dir = folder.data_flag();
    for (storage, flags) in [("in memory", &["-dev"][..]), ("on disk", &["-dev", &data_dir])] {
        let agent = start_with(flags)?;
        let measure = |what: &str, writers, count, request: &(dyn Fn(usize) -> (String, String) + Sync)| {
            let (cpu, start) = (agent.cpu_micros()?, Instant::now());
            put_all((ADDRESS, 8500).into(), writers, count, request)?;
            let (elapsed, cpu) = (start.elapsed().as_secs_f64(), agent.cpu_micros()? - cpu);
            println!(
                "  {:<44}{:>10.0} a second, {:.1} us CPU each",
                format!("{storage}, {what}, {writers} connections"),
                count as f64 / elapsed,
                cpu / count as f64
            );
            Outcome::Ok(())
        };
        measure("registration", 32, CHECKS, &|at| {
            let body = format!(r#"{{"Name":"s{at}","Check":{{"CheckID":"c{at}","TTL":"1h"}}}}"#);
            ("/v1/agent/service/register".into(), body)
        })?;
        for (writers, count) in [(1, 10_000), (8, 50_000), (WRITERS, 50_000)] {
            measure("same status", writers, count, &|at| {
                (format!("/v1/agent/check/pass/c{}", at % CHECKS), String::new())
            })?;
            measure("new output", writers, count, &|at| {
                (format!("/v1/agent/check/pass/c{}?note={at}", at % CHECKS), String::new())
            })?;
        }
    }
    Ok(())
}

/// Measures the time from the start of the process to the first correct DNS response over UDP, after the
/// agent was killed.
fn restart() -> Outcome<()> {
    const INSTANCES: usize = 32_000;
    let folder = Folder::new();
    let mut agent = start_agent(&folder, false)?;
    register(INSTANCES, |at| (format!("node-{}", at % 200), at))?;
    let last = format!("service-{}", (INSTANCES - 1) % 1_000);
    println!("restart of {INSTANCES} instances, {} bytes on disk", bytes_of(&folder));
    for round in 0..3 {
        agent.process.kill();
        let start = Instant::now();
        agent.restart()?;
        wait_until(|| has_address(&last))?;
        let answered = start.elapsed().as_secs_f64();
        wait_until(|| agent.has_leader())?;
        let up = start.elapsed().as_secs_f64();
        println!(
            "  round {round}: first correct response after {answered:.3} s, takes writes after {up:.3} s"
        );
    }
    Ok(())
}

/// Measures the disk space and memory used while the same instances are registered again and again.
fn rewriting() -> Outcome<()> {
    const WRITES: usize = 400_000;
    let folder = Folder::new();
    let agent = start_agent(&folder, false)?;
    println!("repeated registrations: 1,000 instances, {WRITES} registrations");
    let mut most = 0;
    for part in 1..=8 {
        register(WRITES / 8, |at| (format!("node-{}", at % 1_000), part * WRITES + at))?;
        most = most.max(bytes_of(&folder));
        println!(
            "  after {:>7}: {:>6} kB on disk, {:>6} kB resident",
            part * WRITES / 8,
            bytes_of(&folder) >> 10,
            resident_bytes(agent.process.id())? >> 10
        );
    }
    println!("  at most {} kB on disk", most >> 10);
    Ok(())
}

/// Sends `count` registrations. `named` returns the node and a number that makes each registration differ
/// from the previous one on that node.
fn register(count: usize, named: impl Fn(usize) -> (String, usize) + Sync) -> Outcome<()> {
    put_all((ADDRESS, 8500).into(), WRITERS, count, &|at| {
        let ((node, number), service) = (named(at), format!("service-{}", at % 1_000));
        let body = format!(
            r#"{{"Node":"{node}","Address":"10.0.0.1","Service":{{"ID":"{service}-{}","Service":"{service}","Tags":["v1"],"Port":{}}}}}"#,
            at % 32_000,
            number % 60_000 + 1
        );
        (REGISTER.into(), body)
    })
}

/// Returns whether the DNS response for a service contains an address.
fn has_address(service: &str) -> bool {
    let query = query(&format!("{service}.service.consul."), RecordType::A);
    exchange_udp((ADDRESS, 8600).into(), &query, Duration::from_millis(20))
        .is_ok_and(|found| !found.answers.is_empty())
}

fn start_agent(folder: &Path, dev: bool) -> Outcome<Served> {
    let data_dir = format!("-data-dir={}", folder.display());
    let server_flags = ["-server", "-bootstrap-expect=1", &data_dir];
    start_with(if dev { &["-dev"] } else { &server_flags })
}

fn start_with(flags: &[&str]) -> Outcome<Served> {
    let limits = "-hcl=limits { http_max_conns_per_client = 1000 }";
    let agent = Served::spawn_without_data(ADDRESS, &[&[limits], flags].concat());
    agent.wait_for_leader()?;
    Ok(agent)
}

/// Returns how many writes of 4 kB with a sync the disk completes in a second.
fn syncs_per_sec(folder: &Path) -> Outcome<f64> {
    const COUNT: u64 = 1_000;
    let file = fs::File::create(folder.join("floor"))?;
    let start = Instant::now();
    for at in 0..COUNT {
        file.write_all_at(&[1; 4096], at * 4096)?;
        file.sync_data()?;
    }
    Ok(COUNT as f64 / start.elapsed().as_secs_f64())
}

fn bytes_of(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes_of(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
