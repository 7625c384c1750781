//! [`Cluster`](state::Cluster), the handle through which other crates reach all parts, and its creation.

pub(crate) mod any_agent;
pub(crate) mod open;
pub(crate) mod setup;
pub(crate) mod state;
