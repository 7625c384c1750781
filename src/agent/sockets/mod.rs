//! Binds the sockets of an agent or takes them from systemd, and explains why that fails.

pub(crate) mod activation;
pub(crate) mod bind;
pub(crate) mod grpc_ports;
mod kept;
pub mod port_conflict;
