//! Answers the requests of other agents on a server, and records them in the audit log.

pub(crate) mod audit;
pub(crate) mod handler;
