//! Measures the cost of DNS responses. `benches/dns.sh` compares lictor with other servers. Without it, the
//! costs are measured without sockets:
//!
//! ```text
//! cargo bench --bench dns -- --micro [CALLS]   microseconds for each response, in process
//! dns --near [CALLS]                           prepared queries and `prefer`, relative to the name of the service
//! dns data DIR                                 writes the queries, and the same records as a zone
//! dns serve PORT none|elsewhere|inside         answers all cases on one thread while services are registered
//! dns signed                                   signed responses over UDP, compared with Knot DNS
//! dns floor PORT                               sends prepared responses: the cost of the system calls alone
//! dns hickory PORT                             sends prepared records with hickory-server
//! ```

#![allow(clippy::disallowed_methods, reason = "a bench reads the clock and keeps a pace")]

#[path = "dns/hickory.rs"]
mod hickory;
#[path = "dns/near.rs"]
mod near;
#[path = "dns/signed.rs"]
mod signed;
mod support;

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    num::NonZeroUsize,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use lictor::{
    catalog::{Catalog, Command, EntryWrite, FailedHosts, Node, Register, Service},
    dns::{
        CatalogState, Client, Datacenter, Datacenters, Published, Responder, Server, Settings, StaticZones,
        Transport, TransportSettings, UnknownDatacenters, View,
    },
};
use tokio_util::sync::CancellationToken;

