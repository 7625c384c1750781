//! The routes under `/v1/`. Each file contains one API group with its table of paths.

mod acl;
pub(crate) mod agent;
mod agent_overview;
mod backup;
mod confirm_failed;
pub mod consul_snapshot;
mod discovery;
mod dns;
mod explain;
mod explain_connection;
mod explain_elsewhere;
mod export;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod health_history;
mod keyring;
pub(crate) mod mesh;
mod operator;
mod overview;
mod problems;
mod service_list;
mod snapshot;
mod status;
pub(crate) mod store;
mod unsupported;

use super::routing::Route;

/// Routes that the agent which received the request always answers itself.
pub static AGENT_ROUTES: &[&[Route]] = &[
    unsupported::ROUTES,
    acl::AGENT_ROUTES,
    agent::ROUTES,
    mesh::agent_connect::AGENT_ROUTES,
    agent::events::ROUTES,
    agent::health::ROUTES,
    agent::listeners::ROUTES,
    agent_overview::ROUTES,
    backup::ROUTES,
    mesh::connect_status::AGENT_ROUTES,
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
    mesh::agent_connect::ROUTES,
    discovery::catalog::ROUTES,
    mesh::connect_ca::ROUTES,
    mesh::connect_status::ROUTES,
    discovery::coordinate::ROUTES,
    mesh::dataplane::ROUTES,
    agent::user_events::FIRE_ROUTES,
    explain::ROUTES,
    export::ROUTES,
    discovery::health::ROUTES,
    health_history::ROUTES,
    mesh::intention::ROUTES,
    keyring::ROUTES,
    store::kv::ROUTES,
    operator::ROUTES,
    overview::ROUTES,
    problems::ROUTES,
    discovery::query::ROUTES,
    store::session::ROUTES,
    snapshot::ROUTES,
    status::ROUTES,
    mesh::topology::ROUTES,
    store::txn::ROUTES,
    confirm_failed::ROUTES,
    mesh::config_entry::ROUTES,
    mesh::discovery_chain::ROUTES,
];
