//! Moves the data of Consul to lictor. Its code runs only during a move, so it is hardly optimized.
//!
//! - [`snapshot`]: converts the file of `consul snapshot save` into a catalog
//! - [`data_dir`]: takes over the data directory of a client agent
//! - [`import`]: plans the copy of a running datacenter

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

pub mod data_dir;
mod decoders;
pub mod import;
pub mod snapshot;

pub use decoders::{DecodeService, Decoders};
