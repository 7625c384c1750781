//! Changes of the nodes in the node cache of a client agent. Alias checks need the outputs of their targets, which the
//! replica of the catalog does not have. So when the replica reports a change of a node, the node is read from a
//! server.

use std::{collections::BTreeSet, time::Duration};

use tokio::{sync::watch, time::timeout};

use crate::{
    catalog::{Key, Subscribe, Subscription, Topic, WakeReason},
    cluster::{Client, NodeCache, Replica},
};

/// Nodes other than that of this agent, whose changes a subscriber waits for.
struct FollowedNodes {
    names: BTreeSet<Key>,
    node_cache: NodeCache,
    replica: Replica,
    follows_server: watch::Receiver<bool>,
}

/// Interval at which nodes are read from a server if the replica does not report their changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Client {
    /// Waits until a node in the node cache has changed. Other topics are ignored.
    pub fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        let nodes = topics.into_iter().filter_map(|topic| match topic {
            Topic::Node(node) | Topic::NodeChecks(node) => Some(node),
            _ => None,
        });
        let (own, names): (BTreeSet<Key>, BTreeSet<Key>) =
            nodes.partition(|node| node == self.nodes.own_node());
        let mut changed = self.nodes.changes();
        let followed = FollowedNodes {
            names,
            node_cache: self.nodes.clone(),
            replica: self.replica.clone(),
            follows_server: self.follows_server.subscribe(),
        };
        let copy_changed = followed.subscribe();
        Box::pin(async move {
            tokio::select! {
                _ = changed.changed(), if !own.is_empty() => {}
                () = followed.changed(copy_changed), if !followed.names.is_empty() => {}
                else => std::future::pending().await,
            }
            WakeReason::Change
        })
    }
}

impl FollowedNodes {
    /// Waits for a change in the replica.
    fn subscribe(&self) -> Subscription {
        let topics = |node: &Key| [Topic::Node(node.clone()), Topic::NodeChecks(node.clone())];
        self.replica.subscribe(self.names.iter().flat_map(topics).collect())
    }

    /// Returns once the node cache has a change of a node. `copy_changed` is the current subscription.
    async fn changed(&self, mut copy_changed: Subscription) {
        let mut is_change_expected = false;
        while !self.refresh().await {
            let follows_server = *self.follows_server.borrow();
            // The server that was asked may receive a change later than the replica.
            let wait = if follows_server && !is_change_expected { Duration::MAX } else { POLL_INTERVAL };
            is_change_expected = timeout(wait, copy_changed).await.is_ok();
            copy_changed = self.subscribe();
        }
    }

    /// Reads all nodes from a server. Returns whether one of them has changed.
    async fn refresh(&self) -> bool {
        let mut is_changed = false;
        for node in &self.names {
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
