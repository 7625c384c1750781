//! Follows what can change on this host while the agent runs: certificate files, interfaces and name servers.

pub(crate) mod certificates;
pub(crate) mod config_files;
pub(crate) mod interfaces;
pub(crate) mod listeners;
pub(crate) mod presence;
pub mod resolv_conf;
pub mod resolver;
pub(crate) mod validity;
