//! `/v1/connect/topology`, which Consul does not have: the upstreams and downstreams of a service, with intentions and
//! splits. The web page uses it.

use super::intention::require_copy;
use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Requirement::ReadNamed, Route},
    v1::overview::planned,
};
use lictor_catalog::{
    Access, Branch, BranchKind, Neighbour, Topology, View, acl::Resource, config_entry::WILDCARD, fold,
};
use lictor_client::routes::HealthNumbers;
use lictor_mesh::allows_by_default;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/connect/topology/", ReadNamed(Resource::Service), |call| Box::pin(topology(call)))];

/// Maximum number of upstreams, and of downstreams. Further ones are only counted.
const NEIGHBOURS_MAX: usize = 100;
/// Maximum number of targets of one service. Further ones are left out.
const TARGETS_MAX: usize = 20;

async fn topology(call: Call) -> Outcome {
    call.require_mesh()?;
    let service = call.name("Missing service name")?;
    require_copy(&call)?;
    let (view, datacenter) = (call.current_catalog()?, call.api.datacenter());
    let (catalog, mut topology) = (view.unfiltered(), Topology::new(&view, datacenter, service));
    let (upstreams, downstreams) = (topology.upstreams(), topology.downstreams());
    let intentions = Intentions { view: &view, allows_by_default: allows_by_default(&call.api.cluster) };
    let targets = |json: &mut Json, branches: Vec<Branch>, source: Option<&str>| {
        json.key("Targets").list(|json| {
            for branch in branches.iter().take(TARGETS_MAX) {
                json.object(|json| {
                    write_branch(json, branch);
                    if let Some(source) = source {
                        intentions.write(json, source, &branch.target.service);
                    }
                });
            }
        });
    };
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("InMesh").flag(catalog.service_by(Access::Mesh, &fold(service)).is_some());
            let address = catalog.virtual_address(service).map(|address| address.to_string());
            json.key("VirtualAddress").text(&address.unwrap_or_default());
            let resolver = catalog.service_resolver(service).filter(|_| catalog.has_dns_rules(service));
            let subsets = resolver.into_iter().flat_map(|resolver| resolver.subsets.keys());
            json.key("DNSSubsets").list(|json| subsets.for_each(|name| json.text(name)));
            targets(json, topology.branches(service, datacenter), None);
            list(json.key("Downstreams"), &view, &topology, &downstreams, |json, from| {
                intentions.write(json, &from.name, service);
            });
            list(json.key("Upstreams"), &view, &topology, &upstreams, |json, to| {
                intentions.write(json, service, &to.name);
                targets(json, topology.branches(&to.name, &to.datacenter), Some(service));
            });
        });
    }))
}

struct Intentions<'a> {
    view: &'a View,
    allows_by_default: bool,
}

impl Intentions<'_> {
    /// Writes the intention that decides about a connection, or `null` if the caller may not read it. Its names are
    /// empty if the default policy decides.
    fn write(&self, json: &mut Json, source: &str, destination: &str) {
        if !self.view.has(Resource::Intention, destination) {
            return json.key("Intention").null();
        }
        let mut by_precedence =
            [destination, WILDCARD].into_iter().flat_map(|to| [(source, to), (WILDCARD, to)]);
        let found = by_precedence.find_map(|(from, to)| self.view.unfiltered().intention(from, to));
        let action = match &found {
            Some(intention) if !intention.permissions.is_empty() => "permissions",
            Some(intention) => intention.action.as_str(),
            None if self.allows_by_default => "allow",
            None => "deny",
        };
        json.key("Intention").object(|json| {
            json.key("Action").text(action);
            json.key("SourceName").text(found.as_ref().map_or("", |it| &it.source_name));
            json.key("DestinationName").text(found.as_ref().map_or("", |it| &it.destination_name));
        });
    }
}

/// Writes neighbours. `add` writes further keys of each.
fn list(
    json: &mut Json,
    view: &View,
    topology: &Topology,
    all: &[Neighbour],
    add: impl Fn(&mut Json, &Neighbour),
) {
    json.object(|json| {
        json.key("Total").number(all.len() as u64);
        json.key("Items").list(|json| {
            for neighbour in all.iter().take(NEIGHBOURS_MAX) {
                json.object(|json| {
                    json.key("Name").text(&neighbour.name);
                    json.key("Datacenter").text(&neighbour.datacenter);
                    json.key("Configured").flag(neighbour.is_configured);
                    match topology.health(neighbour) {
                        Some(counts) => {
                            let key = fold(&neighbour.name);
                            let instances = view.instances(Access::Direct, &key);
                            let planned =
                                instances.filter(|instance| planned::is_in_maintenance(view, instance));
                            json.key("Health").serialized(&HealthNumbers::new(counts, planned.count()));
                        }
                        None => json.key("Health").null(),
                    }
                    add(json, neighbour);
                });
            }
        });
    });
}

fn write_branch(json: &mut Json, Branch { target, kind, percent }: &Branch) {
    json.key("Kind").text(match kind {
        BranchKind::Split => "split",
        BranchKind::Route => "route",
        BranchKind::Failover => "failover",
    });
    json.key("Percent").float(*percent);
    json.key("Service").text(&target.service);
    json.key("Subset").text(&target.subset_name);
    json.key("Datacenter").text(&target.datacenter);
}