/// A kind of query, and its name in the table.
struct Case {
    name: &'static str,
    target: Target,
    kind: u16,
    /// EDNS size of the client.
    edns: Option<u16>,
    /// Whether a server of static zones gives the same response.
    in_zones: bool,
    /// Whether the catalog is marked as stale. Such cases run in process only.
    stale: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Target {
    /// 1,000 services with three instances each, which are queried in turn.
    Small,
    /// A service with 73 instances. Their A records just fit into 1,232 bytes.
    Fitting,
    /// A service with 10,000 instances.
    Big,
    /// A service with 10,000 instances, one of which has a host name as its address.
    BigWithHost,
    /// A service with 10,000 instances on 200 nodes, whose addresses they share.
    Crowded,
}

const A: u16 = 1;
const SRV: u16 = 33;

const CASES: [Case; 15] = [
    Case { name: "3-A", target: Target::Small, kind: A, edns: None, in_zones: true, stale: false },
    Case { name: "3-SRV", target: Target::Small, kind: SRV, edns: None, in_zones: true, stale: false },
    Case { name: "10000-A", target: Target::Big, kind: A, edns: None, in_zones: false, stale: false },
    Case { name: "10000-SRV", target: Target::Big, kind: SRV, edns: None, in_zones: false, stale: false },
    Case {
        name: "73-A-1232",
        target: Target::Fitting,
        kind: A,
        edns: Some(1232),
        in_zones: true,
        stale: false,
    },
    Case {
        name: "10000-A-1232",
        target: Target::Big,
        kind: A,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
    Case {
        name: "crowded-A-1232",
        target: Target::Crowded,
        kind: A,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
    Case {
        name: "73-SRV-1232",
        target: Target::Fitting,
        kind: SRV,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
    Case {
        name: "10000-SRV-1232",
        target: Target::Big,
        kind: SRV,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
    Case { name: "stale-A", target: Target::Big, kind: A, edns: None, in_zones: false, stale: true },
    Case { name: "stale-SRV", target: Target::Big, kind: SRV, edns: None, in_zones: false, stale: true },
    Case { name: "host-A", target: Target::BigWithHost, kind: A, edns: None, in_zones: false, stale: false },
    Case {
        name: "host-SRV",
        target: Target::BigWithHost,
        kind: SRV,
        edns: None,
        in_zones: false,
        stale: false,
    },
    Case {
        name: "host-A-1232",
        target: Target::BigWithHost,
        kind: A,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
    Case {
        name: "host-SRV-1232",
        target: Target::BigWithHost,
        kind: SRV,
        edns: Some(1232),
        in_zones: false,
        stale: false,
    },
];

const NODES: usize = 10_000;
const CROWDED_NODES: usize = 200;
const SMALL_SERVICES: usize = 1_000;
const CHURN_PER_SEC: u32 = 1_000;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).filter(|arg| arg != "--bench").collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] | ["--micro"] => micro(200_000),
        ["--micro", calls] => micro(calls.parse()?),
        ["--near"] => near::run(100_000),
        ["--near", calls] => near::run(calls.parse()?),
        ["signed"] => signed::run()?,
        ["data", dir] => data(Path::new(dir))?,
        ["serve", port, churn] => serve(port.parse()?, churn)?,
        ["floor", port] => floor(port.parse()?)?,
        ["hickory", port] => hickory::serve(port.parse()?)?,
        _ => {
            return Err(
                "dns [--micro [CALLS] | --near [CALLS] | signed | data DIR | serve PORT none|elsewhere|inside | floor PORT | hickory PORT]".into()
            );
        }
    }
    Ok(())
}

/// Answers `calls` queries of each case. A small number is enough to count instructions, for example with valgrind.
fn micro(calls: usize) {
    let (catalog, settings, zones) = (catalog(), Settings::default(), StaticZones::default());
    println!("{:<16}{:>12}{:>12}", "", "us/response", "bytes");
    for case in &CASES {
        let state = if case.stale { CatalogState::Stale } else { CatalogState::Current };
        let view = View::new(Some(&catalog), &settings, &zones, state);
        measure(case.name, &view, &case.questions(), calls);
    }
    // No server responds, and every tenth host has failed.
    let failed: FailedHosts = catalog.nodes().step_by(10).map(|it| (it.node().name.clone(), None)).collect();
    for case in CASES.iter().filter(|case| case.stale) {
        let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
        let name = case.name.replace("stale", "failed");
        measure(&name, &View { failed_hosts: Some(&failed), ..view }, &case.questions(), calls);
    }
    // The same services in another datacenter, of which there is a replica.
    let south = Datacenter::new("south");
    south.catalog.store(Some(Arc::new(catalog.clone())));
    let datacenters = Datacenters::new([Arc::new(south)], UnknownDatacenters::Missing);
    let own = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    for (name, kind) in [("south-3-A", A), ("south-3-SRV", SRV)] {
        let names = (0..SMALL_SERVICES).map(|at| Target::Small.name(at).replace("consul", "south.consul"));
        let questions: Vec<_> = names.map(|name| question(&name, kind, None)).collect();
        measure(name, &View { datacenters: &datacenters, ..own }, &questions, calls);
    }
    // Responses with a split have three instances like `3-A`. The rows `beside` are for services without rules.
    let catalog = with_splits(catalog.clone());
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    for (prefix, service) in [("beside", "small"), ("split", "split")] {
        for (name, kind) in [("3-A", A), ("3-SRV", SRV)] {
            let names = (0..SMALL_SERVICES).map(|at| Target::Small.name(at).replace("small", service));
            let questions: Vec<_> = names.map(|name| question(&name, kind, None)).collect();
            measure(&format!("{prefix}-{name}"), &view, &questions, calls);
        }
    }
}

/// Adds as many services as there are small ones. Each is split 90:10 between two subsets with three instances.
fn with_splits(mut catalog: Catalog) -> Catalog {
    for at in 0..SMALL_SERVICES {
        let name = format!("split-{at:03}");
        for n in 0..6 {
            catalog
                .apply(instance(&name, (at * 6 + n) % NODES, 8_001 + n / 3))
                .0
                .expect("a plain registration");
        }
        let entries = format!(
            r#"[{{"Kind": "service-resolver", "Name": "{name}", "Meta": {{"lictor-dns": "true"}}, "Subsets": {{
                "v1": {{"Filter": "Service.Port == 8001"}}, "v2": {{"Filter": "Service.Port == 8002"}} }} }},
            {{"Kind": "service-splitter", "Name": "{name}", "Splits": [
                {{"Weight": 90, "ServiceSubset": "v1"}}, {{"Weight": 10, "ServiceSubset": "v2"}}] }}]"#
        );
        let write = EntryWrite::parse("dc1", &entries).expect("valid entries");
        catalog.apply(Command::ConfigEntries(write)).0.expect("a valid chain");
    }
    catalog
}

