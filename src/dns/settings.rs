//! Settings of the DNS server.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use hyper::Uri;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

use super::{
    authority::Authority, host::HostSettings, sign::keys::ZoneKeys, transfer::settings::TransferSettings,
};
use crate::{protocol::wire::name_of, respond::AddressKind, select::area::Prefer};
use lictor_catalog::{Locality, Network};
use lictor_io::net::ClientLimits;

/// Which instances an agent needs from another datacenter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartKind {
    /// Whether the target of the query selects them. Otherwise the service and the tag in its name do.
    pub has_rules: bool,
    /// Whether the agent also needs the records of failing instances.
    pub has_failing: bool,
}

/// Settings for responses and listeners. All of them can be reloaded except the domains, the datacenter and
/// `udp_batch`.
///
/// An agent without a catalog sends them along with each query that it forwards, so that the server responds
/// as this agent would. Fields that the server does not need are skipped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Domain of the catalog in lower case and with a final dot: `consul.`
    pub domain: String,
    /// Second domain with the same names, in lower case and with a final dot.
    pub alt_domain: Option<String>,
    /// Name of this agent's datacenter in lower case.
    pub datacenter: String,
    /// Name of this agent's node.
    pub node: String,
    /// Region and zone of this agent's node.
    #[serde(skip_serializing_if = "Locality::is_empty")]
    pub locality: Locality,
    /// The services whose responses are limited to instances near this agent.
    #[serde(skip_serializing_if = "Prefer::is_empty")]
    pub prefer: Prefer,
    pub node_ttl: Duration,
    pub service_ttl: ServiceTtl,
    pub only_passing: bool,
    pub enable_truncate: bool,
    /// Maximum number of answers over UDP to clients without EDNS, or that accept at most 512 bytes. 0 means
    /// no limit.
    pub udp_answer_limit: usize,
    /// Maximum number of A and AAAA records in a response, also over TCP. 0 means no limit.
    pub a_record_limit: usize,
    pub disable_compression: bool,
    pub node_meta_txt: bool,
    pub soa: Soa,
    #[serde(skip_serializing_if = "Authority::is_default")]
    pub authority: Authority,
    /// Settings of zone transfers. `None` if they are off.
    #[serde(skip)]
    pub transfer: Option<Arc<TransferSettings>>,
    /// Maximum size of a UDP response to a loopback address. The client's limit applies, too.
    pub udp_bytes_max_loopback: u16,
    /// Maximum size of a UDP response to a private address.
    pub udp_bytes_max_private: u16,
    /// Maximum size of a UDP response to any other address.
    pub udp_bytes_max: u16,
    /// Zone files, and directories that contain them.
    #[serde(skip)]
    pub zones: Vec<PathBuf>,
    /// Further zone files, as pairs of the zone's name and the path.
    #[serde(skip)]
    pub zone_files: Vec<(String, PathBuf)>,
    /// Whether UDP packets are received and sent in batches, with one thread per core. This works only on
    /// Linux; otherwise one task handles single packets.
    pub udp_batch: bool,
    pub recursion: Recursion,
    /// Networks for whose reverse names this agent is authoritative.
    pub reverse: Vec<Network>,
    /// Other datacenters that are searched in this order if no instance of a service is healthy here. Only names
    /// without a datacenter are searched there.
    pub failover: Vec<String>,
    /// DNS servers, usually those of Consul, that resolve names in the catalog's domain which the catalog does not
    /// have. Servers never use the fallback of another agent.
    pub fallback: Vec<Recursor>,
    /// Whether the agent that has forwarded the query has a fallback. A server sets this, and clears `fallback`.
    #[serde(skip)]
    pub sender_has_fallback: bool,
    /// Whether responses have the WAN addresses of nodes and services in other datacenters.
    pub wan_addresses: bool,
    /// Whether the client is in another datacenter. A server sets this for a query from there.
    #[serde(skip)]
    pub is_client_elsewhere: bool,
    /// Whether an instance with an IPv4 and an IPv6 address has a single SRV record, whose target has both. An agent
    /// sets this only in the queries for its gRPC clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub joins_families: bool,
    /// Set if the agent asks only for the instances of one datacenter, which it merges with others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<PartKind>,
    /// Whether a client agent answers from its replica. Otherwise it forwards all queries for names in it.
    #[serde(skip)]
    pub allow_stale: bool,
    /// If the replica is older than this, queries are forwarded as long as a server responds.
    #[serde(skip)]
    pub max_stale: Duration,
    /// The keys of the zone. `None` if responses are not signed. Each agent signs what it sends to its clients.
    #[serde(skip)]
    pub dnssec: Option<Arc<ZoneKeys>>,
    #[serde(skip)]
    pub host: HostSettings,
}

