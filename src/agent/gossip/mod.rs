//! Membership of this agent in the gossip pools of its datacenter and of all datacenters, and what it sends through them.

pub(crate) mod blocked_packets;
pub(crate) mod events;
pub(crate) mod health_reports;
mod join;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod metrics;
pub(crate) mod no_leader;
pub(crate) mod overload;
pub(crate) mod shortage;
mod two_primaries;
pub(crate) mod unreachable;
pub(crate) mod wan;
