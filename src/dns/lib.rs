//! DNS server: builds responses from the catalog, from zone files and with the help of recursors.
//!
//! Files depend on each other in one direction; `tests/repository/tidy.rs` checks it. This file only re-exports.
//!
//! ```text
//! server/          UDP, TCP, TLS and HTTPS; queries that have to wait for recursors or servers
//! forward          queries that an agent without a catalog forwards to a server
//! elsewhere        responses from the catalogs of other datacenters
//! by_rules, rules  responses for services with traffic rules
//! explain/         explanations of responses
//! signed, sign/    responses with signatures (DNSSEC)
//! responder        one query -> one response
//! trace, suggestions     how a response was built, for explanations
//! from_zone, answer, reverse, prepared, chase     the records of a response
//! apex, authority        the zone that is delegated to this agent, with its SOA and NS records
//! failed_hosts, former   what responses contain while the servers are down, or have lost their data
//! prefer, area     the instances near the agent
//! service_query, fast/            responses for large services, from precomputed tables
//! transfer/        zone transfers to secondary DNS servers
//! zones/           zone files
//! recursor/        recursors: choice, queries, cache
//! query_stats, history/  counters of queries, and the queries of the last hour
//! padding          hides the size of encrypted messages
//! datacenters, request, record, message, settings data types
//! ```

mod address;
mod answer;
mod apex;
mod area;
mod authority;
mod by_rules;
mod chase;
mod context;
mod datacenters;
mod elsewhere;
mod explain;
mod failed_hosts;
mod fast;
mod former;
mod forward;
mod freshness;
mod from_zone;
mod history;
mod message;
mod name;
mod padding;
mod prefer;
mod prepared;
mod query_log;
mod query_stats;
mod raw_record;
mod record;
mod record_writer;
mod recursor;
mod request;
mod responder;
mod response_writer;
mod reverse;
mod rules;
mod server;
mod service_query;
mod settings;
mod sign;
mod signed;
mod suggestions;
mod trace;
mod transfer;
mod txt;
mod wire;
mod zones;

pub use address::is_host_name;
pub use area::{Level, Prefer};
pub use authority::Authority;
pub use datacenters::{Datacenter, Datacenters, UnknownDatacenters};
pub use explain::{
    Condition, ConditionStatus, ExplainedCheck, ExplainedConnection, ExplainedInstance, ExplainedQuery,
    Explanation, ExtendedError, Response, ResponseRecord, Viewpoint, explain,
};
pub use forward::{AnswerError, ForwardError, ForwardHandler, ForwardedQuery, ForwardedResponse, Forwarder};
pub use freshness::{CatalogState, Freshness};
pub use history::{
    Disclosure, INTERVAL_SECS as HISTORY_INTERVAL_SECS, Interval as HistoryInterval, NameCount,
};
pub use query_stats::{Counters, QueryCount, QueryKind, QueryTransport};
pub use request::{Client, Outcome, PendingCatalog, Published, Rights, TokenCatalogs, Transport, View};
pub use responder::{Forwarding, Responder};
pub use reverse::{PRIVATE_NETWORKS, private_networks};
#[cfg(target_os = "linux")]
pub use server::udp_batch;
pub use server::{
    BindError, DeferredQueries, DuplicateAddress, HttpsQueries, HttpsResponse, InheritedSockets, Listeners,
    Server, TcpLimits, TransportSettings, covers,
};
pub use settings::{
    DomainRecursors, Protocol as RecursorProtocol, Recursion, Recursor, ServiceTtl, Settings, Soa, Strategy,
    is_private,
};
pub use sign::keys::{KeyError, PrivateKey, PublicKey, ZoneKeys};
pub use trace::Subject;
#[cfg(any(test, feature = "fuzz"))]
pub use transfer::fuzz as transfer_fuzz;
pub use transfer::{key::TsigKey, notify::Notifier, primary::Primary, settings::TransferSettings};
pub use zones::{LoadEvent as ZoneLoadEvent, StaticZones, ZoneFiles, display_name, parse_origin};
#[cfg(any(test, feature = "fuzz"))]
pub use {recursor::fuzz as recursor_fuzz, sign::fuzz as sign_fuzz, zones::fuzz as zone_fuzz};
