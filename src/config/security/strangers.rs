//! Refuses a configuration with which other hosts could join the datacenter, or use its API, without any secret.

use std::{fmt, net::SocketAddr, path::Path};

use crate::Config;
use lictor_catalog::acl::DefaultPolicy;
use lictor_cluster::{DownPolicy, SAVED_TOKENS_FILE, TokenPurpose, parse_saved_tokens};
use lictor_io::atomic_file;

/// Error returned for an agent that strangers can use. It lists their ways in.
#[derive(Debug)]
pub struct OpenToStrangers(Vec<Opening>);

/// A way in which a stranger can use an agent.
#[derive(Debug, thiserror::Error)]
enum Opening {
    #[error("gossip at {0} admits agents without a key (encrypt, encrypt_verify_incoming)")]
    Gossip(SocketAddr),
    #[error(
        "the server at {0} does not verify its callers, so they can get all data and tokens (tls.internal_rpc.verify_incoming)"
    )]
    Server(SocketAddr),
    #[error("auto_encrypt.allow_tls gives a certificate to every caller (acl.enabled, acl.default_policy)")]
    AutoEncrypt,
    #[error("{0} needs neither a token nor a client certificate (acl.enabled, acl.default_policy)")]
    Api(ApiPort),
    #[error("{0} gives the agent's default token to every client (acl.tokens.default)")]
    DefaultToken(ApiPort),
    #[error("{0} needs no token while the servers are down (acl.down_policy)")]
    DownPolicy(ApiPort),
}

/// A port of the API that other hosts can reach without a client certificate.
#[derive(Debug)]
struct ApiPort {
    protocol: &'static str,
    address: SocketAddr,
}

impl Config {
    /// Checks that this agent keeps strangers out, and sets `relies_on_tokens` for its HTTP API. The rule does not
    /// apply with `-dev` or `-insecure`, or to an invited agent.
    ///
    /// # Errors
    /// Lists what is open.
    pub fn keep_strangers_out(&mut self) -> Result<(), OpenToStrangers> {
        if self.agent.reloadable.http.trusts_network || self.is_invited() {
            return Ok(());
        }
        self.agent.reloadable.http.relies_on_tokens = !api_ports(self).is_empty();
        let mut openings = of_gossip(self);
        openings.extend(of_server(self));
        openings.extend(of_api(self));
        if openings.is_empty() { Ok(()) } else { Err(OpenToStrangers(openings)) }
    }
}

fn of_gossip(config: &Config) -> Vec<Opening> {
    let encryption = &config.agent.encryption;
    // A saved keyring replaces the key. If a user may not look into the data directory, the keyring may be there.
    let is_saved = |path: &Path| !matches!(path.try_exists(), Ok(false));
    let has_key = encryption.key.is_some() || encryption.keyring.as_deref().is_some_and(is_saved);
    if has_key && encryption.verify_incoming {
        return Vec::new();
    }
    let lan = SocketAddr::new(config.agent.pool.bind, config.serf_lan_port);
    let wan_port = if config.server { config.serf_wan_port } else { None };
    let wan = wan_port.map(|port| SocketAddr::new(config.agent.wan_pool.bind, port));
    [lan].into_iter().chain(wan).filter(is_reachable).map(Opening::Gossip).collect()
}

fn of_server(config: &Config) -> Option<Opening> {
    let tls = &config.agent.reloadable.tls;
    let address = SocketAddr::new(config.agent.rpc.local_address, config.server_port);
    if !config.server || !is_reachable(&address) {
        None
    } else if !tls.internal_rpc.verify_incoming {
        Some(Opening::Server(address))
    } else if tls.auto_encrypt.allows && !needs_tokens(config) {
        Some(Opening::AutoEncrypt)
    } else {
        None
    }
}

fn of_api(config: &Config) -> Vec<Opening> {
    let ports = api_ports(config).into_iter();
    if !needs_tokens(config) {
        ports.map(Opening::Api).collect()
    } else if has_default_token(config) {
        ports.map(Opening::DefaultToken).collect()
    } else if config.agent.acls.as_ref().is_some_and(|acls| acls.down_policy == DownPolicy::Allow) {
        ports.map(Opening::DownPolicy).collect()
    } else {
        Vec::new()
    }
}

fn api_ports(config: &Config) -> Vec<ApiPort> {
    let agent = &config.agent;
    let tls = &agent.reloadable.tls;
    let listeners = [
        ("HTTP", &agent.http_addrs, false),
        ("HTTPS", &agent.https_addrs, tls.https.verify_incoming),
        ("gRPC", &agent.grpc_addrs, false),
        ("gRPC over TLS", &agent.grpc_tls_addrs, tls.grpc.verify_incoming),
    ];
    let mut ports = Vec::new();
    for (protocol, addresses, demands_certificate) in listeners {
        let open = addresses.iter().copied().filter(|address| is_reachable(address) && !demands_certificate);
        ports.extend(open.map(|address| ApiPort { protocol, address }));
    }
    ports
}

fn is_reachable(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn needs_tokens(config: &Config) -> bool {
    config.agent.acls.as_ref().is_some_and(|acls| acls.default_policy == DefaultPolicy::Deny)
}

/// Returns whether the configuration has a default token, or a client has set one that the agent has saved.
fn has_default_token(config: &Config) -> bool {
    if !config.agent.reloadable.tokens[TokenPurpose::Default as usize].0.is_empty() {
        return true;
    }
    // At its first start, an agent takes over the file of Consul.
    let mut directories = config.data_dir.iter().chain(&config.consul_dir);
    let bytes =
        directories.find_map(|directory| atomic_file::read(&directory.join(SAVED_TOKENS_FILE)).ok()?);
    let saved = bytes.and_then(|bytes| parse_saved_tokens(&bytes)).unwrap_or_default();
    config.agent.saves_tokens && saved.contains_key(&TokenPurpose::Default)
}

impl fmt::Display for ApiPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.protocol, self.address)
    }
}

impl fmt::Display for OpenToStrangers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "this agent would be open to every host that can reach it:")?;
        self.0.iter().try_for_each(|opening| writeln!(f, "  - {opening}"))?;
        writeln!(f, "To secure it, set the host up with `lictor init`, or set the keys in parentheses.")?;
        write!(
            f,
            "If you trust the network, start it with -insecure, or add this line to its files: insecure = true"
        )
    }
}
