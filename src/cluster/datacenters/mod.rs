//! The other datacenters, and replicas of their catalogs.

pub(super) mod known;
pub(super) mod replicas;
