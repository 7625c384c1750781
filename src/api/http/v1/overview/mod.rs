//! `/v1/catalog/overview`: numbers of services, nodes and failing checks, and a part of each list. The routes below it
//! have a part of the instances of one service or node. The web page and `lictor status` use them.

pub(super) mod agent;
pub(super) mod health_history;
mod items;
mod merged_history;
pub(super) mod names;
mod node_list;
pub(super) mod planned;
mod restored;
mod service_list;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use self::{
    items::{
        ITEMS, ITEMS_MAX, ListedNode, NodeAgent, NodeDetails, add_folded, failing_check, list, node_summary,
        service_summary,
    },
    node_list::{NodeSelection, Role},
    planned::DividedChecks,
    service_list::{Order, Selection, sidecar_for},
};
use crate::http::{
    request::{Call, Scope, blocking_query::visible_node},
    response::{HttpError, Json, Outcome, encode},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{Access, Instance, ListRange, Text, View, fold};
use lictor_client::{
    routes::{HealthNumbers, InstanceSummary, List, Overview},
    status::Condition,
};
use lictor_cluster::watch::Topics;

pub const ROUTES: &[Route] = &[
    Route::get("/v1/catalog/overview", Objects, |call| Box::pin(overview(call))).in_replica(),
    SERVICE_ROUTE,
    Route::get("/v1/catalog/overview/node/", Objects, |call| Box::pin(node(call))).in_replica(),
];

pub const SERVICE_ROUTE: Route =
    Route::get("/v1/catalog/overview/service/", Objects, |call| Box::pin(service(call))).in_replica();

/// Delay of a response if the catalog has already changed since the client's previous request. It limits each client to
/// five responses per second.
const COLLECT_TIME: Duration = Duration::from_millis(200);

/// Maximum number of services, nodes or checks in a list. A status watch reports no further failing ones.
const LISTED_MAX: usize = 10_000;

async fn overview(call: Call) -> Outcome {
    let search = search_text(&call);
    let from = |name| range(&call, &search, name, LISTED_MAX);
    let (services, nodes, checks) = (from("services_from")?, from("nodes_from")?, from("checks_from")?);
    let tag = call.query.get("tag").map(fold);
    let folded = call.query.has("fold").then(|| selection(&call, services, tag.as_deref())).transpose()?;
    let detailed = call.query.has("node_details").then(|| node_selection(&call, nodes)).transpose()?;
    let known_index = call.index()?;
    if known_index > 0 && !call.only_waits && Scope::Overview.index(call.catalog().unfiltered()) > known_index
    {
        tokio::time::sleep(COLLECT_TIME).await;
    }
    call.read(Scope::Overview, |view, json| {
        let overview = view.overview();
        let (failing, maintenance, nodes_in_maintenance) =
            if folded.is_some() && call.query.has("maintenance") {
                let divided = DividedChecks::new(view, checks);
                (divided.failing, Some(divided.maintenance), divided.nodes)
            } else {
                (overview.failing_checks(checks), None, 0)
            };
        let nodes = match &detailed {
            Some(selection) => {
                list(node_list::select(view, selection), |row| ListedNode::Detailed(NodeDetails::of(row)))
            }
            None => {
                let mut part = overview.nodes(nodes);
                part.failing = part.failing.saturating_sub(nodes_in_maintenance);
                list(part, |entry| ListedNode::Short(node_summary(entry, overview.instances_on(entry))))
            }
        };
        let mut response = Overview {
            datacenter: call.api.datacenter().to_string(),
            instances: overview.instance_count(),
            restored: call.query.has("restored").then(|| restored::find(view)),
            maintenance: None,
            services: List::default(),
            sources: None,
            nodes,
            checks: list(failing, failing_check),
        };
        match &folded {
            Some(selection) => add_folded(&mut response, view, selection, maintenance),
            None => {
                response.services =
                    list(overview.services(services), |(service, counts)| service_summary(service, counts))
            }
        }
        json.serialized(&response);
    })
    .await
}

/// Reads the parameters that select and sort the folded services.
fn selection<'a>(
    call: &'a Call,
    range: ListRange<'a>,
    tag: Option<&'a str>,
) -> Result<Selection<'a>, HttpError> {
    let conditions: &[Condition] = match call.query.get("health") {
        None => &[Condition::Healthy, Condition::Degraded, Condition::Down],
        Some("passing") => &[Condition::Healthy],
        Some("warning") => &[Condition::Degraded],
        Some("critical") => &[Condition::Down],
        Some("failing") => &[Condition::Degraded, Condition::Down],
        Some("maintenance") => &[Condition::Degraded, Condition::Down],
        Some(other) => {
            return Err(invalid("health", other, "passing, warning, critical, failing or maintenance"));
        }
    };
    let is_planned = match call.query.get("health") {
        Some("maintenance") => Some(true),
        Some(_) if call.query.has("maintenance") => Some(false),
        _ => None,
    };
    let order = match call.query.get("sort") {
        None | Some("health") => Order::Health,
        Some("name") => Order::Name,
        Some("instances") => Order::Instances,
        Some(other) => return Err(invalid("sort", other, "health, name or instances")),
    };
    Ok(Selection { range, tag, source: call.query.get("source"), conditions, is_planned, order })
}

