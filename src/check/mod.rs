//! Health checks: their definitions, when they run, how results become a status, and the probes.

mod alias;
mod counters;
mod definition;
mod keys;
mod output;
mod probe;
mod runner;
mod sidecar;
mod spec;
mod verdict;

use crate::catalog::{Check, Text};

pub use crate::syntax::{DurationText, format_duration, parse_duration};
pub use counters::Counters;
pub use definition::{Alias, Definition, Kind, ServiceDefinition, Thresholds, Tls};
pub(crate) use keys::{CheckKeys, ServiceKeys};
pub use output::cut_output;
#[cfg(any(test, fuzzing))]
pub use probe::fuzz;
pub use probe::{HttpProbe, Trust, run_command};
pub use runner::{CheckUpdate, Runner, Settings};
pub(crate) use sidecar::{SIDECAR_CHECK, SIDECAR_SUFFIX, default_check_ids};
pub use spec::{CheckSpec, Invalid, ServiceSpec};
pub use verdict::Verdict;

/// ID of the check that puts a node into maintenance mode. DNS responses then leave out all its instances.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// Prefix of the checks that put a service into maintenance mode. The ID of the service follows.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// Returns the output of a check. For maintenance mode, returns the notes, which contain the reason.
pub fn output_or_reason(check: &Check) -> &Text {
    let is_maintenance = *check.id == *NODE_MAINTENANCE || check.id.starts_with(SERVICE_MAINTENANCE);
    if is_maintenance { &check.notes } else { &check.output }
}

#[cfg(test)]
mod tests;
