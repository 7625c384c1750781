//! Health checks: their definitions, when they run, how results become a status, and the probes.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "unit tests use the system"))]

mod alias;
mod counters;
mod credentials;
mod debouncer;
mod definition;
mod guard;
mod guarded;
mod keys;
mod output;
mod probe;
mod runner;
mod sidecar;
mod spec;

pub use counters::Counters;
pub use credentials::without_credentials;
pub use debouncer::StatusDebouncer;
pub use definition::{Alias, CheckSpec, Definition, Kind, ServiceDefinition, ServiceSpec, Thresholds, Tls};
pub use guard::{ExternalSettings, Forbidden, Guard, is_sensitive};
pub use guarded::{GuardedProber, GuardedResult};
pub use keys::{CheckKeys, ServiceKeys};
pub use output::cut_output;
#[cfg(any(test, debug_assertions))]
pub use probe::fuzz;
pub use probe::{HttpProbe, ProbeResult, Trust, run_command};
pub use runner::{CheckUpdate, HINDERED_MAX, Resumption, Runner, Settings};
pub use sidecar::{SIDECAR_CHECK, SIDECAR_SUFFIX, default_check_ids};
pub use spec::Invalid;

#[cfg(test)]
mod tests;
