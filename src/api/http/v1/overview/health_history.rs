//! `/v1/health/history`, which Consul does not have: recent changes of nodes, instances and checks, as the responding
//! server has seen them. The web page uses it.

use ahash::AHashSet;

use crate::http::{
    agent::AgentEvent,
    request::Call,
    response::{Outcome, Reply},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{Access, acl::Resource, fold};

pub const ROUTES: &[Route] = &[Route::get("/v1/health/history", Objects, |call| Box::pin(history(call)))];

async fn history(call: Call) -> Outcome {
    let (view, all) = (call.current_catalog()?, call.api.agent.history());
    let (service, node) = (call.query.get("service").map(fold), call.query.get("node").map(fold));
    // The checks of a node count for the instances on it.
    let instances = service.iter().flat_map(|service| view.instances(Access::Direct, service));
    let nodes_of_service: AHashSet<&str> = instances.map(|instance| &*instance.node.name).collect();
    let is_wanted = |event: &AgentEvent| {
        let is_about = |service: &str| match event.service.is_empty() {
            true => nodes_of_service.contains(&*event.node),
            false => fold(&event.service) == service,
        };
        ["health", "instance", "node"].contains(&event.kind)
            && node.as_ref().is_none_or(|node| fold(&event.node) == *node)
            && service.as_deref().is_none_or(is_about)
            && view.has(Resource::Node, &*event.node)
            && (event.service.is_empty() || view.has(Resource::Service, &*event.service))
    };
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Since").text(all.first().map_or("", |event| &event.time));
            json.key("LastGap").text(all.iter().rfind(|event| event.is_gap).map_or("", |event| &event.time));
            json.key("Events").list(|json| {
                for event in all.iter().filter(|event| is_wanted(event)) {
                    json.object(|json| {
                        json.key("Time").text(&event.time);
                        json.key("Status").text(event.status);
                        json.key("Node").text(&event.node);
                        json.key("Service").text(&event.service);
                        json.key("ServiceID").text(&event.instance);
                        json.key("Before").text(event.health_before);
                        json.key("After").text(event.health_after);
                        json.key("Text").text(&event.text);
                    });
                }
            });
        });
    }))
}
