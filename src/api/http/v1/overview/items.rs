//! Describes the services, nodes and checks in the lists of the overview.

use std::{slice, sync::Arc};

use serde::Serialize;

use super::{
    node_list::{NodeRow, Role, server_port, version_of},
    planned,
    service_list::{Selection, ServiceList},
};
use lictor_catalog::{
    Check, Health, HealthCounts, ListPart, NodeEntry, ServiceEntry, Status, View, output_or_reason,
};
use lictor_client::routes::{
    FailingCheck, HealthNumbers, List, Maintenance, NodeSummary, Overview, ServiceInMaintenance,
    ServiceSummary,
};

#[derive(Serialize)]
#[serde(untagged)]
pub enum ListedNode {
    Short(NodeSummary),
    Detailed(NodeDetails),
}

/// A node with the parameter `node_details`, which only the web page uses.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeDetails {
    node: String,
    address: String,
    status: String,
    #[serde(flatten)]
    agent: NodeAgent,
    #[serde(flatten)]
    numbers: HealthNumbers,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    in_maintenance: bool,
    worst: Option<WorstInstance>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeAgent {
    role: &'static str,
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_port: Option<u16>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WorstInstance {
    service: String,
    #[serde(rename = "ID")]
    id: String,
    status: &'static str,
}

/// Number of items in each list, by default and at most.
pub const ITEMS: usize = 50;
pub const ITEMS_MAX: usize = 500;
/// Maximum length of a check's output. The rest is left out.
const OUTPUT_BYTES_MAX: usize = 1024;
/// Maximum number of tags of a service. Further ones are left out, because each instance may have its own.
const TAGS_MAX: usize = 20;

impl NodeDetails {
    pub fn of(row: NodeRow<'_>) -> NodeDetails {
        let NodeSummary { node, address, status, .. } = node_summary(row.entry, 0);
        NodeDetails {
            node,
            address,
            status,
            agent: NodeAgent::of(row.entry),
            numbers: HealthNumbers::new(row.counts, row.maintenance),
            in_maintenance: planned::is_node_in_maintenance(row.entry),
            worst: row.worst.map(|worst| WorstInstance {
                service: worst.service.name.to_string(),
                id: worst.service.id.to_string(),
                status: if worst.health_without_role() == Health::Critical { "critical" } else { "warning" },
            }),
        }
    }
}

impl NodeAgent {
    pub fn of(entry: &NodeEntry) -> NodeAgent {
        NodeAgent {
            role: Role::of(entry).as_str(),
            version: version_of(entry).into(),
            server_port: server_port(entry),
        }
    }
}

pub fn list<T, U>(part: ListPart<T>, describe: impl FnMut(T) -> U) -> List<U> {
    let ListPart { total, failing, matching, items } = part;
    List { total, failing, matching, items: items.into_iter().map(describe).collect() }
}

pub fn failing_check(check: &Arc<Check>) -> FailingCheck {
    let output = output_or_reason(check);
    FailingCheck {
        id: check.id.to_string(),
        name: check.name.to_string(),
        status: check.status.as_str().into(),
        output: output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].into(),
        node: check.node.to_string(),
        service_name: check.service_name.to_string(),
        service_id: check.service_id.to_string(),
    }
}

/// Its status is the worst one of the node's own checks.
pub fn node_summary(entry: &NodeEntry, instances: usize) -> NodeSummary {
    let worst = entry.checks().iter().map(|check| &check.status).max_by_key(|status| status.health());
    NodeSummary {
        node: entry.node().name.to_string(),
        address: entry.node().address.to_string(),
        status: worst.unwrap_or(&Status::Passing).as_str().into(),
        instances,
    }
}

pub fn service_summary(service: &ServiceEntry, counts: HealthCounts) -> ServiceSummary {
    ServiceSummary {
        name: service.name().to_string(),
        tags: texts(service.tags(TAGS_MAX)),
        numbers: HealthNumbers::new(counts, 0),
        ..ServiceSummary::default()
    }
}

/// Adds the services with their sidecars, and their sources. With the checks that enable maintenance mode, it also adds those.
pub fn add_folded(
    overview: &mut Overview<ListedNode>,
    view: &View,
    selection: &Selection<'_>,
    maintenance: Option<ListPart<&Arc<Check>>>,
) {
    let services = ServiceList::new(view);
    let mut selected = services.select(selection);
    if let Some(checks) = maintenance {
        let affected = services.rows().iter().filter(|row| row.maintenance + row.sidecar_maintenance > 0);
        let planned = affected.clone().filter(|row| row.is_planned()).count();
        selected.failing -= planned;
        let affected = affected.take(ITEMS_MAX).map(|row| ServiceInMaintenance {
            name: row.service.name().to_string(),
            numbers: row.numbers(),
            sidecars: row.sidecar_numbers(),
        });
        overview.maintenance =
            Some(Maintenance { checks: list(checks, failing_check), services: affected.collect(), planned });
    }
    overview.services = list(selected, |row| {
        let names_max = if row.sidecar_counts.is_failing() { ITEMS } else { 0 };
        ServiceSummary {
            name: row.service.name().to_string(),
            tags: texts(row.tags(selection, TAGS_MAX)),
            numbers: row.numbers(),
            sidecars: Some(row.sidecar_numbers()),
            sidecar_names: texts(row.sidecars.iter().take(names_max).map(|sidecar| sidecar.name())),
            sources: Some(texts(services.sources(slice::from_ref(row)))),
        }
    });
    overview.sources = Some(texts(services.sources(services.rows())));
}

fn texts(all: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    all.into_iter().map(|text| text.to_string()).collect()
}
