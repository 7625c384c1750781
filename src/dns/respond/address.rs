//! Chooses the addresses and SRV targets of service instances and nodes.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use crate::protocol::wire::name_of;
use lictor_catalog::{Health, Instance, Node, Service, ServiceAddress, Text, Weights, registered_ip};

/// A registered address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Ip(IpAddr),
    /// Host name in wire form, without the root.
    Host(Vec<u8>),
    /// Neither an IP address nor a valid host name.
    Invalid,
}

/// Addresses of an instance or a node for responses to A and AAAA queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
    /// Host name, if the address for at least one family is a host name.
    pub host: Option<Vec<u8>>,
}

/// Target of an instance's SRV record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SrvTarget {
    Node,
    Address(IpAddr),
    Host(Vec<u8>),
}

/// Which of its addresses an instance has in responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressKind {
    /// Those for clients in the same datacenter.
    #[default]
    Lan,
    /// Those for clients in other datacenters, which have the tags `wan`, `wan_ipv4` and `wan_ipv6`. Without such a
    /// tag, the other addresses are used.
    Wan,
}

/// Address family. It selects the tagged address, such as `lan_ipv4`. `Any` prefers IPv6. Without a tagged
/// address, the main address is used.
#[derive(Clone, Copy)]
enum Family {
    V4,
    V6,
    Any,
}

#[cfg(test)]
thread_local! {
    /// Number of instances whose addresses this thread has read.
    pub static INSTANCES_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Returns the addresses of an instance. `query_name` is the queried name in wire form, without the root. An
/// instance whose address is the queried name itself has the addresses of its node.
pub fn of_instance(instance: &Instance, query_name: &[u8], kind: AddressKind) -> Addresses {
    #[cfg(test)]
    INSTANCES_READ.set(INSTANCES_READ.get() + 1);
    let mut found = Addresses::default();
    for family in [Family::V4, Family::V6] {
        let own = service_target(instance, family, kind);
        let target = match own {
            Some(Target::Host(host))
                if host.eq_ignore_ascii_case(query_name) && is_ip(&instance.node, kind) =>
            {
                node_target(&instance.node, family, kind)
            }
            None => node_target(&instance.node, family, kind),
            own => own,
        };
        found.add(target, family);
    }
    found
}

pub fn of_node(node: &Node, kind: AddressKind) -> Addresses {
    let mut found = Addresses::default();
    for family in [Family::V4, Family::V6] {
        found.add(node_target(node, family, kind), family);
    }
    found
}

/// Returns the address of an instance that has only one, and whether it is the address of its node. This is
/// faster than `of_instance` and works for most instances.
pub fn only_ip(instance: &Instance, kind: AddressKind) -> Option<(IpAddr, bool)> {
    let (service, node) = (&instance.service, &instance.node);
    let tags: &[&str] = match kind {
        AddressKind::Lan => &["lan_ipv4", "lan_ipv6"],
        AddressKind::Wan => &["lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6"],
    };
    let tagged = |tag: &&str| Some(&service.tagged_addresses.as_ref()?.get(tag)?.address);
    if tags.iter().filter_map(tagged).any(|tagged| *tagged != service.address) {
        return None;
    }
    if !service.address.is_empty() {
        return service.address.parse().ok().map(|ip: IpAddr| (ip.to_canonical(), false));
    }
    let tagged = |tag: &&str| node.tagged_addresses.as_ref()?.get(tag);
    if tags.iter().filter_map(tagged).any(|tagged| *tagged != node.address) {
        return None;
    }
    node.address.parse().ok().map(|ip: IpAddr| (ip.to_canonical(), true))
}

/// Returns the target of an instance's SRV record. `None` if the instance has no address or an invalid one.
pub fn srv_target(instance: &Instance, query_name: &[u8], kind: AddressKind) -> Option<SrvTarget> {
    #[cfg(test)]
    INSTANCES_READ.set(INSTANCES_READ.get() + 1);
    let node = || {
        if is_host_name(&instance.node.name) {
            Some(SrvTarget::Node)
        } else {
            by_address(&instance.node, kind)
        }
    };
    match service_target(instance, Family::Any, kind) {
        None => match node_target(&instance.node, Family::Any, kind)? {
            Target::Ip(ip) if is_of_name(&instance.node, ip, kind) => node(),
            Target::Ip(ip) => Some(SrvTarget::Address(ip)),
            Target::Host(host) => Some(SrvTarget::Host(host)),
            Target::Invalid => None,
        },
        Some(Target::Ip(ip)) => Some(SrvTarget::Address(ip)),
        Some(Target::Host(host)) if host.eq_ignore_ascii_case(query_name) && is_ip(&instance.node, kind) => {
            node()
        }
        Some(Target::Host(host)) => Some(SrvTarget::Host(host)),
        Some(Target::Invalid) => None,
    }
}

/// Returns the target of a second SRV record, if `first` is the name of one address and the instance also has an address
/// of the other family.
pub fn second_target(
    instance: &Instance,
    first: &SrvTarget,
    query_name: &[u8],
    kind: AddressKind,
) -> Option<SrvTarget> {
    let SrvTarget::Address(first) = first else { return None };
    let found = of_instance(instance, query_name, kind);
    let other = if first.is_ipv4() { found.v6.map(IpAddr::V6) } else { found.v4.map(IpAddr::V4) };
    other.map(SrvTarget::Address)
}

/// Returns whether the name of a node can be the target of an SRV record. Resolvers reject names with other characters,
/// such as spaces.
pub fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.split('.').all(|label| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed))
}

