//! Writes the notes that say why the responses of this agent are stale.

use tokio::time::Instant;

use lictor_cluster::Cluster;
use lictor_rpc::StaleReason;

const LAST_KNOWN: &str = "the response comes from the last known catalog";

/// Returns the notes about the catalog of this agent, and about its replica of `datacenter` if that is another one.
pub(super) fn notes(cluster: &Cluster, datacenter: &str) -> impl Iterator<Item = String> + use<> {
    let own = cluster.staleness().reason().map(|reason| of_own_catalog(cluster, reason));
    let replica = cluster.known_datacenters().get(datacenter).ok().and_then(|other| other.replica());
    let other = replica.and_then(|replica| {
        let state = *replica.state().borrow();
        let reason = state.usable_age().and(state.staleness(Instant::now()).reason())?;
        Some(format!("the replica of the datacenter {datacenter} is stale, because {}", reason.text()))
    });
    own.into_iter().chain(other)
}

fn of_own_catalog(cluster: &Cluster, reason: StaleReason) -> String {
    if reason == StaleReason::NoServer {
        let age = cluster.catalog_age().map_or(String::new(), |age| format!(" for {} s", age.as_secs()));
        let problem = cluster.rpc().problem().map_or(String::new(), |problem| format!(" ({problem})"));
        format!("no server with a leader has responded{age}{problem}; {LAST_KNOWN}")
    } else if cluster.server().is_some() && !cluster.contact().has_leader {
        let age = cluster.contact().age.as_secs();
        format!(
            "the servers have had no leader for {age} s; {LAST_KNOWN}, and registrations are not possible"
        )
    } else {
        format!("responses are stale, because {}", reason.text())
    }
}
