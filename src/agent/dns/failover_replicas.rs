//! Keeps replicas of the datacenters to which names fail over, on the client agents of a single server.
//!
//! A client agent reaches other datacenters only through its servers. Without a replica, it could not fail over after the
//! only server has died. With several servers, replicas start on demand, because such a datacenter can have many hosts.

use std::{collections::BTreeSet, sync::Arc};

use lictor_catalog::{Catalog, Text};
use lictor_cluster::Cluster;
use lictor_dns::Published;
use lictor_gossip::Status;
use lictor_io::{driver::Driver, pace::SLOW};

/// Counts queries for these datacenters, so that their replicas start and stay. Never returns.
pub async fn keep(cluster: Arc<Cluster>, published: Published) {
    let driver = Driver::new(cluster.supervisor(), "keeping the replicas for failovers").every(SLOW);
    let count_queries = async move || {
        let others = cluster.known_datacenters().by_distance();
        if others.is_empty() || !has_single_server(&cluster) {
            return;
        }
        let Some(catalog) = published.catalog.load_full() else { return };
        let names = Vec::from_iter(others.iter().map(|other| other.name().clone()));
        let mut needed = datacenters_of_failovers(&catalog, &names);
        needed.extend(published.settings.load().failover.iter().map(|name| Text::from(name.to_lowercase())));
        for other in others.iter().filter(|other| needed.contains(other.name())) {
            other.queries().add(1);
        }
    };
    driver.run(count_queries).await
}

fn has_single_server(cluster: &Cluster) -> bool {
    let members = cluster.members().borrow().clone();
    members.values().filter(|member| member.is_server() && member.status != Status::Left).count() == 1
}

/// Returns the datacenters to which the services and the prepared queries of a catalog fail over.
fn datacenters_of_failovers(catalog: &Catalog, others: &[Text]) -> BTreeSet<Text> {
    let routes = catalog.services().filter_map(|service| catalog.dns_route(service.key().as_bytes(), None));
    let targets = routes.flat_map(|route| &route.splits).flat_map(|split| &split.failover);
    let of_queries = catalog.queries().flat_map(|query| query.service.failover.order(others));
    targets.map(|target| &target.datacenter).chain(of_queries).cloned().collect()
}
