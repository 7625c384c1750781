//! The catalog and the queries that the measurements of DNS responses share.

use std::{fmt::Write as _, net::Ipv4Addr};

use lictor_catalog::{Catalog, Command, Node, Register, Service};
use lictor_dns::{Client, Transport};

/// A kind of query, and its name in the table.
pub struct Case {
    pub name: &'static str,
    pub target: Target,
    kind: u16,
    /// EDNS size of the client.
    edns: Option<u16>,
    /// Whether a server of static zones gives the same response.
    pub in_zones: bool,
    /// Whether the catalog is marked as stale. Such cases run in process only.
    pub stale: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Target {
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

pub const A: u16 = 1;
pub const SRV: u16 = 33;

pub const CASES: [Case; 15] = [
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

pub const NODES: usize = 10_000;
const CROWDED_NODES: usize = 200;
pub const SMALL_SERVICES: usize = 1_000;

pub const CLIENT: Client =
    Client { transport: Transport::Udp, ip: std::net::IpAddr::V4(Ipv4Addr::LOCALHOST) };

impl Case {
    pub fn questions(&self) -> Vec<Vec<u8>> {
        let names = if self.target == Target::Small { SMALL_SERVICES } else { 1 };
        (0..names).map(|at| question(&self.target.name(at), self.kind, self.edns)).collect()
    }
}

impl Target {
    pub fn service(self, at: usize) -> String {
        match self {
            Target::Small => format!("small-{at:03}"),
            Target::Fitting => "fitting".into(),
            Target::Big => "big".into(),
            Target::BigWithHost => "host".into(),
            Target::Crowded => "crowded".into(),
        }
    }

    pub fn name(self, at: usize) -> String {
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

pub fn catalog() -> Catalog {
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

pub fn instance(service: &str, node: usize, port: usize) -> Command {
    let node =
        Node { name: node_name(node).into(), address: address(node).to_string().into(), ..Node::default() };
    let service =
        Service { id: service.into(), name: service.into(), port: port as u16, ..Service::default() };
    Command::Register(Box::new(Register { node, service: Some(service), ..Register::default() }))
}

pub fn node_name(node: usize) -> String {
    format!("node-{node:05}")
}

pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 1)) + node as u32)
}

pub fn zone() -> String {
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

pub fn question(name: &str, kind: u16, edns: Option<u16>) -> Vec<u8> {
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

pub fn encoded(name: &str) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    labels.chain([0]).collect()
}
