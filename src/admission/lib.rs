//! Admits hosts with invitations, keeps the certificates of agents valid, and removes hosts.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod authority;
pub mod client;
mod line;

pub use line::InvitationLine;
