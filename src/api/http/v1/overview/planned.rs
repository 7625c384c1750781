//! Tells planned states from failures for the web page: maintenance mode, and standby for a role.

use std::sync::Arc;

use crate::http::response::Json;
use lictor_catalog::{
    Check, HOST_SHUTDOWN, Health, Instance, ListPart, ListRange, NODE_MAINTENANCE, NodeEntry,
    SERVICE_MAINTENANCE, View, fold,
};
use lictor_check::SIDECAR_SUFFIX;

/// The checks that do not pass, divided by whether maintenance mode explains them.
pub struct DividedChecks<'a> {
    pub failing: ListPart<&'a Arc<Check>>,
    /// The checks that enable maintenance mode.
    pub maintenance: ListPart<&'a Arc<Check>>,
    /// Number of the nodes in maintenance.
    pub nodes: usize,
}

impl<'a> DividedChecks<'a> {
    /// Divides the checks. The search and the start of `range` apply only to the failing ones.
    pub fn new(view: &'a View, range: ListRange<'_>) -> Self {
        let find =
            |search| view.overview().failing_checks(ListRange { search, from: 0, limit: usize::MAX }).items;
        let (mut planned, mut failing): (Vec<_>, Vec<_>) =
            find("").into_iter().partition(|check| is_planned(view, check));
        planned.retain(|check| {
            *check.id == *NODE_MAINTENANCE
                || check.id.starts_with(SERVICE_MAINTENANCE) && *check.id != *HOST_SHUTDOWN
        });
        let failing_total = failing.len();
        if !range.search.is_empty() {
            failing = find(range.search);
            failing.retain(|check| !is_planned(view, check));
        }
        let part = |found: &[&'a Arc<Check>], total, from| {
            let items = found.iter().copied().skip(from).take(range.limit).collect();
            ListPart { items, total, failing: total, matching: found.len() }
        };
        DividedChecks {
            failing: part(&failing, failing_total, range.from),
            maintenance: part(&planned, planned.len(), 0),
            nodes: planned.iter().filter(|check| *check.id == *NODE_MAINTENANCE).count(),
        }
    }
}

pub fn is_node_in_maintenance(entry: &NodeEntry) -> bool {
    entry.checks().iter().any(|check| *check.id == *NODE_MAINTENANCE)
}

/// Returns whether an instance is critical and in maintenance. A sidecar follows the instance after which it is named.
pub fn is_in_maintenance(view: &View, instance: &Instance) -> bool {
    let owner = || {
        let id = instance.service.id.strip_suffix(SIDECAR_SUFFIX)?;
        find_instance(view, &instance.node.name, id).filter(|owner| view.has_instance(owner))
    };
    instance.health_without_role() == Health::Critical
        && (instance.is_in_maintenance() || owner().is_some_and(|owner| owner.is_in_maintenance()))
}

/// Writes the checks of these instances that do not pass for a planned reason, unless there are none.
pub fn write_excused(json: &mut Json, view: &View, instances: &[&Arc<Instance>]) {
    let mut excused = Vec::new();
    for instance in instances {
        for check in instance.all_checks().filter(|check| check.status.health() != Health::Passing) {
            if is_planned(view, check) {
                excused.push((check, "maintenance"));
            } else if !check.service_id.is_empty() && instance.service.excuses(check) {
                excused.push((check, "standby"));
            }
        }
    }
    if excused.is_empty() {
        return;
    }
    json.key("Excused").list(|json| {
        for (check, reason) in excused {
            json.object(|json| {
                json.key("Node").text(&check.node);
                json.key("CheckID").text(&check.id);
                json.key("Reason").text(reason);
            });
        }
    });
}

/// Returns whether the check with this ID selects the role of an instance.
pub fn selects_role(view: &View, node: &str, instance: &str, id: &str) -> bool {
    let Some(instance) = find_instance(view, node, instance) else { return false };
    let Some(role) = instance.service.role() else { return false };
    instance.checks.iter().any(|check| *check.id == *id && role.is_selected_by(id, &check.name))
}

/// Returns whether the node or instance to which a check belongs is in maintenance.
fn is_planned(view: &View, check: &Check) -> bool {
    match &*check.service_id {
        "" => view.unfiltered().node(&fold(&check.node)).is_some_and(|entry| is_node_in_maintenance(entry)),
        id => find_instance(view, &check.node, id).is_some_and(|instance| is_in_maintenance(view, instance)),
    }
}

fn find_instance<'a>(view: &'a View, node: &str, id: &str) -> Option<&'a Arc<Instance>> {
    view.unfiltered().node(&fold(node))?.instance(&fold(id))
}
