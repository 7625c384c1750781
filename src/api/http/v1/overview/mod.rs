//! `/v1/catalog/overview`: numbers of services, nodes and failing checks, and a part of each list. The routes below it
//! have a part of the instances of one service or node. The web page and `lictor status` use them.

pub(super) mod agent;
pub(super) mod health_history;
mod merged_history;
pub(super) mod names;
mod node_list;
pub(super) mod planned;
mod restored;
mod service_list;

use std::{collections::BTreeSet, slice, sync::Arc, time::Duration};

use self::{
    node_list::{NodeRow, NodeSelection, Role, server_port, version_of},
    planned::DividedChecks,
    service_list::{Order, Row, Selection, ServiceList, sidecar_for},
};
use crate::http::{
    request::{Call, Scope, blocking_query::visible_node},
    response::{HttpError, Json, Outcome, encode},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{
    Access, Check, Health, HealthCounts, Instance, ListPart, ListRange, NodeEntry, Status, Text, View, fold,
    output_or_reason,
};
use lictor_client::status::Condition;
use lictor_cluster::watch::Topics;

pub const ROUTES: &[Route] = &[
    Route::get("/v1/catalog/overview", Objects, |call| Box::pin(overview(call))).in_replica(),
    SERVICE_ROUTE,
    Route::get("/v1/catalog/overview/node/", Objects, |call| Box::pin(node(call))).in_replica(),
];

pub const SERVICE_ROUTE: Route =
    Route::get("/v1/catalog/overview/service/", Objects, |call| Box::pin(service(call))).in_replica();

/// Number of items in each list, by default and at most.
const ITEMS: usize = 50;
const ITEMS_MAX: usize = 500;
/// Maximum length of a check's output. The rest is left out.
const OUTPUT_BYTES_MAX: usize = 1024;
/// Maximum number of tags of a service. Further ones are left out, because each instance may have its own.
const TAGS_MAX: usize = 20;
/// Delay of a response if the catalog has already changed since the client's previous request. It limits each client to
/// five responses per second.
const COLLECT_TIME: Duration = Duration::from_millis(200);

async fn overview(call: Call) -> Outcome {
    let search = search_text(&call);
    let from = |name| range(&call, &search, name);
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
        json.object(|json| {
            json.key("Datacenter").text(call.api.datacenter());
            json.key("Instances").number(overview.instance_count() as u64);
            if call.query.has("restored") {
                restored::write(json.key("Restored"), view);
            }
            match &folded {
                Some(selection) => write_folded(json, view, selection, maintenance),
                None => list(json.key("Services"), overview.services(services), |json, (service, counts)| {
                    json.key("Name").text(service.name());
                    json.key("Tags")
                        .list(|json| service.tags(TAGS_MAX).iter().for_each(|tag| json.text(tag)));
                    write_counts(json, counts);
                }),
            }
            match &detailed {
                Some(selection) => {
                    list(json.key("Nodes"), node_list::select(view, selection), write_node_row)
                }
                None => {
                    let mut part = overview.nodes(nodes);
                    part.failing = part.failing.saturating_sub(nodes_in_maintenance);
                    list(json.key("Nodes"), part, |json, entry| {
                        write_node_head(json, entry);
                        json.key("Instances").number(overview.instances_on(entry) as u64);
                    })
                }
            }
            list(json.key("Checks"), failing, write_check);
        });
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
        Some(other) => return Err(invalid("health", other, "passing, warning, critical or failing")),
    };
    let order = match call.query.get("sort") {
        None | Some("health") => Order::Health,
        Some("name") => Order::Name,
        Some("instances") => Order::Instances,
        Some(other) => return Err(invalid("sort", other, "health, name or instances")),
    };
    Ok(Selection { range, tag, source: call.query.get("source"), conditions, order })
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

fn write_check(json: &mut Json, check: &Arc<Check>) {
    json.key("CheckID").text(&check.id);
    json.key("Name").text(&check.name);
    json.key("Status").text(check.status.as_str());
    let output = output_or_reason(check);
    json.key("Output").text(&output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)]);
    json.key("Node").text(&check.node);
    json.key("ServiceName").text(&check.service_name);
    json.key("ServiceID").text(&check.service_id);
}

