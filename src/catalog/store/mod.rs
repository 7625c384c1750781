//! The smaller parts of the state, each with its commands.

pub(crate) mod autopilot;
pub(crate) mod coordinate;
pub(crate) mod external_policy;
pub(crate) mod kubernetes_names;
pub(crate) mod kv;
pub(crate) mod session;
pub(crate) mod virtual_ip;
pub(crate) mod zone_versions;
