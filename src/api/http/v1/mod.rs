//! The routes under `/v1/`. Each file contains one API group with its table of paths.

mod acl;
pub(crate) mod agent;
mod agent_connect;
mod agent_overview;
mod backup;
pub(crate) mod config_entry;
mod confirm_failed;
mod connect_ca;
mod connect_status;
pub mod consul_snapshot;
pub mod dataplane;
mod discovery;
mod discovery_chain;
mod dns;
mod explain;
mod explain_connection;
mod explain_elsewhere;
mod export;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod health_history;
mod intention;
mod keyring;
mod operator;
mod overview;
mod problems;
mod service_list;
mod snapshot;
mod status;
pub(crate) mod store;
mod topology;
mod unsupported;

use super::routing::Route;

/// Routes that the agent which received the request always answers itself.
pub static AGENT_ROUTES: &[&[Route]] = &[
    unsupported::ROUTES,
    acl::AGENT_ROUTES,
    agent::ROUTES,
    agent_connect::AGENT_ROUTES,
    agent::events::ROUTES,
    agent::health::ROUTES,
    agent::listeners::ROUTES,
    agent_overview::ROUTES,
    backup::ROUTES,
    connect_status::AGENT_ROUTES,
    dns::flush::ROUTES,
    dns::history::ROUTES,
    dns::queries::ROUTES,
    dns::sources::ROUTES,
    agent::user_events::LIST_ROUTES,
    agent::member::ROUTES,
    problems::AGENT_ROUTES,
    agent::telemetry::ROUTES,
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
    agent::user_events::FIRE_ROUTES,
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
