//! The service mesh: certificates, config entries, intentions and proxies.

pub(super) mod agent_connect;
pub(crate) mod config_entry;
pub(super) mod connect_ca;
pub(super) mod connect_status;
pub(crate) mod dataplane;
pub(super) mod discovery_chain;
pub(super) mod intention;
pub(super) mod topology;
