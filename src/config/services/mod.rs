//! Reads the keys that define services, their sources, and the mesh.

pub(crate) mod config_entries;
pub(crate) mod connect;
pub(crate) mod containers;
pub(crate) mod definitions;
pub(crate) mod grpc;
pub(crate) mod kubernetes;
