//! Admits hosts with invitations, keeps the certificates of agents valid, and removes hosts.
//!
//! ```text
//! lictor invite ─HTTP─> decide::invite ─> catalog, and an InvitationLine for the host
//! lictor init ─> host::join ────> Admissions ─> decide::join ─> catalog
//! agent ─> host::certificate ───> Admissions ─> decide::sign ─> authority
//! agent ─> host::fetch ─────────> Admissions ─> decide::secrets, decide::validity
//! lictor remove, lictor reset ──> server::removal ─> catalog
//! ```
//!
//! [`decide`] has the rules of the servers and does no I/O. `seed` creates a new datacenter, and [`restore`] prepares one from a
//! backup. [`services`] has the certificates of `lictor cert`. The stored records are in `lictor-catalog`, and the messages
//! are with the other requests between agents.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod authority;
mod context;
pub mod decide;
mod gossip_port;
pub mod host;
mod line;
pub mod restore;
mod seed;
pub mod server;
pub mod services;
mod tasks;

pub use context::{Context, PrimaryUnreachable, Settings};
pub use line::InvitationLine;
pub use seed::{SEED_FILE, SNAPSHOT_FILE, Seed};
pub use server::Admissions;
pub use tasks::start;
