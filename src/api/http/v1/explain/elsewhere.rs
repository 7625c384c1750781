//! Searches the other datacenters for a service that the datacenter of an explained name does not have.

use std::time::Duration;

use futures_util::future::join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::timeout;

use crate::http::{
    forwarding::own_route::OwnRoute,
    request::Call,
    routing::Route,
    v1::{discovery::catalog::DATACENTERS_ROUTE, overview::SERVICE_ROUTE},
};
use lictor_cluster::requests::own_request::OwnRequest;
use lictor_dns::Explanation;

/// Maximum number of other datacenters that are searched for a missing service, the nearest first.
const DATACENTERS_MAX: usize = 16;
/// Time limit for each request.
const TIME_LIMIT: Duration = Duration::from_secs(2);

/// Adds a note for each other datacenter in which the caller may read instances of the service.
pub(super) async fn add_notes(call: &Call, domain: &str, explanation: &mut Explanation) {
    let Explanation { service, datacenter, instances_total, response, notes, .. } = explanation;
    if service.is_empty() || *instances_total > 0 || response.answers_total > 0 {
        return;
    }
    let all = read(call, &DATACENTERS_ROUTE, String::new()).await.unwrap_or_default();
    let names = all.as_array().into_iter().flatten().filter_map(Value::as_str);
    let others: Vec<&str> = names.filter(|name| name != datacenter).take(DATACENTERS_MAX).collect();
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let rest = format!("{}?stale&limit=0", encode(service));
    let overviews =
        join_all(others.iter().map(|name| read(call, &SERVICE_ROUTE, format!("{rest}&dc={}", encode(name)))))
            .await;
    for (name, overview) in others.iter().zip(overviews) {
        notes.extend(match overview.and_then(|overview| overview["Health"]["Instances"].as_u64()) {
            Some(0) => None,
            Some(_) => Some(format!(
                "the datacenter {name} has this service, as {service}.service.{name}.{}",
                domain.trim_end_matches('.')
            )),
            None => Some(format!("it is not known whether the datacenter {name} has this service")),
        });
    }
}

/// Reads a route with the token of the caller. `rest` follows the path of the route. `None` if that fails.
pub(super) async fn read(call: &Call, route: &'static Route, rest: String) -> Option<Value> {
    let request = OwnRequest::new(format!("{}{rest}", route.path), &call.caller.token);
    let own_route = OwnRoute { api: &call.api, route };
    let response = timeout(TIME_LIMIT, request.send_here(&own_route)).await.ok()?.ok()?;
    serde_json::from_slice(&response.body).ok()
}
