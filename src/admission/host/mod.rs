//! The side of a host: it joins, and then keeps its secrets and certificates current. A server is a host, too.
//!
//! ```text
//! servers ─TLS─> fetch ─> follow ─> keeper ─> tokens, TLS, gossip, and the files of `stored`
//! ```
//!
//! Gossip only says when to ask, and how far each host is.

pub(crate) mod certificate;
mod fetch;
mod follow;
pub mod join;
mod keeper;
pub(crate) mod key;
mod known_servers;
mod sidecar;
pub mod standing;
pub(crate) mod steps;
pub(crate) mod stored;

pub use fetch::Joins;
pub(crate) use follow::follow;
pub use keeper::Keeper;
pub use key::{HostKey, KEY_FILE};
pub use sidecar::SidecarKey;
pub use stored::{SECRETS_FILE, Stored};