/// TTLs of responses for services. The longest matching prefix counts if there is no entry for the exact
/// name. Names are in lower case.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTtl {
    pub exact: Vec<(String, Duration)>,
    /// `pa*` is stored as `pa`, and `*` as the empty prefix. The longest prefixes come first.
    pub prefixes: Vec<(String, Duration)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Soa {
    pub refresh_secs: u32,
    pub retry_secs: u32,
    pub expire_secs: u32,
    /// TTL of negative responses. The default is 1 s.
    pub min_ttl_secs: Option<u32>,
}

impl Default for Soa {
    fn default() -> Self {
        Soa { refresh_secs: 3600, retry_secs: 600, expire_secs: 86400, min_ttl_secs: None }
    }
}

impl Settings {
    /// Returns whether a fallback will be asked for the host names that the catalog lacks.
    pub(crate) fn has_fallback_for_hosts(&self) -> bool {
        self.sender_has_fallback || !self.fallback.is_empty()
    }

    /// Returns which addresses responses have. `is_elsewhere`: the catalog is that of another datacenter.
    #[inline]
    pub fn address_kind(&self, is_elsewhere: bool) -> AddressKind {
        if self.wan_addresses && (is_elsewhere || self.is_client_elsewhere) {
            AddressKind::Wan
        } else {
            AddressKind::Lan
        }
    }

    /// Returns the domains of the catalog.
    pub fn domains(&self) -> Vec<&str> {
        [Some(&self.domain), self.alt_domain.as_ref()].into_iter().flatten().map(String::as_str).collect()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            domain: "consul.".into(),
            alt_domain: None,
            datacenter: "dc1".into(),
            node: String::new(),
            locality: Locality::default(),
            prefer: Prefer::default(),
            node_ttl: Duration::ZERO,
            service_ttl: ServiceTtl::default(),
            only_passing: false,
            enable_truncate: false,
            udp_answer_limit: 3,
            a_record_limit: 0,
            disable_compression: false,
            node_meta_txt: true,
            soa: Soa::default(),
            authority: Authority::default(),
            transfer: None,
            udp_bytes_max_loopback: 8192,
            udp_bytes_max_private: 8192,
            udp_bytes_max: 1232,
            zones: Vec::new(),
            zone_files: Vec::new(),
            udp_batch: true,
            recursion: Recursion::default(),
            reverse: Vec::new(),
            failover: Vec::new(),
            fallback: Vec::new(),
            sender_has_fallback: false,
            wan_addresses: false,
            is_client_elsewhere: false,
            joins_families: false,
            part: None,
            dnssec: None,
            host: HostSettings::default(),
            allow_stale: true,
            max_stale: Duration::from_secs(87_600 * 3600),
        }
    }
}

impl ServiceTtl {
    /// Returns the TTL for a service, whose name is in lower case.
    pub fn for_service(&self, name: &str) -> Duration {
        if let Some((_, ttl)) = self.exact.iter().find(|(exact, _)| exact == name) {
            return *ttl;
        }
        self.prefixes
            .iter()
            .find(|(prefix, _)| name.starts_with(&**prefix))
            .map_or(Duration::ZERO, |(_, ttl)| *ttl)
    }
}

impl FromIterator<(String, Duration)> for ServiceTtl {
    fn from_iter<I: IntoIterator<Item = (String, Duration)>>(pairs: I) -> Self {
        let mut ttl = ServiceTtl::default();
        for (key, value) in pairs {
            let key = key.to_lowercase();
            match key.strip_suffix('*') {
                Some(prefix) => ttl.prefixes.push((prefix.to_string(), value)),
                None => ttl.exact.push((key, value)),
            }
        }
        ttl.prefixes.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        ttl
    }
}

