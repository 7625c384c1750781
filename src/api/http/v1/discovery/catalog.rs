//! `/v1/catalog`: nodes, services and their registration.

use std::{sync::Arc, time::Duration};

use hyper::StatusCode;

use super::register;
use crate::http::{
    agent::Pending,
    request::{
        Call, Scope,
        blocking_query::{or_error, visible_node},
    },
    response::{Body, Form, HttpError, Json, Outcome, Reply, encode, service_list::ServiceList},
    routing::{
        AnsweredBy, DatacenterIn, Enterprise,
        Requirement::{Nothing, Objects, ReadNamed},
        Route,
    },
};
use lictor_catalog::{
    Access, CatalogService, Command, NodeEntry, NodeRecord, ServiceRecord, View, acl::Resource, fold,
};
use lictor_cluster::{Datacenters, ExternalChecks, Repeat};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::put("/v1/catalog/register", Objects, Repeat::Always, |call| Box::pin(write(call, register::registration)))
        .datacenter_in(DatacenterIn::Body),
    Route::put("/v1/catalog/deregister", Objects, Repeat::Always,
        |call| Box::pin(write(call, register::deregistration))).datacenter_in(DatacenterIn::Body),
    super::drain::ROUTE,
    DATACENTERS_ROUTE,
    Route::get("/v1/catalog/nodes", Objects, |call| Box::pin(nodes(call))).rejects(Enterprise::Partitions).in_replica(),
    Route::get("/v1/catalog/services", Objects, |call| or_error(services(&call))).cached().in_replica(),
    Route::get("/v1/catalog/service/", Objects, |call| instances(call, Access::Direct)).cached().in_replica(),
    Route::get("/v1/catalog/connect/", Objects, |call| instances(call, Access::Mesh)).cached().in_replica(),
    Route::get("/v1/catalog/gateway-services/", ReadNamed(Resource::Service), |call| Box::pin(gateway_services(call)))
        .in_replica(),
    Route::get("/v1/catalog/node/", Objects, |call| Box::pin(node(call))).in_replica(),
    Route::get("/v1/catalog/node-services/", Objects, |call| Box::pin(node_services(call))).in_replica(),
];

pub const DATACENTERS_ROUTE: Route =
    Route::get("/v1/catalog/datacenters", Nothing, |call| Box::pin(datacenters(call)))
        .rejects(Enterprise::None)
        .cached()
        .answered_by(AnsweredBy::EachServer)
        .datacenter_in(DatacenterIn::Nothing);

/// Decodes the body as a command and proposes it.
async fn write(call: Call, decode: register::Decode) -> Outcome {
    let command = decode(call.body()?, call.api.datacenter())?;
    let mut mistakes = Vec::new();
    let mut with_probes = None;
    if let Command::Register(register) = &command {
        super::check_copies::check_registration(register, call.catalog().unfiltered())?;
        mistakes.extend(register.service.iter().flat_map(|service| service.meta_warnings()));
        mistakes.extend(ExternalChecks::mistakes(register));
        with_probes =
            register.checks.iter().any(|check| check.definition.is_some()).then(|| register.clone());
    }
    call.propose(command).await??;
    let mut reply = Reply::flag(true).with_mistakes(mistakes);
    if let Some((register, server)) = with_probes.zip(call.api.cluster.server()) {
        reply = reply.with_warning(
            &server.external_checks().warnings(call.catalog().unfiltered(), &register).join("; "),
        );
    }
    Ok(reply)
}

/// Lists the names of all datacenters: this one, and then the nearest first.
async fn datacenters(call: Call) -> Outcome {
    let others = call.api.cluster.datacenters().map(Datacenters::names_by_distance).unwrap_or_default();
    let reply = Reply::json(|json| {
        json.list(|json| {
            json.text(call.api.datacenter());
            others.iter().for_each(|other| json.text(other));
        });
    });
    // The list comes from gossip, so it does not age while there is no leader.
    Ok(if call.may_be_cached { reply.mark_as_cached(Duration::ZERO) } else { reply })
}

