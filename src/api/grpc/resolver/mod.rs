//! Resolves names such as `xds:///web.service.consul` for gRPC clients without a proxy, over state-of-the-world xDS.
//!
//! ```text
//! DNS ─> names (one task for each) ─> shares ─> resources ─> stream ─> client
//!                                        subscriptions ───────┘
//! ```
//!
//! The listener and the cluster of a name never change. Health, weights, splits and failover are all in its endpoints, so
//! a client never has a route to a cluster that it lacks.

#[cfg(any(test, debug_assertions))]
pub mod fuzz;
mod names;
mod resources;
mod shares;
mod stream;
mod subscriptions;

pub(super) use names::Names;
pub(super) use stream::serve;