/// Prints the time for each response and its size.
fn measure(name: &str, view: &View, questions: &[Vec<u8>], calls: usize) {
    let mut responder = Responder::new(7);
    let mut answer = |calls: usize| {
        let mut reply = Vec::new();
        for question in questions.iter().cycle().take(calls) {
            reply.clear();
            responder.respond(view, &CLIENT, question, &mut reply);
        }
        reply.len()
    };
    answer(calls / 10);
    let start = Instant::now();
    let bytes = answer(calls);
    let micros = start.elapsed().as_secs_f64() * 1e6 / calls as f64;
    println!("{name:<16}{micros:>12.3}{bytes:>12}");
}

/// Writes `CASE.queries` in the binary format of dnsperf, `consul.zone`, and `cases`, which says which cases
/// zones can answer.
fn data(dir: &Path) -> io::Result<()> {
    let mut cases = String::new();
    for case in CASES.iter().filter(|case| !case.stale) {
        let framed = |question: &Vec<u8>| [&(question.len() as u16).to_be_bytes(), &question[..]].concat();
        let questions: Vec<u8> = case.questions().iter().flat_map(framed).collect();
        fs::write(dir.join(format!("{}.queries", case.name)), questions)?;
        let _ = writeln!(cases, "{} {}", case.name, if case.in_zones { "zones" } else { "-" });
    }
    fs::write(dir.join("cases"), cases)?;
    fs::write(dir.join("consul.zone"), zone())
}

/// Answers all cases on one thread until the process is killed.
fn serve(port: u16, churn: &str) -> Result<(), Box<dyn Error>> {
    let mut catalog = catalog();
    let published =
        Published { catalog: Arc::new(ArcSwapOption::from_pointee(catalog.clone())), ..Published::default() };
    let transports =
        TransportSettings { udp_threads: NonZeroUsize::MIN, ..TransportSettings::new(&Settings::default()) };
    let server = Server::bind(&[SocketAddr::from((Ipv4Addr::LOCALHOST, port))], &transports)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let service = match churn {
        "none" => None,
        "elsewhere" => Some("elsewhere".to_string()),
        "inside" => Some(Target::Big.service(0)),
        _ => return Err("churn is none, elsewhere or inside".into()),
    };
    let current = published.catalog.clone();
    thread::scope(|scope| {
        if let Some(service) = service {
            scope.spawn(move || {
                let start = Instant::now();
                for turn in 1.. {
                    let _ = catalog.apply(instance(&service, turn * 7 % NODES, 1024 + turn % 50_000));
                    current.store(Some(Arc::new(catalog.clone())));
                    let next = start + Duration::from_secs(1) / CHURN_PER_SEC * turn as u32;
                    thread::sleep(next.saturating_duration_since(Instant::now()));
                }
            });
        }
        runtime.block_on(server.run(published, CancellationToken::new()))
    })?;
    Ok(())
}

/// Sends prepared responses, one port per case. Only the ID and the name are copied from the query.
#[cfg(target_os = "linux")]
fn floor(port: u16) -> io::Result<()> {
    let catalog = catalog();
    thread::scope(|scope| {
        for (at, case) in CASES.iter().filter(|case| !case.stale).enumerate() {
            let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, port + at as u16))?.into();
            let question = &case.questions()[0];
            let named = 12..12 + encoded(&case.target.name(0)).len();
            let mut ready = Vec::new();
            let (settings, zones) = (Settings::default(), StaticZones::default());
            let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
            Responder::new(7).respond(&view, &CLIENT, question, &mut ready);
            thread::Builder::new().name(format!("dns-{at}")).spawn_scoped(scope, move || {
                let running = std::sync::atomic::AtomicBool::new(false);
                lictor::dns::udp_batch::exchange(
                    &socket,
                    None,
                    &running,
                    &mut (),
                    || (),
                    |(), (), _, packet, reply| {
                        reply.extend_from_slice(&ready);
                        reply[..2].copy_from_slice(&packet[..2]);
                        reply[named.clone()].copy_from_slice(&packet[named.clone()]);
                    },
                    |(), ()| (),
                );
            })?;
        }
        Ok(())
    })
}