async fn nodes(call: Call) -> Outcome {
    let filter = call.filter::<NodeRecord>()?;
    call.read(Scope::Nodes, |view, json| {
        let mut entries: Vec<&Arc<NodeEntry>>;
        if call.query.has("node-meta") {
            entries = view.nodes_matching(|node| call.wants_node(node) && filter.matches(node)).collect();
            entries.sort_by_cached_key(|entry| fold(&entry.node().name));
        } else {
            entries = view.nodes().filter(|entry| filter.matches(entry.node())).collect();
        }
        let entries = call.sorted_by_distance(view, entries.into_iter(), |entry| &entry.node().name);
        json.list(|json| entries.iter().for_each(|entry| encode::node(json, entry.node())));
    })
    .await
}

fn services(call: &Call) -> Result<Pending<'static, Outcome>, HttpError> {
    let by_node = call.by_node_meta();
    let test = call.record_test::<CatalogService>()?;
    let filter = call.query.all("filter").next().map(String::from);
    let mut list = ServiceList::new(filter, call.query.copies("node-meta"), test);
    call.read_without_call(Scope::Services { by_node }, move |view| {
        Reply::new(StatusCode::OK, Body::Shared(list.read(view)))
    })
}

/// Returns the instances of a service. If no parameter sorts or alters instances, the response is a cached list, and
/// a waiting request uses little memory.
fn instances(call: Call, access: Access) -> Pending<'static, Outcome> {
    match !call.rest.is_empty() && call.may_use_cached_lists() {
        true => or_error(call.read_list::<CatalogService>(access, Form::Catalog, false)),
        false => Box::pin(selected(call, access)),
    }
}

async fn selected(call: Call, access: Access) -> Outcome {
    let (key, test) = (fold(call.name("Missing service name")?), call.instance_test::<CatalogService>()?);
    let scope = Scope::Service { key: key.as_ref().into(), access, checks: false };
    call.read(call.with_central_config(scope), |view, json| {
        let wanted =
            view.instances(access, &key).filter(|instance| test.as_ref().is_none_or(|test| test(instance)));
        let wanted = call.sorted_by_distance(view, wanted, |instance| &instance.node.name);
        json.list(|json| {
            wanted.iter().for_each(|instance| {
                encode::service_node(json, &instance.node, &call.merged(view, instance).service)
            });
        });
    })
    .await
}

async fn gateway_services(call: Call) -> Outcome {
    call.name("Missing gateway name")?;
    call.read(Scope::Absent, |_, json| json.list(|_| {})).await
}

async fn node(call: Call) -> Outcome {
    let (name, filter) = (call.name("Missing node name")?, call.filter::<ServiceRecord>()?);
    call.read(Scope::Node(name.into()), |view, json| match visible_node(view, name) {
        None => json.null(),
        Some(entry) => json.object(|json| {
            encode::node(json.key("Node"), entry.node());
            json.key("Services").object(|json| {
                for instance in view.instances_on(entry).filter(|instance| filter.matches(&instance.service))
                {
                    encode::node_service(json.key(&instance.service.id), &instance.service);
                }
            });
        }),
    })
    .await
}

async fn node_services(call: Call) -> Outcome {
    let (name, filter) = (call.name("Missing node name")?, call.filter::<ServiceRecord>()?);
    let write = |view: &View, entry: &Arc<NodeEntry>, json: &mut Json| {
        encode::node(json.key("Node"), entry.node());
        json.key("Services").list(|json| {
            let wanted = view.instances_on(entry).filter(|instance| filter.matches(&instance.service));
            wanted.for_each(|instance| encode::node_service(json, &call.merged(view, instance).service));
        });
    };
    call.read(call.with_central_config(Scope::Node(name.into())), |view, json| {
        json.object(|json| match visible_node(view, name) {
            Some(entry) => write(view, entry, json),
            None => {
                json.key("Node").null();
                json.key("Services").null();
            }
        });
    })
    .await
}
