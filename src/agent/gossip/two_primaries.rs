//! Reports that several connected datacenters act as the primary one. Gossip only reveals this; it never changes the role.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use lictor_gossip::Pool;

use lictor_catalog::Text;
use lictor_cluster::{Cluster, problems::Code};
use lictor_io::{
    driver::{Driver, Run},
    pace::{SLOW, STEADY},
};

/// The tag of the servers of a primary datacenter, in the pool of all datacenters.
const PRIMARY_TAG: &str = "lictor_primary";

/// Announces the role of this server's datacenter. The leader also compares it with the others. Never returns.
/// `has_mesh_primary` says whether the mesh is enabled and `primary_datacenter` is set.
pub(super) async fn watch(wan: Pool, has_mesh_primary: bool, cluster: Arc<Cluster>) {
    let job = cluster.supervisor().job(Code::TwoPrimaries);
    let driver = Driver::new(cluster.supervisor(), "comparing the primary datacenters");
    let driver = driver.on_change(cluster.known_datacenters().changes()).resting(STEADY);
    let mut is_announced = false;
    let compare = async move || {
        let has_others = !cluster.known_datacenters().by_distance().is_empty();
        let is_primary = has_others && acts_as_primary(has_mesh_primary, &cluster);
        if is_primary != is_announced {
            let result = wan.set_tag(PRIMARY_TAG.into(), is_primary.then(|| "1".into())).await;
            if matches!(result, Ok(Ok(()))) {
                is_announced = is_primary;
            }
        }

        let is_leader = cluster.raft().is_some_and(|raft| raft.is_leader());
        let primaries = if is_leader { find_primaries(&wan, &cluster).await } else { Vec::new() };
        if primaries.len() > 1 {
            job.failed(primaries.join(" and "));
        } else {
            job.succeeded();
        }
        if has_others { Run::Again(SLOW) } else { Run::Done }
    };
    driver.run(compare).await
}

fn acts_as_primary(has_mesh_primary: bool, cluster: &Cluster) -> bool {
    // Without access control and without the setting, datacenters share no data.
    let has_role = cluster.acls().is_some() || has_mesh_primary;
    // A server without a current catalog may have missed a move.
    let is_current = *cluster.ready().borrow();
    has_role && is_current && cluster.token_resolver().primary_datacenter() == cluster.identity().datacenter
}

/// Returns the datacenters that announce the role. If there are several, only those that respond count, because
/// gossip needs minutes to notice that a former primary datacenter has failed.
async fn find_primaries(wan: &Pool, cluster: &Cluster) -> Vec<Text> {
    let members = wan.members().borrow().clone();
    let mut names = BTreeSet::new();
    for server in members.values() {
        if server.status.is_present() && server.tag(PRIMARY_TAG).is_some() {
            names.extend(server.tag("dc").cloned());
        }
    }
    if names.len() < 2 {
        return names.into_iter().collect();
    }
    let confirm = |name: Text| async move {
        let responds = name == cluster.identity().datacenter
            || cluster.known_datacenters().get(&name).ok()?.has_leader().await;
        responds.then_some(name)
    };
    join_all(names.into_iter().map(confirm)).await.into_iter().flatten().collect()
}
