//! Decides when a starting agent reads its first requests. A resolver takes SERVFAIL as a reason to ask its next name
//! server, which denies all names of the catalog. So it is better that the requests wait in their sockets.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use lictor_catalog::{Criteria, fold, judge};
use lictor_cluster::{Cluster, Datacenter};
use lictor_dns::{CatalogState, Published};
use lictor_io::pace::{RAPID, poll};
use lictor_raft::Raft;

/// Longest time for which a starting agent waits for a current catalog. It answers from the stored one after that.
const CATALOG_WAIT: Duration = Duration::from_secs(2);

/// Cancels `serves` once the agent can answer, or has waited long enough.
pub async fn open_when_ready(
    cluster: Arc<Cluster>,
    published: Published,
    lacks_address: bool,
    serves: CancellationToken,
) {
    // Without its address, the agent cannot get a current catalog.
    let has_catalog = if lacks_address { omits_own_instances } else { can_answer };
    let is_ready = || has_catalog(&cluster, &published) && has_other_datacenters(&cluster, &published);
    let _is_late = timeout(CATALOG_WAIT, poll(RAPID, is_ready)).await;
    serves.cancel();
}

fn can_answer(cluster: &Cluster, published: &Published) -> bool {
    match published.freshness.of_catalog() {
        CatalogState::Current | CatalogState::LacksFailures => {
            published.catalog.load().is_some() && cluster.raft().is_none_or(Raft::is_complete)
        }
        CatalogState::Forwarded => cluster.client().is_none_or(|client| client.has_reached_a_server()),
        CatalogState::Stale | CatalogState::Incomplete => false,
    }
}

/// Returns whether DNS has a catalog, and leaves the instances of this host out of its answers.
fn omits_own_instances(cluster: &Cluster, published: &Published) -> bool {
    let Some(catalog) = published.catalog.load_full() else { return false };
    let evidence = published.failed_hosts.load();
    let criteria = Criteria::AllChecks { only_passing: false };
    let node = catalog.node(&fold(&cluster.identity().node_name));
    let mut instances = node.into_iter().flat_map(|node| node.instances());
    instances.all(|instance| {
        // The leader registers the instance of a server, so that server does not report it.
        !judge(instance, Some(&evidence), criteria).is_healthy() || &*instance.service.id == "consul"
    })
}

/// Returns whether DNS has the stored names and replicas of the other datacenters. That needs no contact with them.
fn has_other_datacenters(cluster: &Cluster, published: &Published) -> bool {
    let known = cluster.known_datacenters();
    let published = published.datacenters.load();
    let is_published = |datacenter: &Arc<Datacenter>| {
        let has_replica = datacenter.replica().is_some_and(|replica| !replica.state().borrow().is_unusable);
        published.get(datacenter.name()).is_some_and(|other| !has_replica || other.catalog.load().is_some())
    };
    known.is_loaded() && known.by_distance().iter().all(is_published)
}
