//! `/v1/agent/overview`, which Consul does not have: the settings of this agent that the web page needs with any
//! token, and the age of its copies of the catalogs.

use std::time::Duration;

use tokio::time::Instant;

use crate::http::{
    request::Call,
    response::{Json, Outcome, Reply},
    routing::{Enterprise, Requirement::Objects, Route},
};
use lictor_catalog::acl::Resource;
use lictor_cluster::Replica;
use lictor_io::health_timers::REPLICA_LAG_MAX;

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/overview", Objects, |call| Box::pin(overview(call))).rejects(Enterprise::None)];

/// How up to date this agent's copy of a catalog is.
struct Freshness {
    age: Duration,
    is_current: bool,
}

async fn overview(call: Call) -> Outcome {
    let cluster = &call.api.cluster;
    let (identity, domain) = (cluster.identity(), call.api.agent.about().dns_domain);
    let own = match cluster.raft() {
        Some(raft) => raft.catalog_age().map(|age| Freshness { age, is_current: age <= REPLICA_LAG_MAX }),
        None => cluster.replica().and_then(Freshness::of),
    };
    let may_name = call.may_list(Resource::Node, &*identity.node_name);
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Node").text(if may_name { &identity.node_name } else { "" });
            json.key("Server").flag(identity.server);
            json.key("Datacenter").text(&identity.datacenter);
            json.key("Domain").text(&domain);
            json.key("ACLsEnabled").flag(cluster.acls().is_some());
            json.key("PageReadOnly").flag(call.api.settings.load().is_page_read_only);
            json.key("LictorVersion").text(env!("CARGO_PKG_VERSION"));
            json.key("Catalogs").object(|json| {
                write(json, &identity.datacenter, own);
                for other in cluster.known_datacenters().by_distance() {
                    write(json, other.name(), other.replica().as_deref().and_then(Freshness::of));
                }
            });
        });
    }))
}

impl Freshness {
    /// Returns `None` if the replica cannot be used.
    fn of(replica: &Replica) -> Option<Freshness> {
        let state = *replica.state().borrow();
        let is_current = state.current_until().is_some_and(|until| until > Instant::now());
        state.age().filter(|_| !state.is_unusable).map(|age| Freshness { age, is_current })
    }
}

fn write(json: &mut Json, datacenter: &str, freshness: Option<Freshness>) {
    let Some(Freshness { age, is_current }) = freshness else { return json.key(datacenter).null() };
    json.key(datacenter).object(|json| {
        json.key("AgeSeconds").number(age.as_secs());
        json.key("Current").flag(is_current);
    });
}
