//! Decides which server leads.

pub(crate) mod election;
pub(crate) mod election_task;
pub(crate) mod handover;
pub(crate) mod leadership;
pub(crate) mod processes;
pub(crate) mod progress;
pub(crate) mod resignation;
pub(crate) mod slow_election;
pub(crate) mod trial;
