//! Identity of this agent: its node, datacenter, addresses and ports.

use std::net::IpAddr;

use uuid::Uuid;

use lictor_catalog::Text;

/// Version of Consul with which lictor is compatible. Clients compare it.
pub const COMPATIBLE_VERSION: &str = "1.16.4";

/// Properties of an agent that do not change while it runs.
#[derive(Clone, Debug)]
pub struct Identity {
    pub node_name: Text,
    pub node_id: Uuid,
    pub datacenter: Text,
    pub server: bool,
    /// Number of servers that create a new datacenter together. 1: this server creates it alone. 0: this server joins
    /// an existing one.
    pub bootstrap_expect: u64,
    /// Whether this is a server that should get no vote.
    pub is_read_replica: bool,
    /// Address at which other agents reach this one.
    pub advertise: IpAddr,
    pub advertise_wan: IpAddr,
    pub server_port: u16,
    pub serf_lan_port: u16,
    /// Port for the gossip between datacenters. `None` if this gossip is disabled.
    pub serf_wan_port: Option<u16>,
}
