//! Measures how much floods of queries slow down queries for a service. One client queries a service with three
//! instances, with 32 queries at a time, while another one sends the flood. The flood is also measured alone, so that
//! its own CPU time can be subtracted. Absolute times depend on the machine; the ratios do not.
//!
//! ```text
//! cargo bench --bench dns -- overload   every flood, half a minute in all
//! dns overload serve RECURSOR           the server; prints its address, and its number of tasks for each line of input
//! ```

use std::{
    error::Error,
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use lictor_catalog::{self as catalog, Catalog, Node, Register, Service};
use lictor_dns::{Published, Recursion, Server, Settings, TransportSettings};
use tokio_util::sync::CancellationToken;

use crate::support::{Outcome, Process, cpu_micros, own_measurement, query_packet, resident_bytes, wait_for};

#[derive(Clone, Copy, PartialEq)]
enum Flood {
    None,
    /// Different names in the domain of the catalog that do not exist.
    Unknown,
    /// Different names outside the domain. The recursor does not respond.
    Recursion,
    /// Queries that are cut off within their name.
    Malformed,
    /// TCP connections that send single bytes and never a complete query.
    SlowTcp,
}

const FLOODS: [(Flood, &str); 5] = [
    (Flood::None, "none"),
    (Flood::Unknown, "unknown names"),
    (Flood::Recursion, "recursion, silent"),
    (Flood::Malformed, "malformed"),
    (Flood::SlowTcp, "slow TCP"),
];

const PHASE: Duration = Duration::from_secs(2);
/// Intended number of packets per second of a flood.
const FLOOD_PER_SEC: u32 = 20_000;
const IN_FLIGHT: usize = 32;
/// Number of slow TCP connections. They come from several addresses because of the limit per client.
const SLOW: usize = 600;
const LOCAL: &str = "web.service.consul";

pub fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        [] => measure(),
        ["serve", recursor] => serve(recursor.parse()?),
        _ => Err("overload [serve RECURSOR]".into()),
    }
}

fn measure() -> Outcome<()> {
    // A recursor that never responds.
    let silent = UdpSocket::bind("127.0.0.1:0")?;
    let mut served = Served::start(silent.local_addr()?)?;
    let base = phase(&mut served, Flood::None, true)?;
    let base_micros = base.cpu_micros / base.local as f64;
    println!(
        "{:<19}{:>10}{:>10}{:>12}{:>12}{:>9}{:>9}{:>8}{:>7}",
        "flood", "flood/s", "local/s", "us/flood", "us/local", "ratio", "RSS MiB", "fds", "tasks"
    );
    for (flood, name) in FLOODS {
        let alone = if flood == Flood::None { Phase::default() } else { phase(&mut served, flood, false)? };
        let of_flood = alone.cpu_micros / alone.flood.max(1) as f64;
        let both = phase(&mut served, flood, true)?;
        let of_local = (both.cpu_micros - of_flood * both.flood as f64) / both.local.max(1) as f64;
        println!(
            "{name:<19}{:>10.0}{:>10.0}{of_flood:>12.2}{of_local:>12.2}{:>9.2}{:>9.1}{:>8}{:>7}",
            both.flood as f64 / PHASE.as_secs_f64(),
            both.local as f64 / PHASE.as_secs_f64(),
            of_local / base_micros,
            both.rss_mib,
            both.descriptors,
            both.tasks,
        );
    }
    Ok(())
}

#[derive(Default)]
struct Phase {
    flood: usize,
    local: usize,
    cpu_micros: f64,
    rss_mib: f64,
    descriptors: usize,
    tasks: usize,
}

fn phase(served: &mut Served, flood: Flood, with_local: bool) -> Outcome<Phase> {
    let (stop, flooded, answered) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    let to = served.addr;
    let before = cpu_micros(served.process.id())?;
    thread::scope(|scope| {
        let flooding = scope.spawn(|| send(flood, to, &stop, &flooded));
        let asking = with_local.then(|| scope.spawn(|| ask(to, &stop, &answered)));
        thread::sleep(PHASE);
        let spent = cpu_micros(served.process.id())? - before;
        let found = Phase {
            flood: flooded.load(Ordering::Relaxed),
            local: answered.load(Ordering::Relaxed),
            cpu_micros: spent,
            rss_mib: resident_bytes(served.process.id())? as f64 / (1024.0 * 1024.0),
            descriptors: fs::read_dir(format!("/proc/{}/fd", served.process.id()))?.count(),
            tasks: served.tasks()?,
        };
        stop.store(true, Ordering::Relaxed);
        flooding.join().expect("the thread does not panic")?;
        asking.map_or(Ok(()), |asking| asking.join().expect("the thread does not panic"))?;
        Ok::<_, Box<dyn Error>>(found)
    })
}

