//! Compares the addresses that DNS returns for the instances of this host with its listeners. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use super::early::own_ips;
use crate::Local;
use lictor_catalog::{Key, Service, Status, fold};
use lictor_io::supervisor::Cause;

/// A published address and port of an instance.
pub struct Endpoint<'a> {
    service: &'a Service,
    pub address: SocketAddr,
}

/// The targets of checks, by the ID of their instance.
pub type Targets = BTreeMap<Key, Vec<SocketAddr>>;

/// The instances that clients cannot reach, by their IDs.
#[derive(Default)]
pub struct Findings {
    /// Their port is open only at other addresses.
    pub elsewhere: BTreeMap<String, Cause>,
    /// Their port has no listener, but a check of another port passes.
    pub closed: BTreeMap<String, Cause>,
}

/// Returns the endpoints to which clients connect directly. An instance behind a sidecar should listen only on loopback.
pub fn endpoints(services: &[Arc<Service>], of_node: IpAddr) -> Vec<Endpoint<'_>> {
    let proxies = services.iter().filter(|service| service.proxy.is_some());
    let behind_sidecar =
        BTreeSet::from_iter(proxies.filter_map(|proxy| proxy.mesh_name()).map(|name| fold(name)));
    let mut endpoints = Vec::new();
    for service in services.iter().filter(|service| !behind_sidecar.contains(&fold(&service.name))) {
        let ip = match &*service.address {
            "" => Some(of_node),
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            address => address.parse().ok(),
        };
        let Some(ip) = ip else { continue };
        let ports = BTreeSet::from_iter(service.ports.iter().map(|named| named.port).chain([service.port]));
        endpoints.extend(ports.into_iter().map(|port| Endpoint { service, address: (ip, port).into() }));
    }
    endpoints
}

/// Returns the instances that other hosts would look for on themselves.
pub fn at_loopback(endpoints: &[Endpoint]) -> BTreeMap<String, Cause> {
    let local = endpoints.iter().filter(|endpoint| endpoint.address.ip().is_loopback());
    local.map(|endpoint| endpoint.cause("")).collect()
}

/// Returns the addresses of this host that passing checks connect to. `node` and `own` are its name and its addresses.
pub fn passing_targets(local: &Local, node: &str, own: &[IpAddr]) -> Targets {
    let mut targets = Targets::new();
    for (id, check) in local.checks().filter(|(_, check)| check.status == Status::Passing) {
        let Some((host, port)) = local.definition(id).and_then(|check| check.kind.tcp_target()) else {
            continue;
        };
        // A host name may resolve to loopback, so its check does not prove that the published address works.
        if let Some(ip) = own_ips(&host, node, own).first() {
            targets.entry(fold(&check.service_id).into()).or_default().push((*ip, port).into());
        }
    }
    targets
}

/// Examines the endpoints that have no TCP listener. NAT may forward such a port, which a passing check proves.
pub fn examine(refusing: &[Endpoint], passing: &Targets, tcp: &[SocketAddr], udp: &[SocketAddr]) -> Findings {
    let other_listeners = BTreeMap::from_iter(tcp.iter().map(|listener| (listener.port(), listener)));
    // The lookup misses a listener that is bound to an interface, and a service may use UDP instead.
    let open = BTreeSet::from_iter(tcp.iter().chain(udp));
    let reached = BTreeSet::from_iter(passing.values().flatten());
    let mut findings = Findings::default();
    for endpoint in refusing {
        let port = endpoint.address.port();
        let mut wildcard = lictor_io::net::unspecified_address(endpoint.address);
        wildcard.set_port(port);
        if port == 0
            || open.contains(&endpoint.address)
            || open.contains(&wildcard)
            || reached.contains(&endpoint.address)
        {
            continue;
        }
        let checked = passing.get(&*fold(&endpoint.service.id)).map_or(&[][..], Vec::as_slice);
        if let Some(other) = other_listeners.get(&port) {
            findings.elsewhere.extend([endpoint.cause(&format!(", but listens at {other}"))]);
        } else if let Some(target) = checked.first()
            && checked.iter().all(|target| target.port() != port)
        {
            findings.closed.extend([endpoint.cause(&format!(", but is checked at port {}", target.port()))]);
        }
    }
    findings
}

impl Endpoint<'_> {
    /// Returns the ID of the instance, and a description with this ending.
    fn cause(&self, ending: &str) -> (String, Cause) {
        let text = format!("{} is published at {}{ending}", self.service.id, self.address);
        (self.service.id.to_string(), Cause { service: self.service.name.to_string(), ..Cause::new(text) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_that_is_open_only_at_other_addresses_is_found() {
        let services = [Arc::new(Service { id: "redis".into(), port: 6379, ..Service::default() })];
        let endpoints = endpoints(&services, [10, 0, 0, 1].into());
        let parse = |list: &str| Vec::from_iter(list.split_whitespace().map(|text| text.parse().unwrap()));
        for (tcp, udp, is_found) in [
            ("127.0.0.1:6379 [::1]:6379", "", true),
            ("10.0.0.2:6379", "", true),
            ("[::]:6379", "", true),
            ("127.0.0.1:6379 0.0.0.0:6379", "", false),
            ("127.0.0.1:6379", "10.0.0.1:6379", false),
            ("127.0.0.1:6380", "127.0.0.1:6379", false),
        ] {
            let found = examine(&endpoints, &Targets::new(), &parse(tcp), &parse(udp)).elsewhere;
            assert_eq!(found.contains_key("redis"), is_found, "TCP {tcp}, UDP {udp}");
        }

        // The TCP listeners and the passing checks; whether the instance listens elsewhere, and whether its port is closed.
        for (tcp, checked, expected) in [
            ("127.0.0.1:6379", "10.0.0.1:6379", (false, false)),
            ("127.0.0.1:6379", "127.0.0.1:6379", (true, false)),
            ("127.0.0.1:6379", "0.0.0.0:6379", (true, false)),
            ("0.0.0.0:6380", "127.0.0.1:6380", (false, true)),
            ("0.0.0.0:6380", "127.0.0.1:6380 127.0.0.1:6379", (false, false)),
            ("0.0.0.0:6380", "", (false, false)),
        ] {
            let found = examine(&endpoints, &[("redis".into(), parse(checked))].into(), &parse(tcp), &[]);
            assert_eq!(
                (!found.elsewhere.is_empty(), !found.closed.is_empty()),
                expected,
                "{tcp}, checks of {checked}"
            );
        }
    }
}
