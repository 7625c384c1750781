//! The node of this agent: its identity, its data directory, and when it may register.

pub(crate) mod admission;
pub mod agent_node;
pub mod data_dir;
pub(crate) mod identity;
