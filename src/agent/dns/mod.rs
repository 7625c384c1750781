//! Connects the DNS server to the cluster: publishes what it answers from, and forwards its queries to servers.

pub(crate) mod datacenters;
pub(crate) mod failed_hosts;
pub(crate) mod failover_replicas;
pub(crate) mod forward;
pub(crate) mod freshness;
pub(crate) mod rights;
pub mod start;
pub(crate) mod transfers;
pub(crate) mod zones;
