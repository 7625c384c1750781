//! Copies the services of Kubernetes clusters into the catalog, on the leader. Each cluster is one node without an agent.
//!
//! - `credentials`, `api`, `watch`: the connection to the API server, and the streams of its objects
//! - `objects`, `instances`: what is read of the objects, and the instances of a service
//! - `mirror`, `names`: the commands that make the catalog equal to the cluster, and who may use a name
//! - `task`: the loops around them

mod api;
pub(crate) mod credentials;
mod instances;
pub(crate) mod mirror;
mod names;
pub(crate) mod objects;
mod settings;
mod task;
#[cfg(test)]
mod tests;
pub(crate) mod watch;

pub use settings::{Clusters, Patterns, Settings};
pub use task::follow;
