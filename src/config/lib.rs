//! Configuration of an agent: combines files, flags and defaults into one validated `Config`, or reports all
//! errors.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod addresses;
pub mod agent;
pub mod backup_settings;
mod cluster;
pub mod consul_files;
mod dns;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod input;
mod interfaces;
mod load;
mod log;
mod own_address;
mod page;
#[cfg(test)]
mod reference;
mod security;
mod services;
mod settings;
mod telemetry;
mod template;
mod unsupported_keys;
mod watches;

use std::{net::IpAddr, path::PathBuf};

use uuid::Uuid;

use lictor_cluster::Identity;
use lictor_io::{file_watch::FileStates, net::tls::AutoEncrypt};

pub use dns::dnssec::read_key;
pub use input::flags::{Flags, Format, parse_flags};
pub use input::go_flags::{FlagError, command, is_switch, parse, parse_bool};
pub use input::hcl_text::quote;
pub use input::sources::{FileTexts, file_states};
pub use interfaces::{ip_of, is_this_agent, network_of};
pub use load::{ConfigErrors, load, load_from, load_services};
pub use log::Log;
pub use own_address::AddressSource;
pub use security::secured_data::UNPROTECTED_KEY;
pub use services::definitions::ServiceFiles;
pub use watches::{Handler, Watch, WatchParameters, WatchTarget};

/// The complete configuration of an agent.
#[derive(Clone, Debug)]
pub struct Config {
    pub node_name: String,
    pub node_id: Option<Uuid>,
    /// Name of the datacenter in lower case.
    pub datacenter: String,
    pub server: bool,
    /// Whether this server may start a new datacenter if its data directory contains none.
    pub may_bootstrap: bool,
    /// Number of servers that must be present before a new datacenter starts. 0 means unset.
    pub bootstrap_expect: u64,
    /// Whether this server should get no vote. It has no effect on a client agent.
    pub read_replica: bool,
    /// The directory with the files of this agent. It is inside `consul_dir`, if that is set.
    pub data_dir: Option<PathBuf>,
    /// The value of the key `data_dir`, if it names the directory of a client agent of Consul.
    pub consul_dir: Option<PathBuf>,
    pub address_source: AddressSource,
    /// Address at which other agents reach this one.
    pub advertise: IpAddr,
    pub advertise_wan: IpAddr,
    pub server_port: u16,
    pub serf_lan_port: u16,
    /// Port for the gossip between datacenters. `None` disables this gossip.
    pub serf_wan_port: Option<u16>,
    pub scripts: Scripts,
    pub agent: agent::Settings,
    pub leave_on_terminate: bool,
    pub skip_leave_on_interrupt: bool,
    /// Whether the agent reloads its configuration when a file changes.
    pub auto_reload: bool,
    /// State of the configuration files before they were read.
    pub files: FileStates,
    /// The content of the configuration files. Only an invited agent keeps it.
    pub texts: Option<FileTexts>,
    pub log: Log,
    /// What to run when a part of the catalog or of the key-value store changes.
    pub watches: Vec<Watch>,
    pub pid_file: Option<PathBuf>,
    pub warnings: Vec<String>,
}

/// Which checks may run programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scripts {
    Off,
    /// Only checks that are defined in files.
    Local,
    /// Checks that are defined in files or registered over HTTP.
    All,
}

