//! The tokens that this agent uses, and what the tokens of its clients may do.
//!
//! ```text
//! HTTP, RPC ─> resolver ─> acls ─> catalog of this server
//!                            └───> remote ─> cache, or RPC ─> resolver of a server
//! ```
//!
//! - `agent`, `purpose`, `saved`: tokens that this agent uses; the file with those that clients have set
//! - `dns`: the token with which this agent receives replicas

pub(super) mod acls;
pub(super) mod agent;
mod cache;
pub(super) mod dns;
pub(super) mod purpose;
mod remote;
pub(super) mod resolver;
pub(crate) mod saved;
