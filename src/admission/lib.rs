//! Admits hosts with invitations, keeps the certificates of agents valid, and removes hosts.
//!
//! ```text
//! lictor invite ─HTTP─> decide::invite ─> catalog, and an InvitationLine for the host
//! lictor init ─client─> Admissions ─> decide::join ─> catalog
//! agent ─certificate──> Admissions ─> decide::sign ─> authority
//! agent ─standing─────> Admissions ─> decide::standing
//! agent ─secrets──────> Admissions ─> decide::secrets
//! ephemeral ─────────> Admissions ─> decide::join ─> catalog
//! lictor remove ─HTTP─> decide::remove ─> catalog ─> removed_servers ─> client agents
//! ```
//!
//! [`decide`] has the rules and does no I/O. `seed` and `first` create a new datacenter. The stored records are in
//! `lictor-catalog`, and the messages are with the other requests between agents.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod admit;
pub mod authority;
mod certificate;
pub mod client;
mod context;
pub mod decide;
mod ephemeral;
mod first;
pub mod guard;
mod line;
mod missing_datacenters;
mod removed_servers;
pub mod secrets;
mod seed;
pub mod standing;
mod tasks;

pub use admit::{Admissions, AnswerError};
pub use context::{Context, PrimaryUnreachable, Settings};
pub use line::InvitationLine;
pub use seed::{SEED_FILE, SNAPSHOT_FILE, Seed};
pub use tasks::start;
