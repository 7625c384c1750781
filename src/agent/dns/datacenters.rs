//! Publishes the other datacenters and the replicas of their catalogs to the DNS server.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use tokio::task::JoinSet;

use super::freshness;
use lictor_catalog::Text;
use lictor_cluster::{Cluster, Datacenter, Replica};
use lictor_dns::{self as dns, CatalogState, Freshness, UnknownDatacenters};
use lictor_io::task::SpawnBoxed;

/// A datacenter as it was published.
struct Known {
    published: Arc<dns::Datacenter>,
    replica: Option<Arc<Replica>>,
    /// The task that updates how up to date the replica is. It ends when this is dropped.
    _freshness_task: JoinSet<()>,
}

/// Updates `published`.
pub async fn publish(
    cluster: Arc<Cluster>,
    settings: Arc<ArcSwap<dns::Settings>>,
    published: Arc<ArcSwap<dns::Datacenters>>,
) {
    let (datacenters, is_server) = (cluster.known_datacenters(), cluster.datacenters().is_some());
    let (mut changes, mut known) = (datacenters.changes(), BTreeMap::<Text, Known>::new());
    loop {
        changes.mark_unchanged();
        let mut current = BTreeMap::new();
        let mut by_distance = Vec::new();
        for datacenter in datacenters.by_distance() {
            let replica = datacenter.replica();
            let is_current = |known: &Known| {
                known.replica.as_ref().map(Arc::as_ptr) == replica.as_ref().map(Arc::as_ptr)
                    && Arc::ptr_eq(&known.published.queries, datacenter.queries())
            };
            let former = known.remove(datacenter.name()).filter(is_current);
            let entry = former.unwrap_or_else(|| Known::new(&datacenter, replica, &settings));
            by_distance.push(entry.published.clone());
            current.insert(datacenter.name().clone(), entry);
        }
        known = current;
        let unknown = match datacenters.is_joining() {
            _ if !is_server => UnknownDatacenters::Forwarded,
            true => UnknownDatacenters::Possible,
            false => UnknownDatacenters::Missing,
        };
        published.store(Arc::new(dns::Datacenters::new(by_distance, unknown)));
        // `datacenters` owns the sender, so this cannot fail.
        drop(changes.changed().await);
    }
}

impl Known {
    fn new(
        datacenter: &Datacenter,
        replica: Option<Arc<Replica>>,
        settings: &Arc<ArcSwap<dns::Settings>>,
    ) -> Known {
        let mut published = dns::Datacenter::new(datacenter.name());
        published.queries = datacenter.queries().clone();
        let mut task = JoinSet::new();
        if let Some(replica) = &replica {
            let freshness = Arc::new(Freshness::new(CatalogState::Forwarded));
            published.catalog = replica.published().clone();
            published.freshness = freshness.clone();
            task.spawn_boxed(freshness::follow_replica(replica.state(), settings.clone(), freshness));
        }
        Known { published: Arc::new(published), replica, _freshness_task: task }
    }
}
