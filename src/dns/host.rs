//! How the programs of this host use the agent, and what the agent knows about that host.

use std::net::{IpAddr, Ipv4Addr};

/// The settings of the agent as the resolver of its host. Other agents never get them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HostSettings {
    /// The port that only the programs of this host use, directly or through a stub. Its answers follow weights and `Near`.
    pub port: Option<u16>,
    /// Whether these programs are spread over equal instances, too. `false` also turns off the effect of `port`.
    pub spread: Option<bool>,
    /// The addresses of this host, each with the length of its network's prefix.
    pub addresses: Vec<(IpAddr, u8)>,
    /// The port to which `/etc/resolv.conf` leads. `None` if it does not lead to this agent.
    pub asked_port: Option<u16>,
    /// Whether the recursors come from that file.
    pub has_inherited_recursors: bool,
}

/// The address of the network link `lictor`. Containers reach the agent there.
pub const LINK_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 86, 53);

impl HostSettings {
    /// Returns whether a query from `client` to this port comes from the resolver of this host.
    #[inline]
    pub(crate) fn is_own_resolver(&self, client: IpAddr, port: u16) -> bool {
        self.is_reserved(port) && client.to_canonical().is_loopback()
    }

    #[inline]
    pub(crate) fn is_reserved(&self, port: u16) -> bool {
        port == 53 || self.port == Some(port)
    }
}