fn write_node_head(json: &mut Json, entry: &NodeEntry) {
    json.key("Node").text(&entry.node().name);
    json.key("Address").text(&entry.node().address);
    json.key("Status").text(status(entry).as_str());
}

fn write_node_row(json: &mut Json, row: NodeRow<'_>) {
    write_node_head(json, row.entry);
    write_agent(json, row.entry);
    write_counts(json, row.counts);
    planned::write_count(json, row.maintenance);
    if planned::is_node_in_maintenance(row.entry) {
        json.key("InMaintenance").flag(true);
    }
    let Some(worst) = row.worst else { return json.key("Worst").null() };
    json.key("Worst").object(|json| {
        json.key("Service").text(&worst.service.name);
        json.key("ID").text(&worst.service.id);
        json.key("Status").text(if worst.health_without_role() == Health::Critical {
            "critical"
        } else {
            "warning"
        });
    });
}

/// Writes the keys that describe the agent of a node.
fn write_agent(json: &mut Json, entry: &NodeEntry) {
    json.key("Role").text(Role::of(entry).as_str());
    json.key("Version").text(version_of(entry));
    if let Some(port) = server_port(entry) {
        json.key("ServerPort").number(u64::from(port));
    }
}

/// Writes the keys `Services` and `Sources`. With the checks that enable maintenance mode, it also writes `Maintenance`.
fn write_folded(
    json: &mut Json,
    view: &View,
    selection: &Selection<'_>,
    maintenance: Option<ListPart<&Arc<Check>>>,
) {
    let services = ServiceList::new(view);
    let sources = |json: &mut Json, rows| {
        json.key("Sources").list(|json| services.sources(rows).iter().for_each(|source| json.text(source)));
    };
    let mut selected = services.select(selection);
    if let Some(checks) = maintenance {
        let affected = services.rows().iter().filter(|row| row.maintenance + row.sidecar_maintenance > 0);
        selected.failing -= affected.clone().filter(|row| !row.has_failure()).count();
        json.key("Maintenance").object(|json| {
            list(json.key("Checks"), checks, write_check);
            json.key("Services").list(|json| {
                for row in affected.take(ITEMS_MAX) {
                    json.object(|json| {
                        json.key("Name").text(row.service.name());
                        write_row_counts(json, row);
                    });
                }
            });
        });
    }
    list(json.key("Services"), selected, |json, row| {
        json.key("Name").text(row.service.name());
        json.key("Tags").list(|json| row.tags(selection, TAGS_MAX).iter().for_each(|tag| json.text(tag)));
        write_row_counts(json, row);
        if row.sidecar_counts.is_failing() {
            let names = row.sidecars.iter().take(ITEMS).map(|sidecar| sidecar.name());
            json.key("SidecarNames").list(|json| names.for_each(|name| json.text(name)));
        }
        sources(json, slice::from_ref(row));
    });
    sources(json, services.rows());
}

/// Writes the numbers of the instances and sidecars of a service.
fn write_row_counts(json: &mut Json, row: &Row<'_>) {
    write_counts(json, row.counts);
    planned::write_count(json, row.maintenance);
    json.key("Sidecars").object(|json| {
        write_counts(json, row.sidecar_counts);
        planned::write_count(json, row.sidecar_maintenance);
    });
}

