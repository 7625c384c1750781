//! Services and checks that are registered on this agent. [`Registrations`] changes and saves them, runs their checks,
//! and keeps the catalog up to date.
//!
//! ```text
//! configuration files, HTTP API, containers ─> registry <─results─ checks
//! registry ─anti-entropy─> commands ─> Cluster
//! ```
//!
//! - `registry`: services and checks, without I/O
//! - `refusals`, `blocked`, `write_token`: writes that lack a right, what follows from them, and the tokens of all writes
//! - `causes`: the requests of clients whose changes are not written yet
//! - `state`: the registry with the checks that run
//! - `persistence`, `recent`: files in the data directory
//! - `listeners`: the ports of this host's programs
//! - `anti_entropy`, `sync_plan`, `sync_loop`: comparison with the catalog, its extent, and the task that writes the differences
//! - `schedule`, `own_writes`: when everything is compared; confirmed writes that a server has not applied yet
//! - `repair`: the early comparison after a deregistration through the catalog

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod anti_entropy;
mod blocked;
mod causes;
mod listeners;
mod own_writes;
mod persistence;
mod recent;
mod refusals;
mod registrations;
mod registry;
mod repair;
mod schedule;
mod state;
mod sync_loop;
mod sync_plan;
mod write_token;

pub use causes::Cause;
pub use listeners::watch_listeners;
#[cfg(any(test, debug_assertions))]
pub use persistence::fuzz;
pub use persistence::{TtlState, import, node_id};
pub use recent::read as read_past;
pub use registrations::{Registrations, SPREAD_TIME, StorageThread};
pub use registry::{
    Local, Source, Unknown, add_tagged_addresses,
    change::{Change, Owner},
    containers::Copied,
    expired::{EXPIRED_TIME, Expired},
    health::InstanceState,
    persisted::{PersistedEntry, RegisteredService},
    sidecars::SIDECAR_PORTS,
};
pub use state::{ChangeError, Settings};
pub use sync_loop::{process_check_results, run};
