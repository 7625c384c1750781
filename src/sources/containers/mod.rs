//! Registers the containers of Docker or podman on this agent.
//!
//! - `engine`: requests to the engine
//! - `container`, `labels`: what the engine says about a container, and the instances that follow from it
//! - `tracker`: which containers exist, and which must be inspected again
//! - `task`: the loop around them

pub(crate) mod container;
mod engine;
pub(crate) mod labels;
mod settings;
mod task;
#[cfg(test)]
mod tests;
mod tracker;

pub use settings::{Settings, Socket};
pub use task::follow;
