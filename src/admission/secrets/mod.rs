//! Hands out the secrets of a datacenter from `lictor init` to the hosts that prove their private key, and replaces them.
//!
//! ```text
//! lead ─> catalog ─> serve ─TLS─> fetch ─> follow ─> keeper ─> tokens, TLS, gossip, and the file of `stored`
//!   ^                                        │
//!   └──────────── gossip tags of the hosts ──┘
//! ```
//!
//! Gossip only says when to ask, and how far each host is. The rules of the servers are in [`crate::decide::secrets`].

pub(crate) mod door;
mod fetch;
mod follow;
mod keeper;
mod key;
mod keyring;
mod known_servers;
mod lead;
mod missing;
mod overview;
mod serve;
mod sidecar;
mod steps;
mod stored;

pub use fetch::Joins;
pub(crate) use follow::follow;
pub use keeper::Keeper;
pub use key::{HostKey, KEY_FILE};
pub use keyring::change_keyring;
pub(crate) use lead::lead;
pub(crate) use missing::call_missing;
pub use overview::{ListedToken, Overview};
pub use sidecar::SidecarKey;
pub use stored::{SECRETS_FILE, Stored};
