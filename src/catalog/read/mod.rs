//! Reads of the catalog on behalf of a caller, and waiting for its changes.

pub(crate) mod answer_rank;
pub(crate) mod caller;
pub(crate) mod drains;
pub(crate) mod failed_hosts;
pub(crate) mod health_changes;
pub(crate) mod health_report;
pub(crate) mod overview;
pub(crate) mod roles;
pub(crate) mod subscribe;
pub(crate) mod topology;
pub(crate) mod view;
