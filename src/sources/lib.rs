//! Copies instances from other systems into the catalog.
//!
//! ```text
//! Docker, podman ─> containers ─wanted─> plan ─> registrations of this agent
//! API server ─────> kubernetes ─wanted─> plan ─> commands of the leader
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod containers;
mod faults;
#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod instance;
pub mod kubernetes;
mod plan;
