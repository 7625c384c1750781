//! Data types of a query that is being answered: its client, the data for its response, and the limits of the
//! response.

use std::{
    net::IpAddr,
    pin::Pin,
    ptr,
    sync::{Arc, LazyLock},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption, Guard};

use crate::{
    outage::{CatalogState, Freshness},
    protocol::{Answer, Ede, HEAD_BYTES, Opt, PLAIN_UDP_BYTES, Parsed, Query, Rcode, message::kind, wire},
    select::{Datacenters, part::Gathered},
    settings::{Recursion, Settings, is_private},
    stats::{Counters, QueryKind, QueryTransport},
    transfer::primary::Primary,
    zones::StaticZones,
};
use lictor_catalog::{Catalog, DnsTarget, FailedHosts, FormerCatalog, Query as PreparedQuery, Secret, Text};

/// Transport protocol of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Client that sent a query.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub transport: Transport,
    pub ip: IpAddr,
}

/// Current data for responses. Its owner may replace each part at any time.
#[derive(Clone, Default)]
pub struct Published {
    /// The current catalog. `None` until the agent has one.
    pub catalog: Arc<ArcSwapOption<Catalog>>,
    pub settings: Arc<ArcSwap<Settings>>,
    pub zones: Arc<ArcSwap<StaticZones>>,
    pub freshness: Arc<Freshness>,
    /// The other datacenters.
    pub datacenters: Arc<ArcSwap<Datacenters>>,
    pub counters: Arc<Counters>,
    /// The rights that determined the content of the catalogs.
    pub rights: Rights,
    /// Finds the catalog for other tokens. `None` on client agents, and without access control.
    pub token_catalogs: Option<Arc<dyn TokenCatalogs>>,
    /// See [`View::failed_hosts`].
    pub failed_hosts: Arc<ArcSwap<FailedHosts>>,
    /// The source of zone transfers. It has no versions on a client agent.
    pub primary: Arc<Primary>,
}

/// The rights that determine the content of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rights {
    /// All rights, because access control is disabled.
    #[default]
    Unlimited,
    /// The rights of this agent's token for DNS.
    OwnToken,
    /// The rights of the token for DNS of the agent that has forwarded the query.
    ForwardedToken,
    /// The rights of the token with which a prepared query runs.
    PreparedQuery,
}

impl Rights {
    /// Returns whether the replicas of other datacenters have what the query may read. They were received with the
    /// token of this agent.
    pub fn may_use_replicas(self) -> bool {
        matches!(self, Rights::Unlimited | Rights::OwnToken)
    }
}

/// Finds what the owner of a token may read.
pub trait TokenCatalogs: Send + Sync + 'static {
    /// Returns the catalog with what the owner of a token may read. `None` if another server may know the token.
    fn find(&self, token: Secret) -> PendingCatalog;

    /// Returns whether a token may read the same in other datacenters as the token for DNS of this agent.
    fn is_own(&self, token: &Secret) -> bool;
}

/// The future result of [`TokenCatalogs::find`]. An error says why the token cannot be used.
pub type PendingCatalog = Pin<Box<dyn Future<Output = Result<Option<Arc<Catalog>>, String>> + Send>>;

/// The published data at one time. It should be dropped soon, because the memory of replaced data cannot be freed
/// before.
pub struct Snapshot {
    catalog: Guard<Option<Arc<Catalog>>>,
    settings: Guard<Arc<Settings>>,
    zones: Guard<Arc<StaticZones>>,
    datacenters: Guard<Arc<Datacenters>>,
    /// `None` if no response depends on them.
    failed_hosts: Option<Guard<Arc<FailedHosts>>>,
    state: CatalogState,
    rights: Rights,
}

impl Published {
    pub fn load(&self) -> Snapshot {
        let catalog = self.catalog.load();
        let (state, uses_gossip) = self.freshness.load();
        let may_be_stale = uses_gossip || catalog.as_ref().is_some_and(|it| it.former().is_some());
        Snapshot {
            catalog,
            failed_hosts: may_be_stale.then(|| self.failed_hosts.load()).filter(|hosts| !hosts.is_empty()),
            settings: self.settings.load(),
            zones: self.zones.load(),
            datacenters: self.datacenters.load(),
            state,
            rights: self.rights,
        }
    }
}

impl Snapshot {
    pub fn view(&self) -> View<'_> {
        View {
            catalog: self.catalog.as_deref(),
            settings: &self.settings,
            zones: &self.zones,
            state: self.state,
            datacenters: &self.datacenters,
            prepared_query: None,
            target: None,
            hosts: None,
            rights: self.rights,
            failed_hosts: self.failed_hosts.as_ref().map(|hosts| &***hosts),
            former: None,
        }
    }
}

