//! The routes under `/v1/`. Each folder has one subject, and each API group in it has a file with its table of paths.

mod acl;
pub(crate) mod agent;
mod caller_routes;
mod certificates;
pub(crate) mod decoders;
pub(crate) mod discovery;
mod dns;
mod explain;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
pub(crate) mod mesh;
mod operator;
mod overview;
mod removal;
mod status;
pub(crate) mod store;
mod undo;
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
    agent::origins::ROUTES,
    overview::agent::ROUTES,
    operator::backup::ROUTES,
    mesh::connect_status::AGENT_ROUTES,
    dns::flush::ROUTES,
    dns::history::ROUTES,
    dns::queries::ROUTES,
    dns::sources::ROUTES,
    agent::user_events::LIST_ROUTES,
    agent::member::ROUTES,
    operator::problems::AGENT_ROUTES,
    agent::scrape_targets::ROUTES,
    agent::sign_in::ROUTES,
    status::ROUTES,
    agent::telemetry::ROUTES,
];

/// Routes that only servers answer. Client agents forward them.
pub static DATACENTER_ROUTES: &[&[Route]] = &[
    acl::ROUTES,
    removal::ROUTES,
    certificates::ROUTES,
    mesh::agent_connect::ROUTES,
    discovery::catalog::ROUTES,
    mesh::connect_ca::ROUTES,
    mesh::connect_status::ROUTES,
    discovery::coordinate::ROUTES,
    mesh::dataplane::ROUTES,
    agent::user_events::FIRE_ROUTES,
    explain::ROUTES,
    operator::events::ROUTES,
    operator::export::ROUTES,
    discovery::health::ROUTES,
    overview::health_history::ROUTES,
    overview::names::ROUTES,
    mesh::intention::ROUTES,
    operator::keyring::ROUTES,
    store::kv::ROUTES,
    operator::ROUTES,
    overview::ROUTES,
    operator::primary::ROUTES,
    operator::problems::ROUTES,
    discovery::query::ROUTES,
    store::session::ROUTES,
    operator::snapshot::ROUTES,
    operator::status::ROUTES,
    mesh::topology::ROUTES,
    store::txn::ROUTES,
    operator::confirm_failed::ROUTES,
    mesh::config_entry::ROUTES,
    mesh::discovery_chain::ROUTES,
];
