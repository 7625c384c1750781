//! The routes under `/v1/`. Each file contains one API group with its table of paths.

mod acl;
mod agent;
mod agent_connect;
mod agent_events;
mod agent_health;
mod agent_listeners;
mod agent_overview;
mod backup;
pub(crate) mod config_entry;
mod confirm_failed;
mod connect_ca;
mod connect_status;
pub mod consul_snapshot;
pub mod dataplane;
pub mod definition;
mod discovery;
mod discovery_chain;
mod dns_flush;
mod dns_history;
mod dns_queries;
mod dns_sources;
mod event;
mod explain;
mod explain_connection;
mod explain_elsewhere;
mod export;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod health_history;
mod intention;
mod keyring;
mod member;
mod operator;
mod overview;
mod problems;
mod service_list;
mod snapshot;
mod status;
pub(crate) mod store;
mod telemetry;
mod topology;
mod unsupported;

use super::routing::Route;

/// Routes that the agent which received the request always answers itself.
pub static AGENT_ROUTES: &[&[Route]] = &[
    unsupported::ROUTES,
    acl::AGENT_ROUTES,
    agent::ROUTES,
    agent_connect::AGENT_ROUTES,
    agent_events::ROUTES,
    agent_health::ROUTES,
    agent_listeners::ROUTES,
    agent_overview::ROUTES,
    backup::ROUTES,
    connect_status::AGENT_ROUTES,
    dns_flush::ROUTES,
    dns_history::ROUTES,
    dns_queries::ROUTES,
    dns_sources::ROUTES,
    event::LIST_ROUTES,
    member::ROUTES,
    problems::AGENT_ROUTES,
    telemetry::ROUTES,
];

/// Routes that only servers answer. Client agents forward them.
pub static DATACENTER_ROUTES: &[&[Route]] = &[
    acl::ROUTES,
    agent_connect::ROUTES,
    discovery::catalog::ROUTES,
    connect_ca::ROUTES,
    connect_status::ROUTES,
    discovery::coordinate::ROUTES,
    dataplane::ROUTES,
    event::FIRE_ROUTES,
    explain::ROUTES,
    export::ROUTES,
    discovery::health::ROUTES,
    health_history::ROUTES,
    intention::ROUTES,
    keyring::ROUTES,
    store::kv::ROUTES,
    operator::ROUTES,
    overview::ROUTES,
    problems::ROUTES,
    discovery::query::ROUTES,
    store::session::ROUTES,
    snapshot::ROUTES,
    status::ROUTES,
    topology::ROUTES,
    store::txn::ROUTES,
    confirm_failed::ROUTES,
    config_entry::ROUTES,
    discovery_chain::ROUTES,
];
