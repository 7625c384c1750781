//! Records requests of the HTTP API in the audit log. `routes` says which requests write, and where they name their
//! objects.

mod objects;
mod request;
mod routes;

pub use request::{Audited, Link};
