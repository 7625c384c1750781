//! Commands that decide where the traffic between services goes, with or without proxies.

pub mod config_entry;
pub mod grpc;
pub mod intention;
