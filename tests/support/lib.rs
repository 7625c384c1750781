//! The harness of all test programs: it starts agents and other programs, sends requests, and waits for conditions. The
//! benches use it, too. The simulator compiles some of these files itself, with its own `process` and `system`.

// `Default` would hide that these constructors create files and random keys.
#![allow(clippy::new_without_default)]

use lictor_test_features as _;

mod address;
mod agent;
pub mod audit;
pub mod authority;
pub mod browser;
pub mod certificate;
pub mod clock;
mod dns;
mod envoy;
mod example;
mod finished;
mod folder;
pub mod grpc;
pub mod host;
mod http;
pub mod jwt;
mod kept_logs;
pub mod kubernetes;
pub mod load;
mod process;
pub mod programs;
pub mod random_zone;
mod require;
pub mod resolved;
pub mod security;
pub mod site;
mod skipped;
mod stopped_clock;
pub mod system;
pub mod unbound;
pub mod upstream;
mod wait;
pub mod webhook;
pub mod xds;

pub use self::{
    address::*, agent::*, dns::*, envoy::*, example::*, finished::*, folder::*, http::*, kept_logs::*,
    process::*, require::*, stopped_clock::*, wait::*,
};
