//! `/v1/health`: checks, and instances with their checks.

use std::sync::Arc;

use crate::http::{
    agent::Pending,
    request::{
        Call, Scope,
        blocking_query::{ANY, failing_status, or_error},
    },
    response::{Form, Json, Outcome, encode},
    routing::{
        Requirement::{Objects, ReadNamed},
        Route,
    },
};
use lictor_catalog::{
    Access, Check, Health, HealthCheck, HealthService, Instance, Status, View, acl::Resource, filter::Filter,
    fold,
};

pub const ROUTES: &[Route] = &[
    Route::get("/v1/health/service/", Objects, |call| instances(call, Access::Direct)).cached().in_replica(),
    Route::get("/v1/health/connect/", ReadNamed(Resource::Service), |call| instances(call, Access::Mesh))
        .cached()
        .in_replica(),
    Route::get("/v1/health/ingress/", ReadNamed(Resource::Service), |call| Box::pin(ingress(call)))
        .in_replica(),
    Route::get("/v1/health/node/", Objects, |call| Box::pin(node(call))).in_replica(),
    Route::get("/v1/health/checks/", Objects, |call| Box::pin(checks(call))).in_replica(),
    Route::get("/v1/health/state/", Objects, |call| Box::pin(state(call))).in_replica(),
];

/// Returns the instances of a service with their checks. If no parameter sorts or alters instances, the response is a
/// cached list, and a waiting request uses little memory.
fn instances(call: Call, access: Access) -> Pending<'static, Outcome> {
    match call.flag("passing") {
        Ok(passing) if !call.rest.is_empty() && call.may_use_cached_lists() => {
            or_error(call.read_list::<HealthService>(access, Form::Health, passing))
        }
        _ => Box::pin(selected(call, access)),
    }
}

async fn selected(call: Call, access: Access) -> Outcome {
    let key = fold(call.name("Missing service name")?);
    let (passing, test) = (call.flag("passing")?, call.instance_test::<HealthService>()?);
    let wanted = |instance: &&Arc<Instance>| {
        (!passing || instance.health == Health::Passing) && test.as_ref().is_none_or(|test| test(instance))
    };
    let scope = Scope::Service { key: key.as_ref().into(), access, checks: true };
    call.read(call.with_central_config(scope), |view, json| {
        json.list(|json| {
            let instances = view.instances(access, &key).filter(wanted);
            let instances = call.sorted_by_distance(view, instances, |instance| &instance.node.name);
            instances.iter().for_each(|instance| encode::instance(json, &call.merged(view, instance)));
        });
    })
    .await
}

/// Returns an empty list, because ingress gateways are not supported.
async fn ingress(call: Call) -> Outcome {
    call.name("Missing service name")?;
    call.flag("passing")?;
    call.filter::<HealthService>()?;
    call.read(Scope::Absent, |_, json| json.list(|_| {})).await
}

async fn node(call: Call) -> Outcome {
    let (key, filter) = (fold(call.name("Missing node name")?), call.filter()?);
    call.read(Scope::NodeChecks(key.as_ref().into()), |view, json| {
        let checks = view.unfiltered().node(&key).into_iter().flat_map(|entry| view.checks_on(entry));
        json.list(|json| write(json, view, checks, &filter));
    })
    .await
}

async fn checks(call: Call) -> Outcome {
    let (key, filter) = (fold(call.name("Missing service name")?), call.filter()?);
    call.read(Scope::ServiceChecks(key.as_ref().into()), |view, json| {
        let instances = view.instances(Access::Direct, &key);
        let wanted = instances.filter(|instance| call.wants_node(&instance.node));
        let wanted = call.sorted_by_distance(view, wanted, |instance| &instance.node.name);
        json.list(|json| {
            // Instances of the same node follow each other.
            let mut of_node: Vec<&Arc<Check>> = Vec::new();
            for instance in wanted {
                if of_node.first().is_some_and(|check| check.node != instance.node.name) {
                    write(json, view, of_node.drain(..), &filter);
                }
                of_node.extend(instance.checks.iter());
            }
            write(json, view, of_node, &filter);
        });
    })
    .await
}

async fn state(call: Call) -> Outcome {
    let (state, filter) = (call.name("Missing check state")?, call.filter()?);
    call.read(Scope::State(state.into()), |view, json| {
        let by_node: Vec<_> = match failing_status(state) {
            Some(status) => {
                view.failing_checks(&status).filter(|(entry, _)| call.wants_node(entry.node())).collect()
            }
            None => {
                let is_wanted = |check: &&Arc<Check>| state == ANY || check.status == Status::Passing;
                let entries = view.nodes().filter(|entry| call.wants_node(entry.node()));
                entries.map(|entry| (entry, view.checks_on(entry).filter(is_wanted).collect())).collect()
            }
        };
        let by_node = call.sorted_by_distance(view, by_node.into_iter(), |(entry, _)| &entry.node().name);
        json.list(|json| by_node.into_iter().for_each(|(_, checks)| write(json, view, checks, &filter)));
    })
    .await
}

/// Writes the matching checks of one node, sorted by ID.
fn write<'a>(
    json: &mut Json,
    view: &View,
    checks: impl IntoIterator<Item = &'a Arc<Check>>,
    filter: &Filter<HealthCheck>,
) {
    let mut checks: Vec<_> = checks.into_iter().filter(|check| filter.matches(check)).collect();
    checks.sort_by(|a, b| fold(&a.id).cmp(&fold(&b.id)));
    for check in checks {
        match check.definition.is_some() && view.may_write_check(check) {
            true => encode::check_for_writer(json, check),
            false => encode::check(json, check, (check.created, check.modified)),
        }
    }
}
