//! `/v1/agent/dns`, which Consul does not have: how this agent answers DNS queries, and which ones it has answered.

pub(super) mod flush;
pub(super) mod history;
pub(super) mod queries;
pub(super) mod sources;
