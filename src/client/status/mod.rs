//! The status of a datacenter: what fails, and the verdict. An agent serves it as `/v1/agent/status`.
//!
//! [`gather()`] reads the [`Facts`] from other routes, and [`Status::judge`] decides without I/O. So
//! `lictor status` can run both itself for an agent that blocks the route.

mod gather;
pub mod lost_primary;
mod member;
mod names;
mod overload;
mod problem;
mod servers;
mod services;
#[cfg(test)]
mod tests;
mod verdict;
mod versions;

pub use gather::{Facts, Fetched, GatherError, ITEMS, Source, gather};
pub use member::Member;
pub use problem::Problem;
pub use servers::Server;
pub use services::{Condition, ServiceHealth};
pub use verdict::{OverallStatus, Status};
pub use versions::{VersionCount, VersionScope};
