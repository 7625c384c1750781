//! Settings of the HTTP API.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use hyper::header::{HeaderName, HeaderValue};

use super::page::PageFiles;
use lictor_catalog::Network;
use lictor_io::net::descriptors_max;

/// All settings except the addresses. A reload can change them. Settings of connections apply to new connections, and
/// `Limits::bodies_max` applies after a restart.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Headers of every response; see [`response_header`].
    pub response_headers: Vec<(HeaderName, HeaderValue)>,
    /// Maximum number of open connections per client address.
    pub connections_per_address_max: usize,
    /// Whether loopback addresses are exempt from `connections_per_address_max`, because all local programs share them.
    pub exempts_loopback: bool,
    /// Whether the JSON of all responses is indented, as with `?pretty`.
    pub pretty: bool,
    /// Whether network coordinates are returned and accepted.
    pub coordinates: bool,
    /// How long a blocking query waits by default.
    pub query_wait: Duration,
    /// Longest wait that a blocking query may request.
    pub query_wait_max: Duration,
    /// The shortest TTL that a session may have.
    pub session_ttl_min: Duration,
    pub limits: Limits,
    /// Rate limits.
    pub rates: Rates,
    /// Path prefixes that are blocked.
    pub blocked: Vec<String>,
    /// Networks whose clients may write. If this is empty, all clients may.
    pub writers: Vec<Network>,
    /// Whether paths may contain unprintable characters.
    pub any_character: bool,
    /// Whether `?cached` has an effect.
    pub use_cache: bool,
    /// Whether responses about other datacenters contain the WAN addresses of nodes and services.
    pub wan_addresses: bool,
    /// The files of the web page. `None` disables it.
    pub page: Option<PageFiles>,
    /// Path of the web page, with a slash at both ends. `None` means `/ui/`, which works in any case.
    pub page_path: Option<String>,
    /// Whether the web page offers no changes. The HTTP API still accepts them.
    pub is_page_read_only: bool,
    /// Whether all listeners without TLS refuse a foreign `Host`. Otherwise, they do so only for clients on loopback.
    pub checks_every_host: bool,
    pub own_names: OwnNames,
    /// Whether the operator trusts every host that can reach this agent, as with `-insecure`.
    pub trusts_network: bool,
    /// Whether only access control with `deny` keeps other hosts out of the API. No client may then set a default token.
    pub relies_on_tokens: bool,
}

/// The names that are not foreign in the headers `Host` and `Origin`. They are in lower case, and have no final dot.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OwnNames {
    /// The names of this host.
    pub hosts: Vec<String>,
    /// The domains of the catalog.
    pub domains: Vec<String>,
}

/// Requests per second, for all clients together. `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rates {
    pub mode: Mode,
    pub reads_per_sec: Option<f64>,
    pub writes_per_sec: Option<f64>,
}

/// What happens to requests that exceed a rate limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// They are neither counted nor rejected.
    #[default]
    Disabled,
    /// They are counted and logged, but not rejected.
    Permissive,
    /// They are counted, logged and rejected.
    Enforcing,
}

/// A Unix socket to listen on. Without `user`, `group` or `mode`, the defaults of this process apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnixSocket {
    pub path: PathBuf,
    pub user: Option<u32>,
    pub group: Option<u32>,
    /// Permission bits.
    pub mode: Option<u32>,
}

/// Limits on the resources that clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of open connections, for all listeners together. A sixteenth more are accepted for one request
    /// that does not wait.
    pub connections_max: usize,
    /// Maximum size of the request line and headers. Each open connection may need a buffer of this size.
    pub header_bytes_max: usize,
    /// Maximum size of most request bodies. Values, transactions and snapshots have their own limits.
    pub body_bytes_max: usize,
    /// Maximum size of a value in the KV store.
    pub kv_value_bytes_max: usize,
    /// Maximum size of a transaction's body. `kv_value_bytes_max` applies instead if it is larger.
    pub txn_bytes_max: usize,
    /// Maximum uncompressed size of an archive that is restored.
    pub archive_bytes_max: u64,
    /// Maximum number of requests with a body that are handled at the same time. Others wait until the time limit for their body.
    pub bodies_max: usize,
    /// Time limit for the TLS handshake.
    pub handshake_wait: Duration,
    /// Time limit for the next request's headers, from the start of the connection or from the previous response.
    pub request_wait: Duration,
    /// Time limit for the request body, from the end of the headers.
    pub body_wait: Duration,
    /// How long a client may stop reading a response before its connection is closed.
    pub send_wait: Duration,
    /// How long requests may continue when the server stops.
    pub stop_wait: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            response_headers: Vec::new(),
            connections_per_address_max: 200,
            exempts_loopback: false,
            pretty: false,
            coordinates: true,
            query_wait: Duration::from_secs(300),
            query_wait_max: Duration::from_secs(600),
            session_ttl_min: Duration::from_secs(10),
            limits: Limits::default(),
            rates: Rates::default(),
            blocked: Vec::new(),
            writers: Vec::new(),
            any_character: false,
            use_cache: true,
            wan_addresses: false,
            page: None,
            page_path: None,
            is_page_read_only: false,
            checks_every_host: false,
            own_names: OwnNames::default(),
            trusts_network: false,
            relies_on_tokens: false,
        }
    }
}

impl Settings {
    /// Returns the maximum number of connections from an address. An exempt one still leaves half of the file
    /// descriptors to DNS, checks and other agents.
    pub(crate) fn connections_max_of(&self, client: Option<IpAddr>) -> usize {
        match self.is_exempt(client) {
            true => self.connections_per_address_max.max(descriptors_max() / 2),
            false => self.connections_per_address_max,
        }
    }

    pub(crate) fn is_exempt(&self, client: Option<IpAddr>) -> bool {
        self.exempts_loopback && client.is_some_and(|ip| ip.to_canonical().is_loopback())
    }
}

impl Mode {
    pub const ALL: [Mode; 3] = [Mode::Disabled, Mode::Permissive, Mode::Enforcing];

    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Disabled => "disabled",
            Mode::Permissive => "permissive",
            Mode::Enforcing => "enforcing",
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections_max: 16_384,
            header_bytes_max: 16 * 1024,
            body_bytes_max: 512 * 1024,
            kv_value_bytes_max: 512 * 1024,
            txn_bytes_max: 512 * 1024,
            archive_bytes_max: 1 << 30,
            bodies_max: 1024,
            handshake_wait: Duration::from_secs(5),
            // Longer than the idle timeout of most clients (90 s in Go), so that the client closes idle connections.
            request_wait: Duration::from_secs(120),
            body_wait: Duration::from_secs(30),
            send_wait: Duration::from_secs(30),
            stop_wait: Duration::from_secs(5),
        }
    }
}

/// Parses a header from the configuration.
///
/// # Errors
/// Says whether the name or the value is invalid.
pub fn response_header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), String> {
    let header = name.parse().map_err(|_| format!("{name:?} is no name for a header"))?;
    let value = HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| format!("{value:?} is no value for the header {name}"))?;
    Ok((header, value))
}
