//! Decides what a server may request for a check that a client has written to the catalog. It does no I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use lictor_catalog::Network;

/// The block `lictor.external_checks`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalSettings {
    /// The networks of the targets. Without one, the server runs no such check.
    pub networks: Vec<Network>,
    /// The methods of HTTP that are allowed besides GET and HEAD.
    pub further_methods: Vec<String>,
    /// Whether the output of an HTTP check contains the body of the response.
    pub shows_bodies: bool,
    pub allows_agent_ports: bool,
}

/// The settings of a server, and what it knows about the listeners of agents.
#[derive(Debug, Default)]
pub struct Guard {
    pub settings: ExternalSettings,
    /// The addresses of the hosts that run an agent, in their canonical form.
    pub agent_hosts: BTreeSet<IpAddr>,
    /// The ports that this server has, or that a member announces.
    pub agent_ports: BTreeSet<u16>,
}

/// Reason why a server does not send a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    #[error("{0} is not in lictor.external_checks.networks")]
    Network(IpAddr),
    #[error("{0} is a port of an agent, which needs lictor.external_checks.allow_agent_ports")]
    AgentPort(SocketAddr),
    #[error("the method {0:?} is not in lictor.external_checks.allow_methods")]
    Method(String),
    #[error("servers run no checks of the type {0}")]
    Kind(&'static str),
}

/// The default ports of agents. They are refused at every address, because a server does not know all addresses of agents.
const DEFAULT_PORTS: [u16; 8] = [8300, 8301, 8302, 8500, 8501, 8502, 8503, 8600];

/// The ranges that lead to the server's own host, or to the credentials that a cloud has for it. A wider network does not
/// include them.
const SENSITIVE_RANGES: [(IpAddr, u8); 9] = [
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    (IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)), 32),
    (IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
    (IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0)), 32),
    // Azure, Google and Oracle.
    (IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)), 32),
    (IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)), 128),
    (IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)), 112),
];

impl Guard {
    /// Checks the address to which a probe is about to connect.
    ///
    /// # Errors
    /// If the settings do not allow it.
    pub fn check_address(&self, address: SocketAddr) -> Result<(), Forbidden> {
        let (ip, port) = (address.ip().to_canonical(), address.port());
        if !self.is_in_networks(ip) {
            return Err(Forbidden::Network(ip));
        }
        let has_agent = ip.is_loopback() || self.agent_hosts.contains(&ip);
        let is_of_agent = DEFAULT_PORTS.contains(&port) || has_agent && self.agent_ports.contains(&port);
        if is_of_agent && !self.settings.allows_agent_ports {
            return Err(Forbidden::AgentPort((ip, port).into()));
        }
        Ok(())
    }

    /// Checks the method of an HTTP check.
    ///
    /// # Errors
    /// If the settings do not allow it.
    pub fn check_method(&self, method: &str) -> Result<(), Forbidden> {
        let is_allowed =
            only_reads(method) || self.settings.further_methods.iter().any(|named| named == method);
        if is_allowed { Ok(()) } else { Err(Forbidden::Method(method.into())) }
    }

    fn is_in_networks(&self, ip: IpAddr) -> bool {
        // The system connects the unspecified address to this host.
        if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
            return false;
        }
        let prefix_min = sensitive_prefix(ip).unwrap_or(0);
        self.settings.networks.iter().any(|network| {
            let (_, prefix): (IpAddr, u8) = (*network).into();
            network.contains(ip) && prefix >= prefix_min
        })
    }
}

/// Returns whether a network allows loopback, link-local or metadata addresses.
pub fn is_sensitive(network: Network) -> bool {
    let (ip, prefix) = network.into();
    sensitive_prefix(ip).is_some_and(|prefix_min| prefix >= prefix_min)
}

fn sensitive_prefix(ip: IpAddr) -> Option<u8> {
    let has_address = |range: &(IpAddr, u8)| Network::try_from(*range).is_ok_and(|range| range.contains(ip));
    SENSITIVE_RANGES.into_iter().find(has_address).map(|(_, prefix)| prefix)
}

/// Returns whether a method of HTTP changes nothing at its target.
pub fn only_reads(method: &str) -> bool {
    matches!(method, "GET" | "HEAD")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(networks: &str) -> Guard {
        let networks = networks.split_whitespace().map(|network| network.parse().unwrap()).collect();
        Guard { settings: ExternalSettings { networks, ..ExternalSettings::default() }, ..Guard::default() }
    }

    #[test]
    fn address_must_be_in_a_network_and_a_sensitive_one_must_be_named() {
        let everything = "0.0.0.0/0 ::/0";
        for (networks, address, is_allowed) in [
            ("", "10.0.7.4:80", false),
            ("10.0.7.0/24", "10.0.7.4:80", true),
            ("10.0.7.0/24", "10.0.8.4:80", false),
            ("10.0.7.0/24", "[::ffff:10.0.7.4]:80", true),
            ("::/0", "[::ffff:10.0.7.4]:80", false),
            (everything, "192.0.2.1:80", true),
            (everything, "[2001:db8::1]:80", true),
            (everything, "127.0.0.1:80", false),
            (everything, "[::1]:80", false),
            (everything, "[::ffff:127.0.0.1]:80", false),
            (everything, "169.254.7.7:80", false),
            (everything, "[fe80::7]:80", false),
            ("fd00::/8", "[fd00:ec2::7]:80", false),
            (everything, "168.63.129.16:80", false),
            (everything, "[fd20:ce::254]:80", false),
            (everything, "[fd00:c1::a9fe:a9fe]:80", false),
            (everything, "224.0.0.1:80", false),
            (everything, "255.255.255.255:80", false),
            ("0.0.0.0/32 127.0.0.0/8", "0.0.0.0:80", false),
            ("127.0.0.0/8", "127.0.0.1:80", true),
            ("0.0.0.0/0 169.254.7.0/24", "169.254.7.7:80", true),
            ("0.0.0.0/0 169.254.7.0/24", "169.254.8.7:80", false),
        ] {
            let result = guard(networks).check_address(address.parse().unwrap());
            assert_eq!(result.is_ok(), is_allowed, "{address} in {networks}");
        }
    }

    #[test]
    fn ports_of_agents_need_their_setting() {
        let mut guard = guard("10.0.0.0/8 127.0.0.0/8");
        guard.agent_hosts.insert([10, 0, 0, 1].into());
        guard.agent_ports.insert(53);
        for (address, is_of_agent) in [
            ("10.0.7.4:8500", true),
            ("10.0.0.1:53", true),
            ("[::ffff:10.0.0.1]:53", true),
            ("127.0.0.9:53", true),
            ("10.0.7.4:53", false),
            ("10.0.0.1:80", false),
        ] {
            guard.settings.allows_agent_ports = false;
            assert_eq!(guard.check_address(address.parse().unwrap()).is_err(), is_of_agent, "{address}");
            guard.settings.allows_agent_ports = true;
            assert_eq!(guard.check_address(address.parse().unwrap()), Ok(()));
        }
    }

    #[test]
    fn other_methods_than_get_and_head_must_be_named() {
        let mut guard = guard("");
        guard.settings.further_methods.push("POST".into());
        let allowed = ["GET", "HEAD", "POST", "PUT", "get"].map(|method| guard.check_method(method).is_ok());
        assert_eq!(allowed, [true, true, true, false, false]);
    }
}
