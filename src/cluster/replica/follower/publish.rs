//! Publishes the replica: the received rows, the registrations of this agent that they may lack, and a former replica.

use std::{collections::BTreeSet, sync::Arc};

use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

use super::{Replica, ReplicaData, position};
use crate::replica::retention::{RETENTION_TIME, Retention};
use lictor_catalog::{
    Catalog, Command, Digester, Key, NodeEntry, SERF_HEALTH, Status, Subscribe, Target, Topic, fold,
};

impl Replica {
    /// Publishes the received rows, with this agent's own registrations if they may be newer. Without rows, only a
    /// former replica is published.
    pub(super) fn publish(&self, copy: &mut ReplicaData, topics: Vec<Topic>) {
        let mut catalog =
            copy.received.clone().with_coordinates(&copy.coordinates).with_former(copy.retention.former());
        if position(&catalog).is_none() {
            return self.0.published.store(catalog.former().is_some().then(|| Arc::new(catalog)));
        }
        if let Some(node_cache) = self.0.node_cache.as_ref().filter(|_| copy.has_own_changes) {
            let (own, node) = (node_cache.catalog(), node_cache.own_node());
            let own =
                if copy.scope.services.is_nil() { own } else { readable_part(&copy.received, &own, node) };
            // Shortly after a start, the node cache is still empty.
            if own.node(node).is_some() {
                catalog.copy_node_from(&without_failure(own, node), node);
            }
        }
        if let Some(node_cache) = self.0.node_cache.as_ref().filter(|_| !copy.left_out.is_empty()) {
            catalog.leave_out(node_cache.own_node(), &copy.left_out);
        }
        copy.publisher.publish(catalog, &topics.into_iter().collect());
    }

    /// Publishes this agent's own registrations instead of those received from servers.
    pub(super) fn use_own_registrations(&self) {
        let mut copy = self.data();
        if !copy.has_own_changes {
            (copy.has_own_changes, copy.registrations_index) = (true, None);
            self.own_node_changed(&mut copy);
        }
    }

    /// Publishes a change of this agent's registrations, if no server may have received it.
    pub fn registrations_changed(&self) {
        let mut copy = self.data();
        copy.registrations_index = None;
        if copy.has_own_changes {
            self.own_node_changed(&mut copy);
        }
    }

    /// Returns a node as the servers have sent it, without the changes of this agent.
    pub fn received_node(&self, name: &str) -> Option<Arc<NodeEntry>> {
        self.data().received.node(name).cloned()
    }

    /// Publishes the replica without these instances of this agent.
    pub(crate) fn leave_out(&self, ids: BTreeSet<Key>) {
        let mut copy = self.data();
        if std::mem::replace(&mut copy.left_out, ids) != copy.left_out {
            self.own_node_changed(&mut copy);
        }
    }

    fn own_node_changed(&self, copy: &mut ReplicaData) {
        if let (Some(_), Some(node_cache)) = (position(&copy.received), &self.0.node_cache) {
            let node = node_cache.own_node().clone();
            self.publish(copy, vec![Topic::Node(node.clone()), Topic::NodeChecks(node)]);
        }
    }

    /// The servers have all registrations of this agent since this index.
    pub fn registrations_written(&self, index: u64) {
        if self.0.state.borrow().server.is_some() {
            self.data().registrations_index = Some(index);
        }
    }

    /// Drops the replica. DNS queries are then forwarded. It becomes the former replica if the servers are known to
    /// have another `datacenter_id`.
    pub(super) fn drop_received(&self, datacenter_id: Option<Uuid>) {
        let mut data = self.data();
        match (data.received.datacenter_id(), datacenter_id) {
            (Some(own), Some(other)) if own != other => {
                // The published version also has the registrations that this agent cannot write now.
                data.retention.keep(&self.catalog(), Instant::now());
                self.former_kept();
            }
            (Some(_), _) => data.retention = Retention::default(),
            (None, _) => {}
        }
        (data.received, data.coordinates, data.scope) = Default::default();
        *self.digester() = Digester::default();
        self.publish(&mut data, vec![]);
        self.0.state.send_modify(|state| (state.is_unusable, state.bytes) = (true, 0));
    }

    pub(super) fn former_kept(&self) {
        tracing::warn!(
            datacenter = &*self.0.settings.datacenter,
            minutes = RETENTION_TIME.as_secs() / 60,
            "the servers have lost their data: the former replica answers DNS queries for missing names for some minutes, or until a snapshot is restored"
        );
        self.0.retained.notify_one();
    }

    /// Drops each former replica when its time is over.
    pub(super) async fn expire_former(&self) {
        loop {
            let expiry = self.data().retention.expiry();
            match expiry {
                Some(expiry) => sleep_until(expiry).await,
                None => self.0.retained.notified().await,
            }
            let mut data = self.data();
            if data.retention.expire(Instant::now()) {
                tracing::info!(
                    datacenter = &*self.0.settings.datacenter,
                    "dropping the replica from before the servers lost their data"
                );
                self.publish(&mut data, vec![]);
            }
        }
    }
}

/// Returns the registrations of this agent without the claim that it has failed. The cache can keep that claim for
/// minutes, if the agent has read its node just before the leader wrote its return.
fn without_failure(own: Arc<Catalog>, node: &Key) -> Arc<Catalog> {
    let Some(entry) = own.node(node) else { return own };
    if !entry.checks().iter().any(|check| *check.id == *SERF_HEALTH && check.status == Status::Critical) {
        return own;
    }
    let mut alive = Catalog::clone(&own);
    let target = Target::Check(SERF_HEALTH.into());
    let _never_refused = alive.apply(Command::Deregister { node: entry.node().name.clone(), target });
    Arc::new(alive)
}

/// Returns the registrations of this agent without those that its token may not read. These are the services that are
/// not in the replica, and the whole node if it is not there either.
fn readable_part(replica: &Catalog, own: &Arc<Catalog>, node: &Key) -> Arc<Catalog> {
    let (Some(entry), Some(_)) = (own.node(node), replica.node(node)) else { return Arc::default() };
    let hidden =
        entry.instances().filter(|instance| replica.service(&fold(&instance.service.name)).is_none());
    let mut part = Catalog::clone(own);
    for instance in hidden {
        let target = Target::Service(instance.service.id.clone());
        let _never_refused = part.apply(Command::Deregister { node: entry.node().name.clone(), target });
    }
    Arc::new(part)
}
