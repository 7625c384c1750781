//! Decides which address of its host an invited agent uses, unless its configuration has one.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use lictor_io::net::OwnAddress;

/// The address that an agent uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub ip: IpAddr,
    /// The interface of its first address. The agent returns to it, for example when a tunnel is up again.
    pub interface: String,
}

/// The addresses and the routes of a host.
#[derive(Default)]
pub struct Network {
    pub own: Vec<OwnAddress>,
    /// The source addresses of the routes to the servers. `None` if no server is known.
    pub to_servers: Option<Vec<IpAddr>>,
    /// The source addresses of the default routes.
    pub to_internet: Vec<IpAddr>,
}

const LOOPBACK: &str = "lo";
/// The names of the bridges for containers and virtual machines start with one of these. Other hosts do not reach them.
const BRIDGES: [&str; 8] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "veth"];

impl Choice {
    /// Returns the address to use now: this one, or else a new one of its interface. `None` if there is neither.
    pub fn renewed(&self, own: &[OwnAddress]) -> Option<Choice> {
        let is_home = |address: &&OwnAddress| {
            address.interface == self.interface && address.ip.is_ipv4() == self.ip.is_ipv4()
        };
        let is_at_home = own.iter().filter(is_home).any(|address| address.ip == self.ip);
        if is_at_home || self.interface == LOOPBACK {
            return Some(self.clone());
        }
        let next = own.iter().find(is_home).or_else(|| own.iter().find(|address| address.ip == self.ip))?;
        Some(Choice { ip: next.ip, ..self.clone() })
    }
}

impl Network {
    /// Returns the address that reaches the servers. The first server takes the only private one, or else that of the
    /// default route. `None` if no address fits, or several do.
    pub fn choose(&self) -> Option<Choice> {
        if let Some(sources) = &self.to_servers {
            return sources.iter().find_map(|source| self.stable(*source));
        }
        let is_bridge =
            |address: &&OwnAddress| BRIDGES.iter().any(|start| address.interface.starts_with(start));
        let is_private = |address: &&OwnAddress| matches!(address.ip, IpAddr::V4(ip) if ip.is_private());
        let external = self.own.iter().filter(|address| !is_bridge(address));
        only(external.clone().filter(is_private))
            .or_else(|| self.to_internet.iter().find_map(|source| self.stable(*source)))
            .or_else(|| only(external))
    }

    /// Returns the address of the host that a route uses. IPv6 prefers a temporary one, which is replaced by another one
    /// of its network.
    fn stable(&self, source: IpAddr) -> Option<Choice> {
        let has_same_network = |address: &&OwnAddress| match (address.ip, source) {
            (IpAddr::V6(own), IpAddr::V6(source)) => own.segments()[..4] == source.segments()[..4],
            _ => false,
        };
        let exact = self.own.iter().find(|address| address.ip == source);
        let found = only(exact.or_else(|| self.own.iter().find(has_same_network)).into_iter());
        found.or_else(|| source.is_loopback().then(|| Choice { ip: source, interface: LOOPBACK.into() }))
    }
}

fn only<'a>(mut addresses: impl Iterator<Item = &'a OwnAddress>) -> Option<Choice> {
    let OwnAddress { interface, ip } = addresses.next().filter(|_| addresses.next().is_none())?;
    Some(Choice { ip: *ip, interface: interface.clone() })
}
