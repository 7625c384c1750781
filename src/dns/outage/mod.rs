//! Decides what responses contain while the servers are down, or have lost their data.

mod evidence;
pub(crate) mod former;
pub(crate) mod freshness;
mod last_resort;

pub(crate) use evidence::Candidates;
pub use freshness::{CatalogState, Freshness};
