//! Decides what responses contain while the servers are down, or have lost their data.

mod corrections;
pub(crate) mod failed_hosts;
pub(crate) mod former;
pub(crate) mod freshness;
pub(crate) mod reports;

pub use freshness::{CatalogState, Freshness};
