//! The other datacenters, and replicas of their catalogs.

pub(super) mod datacenter;
pub(super) mod known;
mod outages;
pub(super) mod probes;
pub(super) mod problems;
pub(super) mod replicas;
