//! Adds events about the catalog, the leader and the servers to the history.

use std::{future::pending, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout_at};

use super::{catalog_changes::CatalogChanges, latest::History, server_contact::ServerContact};
use lictor_api::http::AgentEvent;
use lictor_catalog::{Topic, Watcher, fold_key};
use lictor_cluster::Cluster;
use lictor_io::pace::RAPID;
use lictor_local::Registrations;
use lictor_raft::{Leadership, Raft};

/// Minimum time between two comparisons of the catalog. Changes in between are collected.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which an agent without servers checks whether one responds again.
const CONTACT_POLL: Duration = Duration::from_secs(10);

/// Adds events as they happen.
pub async fn record(history: History, cluster: Arc<Cluster>, registrations: Arc<Registrations>) {
    tokio::join!(
        watch_catalog(&history, &cluster, &registrations),
        watch_leader(&history, &cluster),
        watch_servers(&history, &cluster),
    );
}

async fn watch_catalog(history: &History, cluster: &Cluster, registrations: &Registrations) {
    let own_node = cluster.identity().node_name.clone();
    let mut topics = vec![Topic::Nodes, Topic::Services, Topic::Checks, Topic::DatacenterId];
    if cluster.replica().is_some() {
        // Without a server, a replica reports changes of this agent's own checks only in this way.
        let key = fold_key(&own_node);
        topics.extend([Topic::Node(key.clone()), Topic::NodeChecks(key)]);
    }
    let mut changes = CatalogChanges::new(cluster.replica().map(|_| own_node));
    if let Some(raft) = cluster.raft() {
        wait_until_complete(raft).await;
    }
    let mut watcher = Watcher::new(cluster.read_source(), topics);
    loop {
        let catalog = cluster.read_source().catalog();
        let rows = cluster.rows_since(changes.index());
        history.add(changes.update(&catalog, rows, || registrations.checks()));
        drop(catalog);
        watcher.changed().await;
        // Until there is a catalog to compare with, changes would be lost during a pause.
        if changes.has_catalog() {
            sleep(INTERVAL).await;
        }
    }
}

/// Waits until a server has applied its log after a start. Changes from before the start cause no events.
async fn wait_until_complete(raft: &Raft) {
    let mut leadership = raft.leadership();
    // `wait_for` fails if Raft has stopped. A leader has its complete catalog at once, and must not sleep, because
    // changes during the sleep would cause no events.
    while leadership.wait_for(|leadership| *leadership != Leadership::None).await.is_ok()
        && !raft.is_complete()
    {
        sleep(RAPID).await;
    }
}

/// Logs each change of the leader on a server, and reports that there is none. Each new leader announces itself to all agents.
async fn watch_leader(history: &History, cluster: &Cluster) {
    let Some(raft) = cluster.raft() else { return };
    let (mut leadership, mut former, mut is_loss_reported) = (raft.leadership(), Leadership::None, false);
    loop {
        let current = *leadership.borrow_and_update();
        if current != former {
            log_leader(raft, current, &cluster.identity().node_name);
        }
        let (had_leader, has_leader) = (former != Leadership::None, current != Leadership::None);
        if had_leader && !has_leader {
            let text = "there is no leader: the catalog cannot be changed until the servers elect one";
            history.add([AgentEvent { status: "critical", ..AgentEvent::new("leader", text) }]);
            is_loss_reported = true;
        } else if has_leader && std::mem::take(&mut is_loss_reported) {
            // A server that leads again does not announce itself.
            let text = "there is a leader again";
            history.add([AgentEvent { status: "passing", ..AgentEvent::new("leader", text) }]);
        }
        former = current;
        if leadership.changed().await.is_err() {
            // Raft has stopped.
            return;
        }
    }
}

fn log_leader(raft: &Raft, leadership: Leadership, own_name: &str) {
    let (term, leader) = match leadership {
        Leadership::None => return tracing::info!("this server has lost its leader, or leads no longer"),
        Leadership::Leads { term } => (term, own_name.to_string()),
        Leadership::Follows { term, node_id, address } => {
            let server = raft.servers().into_iter().find(|server| server.peer.node_id == node_id);
            (term, server.map_or_else(|| address.to_string(), |server| server.peer.name.to_string()))
        }
    };
    tracing::info!(leader, term, "New leader elected");
}

/// Reports on a client agent that no server responds, and that one responds again.
async fn watch_servers(history: &History, cluster: &Cluster) {
    let Some(client) = cluster.client() else { return };
    let (mut state, mut contact) = (client.replica().state(), ServerContact::default());
    loop {
        state.mark_unchanged();
        let now = Instant::now();
        let (event, next) = contact.update(client.connected_until(), now);
        history.add(event);
        // An agent without a usable replica learns only from its calls that a server responds again.
        let next = next.unwrap_or(now + CONTACT_POLL);
        let changed = timeout_at(next, state.changed()).await.unwrap_or(Ok(()));
        if changed.is_err() {
            // The replica has ended, because this agent stops.
            return pending().await;
        }
    }
}
