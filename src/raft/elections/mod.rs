//! Decides which server leads.

pub(crate) mod election;
pub(crate) mod election_task;
pub(crate) mod handover;
pub(crate) mod leadership;
pub(crate) mod processes;
pub(crate) mod resignation;
