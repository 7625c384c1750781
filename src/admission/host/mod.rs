//! The side of a host: it joins, and then keeps its secrets and certificates current. A server is a host, too.
//!
//! ```text
//! servers ─TLS─> fetch ─> belief ─> follow ─> credentials ─> tokens, TLS, gossip, and `files`
//! ```
//!
//! Gossip only says when to ask, and how far each host is.

mod answer_weight;
mod belief;
pub(crate) mod certificate;
mod credentials;
mod fetch;
mod files;
mod follow;
pub mod join;
pub(crate) mod key;
mod key_wait;
pub mod rejoin;
mod sidecar;
pub(crate) mod steps;
pub(crate) mod stored;
pub mod validity;

pub use credentials::HostCredentials;
pub use fetch::Joins;
pub use files::{SECRETS_FILE, SERVERS_FILE, stored_servers};
pub(crate) use follow::follow;
pub use key::{HostKey, KEY_FILE};
pub use sidecar::SidecarKey;
pub use stored::Stored;
