//! The messages of Raft between servers.

pub(crate) mod answer;
mod divergence;
mod leader_check;
pub(crate) mod messages;
pub(crate) mod network;
pub(crate) mod voter_calls;