/// Reads the parameters that select the nodes with details.
fn node_selection<'a>(call: &Call, range: ListRange<'a>) -> Result<NodeSelection<'a>, HttpError> {
    let is_failing = match call.query.get("node_health") {
        None => None,
        Some("passing") => Some(false),
        Some("failing") => Some(true),
        Some(other) => return Err(invalid("node_health", other, "passing or failing")),
    };
    let parse_role = |name: &str| {
        let role = Role::ALL.into_iter().find(|role| role.as_str() == name);
        role.ok_or_else(|| invalid("role", name, "server, client or external"))
    };
    Ok(NodeSelection { range, role: call.query.get("role").map(parse_role).transpose()?, is_failing })
}

fn invalid(name: &str, found: &str, expected: &str) -> HttpError {
    HttpError::bad(format!("Invalid value {found:?} for ?{name}: expected {expected}"))
}

async fn service(call: Call) -> Outcome {
    let (key, search) = (fold(call.name("Missing service name")?), search_text(&call));
    let range = range(&call, &search, "from", ITEMS_MAX)?;
    let access = if call.query.has("sidecars") { Access::Mesh } else { Access::Direct };
    let scope = Scope::Service { key: key.as_ref().into(), access, checks: true };
    let is_wanted = |it: &&Arc<Instance>| access == Access::Direct || sidecar_for(&it.service).is_some();
    call.read(scope, |view, json| {
        let all: Vec<_> = view.instances(access, &key).filter(is_wanted).collect();
        let tags: BTreeSet<&Text> = all.iter().flat_map(|instance| instance.service.tags.iter()).collect();
        json.object(|json| {
            json.key("Tags").list(|json| tags.iter().take(ITEMS_MAX).for_each(|tag| json.text(tag)));
            json.key("SharedTags").list(|json| shared_tags(&all).for_each(|tag| json.text(tag)));
            let has_roles = access == Access::Direct && !all.is_empty();
            let faults = if has_roles { view.unfiltered().role_faults_of(&key) } else { Vec::new() };
            write_instances(json, view, &all, range, faults.iter().map(ToString::to_string).collect());
        });
    })
    .await
}

/// Returns the tags that all instances have, in the order of the first instance.
fn shared_tags<'a>(all: &'a [&'a Arc<Instance>]) -> impl Iterator<Item = &'a Text> {
    let candidates = all.iter().take(1).flat_map(|first| first.service.tags.iter()).take(ITEMS_MAX);
    candidates.filter(|tag| all.iter().all(|instance| instance.service.tags.contains(tag)))
}

async fn node(call: Call) -> Outcome {
    let (name, search) = (call.name("Missing node name")?, search_text(&call));
    let range = range(&call, &search, "from", ITEMS_MAX)?;
    call.read(Scope::Overview, |view, json| {
        let Some(entry) = visible_node(view, name) else { return json.null() };
        json.object(|json| {
            encode::node(json.key("Node"), entry.node());
            json.members(&NodeAgent::of(entry));
            json.key("Checks").list(|json| {
                entry.checks().iter().for_each(|it| encode::check(json, it, (it.created, it.modified)));
            });
            write_instances(json, view, &view.instances_on(entry).collect::<Vec<_>>(), range, Vec::new());
        });
    })
    .await
}

fn write_instances(
    json: &mut Json,
    view: &View,
    all: &[&Arc<Instance>],
    range: ListRange<'_>,
    role_faults: Vec<String>,
) {
    let part = range.of_instances(all);
    let counts = all.iter().map(|instance| instance.health_without_role()).collect();
    let maintenance = all.iter().filter(|instance| planned::is_in_maintenance(view, instance)).count();
    json.members(&InstanceSummary { health: HealthNumbers::new(counts, maintenance), role_faults });
    planned::write_excused(json, view, &part.items);
    json.key("Matching").number(part.matching as u64);
    json.key("Items").list(|json| part.items.iter().for_each(|instance| encode::instance(json, instance)));
}

fn search_text(call: &Call) -> String {
    fold(call.query.get("search").unwrap_or_default().trim()).into_owned()
}

/// Returns the requested part of a list. The parameter `from` has the number of items before it.
fn range<'a>(call: &Call, search: &'a str, from: &str, max: usize) -> Result<ListRange<'a>, HttpError> {
    let limit = number(call, "limit")?.unwrap_or(ITEMS).min(max);
    Ok(ListRange { search, from: number(call, from)?.unwrap_or(0), limit })
}

/// Returns a parameter that is a number. `None` if it is missing.
pub(super) fn number(call: &Call, name: &str) -> Result<Option<usize>, HttpError> {
    let parse = |text: &str| text.parse().map_err(|_| HttpError::bad(format!("Invalid value for ?{name}")));
    call.query.get(name).map(parse).transpose()
}
