//! Measures signed responses over UDP, and compares them with the online signing of Knot DNS if `knotd` is installed.

use std::{
    collections::HashMap,
    fs, io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    num::NonZeroUsize,
    process::{self, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use lictor_catalog::Catalog;
use lictor_dns::{
    CatalogState, PrivateKey, Published, Responder, Server, Settings, StaticZones, TransportSettings, View,
    ZoneKeys,
};
use tokio_util::sync::CancellationToken;

use crate::{
    cases::{A, CLIENT, SMALL_SERVICES, SRV, Target, catalog, instance, question, zone},
    support::{DEADLINE, Folder, Outcome, Process, piped, poll},
};

/// A DNS server, and the start of the names of its threads that answer queries.
struct Served {
    addr: SocketAddr,
    process: u32,
    threads: &'static str,
}

const AAAA: u16 = 28;
/// Number of queries that wait for a response at the same time.
const WINDOW: usize = 64;
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_millis(300);
const FLOOD_PER_SEC: u32 = 50_000;
const TC: u8 = 2;

pub fn run() -> Outcome<()> {
    let keys = ZoneKeys::new(PrivateKey::parse(PrivateKey::generate_pem()?.as_bytes())?, &[]);
    let (catalog, settings) = (catalog(), Settings { dnssec: Some(Arc::new(keys)), ..Settings::default() });
    let (lictor, published) = serve(catalog, &settings)?;
    let folder = Folder::new();
    let knot = start_knot(&folder)?;
    println!(
        "us of CPU per response{:>10}{:>10}{:>10}{:>8}{:>12}{:>10}",
        "no key", "no DO", "DO", "ratio", "knot no DO", "knot DO"
    );
    for (case, target, kind) in [
        ("3-A", Some(Target::Small), A),
        ("3-SRV", Some(Target::Small), SRV),
        ("3-AAAA (NODATA)", Some(Target::Small), AAAA),
        ("10000-A-1232", Some(Target::Big), A),
        ("10000-SRV-1232", Some(Target::Big), SRV),
        ("new missing name", None, A),
    ] {
        let queries = |has_do| -> Vec<Vec<u8>> {
            let count = if target.is_some() { SMALL_SERVICES } else { 100_000 };
            let name = |at| target.map_or_else(missing_name, |target| target.name(at));
            (0..count).map(|at| query(&name(at), kind, has_do)).collect()
        };
        let mut least = [f64::INFINITY; 5];
        for _ in 0..ROUNDS {
            for (column, has_do) in [false, false, true, false, true].into_iter().enumerate() {
                published.settings.store(Arc::new(if column == 0 {
                    Settings::default()
                } else {
                    settings.clone()
                }));
                // A zone cannot give a subset of a large service.
                let knot = knot.as_ref().map(|(knot, _)| knot).filter(|_| target != Some(Target::Big));
                if let Some(served) = if column < 3 { Some(&lictor) } else { knot } {
                    least[column] =
                        least[column].min(cost(served, &queries(has_do), target.is_none() && has_do)?);
                }
            }
        }
        let [plain, without, with, knot_without, knot_with] =
            least.map(|micros| if micros.is_finite() { format!("{micros:.2}") } else { "-".into() });
        let ratio = least[2] / least[1];
        println!("{case:<22}{plain:>10}{without:>10}{with:>10}{ratio:>8.2}{knot_without:>12}{knot_with:>10}");
    }
    flood(lictor.addr)?;
    first_places(&settings);
    Ok(())
}

/// Answers queries on one thread until this process ends.
fn serve(catalog: Catalog, settings: &Settings) -> Outcome<(Served, Published)> {
    let published =
        Published { catalog: Arc::new(ArcSwapOption::from_pointee(catalog)), ..Published::default() };
    let transports = TransportSettings { udp_threads: NonZeroUsize::MIN, ..TransportSettings::new(settings) };
    let server =
        Server::bind(&[SocketAddr::from((Ipv4Addr::LOCALHOST, 0))], Default::default(), &transports)?;
    let served = Served { addr: server.addrs()[0], process: process::id(), threads: "dns-0" };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let running = server.run(published.clone(), CancellationToken::new());
    thread::spawn(move || runtime.block_on(running));
    Ok((served, published))
}

/// Returns `None` if Knot DNS is not installed.
fn start_knot(folder: &Folder) -> Outcome<Option<(Served, Process)>> {
    if Command::new("knotd").arg("--version").output().is_err() {
        return Ok(None);
    }
    let addr = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let (path, port) = (folder.display(), addr.port());
    folder.write("consul.zone", &zone());
    folder.write(
        "knot.conf",
        &format!(
            "server:\n  rundir: {path}\n  listen: 127.0.0.1@{port}\n  udp-workers: 1\n  tcp-workers: 1\n  \
             background-workers: 1\ndatabase:\n  storage: {path}\nzone:\n  - domain: consul\n    \
             file: {path}/consul.zone\n    module: mod-onlinesign\n"
        ),
    );
    let process = Process::start(piped("knotd").arg("-c").arg(folder.join("knot.conf")));
    let (socket, probe) = (connect(addr)?, query(&Target::Small.name(0), A, true));
    let mut is_ready = || exchange(&socket, &[&probe]).is_ok_and(|complete| complete == 1);
    if !poll(DEADLINE, &mut is_ready) {
        return Err(format!("knotd does not answer: {}", process.log()).into());
    }
    Ok(Some((Served { addr, process: process.id(), threads: "" }, process)))
}

/// Returns the CPU time for each response that is not truncated. `is_paced`: pauses keep the server within its budget.
fn cost(served: &Served, queries: &[Vec<u8>], is_paced: bool) -> Outcome<f64> {
    let (socket, mut queries) = (connect(served.addr)?, queries.iter().cycle());
    let mut next = || exchange(&socket, &queries.by_ref().take(WINDOW).collect::<Vec<_>>());
    // Fills the cache of signatures.
    for _ in 0..SMALL_SERVICES.div_ceil(WINDOW) * usize::from(!is_paced) {
        next()?;
    }
    let (start, before, mut complete) = (Instant::now(), served.cpu_micros()?, 0);
    while start.elapsed() < ROUND_TIME {
        let window = Instant::now();
        complete += next()?;
        if is_paced {
            thread::sleep(window.elapsed() * 3);
        }
    }
    Ok((served.cpu_micros()? - before) / complete as f64)
}

/// Prints how many queries for a service get a signed response during a flood of missing names.
fn flood(addr: SocketAddr) -> Outcome<()> {
    const PROBES: usize = 1000;
    let (flooder, prober, is_done) = (connect(addr)?, connect(addr)?, AtomicBool::new(false));
    // Lost queries must not prolong the flood. A late response is counted with the next query.
    prober.set_read_timeout(Some(Duration::from_millis(30)))?;
    let (answered, rate) = thread::scope(|scope| {
        let flood = scope.spawn(|| {
            let (start, mut sent) = (Instant::now(), 0);
            while !is_done.load(Ordering::Relaxed) {
                for _ in 0..16 {
                    sent += u32::from(flooder.send(&query(&missing_name(), A, true)).is_ok());
                }
                thread::sleep(
                    (Duration::from_secs(1) / FLOOD_PER_SEC * sent).saturating_sub(start.elapsed()),
                );
            }
            f64::from(sent) / start.elapsed().as_secs_f64()
        });
        let probe = |at| {
            thread::sleep(Duration::from_millis(3));
            exchange(&prober, &[&query(&Target::Small.name(at), A, true)]).unwrap_or(0)
        };
        let answered: usize = (0..PROBES).map(probe).sum();
        is_done.store(true, Ordering::Relaxed);
        (answered, flood.join().expect("the thread does not panic"))
    });
    println!(
        "during {rate:.0} missing names per second, {answered} of {PROBES} queries for services are answered"
    );
    Ok(())
}

/// Prints how often the same instance is the first one of a signed response.
fn first_places(settings: &Settings) {
    const INSTANCES: usize = 600;
    const RESPONSES: usize = 200_000;
    let (mut catalog, zones) = (Catalog::default(), StaticZones::default());
    for node in 0..INSTANCES {
        catalog.apply(instance("many", node, 80)).0.expect("a plain registration");
    }
    let view = View::new(Some(&catalog), settings, &zones, CatalogState::Current);
    let (packet, mut responder, mut response) =
        (query("many.service.consul", A, true), Responder::new(7), Vec::new());
    // The first record starts where the query has its OPT record.
    let (address_at, mut counts, mut total) = (packet.len() - 11 + 12, HashMap::<_, usize>::new(), 0);
    while total < RESPONSES {
        responder.respond(&view, &CLIENT, &packet, &mut response);
        if response[2] & TC == 0 {
            *counts.entry(response[address_at..address_at + 4].to_vec()).or_default() += 1;
            total += 1;
        }
    }
    let most = counts.into_values().max().unwrap_or(0) as f64 / (RESPONSES as f64 / INSTANCES as f64);
    println!(
        "in {RESPONSES} responses for {INSTANCES} instances, one is first at most {most:.2} times the mean"
    );
}

impl Served {
    fn cpu_micros(&self) -> Outcome<f64> {
        let mut nanos = 0;
        for task in fs::read_dir(format!("/proc/{}/task", self.process))? {
            let task = task?.path();
            if fs::read_to_string(task.join("comm"))?.starts_with(self.threads) {
                let times = fs::read_to_string(task.join("schedstat"))?;
                nanos += times.split(' ').next().unwrap_or_default().parse::<u64>()?;
            }
        }
        Ok(nanos as f64 / 1e3)
    }
}

fn connect(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    socket.connect(addr)?;
    Ok(socket)
}

/// Sends all queries, and then receives their responses. Returns how many are neither truncated nor an error.
fn exchange(socket: &UdpSocket, queries: &[&Vec<u8>]) -> io::Result<usize> {
    let (mut response, mut complete) = ([0; 1232], 0);
    for query in queries {
        socket.send(query)?;
    }
    for _ in queries {
        socket.recv(&mut response)?;
        complete += usize::from(response[2] & TC == 0 && matches!(response[3] & 15, 0 | 3));
    }
    Ok(complete)
}

fn query(name: &str, kind: u16, has_do: bool) -> Vec<u8> {
    let mut packet = question(name, kind, Some(1232));
    let flags_at = packet.len() - 4;
    packet[flags_at] = if has_do { 0x80 } else { 0 };
    packet
}

fn missing_name() -> String {
    format!("x{:x}.service.consul", fastrand::u64(..))
}
