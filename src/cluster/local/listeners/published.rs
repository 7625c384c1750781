//! Compares the addresses that DNS returns for the instances of this host with its listeners. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use lictor_catalog::{Service, fold};
use lictor_io::supervisor::Cause;

/// A published address and port of an instance.
pub struct Endpoint<'a> {
    service: &'a Service,
    pub address: SocketAddr,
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

/// Returns the instances whose port is open only at other addresses. A port without any listener is left to the checks,
/// because NAT may forward it.
pub fn listening_elsewhere(
    refusing: &[Endpoint],
    tcp: &[SocketAddr],
    udp: &[SocketAddr],
) -> BTreeMap<String, Cause> {
    let other_listeners = BTreeMap::from_iter(tcp.iter().map(|listener| (listener.port(), listener)));
    // The lookup misses a listener that is bound to an interface, and a service may use UDP instead.
    let open = BTreeSet::from_iter(tcp.iter().chain(udp));
    let find = |endpoint: &Endpoint| {
        let mut wildcard = lictor_io::net::unspecified_address(endpoint.address);
        wildcard.set_port(endpoint.address.port());
        let is_open = open.contains(&endpoint.address) || open.contains(&wildcard);
        let other = other_listeners.get(&endpoint.address.port()).filter(|_| !is_open)?;
        Some(endpoint.cause(&format!(", but listens at {other}")))
    };
    refusing.iter().filter_map(find).collect()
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
            let found = listening_elsewhere(&endpoints, &parse(tcp), &parse(udp));
            assert_eq!(found.contains_key("redis"), is_found, "TCP {tcp}, UDP {udp}");
        }
    }
}