async fn service(call: Call) -> Outcome {
    let (key, search) = (fold(call.name("Missing service name")?), search_text(&call));
    let range = range(&call, &search, "from")?;
    let access = if call.query.has("sidecars") { Access::Mesh } else { Access::Direct };
    let scope = Scope::Service { key: key.as_ref().into(), access, checks: true };
    let is_wanted = |it: &&Arc<Instance>| access == Access::Direct || sidecar_for(&it.service).is_some();
    call.read(scope, |view, json| {
        let all: Vec<_> = view.instances(access, &key).filter(is_wanted).collect();
        let tags: BTreeSet<&Text> = all.iter().flat_map(|instance| instance.service.tags.iter()).collect();
        json.object(|json| {
            json.key("Tags").list(|json| tags.iter().take(ITEMS_MAX).for_each(|tag| json.text(tag)));
            json.key("SharedTags").list(|json| shared_tags(&all).for_each(|tag| json.text(tag)));
            write_instances(json, view, &all, range);
            let faults = view.unfiltered().role_faults_of(&key);
            if access == Access::Direct && !all.is_empty() && !faults.is_empty() {
                json.key("RoleFaults")
                    .list(|json| faults.iter().for_each(|fault| json.text(&fault.to_string())));
            }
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
    let range = range(&call, &search, "from")?;
    call.read(Scope::Overview, |view, json| {
        let Some(entry) = visible_node(view, name) else { return json.null() };
        json.object(|json| {
            encode::node(json.key("Node"), entry.node());
            write_agent(json, entry);
            json.key("Checks").list(|json| {
                entry.checks().iter().for_each(|it| encode::check(json, it, (it.created, it.modified)));
            });
            write_instances(json, view, &view.instances_on(entry).collect::<Vec<_>>(), range);
        });
    })
    .await
}

fn write_instances(json: &mut Json, view: &View, all: &[&Arc<Instance>], range: ListRange<'_>) {
    let part = range.of_instances(all);
    json.key("Health").object(|json| {
        write_counts(json, all.iter().map(|instance| instance.health_without_role()).collect());
        planned::write_count(
            json,
            all.iter().filter(|instance| planned::is_in_maintenance(view, instance)).count(),
        );
    });
    planned::write_excused(json, view, &part.items);
    json.key("Matching").number(part.matching as u64);
    json.key("Items").list(|json| part.items.iter().for_each(|instance| encode::instance(json, instance)));
}

/// Writes the keys with the numbers of instances.
pub(super) fn write_counts(json: &mut Json, counts: HealthCounts) {
    json.key("Instances").number(counts.total() as u64);
    json.key("Passing").number(counts.passing as u64);
    json.key("Warning").number(counts.warning as u64);
    json.key("Critical").number(counts.critical as u64);
}

fn search_text(call: &Call) -> String {
    fold(call.query.get("search").unwrap_or_default()).into_owned()
}

/// Returns the requested part of a list. The parameter `from` has the number of items before it.
fn range<'a>(call: &Call, search: &'a str, from: &str) -> Result<ListRange<'a>, HttpError> {
    let limit = number(call, "limit")?.unwrap_or(ITEMS).min(ITEMS_MAX);
    Ok(ListRange { search, from: number(call, from)?.unwrap_or(0), limit })
}

/// Returns a parameter that is a number. `None` if it is missing.
fn number(call: &Call, name: &str) -> Result<Option<usize>, HttpError> {
    let parse = |text: &str| text.parse().map_err(|_| HttpError::bad(format!("Invalid value for ?{name}")));
    call.query.get(name).map(parse).transpose()
}

fn list<T>(json: &mut Json, listed: ListPart<T>, mut write: impl FnMut(&mut Json, T)) {
    json.object(|json| {
        json.key("Total").number(listed.total as u64);
        json.key("Failing").number(listed.failing as u64);
        json.key("Matching").number(listed.matching as u64);
        json.key("Items").list(|json| {
            listed.items.into_iter().for_each(|item| json.object(|json| write(json, item)));
        });
    });
}

/// Returns the worst status of a node's own checks.
fn status(entry: &NodeEntry) -> Status {
    let statuses = entry.checks().iter().map(|check| &check.status);
    statuses.max_by_key(|status| status.health()).cloned().unwrap_or(Status::Passing)
}
