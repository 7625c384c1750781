//! State and tasks of a server.

pub(super) mod bootstrap;
pub(super) mod bootstrap_task;
pub(super) mod coordinates;
pub(super) mod departure;
pub(super) mod metrics;
pub(super) mod operator;
pub(super) mod permitted;
pub(super) mod snapshot;
pub(super) mod status;
pub(super) mod transport;