/// Returns the target for a node whose own name cannot be used. Its main address is preferred.
pub fn by_address(node: &Node, kind: AddressKind) -> Option<SrvTarget> {
    let found = of_node(node, kind);
    let (v4, v6) = (found.v4.map(IpAddr::V4), found.v6.map(IpAddr::V6));
    let main = v6.filter(|ip| target(&node.address) == Some(Target::Ip(*ip)));
    main.or(v4).or(v6).map(SrvTarget::Address).or(found.host.map(SrvTarget::Host))
}

/// Returns whether the node's name resolves to this address. It does if this is the node's main address, or
/// if the node has addresses of both families.
fn is_of_name(node: &Node, chosen: IpAddr, kind: AddressKind) -> bool {
    let found = of_node(node, kind);
    target(&node.address) == Some(Target::Ip(chosen)) || found.v4.is_some() && found.v6.is_some()
}

/// Returns the port of an instance. The address with the tag `wan` may have another one.
pub fn port(service: &Service, kind: AddressKind) -> u16 {
    let tagged = service.tagged_addresses.as_ref().filter(|_| kind == AddressKind::Wan);
    let wan_port = tagged.and_then(|tagged| tagged.get("wan")).map(|wan| wan.port);
    wan_port.filter(|port| *port > 0).unwrap_or(service.port)
}

/// Returns an instance whose port is the one with this name. `None` if it has no such port. The ports of its tagged
/// addresses replace only the default port.
pub fn at_port(instance: &Arc<Instance>, name: &str) -> Option<Arc<Instance>> {
    let named = instance.service.ports.named(name)?;
    if named.default {
        return Some(instance.clone());
    }
    let mut service = Service { port: named.port, ..Service::clone(&instance.service) };
    let without_port =
        |(tag, it): (&Text, &ServiceAddress)| (tag.clone(), ServiceAddress { port: 0, ..it.clone() });
    service.tagged_addresses = service.tagged_addresses.map(|all| all.iter().map(without_port).collect());
    Some(Arc::new(Instance { service: service.into(), ..Instance::clone(instance) }))
}

/// Returns the SRV weight of an instance with this health. Weights that are out of range count as 1.
pub fn weight(weights: Weights, health: Health) -> u16 {
    let weight = match health {
        Health::Passing => weights.passing,
        Health::Warning => weights.warning,
        Health::Unknown => 1,
        Health::Critical => 0,
    };
    u16::try_from(weight).unwrap_or(1)
}

fn is_ip(node: &Node, kind: AddressKind) -> bool {
    matches!(node_target(node, Family::Any, kind), Some(Target::Ip(_)))
}

fn service_target(instance: &Instance, family: Family, kind: AddressKind) -> Option<Target> {
    let service = &instance.service;
    let tagged = |tag: &str| service.tagged_addresses.as_ref()?.get(tag).map(|tagged| &tagged.address);
    target(choose(family, kind, tagged, &service.address))
}

fn node_target(node: &Node, family: Family, kind: AddressKind) -> Option<Target> {
    let tagged = |tag: &str| node.tagged_addresses.as_ref()?.get(tag);
    target(choose(family, kind, tagged, &node.address))
}

fn choose<'a>(
    family: Family,
    kind: AddressKind,
    tagged: impl Fn(&str) -> Option<&'a Text>,
    plain: &'a Text,
) -> &'a str {
    let by_family = |tags: [&str; 2], is_used: &dyn Fn(&Text) -> bool| {
        let [v4, v6] = tags.map(|tag| tagged(tag).filter(|address| !address.is_empty() && is_used(address)));
        match family {
            Family::V4 => v4,
            Family::V6 => v6,
            Family::Any => v6.or(v4),
        }
    };
    let wan = || {
        // Agents add `wan_ipv4` to services without it. It is then a copy of the address for the same datacenter.
        let own = by_family(["wan_ipv4", "wan_ipv6"], &|address| address != plain);
        own.or_else(|| tagged("wan").filter(|address| !address.is_empty()))
    };
    let wan = if kind == AddressKind::Wan { wan() } else { None };
    wan.or_else(|| by_family(["lan_ipv4", "lan_ipv6"], &|_| true)).unwrap_or(plain)
}

/// Parses a registered address. Returns `None` if it is empty.
fn target(text: &str) -> Option<Target> {
    let text = text.trim_ascii();
    if text.is_empty() {
        return None;
    }
    Some(match registered_ip(text) {
        Some(ip) => Target::Ip(ip.to_canonical()),
        None => name_of(text).map_or(Target::Invalid, Target::Host),
    })
}

impl Addresses {
    fn add(&mut self, target: Option<Target>, family: Family) {
        match (target, family) {
            (Some(Target::Ip(IpAddr::V4(ip))), Family::V4 | Family::Any) => self.v4 = Some(ip),
            (Some(Target::Ip(IpAddr::V6(ip))), Family::V6 | Family::Any) => self.v6 = Some(ip),
            (Some(Target::Host(host)), _) => self.host = Some(host),
            _ => {}
        }
    }
}
