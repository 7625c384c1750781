//! `/v1/agent/overview`, which Consul does not have: the settings of this agent that the web page needs with any
//! token, and the age of its copies of the catalogs.

use tokio::time::Instant;

use crate::http::{
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::{AgentOverview, Freshness};
use lictor_cluster::Replica;
use lictor_io::health_timers::REPLICA_LAG_MAX;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/overview", Objects, |call| Box::pin(overview(call))).rejects(Enterprise::None)];

async fn overview(call: Call) -> Outcome {
    let cluster = &call.api.cluster;
    let identity = cluster.identity();
    let own = match cluster.raft() {
        Some(raft) => raft
            .catalog_age()
            .map(|age| Freshness { age_seconds: age.as_secs(), current: age <= REPLICA_LAG_MAX }),
        None => cluster.replica().and_then(freshness),
    };
    let mut catalogs = vec![(identity.datacenter.to_string(), own)];
    for other in cluster.known_datacenters().by_distance() {
        catalogs.push((other.name().to_string(), other.replica().as_deref().and_then(freshness)));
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

/// Returns `None` if the replica cannot be used.
fn freshness(replica: &Replica) -> Option<Freshness> {
    let state = *replica.state().borrow();
    let current = state.current_until().is_some_and(|until| until > Instant::now());
    let age = if state.is_unusable { None } else { state.age() };
    age.map(|age| Freshness { age_seconds: age.as_secs(), current })
}