/// Data from which one query is answered.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The catalog. `None` if the agent has none, or if queries must be forwarded.
    pub catalog: Option<&'a Catalog>,
    pub settings: &'a Settings,
    pub zones: &'a StaticZones,
    pub state: CatalogState,
    /// The other datacenters.
    pub datacenters: &'a Datacenters,
    /// Prepared query of another datacenter, which is executed whatever the queried name is.
    pub prepared_query: Option<&'a PreparedQuery>,
    /// The target of traffic rules from which the queried service is answered. `None` until one is chosen.
    pub target: Option<&'a DnsTarget>,
    /// The catalog in which the host names in addresses are looked up. `None` if it is `catalog`. The token of a
    /// prepared query must not reveal other nodes and services than its instances.
    pub hosts: Option<&'a Catalog>,
    pub rights: Rights,
    /// The hosts that have failed according to gossip. Stale responses leave out their instances, and use the
    /// health that agents report. Responses from a current catalog use only the corrections among them. All responses
    /// avoid the silent hosts.
    pub failed_hosts: Option<&'a FailedHosts>,
    /// The replica from before the servers lost their data. The responder takes it from `catalog`.
    pub former: Option<&'a FormerCatalog>,
}

/// Used by agents that know no other datacenter.
static NO_DATACENTERS: LazyLock<Datacenters> = LazyLock::new(Datacenters::default);

impl<'a> View<'a> {
    /// Returns the data of an agent that knows no other datacenter.
    pub fn new(
        catalog: Option<&'a Catalog>,
        settings: &'a Settings,
        zones: &'a StaticZones,
        state: CatalogState,
    ) -> Self {
        let (datacenters, prepared_query, rights) = (&*NO_DATACENTERS, None, Rights::default());
        View {
            catalog,
            settings,
            zones,
            state,
            datacenters,
            prepared_query,
            target: None,
            hosts: None,
            rights,
            failed_hosts: None,
            former: None,
        }
    }
}

impl<'a> View<'a> {
    /// Returns the failures and reports that apply to this catalog.
    #[inline]
    pub(crate) fn evidence(&self) -> Option<&'a FailedHosts> {
        self.failed_hosts.and_then(|hosts| if self.is_stale() { Some(hosts) } else { hosts.corrections() })
    }

    /// Returns a view in which names of other datacenters do not exist.
    pub fn without_other_datacenters(self) -> Self {
        View { datacenters: &NO_DATACENTERS, ..self }
    }

    /// Returns a view without the catalog if queries must be forwarded.
    pub fn without_unused_catalog(self) -> Self {
        let catalog = self.catalog.filter(|_| self.state != CatalogState::Forwarded);
        View { catalog, former: self.catalog.and_then(Catalog::former), ..self }
    }

    /// Returns whether `catalog` is the former replica.
    pub(crate) fn is_former(&self) -> bool {
        self.former.zip(self.catalog).is_some_and(|(former, catalog)| ptr::eq(former.catalog(), catalog))
    }

    /// Returns whether prepared queries with a token need another catalog than this one.
    pub fn has_other_rights_than_queries(&self) -> bool {
        matches!(self.rights, Rights::OwnToken | Rights::ForwardedToken)
    }

    pub fn is_stale(&self) -> bool {
        matches!(self.state, CatalogState::Stale | CatalogState::Incomplete)
    }

    /// Adds the extended error "Stale Answer" or "Stale NXDOMAIN Answer" (RFC 8914) if the catalog may be
    /// outdated, and limits the TTLs.
    pub fn mark_stale(&self, answer: &mut Answer) {
        if self.is_stale() {
            mark_stale(answer);
        }
    }
}

/// Marks a response as outdated (RFC 8914), and limits its TTLs.
pub fn mark_stale(answer: &mut Answer) {
    let is_negative = answer.rcode == Some(Rcode::NxDomain);
    answer.ede = Some(if is_negative { STALE_NXDOMAIN } else { STALE });
    answer.limit_ttl(STALE_TTL_SECS);
}

/// Result of processing a packet.
#[derive(Debug)]
pub enum Outcome {
    /// The response was written.
    Answered,
    /// The packet gets no response.
    NoResponse,
    /// The response needs data from recursors or from a server.
    Deferred(Box<DeferredQuery>),
}

