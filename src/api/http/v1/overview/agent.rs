//! `/v1/agent/overview`, which Consul does not have: the settings of this agent that the web page needs with any
//! token, and the age of its copies of the catalogs.

use std::time::Duration;

use tokio::time::Instant;

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::{AgentOverview, Freshness};
use lictor_cluster::Staleness;
use lictor_rpc::StaleReason;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/overview", Objects, |call| Box::pin(overview(call))).rejects(Enterprise::None)];

async fn overview(call: Call) -> Outcome {
    let cluster = &call.api.cluster;
    let identity = cluster.identity();
    let own = cluster.catalog_age().map(|age| freshness(age, cluster.staleness()));
    let mut catalogs = vec![(identity.datacenter.to_string(), own)];
    for other in cluster.known_datacenters().by_distance() {
        let state = other.replica().map(|replica| *replica.state().borrow());
        let copy =
            state.and_then(|state| Some(freshness(state.usable_age()?, state.staleness(Instant::now()))));
        catalogs.push((other.name().to_string(), copy));
    }
    let may_name = call.may_list(Resource::Node, &*identity.node_name);
    Reply::serialized(&AgentOverview {
        node: if may_name { identity.node_name.to_string() } else { String::new() },
        server: identity.server,
        datacenter: identity.datacenter.to_string(),
        domain: call.api.agent.about().dns_domain.to_string(),
        acls_enabled: cluster.acls().is_some(),
        page_read_only: call.api.settings.load().is_page_read_only,
        lictor_version: env!("CARGO_PKG_VERSION").into(),
        catalogs,
    })
}

fn freshness(age: Duration, staleness: Staleness) -> Freshness {
    let reason = staleness.reason().map(StaleReason::text);
    Freshness { age_seconds: age.as_secs(), current: reason.is_none(), reason }
}
