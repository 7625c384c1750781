//! Decides when a starting agent reads its first requests. A resolver takes SERVFAIL as a reason to ask its next name
//! server, which denies all names of the catalog. So it is better that the requests wait in their sockets.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use lictor_cluster::Cluster;
use lictor_dns::{CatalogState, Published};
use lictor_io::pace::{RAPID, poll};
use lictor_raft::Raft;

/// Longest time for which a starting agent waits for a current catalog. It answers from the stored one after that.
const CATALOG_WAIT: Duration = Duration::from_secs(2);

/// Cancels `serves` once the agent can answer, or has waited long enough.
pub async fn open_when_ready(cluster: Arc<Cluster>, published: Published, serves: CancellationToken) {
    let _is_late = timeout(CATALOG_WAIT, poll(RAPID, || can_answer(&cluster, &published))).await;
    serves.cancel();
}

fn can_answer(cluster: &Cluster, published: &Published) -> bool {
    match published.freshness.of_catalog() {
        CatalogState::Current => {
            published.catalog.load().is_some() && cluster.raft().is_none_or(Raft::is_complete)
        }
        CatalogState::Forwarded => cluster.client().is_none_or(|client| client.has_reached_a_server()),
        CatalogState::Stale | CatalogState::Incomplete => false,
    }
}
