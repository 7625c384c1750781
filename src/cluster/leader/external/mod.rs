//! The checks of hosts without an agent, which the leader runs.
//!
//! - `stored`, `selection`: what the definition of a check in the catalog means, and whether the servers run it
//! - `schedule`, `watched`: when a probe starts, and what its result changes
//! - `prober`, `task`: the probes of this server, and the loop of the leader
//! - `repetition`: a repeated registration keeps the status
//! - `report`, `removals`: what operators see

mod prober;
mod removals;
mod repetition;
pub(crate) mod report;
mod schedule;
mod selection;
mod stored;
mod task;
mod watched;

pub use prober::ExternalHost;
pub use selection::EXTERNAL_META;
pub use task::ExternalChecks;

#[cfg(test)]
mod tests;
