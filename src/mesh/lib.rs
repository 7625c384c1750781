//! What an agent knows about the service mesh: roots, leaves, intentions, and the endpoints of upstreams.
//!
//! ```text
//! request ─> state ─> table ─> feed <─ follow ─> servers ─ RPC  ─ ─> serve ─> catalog of a server
//! prefetch ────┘                 └───> store
//! ```
//!
//! A *feed* is the agent's copy of one [`Subject`] for one token. A task keeps it current with a blocking query, which
//! has this token. The server ends that query as soon as the token is deleted or loses its right, and the feed is then
//! removed. So a feed is also the proof that its token may read it, and requests need no other check.
//!
//! Proxies usually have different tokens that may read the same. So they share the feeds of routes and endpoints by the
//! *scope* of their tokens, which a feed of their own proves. A shared feed uses the token of its first reader. It ends
//! when that token no longer has the scope, and another reader starts it again.
//!
//! Feeds are stored with a digest of their token. After a restart, the first request with this token starts the task.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod balance;
mod error;
mod feed;
mod follow;
mod former;
mod known;
mod leaf;
mod prefetch;
mod proxy;
mod reader;
mod report;
mod serve;
mod servers;
mod source;
mod state;
mod store;
mod subject;
mod table;
#[cfg(test)]
mod tests;
mod upstream;
mod value;
pub mod xds;

pub use error::MeshError;
pub use feed::Snapshot;
pub use leaf::Leaf;
pub(crate) use proxy::{ProxyData, Routes};
pub(crate) use reader::Reader;
pub use serve::{allows_by_default, serve};
pub use servers::{Servers, UPDATE_PATH, requested};
pub use source::{Known, Origin, Source, Update};
pub use state::{Mesh, Wait};
pub use subject::{Kind, Subject};
pub use upstream::{Upstream, UpstreamTarget};
pub use value::{Endpoint, QueryEndpoints, Value};
