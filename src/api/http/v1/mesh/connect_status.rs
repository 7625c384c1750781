//! `/v1/agent/connect/proxies`, which Consul does not have: the state of the proxies of this agent, and of those
//! that connect to servers. `lictor connect status` uses it.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{AnsweredBy, FILTERED, Requirement::Objects, Route},
};
use lictor_catalog::{Access, fold};
use lictor_client::routes::ProxyList;
use lictor_cluster::requests::own_request::OwnRequest;
use lictor_mesh::{
    Subject, Wait,
    xds::{BUILT_IN, ProxyStatus, Selection, State},
};
use lictor_rpc as rpc;

pub const AGENT_ROUTES: &[Route] =
    &[Route::get("/v1/agent/connect/proxies", Objects, |call| Box::pin(proxies(call)))];

pub const ROUTES: &[Route] =
    &[Route::get(SERVER_PATH, Objects, |call| Box::pin(of_catalog(call)))
        .answered_by(AnsweredBy::EachServer)];

const SERVER_PATH: &str = "/v1/internal/connect/proxies";
/// Time limit for the response of a server. Without it, the list lacks the proxies of that server.
const SERVER_LIMIT: Duration = Duration::from_secs(3);

async fn proxies(call: Call) -> Outcome {
    call.require_mesh()?;
    let (cluster, mut errors, mut is_filtered) = (&call.api.cluster, Vec::new(), false);
    let mut proxies = call.api.xds.statuses(&call.catalog(), Selection::Own);
    mark_stale(&call, &mut proxies).await;
    let servers = cluster.other_live_servers();
    if cluster.server().is_some() {
        let mut of_catalog = call.api.xds.statuses(&call.catalog(), Selection::OfCatalog);
        // The first list has all streams of this server.
        of_catalog.retain(|proxy| proxy.agent.is_empty());
        proxies.extend(of_catalog);
    } else if servers.is_empty() {
        errors.push("no server is alive, so proxies without an agent are not listed".into());
    }
    add_misspelled_upstreams(&call, &mut proxies);
    let results = join_all(servers.iter().map(|server| timeout(SERVER_LIMIT, ask(&call, server)))).await;
    for (server, result) in servers.iter().zip(results) {
        match result.unwrap_or_else(|_| Err("it has not responded in time".into())) {
            Ok((found, is_incomplete)) => {
                proxies.extend(found);
                is_filtered |= is_incomplete;
            }
            Err(error) => {
                errors.push(format!("the proxies of the server {} are not known: {error}", server.name))
            }
        }
    }
    ProxyStatus::merge(&mut proxies);
    let reply = Reply::serialized(&ProxyList { proxies, errors })?;
    // If this agent has left out a proxy, the response gets the header anyway.
    let has_header = call.authorization.as_ref().is_some_and(|authorization| authorization.is_filtered());
    Ok(if is_filtered && !has_header { reply.with_static(FILTERED, "true") } else { reply })
}

async fn of_catalog(call: Call) -> Outcome {
    call.require_mesh()?;
    let mut proxies = call.api.xds.statuses(&call.current_catalog()?, Selection::OfCatalog);
    add_misspelled_upstreams(&call, &mut proxies);
    ProxyStatus::merge(&mut proxies);
    Reply::serialized(&proxies)
}

/// Marks the built-in proxies as stale if no server confirms what this agent gives them. They all follow the roots.
async fn mark_stale(call: &Call, proxies: &mut [ProxyStatus]) {
    for proxy in proxies.iter_mut().filter(|it| &*it.envoy_version == BUILT_IN && it.state == State::UpToDate)
    {
        let roots = call.api.mesh.read(Subject::default(), &call.caller.token, Wait::Cached).await;
        if !roots.is_ok_and(|roots| roots.age.is_none()) {
            proxy.state = State::Stale;
        }
    }
}

/// Names the upstreams that differ from a service only in letter case. They get its endpoints, but reject its certificate.
fn add_misspelled_upstreams(call: &Call, proxies: &mut [ProxyStatus]) {
    let (view, own) = (call.catalog(), call.api.cluster.identity());
    for ProxyStatus { id, node, details, .. } in proxies.iter_mut().filter(|proxy| !proxy.service.is_empty())
    {
        let local = call.api.registrations.service(id).filter(|_| *node == own.node_name);
        let of_catalog = || Some(view.unfiltered().node(&fold(node))?.instance(&fold(id))?.service.clone());
        let settings = local.or_else(of_catalog).and_then(|service| service.proxy.as_ref()?.settings().ok());
        for upstream in settings.iter().flat_map(|settings| &settings.upstreams) {
            let is_here = upstream.datacenter.is_empty() || upstream.datacenter == *own.datacenter;
            if !is_here || upstream.destination_type == "prepared_query" {
                continue;
            }
            let (name, key) = (&upstream.destination_name, fold(&upstream.destination_name));
            let in_mesh = view.instances(Access::Mesh, &key).filter_map(|it| it.service.mesh_name());
            let mut spellings =
                in_mesh.chain(view.instances(Access::Direct, &key).map(|it| &it.service.name));
            if let Some(service) = spellings.next().filter(|first| ***first != **name)
                && spellings.all(|other| **other != **name)
            {
                details.push(format!(
                    "the upstream {name:?} differs from the service {service:?} only in letter case; write {service:?}, because certificates must have the exact name"
                ));
            }
        }
    }
}

/// Returns the list of another server, as the caller may read it, and whether that leaves out a proxy.
async fn ask(call: &Call, server: &rpc::Address) -> Result<(Vec<ProxyStatus>, bool), String> {
    let request =
        OwnRequest::new(SERVER_PATH.into(), &call.caller.token).of_agent(call.api.cluster.identity());
    let response =
        request.send_to(&call.api.cluster.rpc().at(server.address)).await.map_err(|error| error.text)?;
    let proxies = serde_json::from_slice(&response.body).map_err(|error| error.to_string())?;
    Ok((proxies, response.header(FILTERED).is_some()))
}
