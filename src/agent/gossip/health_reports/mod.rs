//! Spreads the health of instances by gossip while their agent cannot write to the catalog.
//!
//! A report is a tag of its member. So it reaches agents that start later, and older agents pass it on without using it.
//!
//! - `sender`, `change`: decide what this agent reports, without I/O
//! - `written`: decides when this agent lists its failures for members that are cut off, without I/O
//! - `task`: sets the tag, and saves it for the next start
//! - `receiver`: decides which reports of members apply, without I/O

mod causes;
mod change;
mod receiver;
mod sender;
mod task;
#[cfg(test)]
mod tests;
mod written;

pub use receiver::Receiver;
pub use task::{is_cut_off, run};
