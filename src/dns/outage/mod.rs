//! Decides what responses contain while the catalog may be wrong: the servers are down or have lost their data, or a host
//! has just fallen silent.

mod evidence;
pub(crate) mod former;
pub(crate) mod freshness;
mod last_resort;
mod silent;

pub(crate) use evidence::Candidates;
pub use freshness::{CatalogState, Freshness};
pub(crate) use silent::Avoided;
