//! Settings of an agent, as the configuration provides them.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use crate::{ServiceFiles, backup_settings};
use lictor_api::{audit, http};
use lictor_catalog::{Autopilot, Network};
use lictor_check::{self as check, Definition, ServiceDefinition};
use lictor_cluster::{
    AclSettings, AgentSecrets, MassFailure, MeshSettings, ReplicaLimits, join::JoinSettings,
};
use lictor_dns as dns;
use lictor_gossip::{self as gossip, Tags, Timing};
use lictor_io::{net::tls, telemetry};
use lictor_rpc as rpc;
use lictor_sources::{containers, kubernetes};

/// Settings that a reload can change.
#[derive(Clone, Debug)]
pub struct Reloadable {
    pub dns: dns::Settings,
    pub http: http::Settings,
    pub rpc_limits: rpc::Limits,
    pub tls: tls::Settings,
    /// Configured metadata of the node. Each agent adds some keys of its own.
    pub node_meta: Vec<(String, String)>,
    pub services: Vec<ServiceDefinition>,
    pub service_files: ServiceFiles,
    pub checks: Vec<Definition>,
    pub local: lictor_local::Settings,
    /// Settings of the metrics. A reload changes only the filter.
    pub telemetry: telemetry::Settings,
    /// The tokens that this agent uses.
    pub tokens: AgentSecrets,
    /// The Kubernetes clusters that this server follows while it leads.
    pub kubernetes: kubernetes::Clusters,
    /// `None` if the audit log is off.
    pub audit: Option<audit::Settings>,
    /// `None` if this agent makes no backups.
    pub backup: Option<backup_settings::Settings>,
    /// What this server may request for the checks of hosts without an agent.
    pub external_checks: check::ExternalSettings,
}

/// Settings with which an agent is started.
#[derive(Clone, Debug)]
pub struct Settings {
    pub reloadable: Reloadable,
    pub checks: check::Settings,
    /// Whether the agent watches the TCP listeners of its host.
    pub watches_listeners: bool,
    /// Whether the host stays in the catalog during a restart and a reboot, unless the servers know it as ephemeral.
    pub is_permanent: bool,
    /// Whether the host lacks the address of this agent. The agent then serves only its own host, and its instances stay out of DNS.
    pub lacks_address: bool,
    pub dns_addrs: Vec<SocketAddr>,
    /// Addresses of DNS over TLS.
    pub dns_tls_addrs: Vec<SocketAddr>,
    pub http_addrs: Vec<SocketAddr>,
    /// Addresses of the HTTP API over TLS.
    pub https_addrs: Vec<SocketAddr>,
    /// Addresses for gRPC without TLS. The agent also starts if it cannot bind them.
    pub grpc_addrs: Vec<SocketAddr>,
    pub grpc_sockets: Vec<http::UnixSocket>,
    /// Addresses for gRPC over TLS.
    pub grpc_tls_addrs: Vec<SocketAddr>,
    /// Whether `ports.grpc_tls` is not set. The agent then also starts if it cannot bind that port.
    pub is_grpc_tls_default: bool,
    pub http_sockets: Vec<http::UnixSocket>,
    /// Ports that are assigned to sidecars without a port. `None` if each needs a port of its own.
    pub sidecar_ports: Option<std::ops::RangeInclusive<u16>>,
    /// Whether the catalog and the members are only in memory, even if there is a data directory.
    pub in_memory: bool,
    /// Minimum free disk space in bytes. A server rejects writes while less is free.
    pub free_bytes_min: u64,
    /// Factor for the times of heartbeats and elections between servers.
    pub raft_multiplier: u32,
    /// Settings of autopilot that a leader stores if the datacenter has none. `None` if they are not configured.
    pub autopilot: Option<Autopilot>,
    pub replicas: ReplicaLimits,
    /// Settings of access control. `None` if it is disabled.
    pub acls: Option<AclSettings>,
    /// Whether tokens that clients set over HTTP are saved in the data directory.
    pub saves_tokens: bool,
    /// When a server treats the failures of many members as unconfirmed.
    pub mass_failure: MassFailure,
    /// Settings for requests to servers. A server listens on the same local address.
    pub rpc: rpc::Settings,
    /// The gossip pool of this datacenter.
    pub pool: PoolSettings,
    /// The gossip pool of all datacenters.
    pub wan_pool: PoolSettings,
    /// Encryption of gossip.
    pub encryption: gossip::Encryption,
    pub mesh: MeshSettings,
    /// Further addresses of the node by their tags, such as `lan_ipv6`.
    pub tagged_addresses: Vec<(&'static str, IpAddr)>,
    /// Paths of the security settings that have no effect because of `-ignore-security-key`.
    pub ignored_security_keys: Vec<String>,
    /// `None` if this agent does not register containers.
    pub containers: Option<containers::Settings>,
}

/// Settings of the gossip pool.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolSettings {
    pub bind: IpAddr,
    pub timing: Timing,
    /// Networks whose agents may be members. All are allowed if the list is empty.
    pub allowed: Vec<Network>,
    pub joining: JoinSettings,
    /// Whether the agent joins its former members again after it had left them.
    pub rejoin_after_leave: bool,
    /// How long other members remember this agent after it has failed.
    pub advertise_reconnect_timeout: Option<Duration>,
    /// Minimum interval between updates of this node's network coordinate. It grows with the number of
    /// members.
    pub coordinate_interval: Duration,
    /// Tags of a server that follow from settings for TLS and access control. The agent adds them at its start.
    pub server_tags: Tags,
}

impl Default for PoolSettings {
    fn default() -> Self {
        PoolSettings {
            bind: Ipv4Addr::UNSPECIFIED.into(),
            timing: Timing::lan(),
            allowed: vec![],
            joining: JoinSettings::default(),
            rejoin_after_leave: false,
            advertise_reconnect_timeout: None,
            coordinate_interval: Duration::from_secs(15),
            server_tags: Tags::new(),
        }
    }
}