#[cfg(not(target_os = "linux"))]
fn floor(_: u16) -> io::Result<()> {
    Err(io::Error::other("batches of packets exist only on Linux"))
}

const CLIENT: Client = Client { transport: Transport::Udp, ip: std::net::IpAddr::V4(Ipv4Addr::LOCALHOST) };

impl Case {
    fn questions(&self) -> Vec<Vec<u8>> {
        let names = if self.target == Target::Small { SMALL_SERVICES } else { 1 };
        (0..names).map(|at| question(&self.target.name(at), self.kind, self.edns)).collect()
    }
}

impl Target {
    fn service(self, at: usize) -> String {
        match self {
            Target::Small => format!("small-{at:03}"),
            Target::Fitting => "fitting".into(),
            Target::Big => "big".into(),
            Target::BigWithHost => "host".into(),
            Target::Crowded => "crowded".into(),
        }
    }

    fn name(self, at: usize) -> String {
        format!("{}.service.consul", self.service(at))
    }
}

/// Returns each service, and the nodes that have an instance of it.
fn services() -> impl Iterator<Item = (String, Vec<usize>)> {
    let small = (0..SMALL_SERVICES)
        .map(|at| (Target::Small.service(at), (0..3).map(|n| (at * 3 + n) % NODES).collect()));
    let fitting = (Target::Fitting.service(0), (0..73).collect());
    let big = (Target::Big.service(0), (0..NODES).collect());
    let with_host = (Target::BigWithHost.service(0), (0..NODES).collect());
    let elsewhere = ("elsewhere".to_string(), (0..NODES).collect());
    small.chain([fitting, big, with_host, elsewhere])
}

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for (service, nodes) in services() {
        for node in nodes {
            catalog.apply(instance(&service, node, 8_000)).0.expect("a plain registration");
        }
    }
    for at in 0..NODES {
        let command = instance(&Target::Crowded.service(0), at % CROWDED_NODES, 1024 + at);
        let Command::Register(mut register) = command else { unreachable!() };
        register.service.as_mut().expect("it has one").id = format!("crowded-{at}").into();
        catalog.apply(Command::Register(register)).0.expect("a plain registration");
    }
    let Command::Register(mut register) = instance(&Target::BigWithHost.service(0), 0, 8_000) else {
        unreachable!()
    };
    register.service.as_mut().expect("it has one").address = "edge.example.net".into();
    catalog.apply(Command::Register(register)).0.expect("a plain registration");
    catalog
}

fn instance(service: &str, node: usize, port: usize) -> Command {
    let node =
        Node { name: node_name(node).into(), address: address(node).to_string().into(), ..Node::default() };
    let service =
        Service { id: service.into(), name: service.into(), port: port as u16, ..Service::default() };
    Command::Register(Box::new(Register { node, service: Some(service), ..Register::default() }))
}

fn node_name(node: usize) -> String {
    format!("node-{node:05}")
}

fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 1)) + node as u32)
}

fn zone() -> String {
    let mut zone = String::from(
        "$ORIGIN consul.\n$TTL 0\n@ SOA ns hostmaster 1 3600 600 86400 5\n@ NS ns\nns A 127.0.0.1\n",
    );
    for node in 0..NODES {
        let _ = writeln!(zone, "{}.node.dc1 A {}", node_name(node), address(node));
    }
    for (service, nodes) in services().filter(|(_, nodes)| nodes.len() < NODES) {
        for node in nodes {
            let _ = writeln!(zone, "{service}.service A {}", address(node));
            let _ = writeln!(zone, "{service}.service SRV 1 1 8000 {}.node.dc1", node_name(node));
        }
    }
    zone
}

fn question(name: &str, kind: u16, edns: Option<u16>) -> Vec<u8> {
    let mut packet = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, edns.is_some().into()];
    packet.extend(encoded(name));
    packet.extend(kind.to_be_bytes());
    packet.extend([0, 1]);
    if let Some(bytes) = edns {
        packet.extend([0, 0, 41]);
        packet.extend(bytes.to_be_bytes());
        packet.extend([0; 6]);
    }
    packet
}

fn encoded(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    labels.chain([0]).collect()
}
