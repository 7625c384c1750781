//! Commands that show the state of an agent and of its datacenter, and change nothing.

pub mod events;
pub mod history;
pub mod info;
pub mod monitor;
mod past_events;
pub mod status;
pub mod version;
mod write_events;