/// Settings for queries that recursors resolve. All of them can be reloaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recursion {
    /// The recursors in order of preference. Without recursors, queries for names outside our zones are refused.
    pub recursors: Vec<Recursor>,
    /// Domains that have their own recursors. Their names are never sent to `recursors`.
    #[serde(skip_serializing_if = "DomainRecursors::is_empty")]
    pub forward: DomainRecursors,
    #[serde(skip)]
    pub strategy: Strategy,
    /// Time that a recursor has to respond over UDP. If the response must be repeated over TCP, it has the
    /// same time again.
    pub timeout: Duration,
    /// Networks whose clients may use recursion, in addition to loopback and private addresses.
    pub from: Vec<Network>,
    /// Networks of this host's interfaces whose clients may use recursion, see `set_interfaces`.
    pub interfaces: Vec<Network>,
    /// Maximum size of the cache. With 0, only failures are cached.
    pub cache_bytes_max: usize,
    /// Maximum number of queries that wait for recursors.
    #[serde(skip)]
    pub in_flight_max: ClientLimits,
}

/// Domains and their recursors.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DomainRecursors {
    /// The domains are in wire form without the root, in lower case, and sorted.
    domains: Arc<Vec<(Vec<u8>, Vec<Recursor>)>>,
    /// See [`Recursion::negative_ttl_secs_max`]. A new field of [`Recursion`] would break struct literals of that type.
    #[serde(skip)]
    negative_ttl_secs_max: Option<u32>,
}

/// Default of [`Recursion::negative_ttl_secs_max`] (RFC 2308 §5).
const NEGATIVE_TTL_SECS_MAX: u32 = 10_800;

/// Address and protocol of a recursor.
///
/// Other agents receive only the address, because they never query the recursors of this agent.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "SocketAddr", into = "SocketAddr")]
pub struct Recursor {
    pub addr: SocketAddr,
    pub protocol: Protocol,
}

/// Protocol for queries to a recursor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// UDP, and TCP if the response is too large.
    Plain,
    /// The same for a name server from `resolv.conf`, which is asked as the C library would. It may need TCP for all queries.
    Inherited { needs_tcp: bool },
    /// The same for the resolver of this host that forwards to the agent. It gets only the host names in the agent's records.
    HostStub,
    /// TCP for all queries, as `options use-vc` in `resolv.conf` demands.
    Tcp,
    /// DNS over TLS. The recursor must have a certificate for this name.
    Tls(ServerName<'static>),
    /// DNS over HTTPS at this URL. The recursor must have a certificate for this name.
    Https(ServerName<'static>, Uri),
}

impl From<SocketAddr> for Recursor {
    fn from(addr: SocketAddr) -> Self {
        Recursor { addr, protocol: Protocol::Plain }
    }
}

impl From<Recursor> for SocketAddr {
    fn from(recursor: Recursor) -> Self {
        recursor.addr
    }
}

/// Writes a recursor as in the configuration.
impl fmt::Display for Recursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addr = self.addr;
        match &self.protocol {
            Protocol::Plain | Protocol::Tcp | Protocol::HostStub | Protocol::Inherited { .. } => {
                write!(f, "{addr}")
            }
            Protocol::Tls(ServerName::IpAddress(_)) => write!(f, "tls://{addr}"),
            Protocol::Tls(name) => write!(f, "tls://{addr}#{}", name.to_str()),
            Protocol::Https(ServerName::IpAddress(_), uri) => write!(f, "https://{addr}{}", uri.path()),
            Protocol::Https(name, uri) => write!(f, "https://{addr}{}#{}", uri.path(), name.to_str()),
        }
    }
}

impl fmt::Debug for Recursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Order in which recursors are queried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// In the configured order.
    #[default]
    Sequential,
    Random,
}