/// Sends queries for the service, with `IN_FLIGHT` at a time. Lost queries are sent again.
fn ask(to: SocketAddr, stop: &AtomicBool, answered: &AtomicUsize) -> std::io::Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(Duration::from_millis(20)))?;
    let packet = query_packet(7, LOCAL, 1);
    let mut reply = [0; 512];
    let mut in_flight = 0;
    while !stop.load(Ordering::Relaxed) {
        for _ in in_flight..IN_FLIGHT {
            socket.send(&packet)?;
        }
        in_flight = IN_FLIGHT;
        match socket.recv(&mut reply) {
            Ok(_) => {
                in_flight -= 1;
                answered.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => in_flight = 0,
        }
    }
    Ok(())
}

fn send(flood: Flood, to: SocketAddr, stop: &AtomicBool, flooded: &AtomicUsize) -> std::io::Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let mut slow: Vec<TcpStream> = Vec::new();
    let (start, mut sent) = (Instant::now(), 0u32);
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(1));
        let due = (start.elapsed().as_secs_f64() * f64::from(FLOOD_PER_SEC)) as u32;
        while sent < due && !stop.load(Ordering::Relaxed) {
            sent += 1;
            let done = match flood {
                Flood::None => break,
                Flood::Unknown => {
                    socket.send_to(&query_packet(7, &format!("n{sent}.service.consul"), 1), to).is_ok()
                }
                Flood::Recursion => {
                    let name = format!("n{sent}-{}.example.com", start.elapsed().as_nanos());
                    socket.send_to(&query_packet(7, &name, 1), to).is_ok()
                }
                Flood::Malformed => socket.send_to(&query_packet(7, LOCAL, 1)[..20], to).is_ok(),
                Flood::SlowTcp => drip(&mut slow, sent as usize % SLOW, to),
            };
            flooded.fetch_add(usize::from(done), Ordering::Relaxed);
        }
    }
    Ok(())
}

/// Sends a byte over a slow connection, or replaces the connection if it was closed.
fn drip(slow: &mut Vec<TcpStream>, at: usize, to: SocketAddr) -> bool {
    let connect = || {
        let domain = socket2::Domain::IPV4;
        let socket = socket2::Socket::new(domain, socket2::Type::STREAM, None).ok()?;
        socket.bind(&SocketAddr::from(([127, 0, 9, (at % 8) as u8 + 1], 0)).into()).ok()?;
        socket.connect(&to.into()).ok()?;
        Some(TcpStream::from(socket))
    };
    match slow.get_mut(at) {
        Some(stream) => match stream.write_all(&[0]) {
            Ok(()) => return true,
            Err(_) => {
                if let Some(fresh) = connect() {
                    *stream = fresh;
                }
            }
        },
        None => slow.extend(connect()),
    }
    false
}

/// A server process, killed when it is dropped.
struct Served {
    process: Process,
    addr: SocketAddr,
}

impl Served {
    fn start(recursor: SocketAddr) -> Outcome<Served> {
        let mut command = own_measurement()?;
        command.args(["serve", &recursor.to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let process = Process::start(&mut command);
        process.wait_for_log("\n");
        let addr = process.stdout().trim().parse()?;
        Ok(Served { process, addr })
    }

    fn tasks(&mut self) -> Outcome<usize> {
        let lines = self.process.stdout().lines().count();
        self.process.child.stdin.as_mut().ok_or("no stdin")?.write_all(b"\n")?;
        let answer = || Some(self.process.stdout().lines().nth(lines)?.parse());
        Ok(wait_for("the number of tasks", answer, String::new)?)
    }
}

fn serve(recursor: SocketAddr) -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let recursion = Recursion { recursors: vec![recursor.into()], ..Recursion::default() };
    let settings = Settings { recursion, ..Settings::default() };
    let server = Server::bind(
        &[SocketAddr::from((Ipv4Addr::LOCALHOST, 0))],
        Default::default(),
        &TransportSettings::new(&settings),
    )?;
    println!("{}", server.addrs()[0]);
    let published = Published {
        catalog: Arc::new(ArcSwapOption::from_pointee(catalog())),
        settings: Arc::new(ArcSwap::from_pointee(settings)),
        ..Published::default()
    };
    let metrics = runtime.metrics();
    runtime.spawn(server.run(published, CancellationToken::new()));
    let (mut stdin, mut byte) = (std::io::stdin().lock(), [0]);
    while stdin.read(&mut byte)? > 0 {
        println!("{}", metrics.num_alive_tasks());
    }
    Ok(())
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for number in 1..=3 {
        let node = Node {
            name: format!("n{number}").as_str().into(),
            address: format!("10.1.0.{number}").as_str().into(),
            ..Node::default()
        };
        let service = Service { id: "web".into(), name: "web".into(), port: 80, ..Service::default() };
        let register = Register { node, service: Some(service), ..Register::default() };
        let registered = catalog.apply(catalog::Command::Register(Box::new(register))).0;
        registered.expect("a valid registration");
    }
    catalog
}
