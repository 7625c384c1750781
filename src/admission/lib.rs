//! Admits hosts with invitations, keeps the certificates of agents valid, and removes hosts.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod admit;
pub mod authority;
mod auto_encrypt;
mod certificate;
pub mod client;
mod context;
pub mod decide;
mod first;
mod line;
mod seed;
mod tasks;

pub use admit::{Admissions, AnswerError};
pub use context::{Context, PrimaryUnreachable, Settings};
pub use line::InvitationLine;
pub use seed::{SEED_FILE, SNAPSHOT_FILE, Seed};
pub use tasks::start;
