//! DNS server: builds responses from the catalog, from zone files and with the help of recursors.
//!
//! Files depend on each other in one direction; `tests/repository/tidy.rs` checks it. This file only re-exports.
//!
//! | Folder | Content |
//! |---|---|
//! | `server` | UDP, TCP, TLS and HTTPS; queries that have to wait for recursors or servers |
//! | `respond` | one query -> one response, and the records in it |
//! | `select` | the instances and the datacenter that a name leads to |
//! | `outage` | what responses contain while the servers are down, or have lost their data |
//! | `fast` | responses for large services, from precomputed tables |
//! | `zones`, `recursor` | zone files; choice of recursors, their queries and the cache |
//! | `transfer`, `sign` | zone transfers to secondary DNS servers; signatures (DNSSEC) |
//! | `explain`, `stats` | how a response was built; counters, the queries of the last hour, and the latest ones |
//! | `protocol` | parsing and encoding of messages |

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod authority;
mod explain;
mod fast;
mod forward;
mod host;
mod outage;
mod protocol;
mod recursor;
mod respond;
mod select;
mod server;
mod settings;
mod sign;
mod spread;
mod stats;
mod transfer;
mod zones;

pub use authority::Authority;
pub use explain::trace::Subject;
pub use explain::{
    Condition, ConditionStatus, ExplainedCheck, ExplainedConnection, ExplainedInstance, ExplainedQuery,
    Explanation, ExtendedError, Response, ResponseRecord, Viewpoint, explain,
};
pub use fast::has_returned;
pub use forward::{AnswerError, ForwardError, ForwardHandler, ForwardedQuery, ForwardedResponse, Forwarder};
pub use host::{HostSettings, LINK_ADDRESS};
pub use outage::{CatalogState, Freshness};
pub use recursor::{CacheStatus, RecursorStatus};
pub use respond::address::is_host_name;
pub use respond::reverse::{PRIVATE_NETWORKS, private_networks};
pub use respond::{
    Client, Outcome, Published, Rights, Transport, View,
    request::{PendingCatalog, TokenCatalogs},
};
pub use respond::{Forwarding, Responder, ServiceNames};
pub use select::recording::Endpoint;
pub use select::{
    Datacenters,
    datacenters::{Datacenter, UnknownDatacenters},
};
pub use select::{Level, area::Prefer};
#[cfg(target_os = "linux")]
pub use server::udp_batch;
pub use server::{
    BindError, DeferredQueries, DuplicateAddress, HttpsQueries, HttpsResponse, InheritedSockets, Listeners,
    Server, Sources, TcpLimits, TransportSettings, covers,
};
pub use server::{Dependencies, EndpointError, EndpointFinder, Endpoints, Split, Version};
pub use settings::{
    DomainRecursors, Protocol as RecursorProtocol, Recursion, Recursor, ServiceTtl, Settings, Soa, Strategy,
    is_private,
};
pub use sign::keys::{KeyError, PrivateKey, PublicKey, ZoneKeys};
pub use spread::has_preferences;
pub use stats::history::{
    Disclosure, INTERVAL_SECS as HISTORY_INTERVAL_SECS, Interval as HistoryInterval, NameCount,
};
pub use stats::lookups::{KNOWN_LOOKUPS_MAX, Lookups, NotedLookup};
pub use stats::{
    Counters, QueryKind, QueryTransport, latest::Recorded as RecordedQuery, query_stats::QueryCount,
};
#[cfg(any(test, debug_assertions))]
pub use transfer::fuzz as transfer_fuzz;
pub use transfer::{
    key::TsigKey, layout::with_format_for, notify::Notifier, primary::Primary, probe::serial_of_secondaries,
    settings::TransferSettings,
};
pub use zones::{
    LoadEvent as ZoneLoadEvent, StaticZoneStatus, StaticZones, ZoneFiles, display_name, parse_origin,
};
#[cfg(any(test, debug_assertions))]
pub use {recursor::fuzz as recursor_fuzz, sign::fuzz as sign_fuzz, zones::fuzz as zone_fuzz};