/// A query that cannot be answered before recursors or a server have responded.
#[derive(Debug)]
pub struct DeferredQuery {
    pub client: Client,
    pub packet: Box<[u8]>,
    pub waits_for: WaitsFor,
    /// Kind under which the query is counted.
    pub kind: QueryKind,
    /// Transport under which the query is counted.
    pub transport: QueryTransport,
    /// Replaces [`Settings::joins_families`] for this query.
    pub joins_families: bool,
    /// Whether the resolver of this host has sent the query.
    pub is_of_host: bool,
    /// Whether the query counts as a use of a service.
    pub(crate) is_use: bool,
    /// Whether the query appears in the statistics and the log of queries.
    pub(crate) is_counted: bool,
}

/// Data that a deferred query needs.
#[derive(Debug)]
pub enum WaitsFor {
    /// The complete response of a recursor.
    Recursors,
    /// The response for the name to which the aliases of a zone file lead.
    Target {
        /// The response with only those aliases, and without an OPT record.
        head: Vec<u8>,
        name: Vec<u8>,
    },
    /// Records of host names, which recursors must resolve to complete `answer`.
    Hosts {
        answer: Answer,
        /// Position of the zone's name in the message.
        zone_at: usize,
        /// Maximum number of records in the answer section.
        answers_max: usize,
        /// Whether the response is valid for the client subnet of the query only, because it comes from a
        /// prepared query.
        for_subnet: bool,
    },
    /// The complete catalog, because this server has just started and the queried name is missing.
    CompleteCatalog {
        /// Whether static zones or recursors answer if the catalog is not complete in time.
        has_alternative: bool,
    },
    /// The response of a server, because no replica on this agent can answer the query.
    Catalog {
        /// The datacenter of that server. `None` on a client agent, which forwards all queries to its own servers.
        datacenter: Option<Text>,
        zone_at: usize,
        answers_max: usize,
    },
    /// The catalog with what the token of a prepared query may read.
    QueryToken(Secret),
    /// The response of another datacenter, because no instance here is healthy, and this server has no replica.
    Failover { failover: FailoverQuery, zone_at: usize, answers_max: usize },
    /// The instances of other datacenters that a policy adds, because this agent has no usable replicas of them.
    Parts(Box<Gathered>),
    /// The response of the fallback, because the catalog does not have the queried name.
    Fallback {
        /// The response if the fallback does not have the name either.
        otherwise: Vec<u8>,
    },
    /// A new signature for this response, because the thread has spent its time for them.
    Signature { unsigned: Vec<u8> },
    /// The response of a server to a query for a reverse name. Static zones and recursors are used if it has
    /// no PTR record.
    ReverseName,
    /// The name that the former name servers of this host have for an address of the catalog.
    FormerName {
        /// The response if they have none.
        otherwise: Vec<u8>,
    },
    /// The check of its TSIG signature, or the version of the zone that secondary DNS servers transfer.
    Tsig,
}

/// A query that other datacenters answer, because no instance here is healthy.
#[derive(Debug, Default)]
pub struct FailoverQuery {
    /// Names of the datacenters in the order in which they are asked.
    pub datacenters: Vec<Text>,
    /// The target that each of them answers from, if the name has traffic rules. An empty name in `datacenters` then
    /// means the servers of this client agent.
    pub targets: Vec<Arc<DnsTarget>>,
    /// The response instead of `otherwise` if one of them does not respond. Empty if there is no special one.
    pub unreachable: Vec<u8>,
    /// The prepared query that they execute, if the name refers to one.
    pub query: Option<Arc<PreparedQuery>>,
    /// The response if none of them has a healthy instance.
    pub otherwise: Vec<u8>,
    /// Whether the catalog of this datacenter does not have the queried name.
    pub name_is_missing: bool,
}

/// Limits of the response to one query.
#[derive(Clone, Copy)]
pub struct ResponseLimits {
    /// Maximum size of the message.
    pub bytes_max: usize,
    /// Maximum number of records in the answer section.
    pub answers_max: usize,
    /// OPT record of the response. `None` if the query has none.
    pub opt: Option<Opt>,
    pub recursion: RecursionPolicy,
    /// Whether the query is for DS records, and its name has recursors.
    pub has_parent: bool,
}

/// Whether recursors resolve names outside the agent's zones for a client.
#[derive(Clone, Copy, PartialEq)]
pub enum RecursionPolicy {
    /// No recursors are configured.
    NoRecursors,
    /// The client is not in a network that may use recursion.
    Denied,
    Allowed,
}