impl Config {
    /// Returns the changed keys that take effect only after a restart, not after a reload.
    pub fn keys_changed_until_restart(&self, other: &Config) -> Vec<&'static str> {
        let (old, new) = (&self.agent, &other.agent);
        let (old_dns, new_dns) = (&old.reloadable.dns, &new.reloadable.dns);
        let telemetry = |agent: &agent::Settings| lictor_io::telemetry::Settings {
            filter: Default::default(),
            ..agent.reloadable.telemetry.clone()
        };
        let [old_automatic, new_automatic] = [old, new].map(|agent| &agent.reloadable.tls.auto_encrypt);
        let is_for_https = old_automatic.is_for_https;
        let changed = [
            ("node_name", self.node_name != other.node_name),
            ("node_id", self.node_id != other.node_id),
            ("datacenter", self.datacenter != other.datacenter),
            ("server", self.server != other.server),
            ("data_dir", self.data_dir != other.data_dir),
            ("auto_reload_config", self.auto_reload != other.auto_reload),
            ("acl, except the tokens of this agent", old.acls != new.acls),
            ("acl.enable_token_persistence", old.saves_tokens != new.saves_tokens),
            ("lictor.free_bytes_min", old.free_bytes_min != new.free_bytes_min),
            ("lictor.containers", old.containers != new.containers),
            ("lictor.replica", old.replicas != new.replicas),
            ("gossip_lan, serf_lan or another key of gossip", old.pool != new.pool),
            ("gossip_wan, serf_wan or another key of gossip", old.wan_pool != new.wan_pool),
            ("lictor.mass_failure_guard", old.mass_failure != new.mass_failure),
            ("autopilot", old.autopilot != new.autopilot),
            ("connect, config_entries, primary_datacenter or lictor.virtual_range", old.mesh != new.mesh),
            ("auto_encrypt", *old_automatic != AutoEncrypt { is_for_https, ..new_automatic.clone() }),
            ("lictor.https, or the cert_file that replaces it", is_for_https != new_automatic.is_for_https),
            ("bootstrap", self.may_bootstrap != other.may_bootstrap),
            ("bootstrap_expect", self.bootstrap_expect != other.bootstrap_expect),
            ("read_replica", self.read_replica != other.read_replica),
            ("bind_addr", old.rpc.local_address != new.rpc.local_address),
            ("limits.rpc_client_timeout", old.rpc.time_limit != new.rpc.time_limit),
            ("performance.rpc_hold_timeout", old.rpc.leader_wait != new.rpc.leader_wait),
            ("performance.raft_multiplier", old.raft_multiplier != new.raft_multiplier),
            ("advertise_addr", self.advertise != other.advertise),
            ("advertise_addr_wan", self.advertise_wan != other.advertise_wan),
            ("advertise_addr_ipv4 or a related key", old.tagged_addresses != new.tagged_addresses),
            ("domain", old_dns.domain != new_dns.domain),
            ("alt_domain", old_dns.alt_domain != new_dns.alt_domain),
            ("lictor.dns.udp_batch", old_dns.udp_batch != new_dns.udp_batch),
            ("ports.dns or lictor.dns.listen", old.dns_addrs != new.dns_addrs),
            ("lictor.dns.tls.listen", old.dns_tls_addrs != new.dns_tls_addrs),
            ("ports.http", old.http_addrs != new.http_addrs),
            ("ports.https", old.https_addrs != new.https_addrs),
            ("ports.grpc", old.grpc_addrs != new.grpc_addrs || old.grpc_sockets != new.grpc_sockets),
            ("ports.grpc_tls", old.grpc_tls_addrs != new.grpc_tls_addrs),
            ("ports.sidecar_min_port or ports.sidecar_max_port", old.sidecar_ports != new.sidecar_ports),
            ("ports.server", self.server_port != other.server_port),
            ("ports.serf_lan", self.serf_lan_port != other.serf_lan_port),
            ("ports.serf_wan", self.serf_wan_port != other.serf_wan_port),
            ("addresses.http or unix_sockets", old.http_sockets != new.http_sockets),
            ("check_output_max_size", old.checks.output_bytes_max != new.checks.output_bytes_max),
            ("discard_check_output", old.checks.discard_output != new.checks.discard_output),
            (
                "leave_on_terminate",
                self.leave_on_terminate != other.leave_on_terminate || old.is_permanent != new.is_permanent,
            ),
            ("lictor.watch_listeners", old.watches_listeners != new.watches_listeners),
            ("skip_leave_on_interrupt", self.skip_leave_on_interrupt != other.skip_leave_on_interrupt),
            ("log_json", self.log.json != other.log.json),
            ("log_file or log_rotate_…", self.log.file != other.log.file),
            ("enable_syslog or syslog_facility", self.log.syslog != other.log.syslog),
            ("telemetry", telemetry(old) != telemetry(new)),
            ("encrypt or disable_keyring_file", old.encryption != new.encryption),
            ("pid_file", self.pid_file != other.pid_file),
        ];
        changed.into_iter().filter(|(_, changed)| *changed).map(|(key, _)| key).collect()
    }
}

impl Config {
    /// Returns whether `lictor init` or an invitation has set this agent up.
    pub fn is_invited(&self) -> bool {
        self.agent.reloadable.tls.auto_encrypt.is_invited
    }

    /// Returns the names and addresses of the agent with this ID.
    pub fn identity(&self, node_id: Uuid) -> Identity {
        Identity {
            node_name: self.node_name.as_str().into(),
            node_id,
            datacenter: self.datacenter.as_str().into(),
            server: self.server,
            bootstrap_expect: if self.may_bootstrap { 1 } else { self.bootstrap_expect },
            is_read_replica: self.server && self.read_replica,
            advertise: self.advertise,
            advertise_wan: self.advertise_wan,
            server_port: self.server_port,
            serf_lan_port: self.serf_lan_port,
            serf_wan_port: self.serf_wan_port,
        }
    }
}