impl Default for Recursion {
    fn default() -> Self {
        Recursion {
            recursors: Vec::new(),
            forward: DomainRecursors::default(),
            strategy: Strategy::Sequential,
            timeout: Duration::from_secs(2),
            from: Vec::new(),
            interfaces: Vec::new(),
            cache_bytes_max: 16 << 20,
            in_flight_max: ClientLimits { all: 512, per_client: 256 },
        }
    }
}

impl Recursion {
    pub fn is_on(&self) -> bool {
        !self.recursors.is_empty() || !self.forward.is_empty()
    }

    /// Returns the general recursors, and those of all forwarded domains.
    pub(crate) fn all_recursors(&self) -> impl Iterator<Item = &Recursor> {
        self.recursors.iter().chain(self.forward.recursors())
    }

    /// Returns whether clients may ask for an outside name in wire form.
    pub(crate) fn resolves(&self, name: &[u8]) -> bool {
        self.recursors_for(name).first().is_some_and(|first| first.protocol != Protocol::HostStub)
    }

    /// Returns the recursors for a name in wire form.
    pub(crate) fn recursors_for(&self, name: &[u8]) -> &[Recursor] {
        self.forward.find(name).map_or(&self.recursors, |(_, recursors)| recursors)
    }

    /// Returns whether a client may use recursion. Other clients are refused, so that a public listener is
    /// not an open resolver.
    pub fn serves(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let mut networks = self.from.iter().chain(&self.interfaces);
        client.is_loopback() || is_private(client) || networks.any(|network| network.contains(client))
    }

    /// Allows recursion for the networks of this host's interfaces. A public network larger than /24 or /64
    /// is left out, because it may have hosts of other organizations.
    pub fn set_interfaces(&mut self, networks: &[Network]) {
        self.interfaces.clear();
        for network in networks {
            let (ip, prefix) = (*network).into();
            let is_small = prefix >= if ip.is_ipv4() { 24 } else { 64 };
            if is_small && !ip.is_loopback() && !is_private(ip) && !self.interfaces.contains(network) {
                self.interfaces.push(*network);
            }
        }
    }

    /// Returns the maximum time for which a negative response of any recursor is cached.
    pub fn negative_ttl_secs_max(&self) -> u32 {
        self.forward.negative_ttl_secs_max.unwrap_or(NEGATIVE_TTL_SECS_MAX)
    }

    pub fn set_negative_ttl_max(&mut self, ttl: Duration) {
        let secs = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX);
        self.forward.negative_ttl_secs_max = Some(secs).filter(|secs| *secs != NEGATIVE_TTL_SECS_MAX);
    }

    /// Replaces the domains that have their own recursors, and keeps all other settings.
    pub fn set_forward(&mut self, forward: DomainRecursors) {
        self.forward.domains = forward.domains;
    }

    /// Returns the maximum time for a query, however many recursors are tried.
    pub fn total_timeout(&self) -> Duration {
        self.timeout * 5 / 2
    }
}

impl DomainRecursors {
    /// Takes pairs of a domain, such as `corp.example`, and its recursors. Invalid names are left out.
    pub fn new<'a>(domains: impl IntoIterator<Item = (&'a str, Vec<Recursor>)>) -> Self {
        let in_wire_form =
            |(name, recursors): (&str, _)| Some((name_of(&name.to_ascii_lowercase())?, recursors));
        let mut domains: Vec<_> = domains.into_iter().filter_map(in_wire_form).collect();
        domains.sort_by(|one, other| one.0.cmp(&other.0));
        DomainRecursors { domains: Arc::new(domains), negative_ttl_secs_max: None }
    }

    fn is_empty(&self) -> bool {
        self.domains.is_empty()
    }

    /// Returns the longest domain that contains a name in wire form, and its recursors.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(&[u8], &[Recursor])> {
        if self.is_empty() {
            return None;
        }
        let name = name.strip_suffix(&[0])?.to_ascii_lowercase();
        let mut rest = &name[..];
        loop {
            if let Ok(at) = self.domains.binary_search_by(|(domain, _)| domain[..].cmp(rest)) {
                return Some((&self.domains[at].0, &self.domains[at].1));
            }
            rest = rest.get(1 + usize::from(*rest.first()?)..)?;
        }
    }

    /// Returns each domain in wire form without the root, and its recursors.
    pub(crate) fn domains(&self) -> impl Iterator<Item = (&[u8], &[Recursor])> {
        self.domains.iter().map(|(domain, recursors)| (&domain[..], &recursors[..]))
    }

    /// Returns the recursors of all domains.
    pub(crate) fn recursors(&self) -> impl Iterator<Item = &Recursor> {
        self.domains.iter().flat_map(|(_, recursors)| recursors)
    }
}