const TCP_BYTES_MAX: usize = 65535;
/// Maximum time to wait for the response of a server. Most clients give up a second later.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum time to wait until a starting server has rebuilt its catalog. After that, another server may answer sooner.
pub const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);
pub const INVALID_TOKEN: Ede = Ede { code: 18, text: "the ACL token for DNS is invalid" };
pub const NOT_READY: Ede = Ede { code: 14, text: "the catalog is not loaded yet" };
pub const STALE: Ede = Ede { code: 3, text: "the catalog may lack recent changes" };
/// Highest TTL in a response that may be outdated.
pub const STALE_TTL_SECS: u32 = 30;
pub const STALE_NXDOMAIN: Ede = Ede { code: 19, ..STALE };

impl DeferredQuery {
    /// Maximum size of a query that can be deferred. Larger ones get SERVFAIL, because each is kept in
    /// memory.
    pub const PACKET_BYTES_MAX: usize = 4096;

    /// Returns the maximum time until the query has a response.
    pub fn total_timeout(&self, recursion: &Recursion) -> Duration {
        match self.waits_for {
            WaitsFor::Hosts { .. } | WaitsFor::Fallback { .. } => recursion.total_timeout(),
            WaitsFor::CompleteCatalog { .. } => COMPLETION_TIMEOUT + recursion.total_timeout(),
            // The CNAME of a recursor may lead into the catalog.
            WaitsFor::Recursors
            | WaitsFor::Target { .. }
            | WaitsFor::FormerName { .. }
            | WaitsFor::Catalog { .. }
            | WaitsFor::Signature { .. }
            | WaitsFor::QueryToken(_)
            | WaitsFor::Failover { .. }
            | WaitsFor::Parts(_)
            | WaitsFor::Tsig
            | WaitsFor::ReverseName => FORWARD_TIMEOUT + recursion.total_timeout(),
        }
    }

    pub fn query(&self) -> Option<Query<'_>> {
        match wire::parse(&self.packet) {
            Parsed::Query(query) => Some(query),
            _ => None,
        }
    }
}

impl ResponseLimits {
    pub fn new(settings: &Settings, client: &Client, query: &Query) -> Self {
        // A socket for IPv4 and IPv6 receives the addresses of IPv4 clients as IPv4-mapped IPv6 addresses.
        let own_bytes_max = match client.ip.to_canonical() {
            client if client.is_loopback() => settings.udp_bytes_max_loopback,
            client if is_private(client) => settings.udp_bytes_max_private,
            _ => settings.udp_bytes_max,
        };
        let own_bytes_max = own_bytes_max.max(PLAIN_UDP_BYTES as u16);
        let client_bytes_max =
            query.edns.map_or(PLAIN_UDP_BYTES, |edns| usize::from(edns.size).max(PLAIN_UDP_BYTES));
        let is_plain_udp = client.transport == Transport::Udp && client_bytes_max == PLAIN_UDP_BYTES;
        ResponseLimits {
            bytes_max: match client.transport {
                Transport::Tcp => TCP_BYTES_MAX,
                Transport::Udp => client_bytes_max.min(usize::from(own_bytes_max)),
            },
            answers_max: match settings.udp_answer_limit {
                limit if is_plain_udp && limit > 0 => limit,
                _ => usize::MAX,
            },
            opt: query.edns.map(|edns| Opt {
                size: own_bytes_max,
                dnssec_ok: edns.dnssec_ok,
                subnet: edns.subnet,
            }),
            recursion: match &settings.recursion {
                recursion if !recursion.is_on() => RecursionPolicy::NoRecursors,
                recursion if recursion.serves(client.ip) => RecursionPolicy::Allowed,
                _ => RecursionPolicy::Denied,
            },
            has_parent: query.qtype == kind::DS && settings.recursion.resolves(query.name),
        }
    }

    /// Marks the response as valid only for the client subnet of the query (RFC 7871 §7.2.1).
    pub fn scope_to_subnet(&mut self) {
        if let Some(subnet) = self.opt.as_mut().and_then(|opt| opt.subnet.as_mut()) {
            subnet.scope = subnet.prefix;
        }
    }

    /// Returns an upper bound for the number of records that fit into the response.
    pub fn items_max(&self) -> usize {
        self.bytes_max / HEAD_BYTES + 1
    }

    pub fn allows_recursion(&self) -> bool {
        self.recursion == RecursionPolicy::Allowed
    }

    /// Whether a query for the apex of a zone must go to the recursors: DS records are in the parent zone.
    pub fn is_for_parent(&self, query: &Query) -> bool {
        query.qtype == kind::DS && self.has_parent && self.allows_recursion()
    }
}
