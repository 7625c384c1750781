//! The checks that put a node or an instance into maintenance mode.

use super::{record::Check, text::Text};

/// ID of the check that puts a node into maintenance mode. DNS responses then leave out all its instances.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// Prefix of the checks that put a service into maintenance mode. The ID of the service follows.
pub const SERVICE_MAINTENANCE: &str = "_service_maintenance:";
/// ID of the check that a node has from the start of its shutdown until its agent runs again. Because of its prefix, older
/// agents and Consul's clients treat it as maintenance mode.
pub const HOST_SHUTDOWN: &str = "_service_maintenance:_host_shutdown";

/// Returns whether the check with this ID means maintenance mode or a shutdown, and not for a failure.
pub fn is_maintenance_id(id: &str) -> bool {
    id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE)
}

/// Returns the output of a check. For maintenance mode, returns the notes, which contain the reason.
pub fn output_or_reason(check: &Check) -> &Text {
    if is_maintenance_id(&check.id) { &check.notes } else { &check.output }
}