/// Clones are compared by their address, because this is done for each query.
impl PartialEq for DomainRecursors {
    fn eq(&self, other: &Self) -> bool {
        (Arc::ptr_eq(&self.domains, &other.domains) || self.domains == other.domains)
            && self.negative_ttl_secs_max == other.negative_ttl_secs_max
    }
}

impl fmt::Debug for DomainRecursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |mut name: &[u8]| {
            let mut text = String::new();
            while let Some((label, rest)) =
                name.split_first().and_then(|(length, rest)| rest.split_at_checked((*length).into()))
            {
                (text, name) = (text + &String::from_utf8_lossy(label) + ".", rest);
            }
            text
        };
        let domains = self.domains.iter().map(|(name, recursors)| (text(name), recursors));
        let limit = self.negative_ttl_secs_max.map(|secs| ("negative_ttl_secs_max", secs));
        f.debug_map().entries(domains).entries(limit).finish()
    }
}

/// Returns whether an address is private: RFC 1918, RFC 6598 (carrier-grade NAT), RFC 3927 and RFC 4291
/// (link-local), RFC 4193 (unique local).
pub fn is_private(client: IpAddr) -> bool {
    match client {
        IpAddr::V4(ip) => {
            let [first, second, ..] = ip.octets();
            ip.is_private() || ip.is_link_local() || first == 100 && second & 0xc0 == 64
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_private_clients_may_use_recursion() {
        let mut recursion = Recursion::default();
        let serves = |recursion: &Recursion, ip: &str| recursion.serves(ip.parse().unwrap());
        let near = [
            "127.0.0.1",
            "127.9.9.9",
            "10.1.2.3",
            "172.16.0.1",
            "172.31.255.255",
            "192.168.1.1",
            "169.254.1.1",
            "100.64.0.1",
            "100.127.255.255",
            "::1",
            "fd00::1",
            "fe80::1",
            "::ffff:10.1.2.3",
        ];
        let far = ["8.8.8.8", "172.32.0.1", "100.128.0.1", "100.63.0.1", "2001:db8::1", "::ffff:8.8.8.8"];
        assert!(near.iter().all(|ip| serves(&recursion, ip)));
        assert!(far.iter().all(|ip| !serves(&recursion, ip)));
        recursion.from = vec!["8.8.8.0/24".parse().unwrap(), "2001:db8::/32".parse().unwrap()];
        assert!(
            ["8.8.8.8", "8.8.8.255", "2001:db8::1", "::ffff:8.8.8.8"].iter().all(|ip| serves(&recursion, ip))
        );
        assert!(["8.8.9.1", "2001:db9::1"].iter().all(|ip| !serves(&recursion, ip)));
    }

    #[test]
    fn clients_in_small_networks_of_interfaces_may_use_recursion() {
        let mut recursion = Recursion::default();
        let networks = [
            "198.51.100.0/24",
            "203.0.0.0/20",
            "192.0.2.7/32",
            "2001:db8::/64",
            "2001:db9::/48",
            "10.0.0.0/8",
        ];
        recursion.set_interfaces(&networks.map(|network| network.parse().unwrap()));
        for (client, is_served) in [
            ("198.51.100.9", true),
            ("203.0.0.9", false),
            ("192.0.2.7", true),
            ("192.0.2.8", false),
            ("2001:db8::9", true),
            ("2001:db9::9", false),
            ("10.9.9.9", true),
        ] {
            assert_eq!(recursion.serves(client.parse().unwrap()), is_served, "{client}");
        }
        recursion.set_interfaces(&[]);
        assert!(!recursion.serves("198.51.100.9".parse().unwrap()), "the interface was removed");
    }
}
