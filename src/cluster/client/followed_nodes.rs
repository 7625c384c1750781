//! Changes of the nodes in the node cache of a client agent. Alias checks need the outputs of their targets, which the
//! replica of the catalog does not have. So when the replica reports a change of a node, the node is read from a
//! server.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};

use super::node_cache::NodeCache;
use crate::replica::Replica;
use lictor_catalog::{Catalog, Key, Subscribe, Subscription, Topic, WakeReason};

/// The node of this agent and those that subscribers wait for. Its catalog has no other node.
#[derive(Clone)]
pub struct FollowedNodes {
    pub node_cache: NodeCache,
    pub replica: Replica,
    pub follows_server: watch::Receiver<bool>,
}

/// Interval at which nodes are read from a server if the replica does not report their changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Subscribe for FollowedNodes {
    fn catalog(&self) -> Arc<Catalog> {
        self.node_cache.catalog()
    }

    fn is_loaded(&self) -> bool {
        self.node_cache.has_reached_a_server()
    }

    /// Waits until a node in the node cache has changed. Other topics are ignored.
    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        let nodes = topics.into_iter().filter_map(|topic| match topic {
            Topic::Node(node) | Topic::NodeChecks(node) => Some(node),
            _ => None,
        });
        let (own, names): (BTreeSet<Key>, BTreeSet<Key>) =
            nodes.partition(|node| node == self.node_cache.own_node());
        let mut changed = self.node_cache.changes();
        let (followed, copy_changed) = (self.clone(), self.subscribe_to_replica(&names));
        Box::pin(async move {
            tokio::select! {
                _ = changed.changed(), if !own.is_empty() => {}
                () = followed.changed(&names, copy_changed), if !names.is_empty() => {}
                else => std::future::pending().await,
            }
            WakeReason::Change
        })
    }
}

impl FollowedNodes {
    /// Waits for a change in the replica.
    fn subscribe_to_replica(&self, names: &BTreeSet<Key>) -> Subscription {
        let topics = |node: &Key| [Topic::Node(node.clone()), Topic::NodeChecks(node.clone())];
        self.replica.subscribe(names.iter().flat_map(topics).collect())
    }

    /// Returns once the node cache has a change of a node. `copy_changed` is the current subscription.
    async fn changed(&self, names: &BTreeSet<Key>, mut copy_changed: Subscription) {
        let mut is_change_expected = false;
        while !self.refresh(names).await {
            let follows_server = *self.follows_server.borrow();
            // The server that was asked may receive a change later than the replica.
            let wait = if follows_server && !is_change_expected { Duration::MAX } else { POLL_INTERVAL };
            is_change_expected = timeout(wait, copy_changed).await.is_ok();
            copy_changed = self.subscribe_to_replica(names);
        }
    }

    /// Reads all nodes from a server. Returns whether one of them has changed.
    async fn refresh(&self, names: &BTreeSet<Key>) -> bool {
        let mut is_changed = false;
        for node in names {
            match self.node_cache.refresh(node).await {
                Ok(changed) => is_changed |= changed,
                Err(error) => {
                    tracing::debug!(node = &**node, %error, "failed to read a node from a server, will retry");
                }
            }
        }
        is_changed
    }
}
