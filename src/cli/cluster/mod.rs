//! Commands for the members of a cluster: they add and remove members, and use the gossip between them.

pub mod event;
pub mod hosts;
pub mod invite;
pub mod keygen;
pub mod keyring;
pub mod members;
pub mod remove;
pub mod rotate;
pub mod rtt;
mod secrets;
