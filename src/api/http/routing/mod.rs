//! Finds the route of a request, and decides whether the request may use it.

pub(crate) mod access;
pub(crate) mod anonymous;
pub(crate) mod blocked;
#[cfg(debug_assertions)]
pub(crate) mod documented;
pub(crate) mod foreign;
pub(crate) mod rights;
pub(crate) mod route;
pub(crate) mod route_table;
pub(crate) mod router;
mod sidecar;

pub use access::RateLimiter;
pub use rights::FILTERED;
pub use route::{AnsweredBy, BodyRule, DatacenterIn, Enterprise, Requirement, Route};
pub use router::{Origin, Router};
