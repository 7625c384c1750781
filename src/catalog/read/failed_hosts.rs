//! The hosts that have failed according to the gossip of one agent. Its DNS responses leave them out while no leader
//! can write their failure to its catalog.

use std::sync::Arc;

use ahash::AHashMap;
use uuid::Uuid;

use crate::{Health, Instance, Key, Node, ServiceEntry, fold};

/// The members that have failed or left: their names in lower case, and their node IDs. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailedHosts(Arc<AHashMap<Key, Option<Uuid>>>);

impl FailedHosts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one value is a clone of the other.
    pub fn is_clone_of(&self, other: &FailedHosts) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns whether the agent of a node has failed. A node with another ID is another host with the same name.
    pub fn contains(&self, node: &Node) -> bool {
        let is_same = |id: &Option<Uuid>| id.zip(node.id).is_none_or(|(failed, own)| failed == own);
        self.0.get(&*fold(&node.name)).is_some_and(is_same)
    }

    /// Returns a copy of a service in which the instances on these hosts are critical. It shares all other chunks with
    /// the original. `None` if nothing would change.
    pub fn mark(&self, service: &ServiceEntry) -> Option<ServiceEntry> {
        let mut instances: Vec<&Arc<Instance>> = match self.0.len() < service.health_counts().total() {
            true => self.0.keys().flat_map(|name| service.on_node(name)).collect(),
            false => service.instances().collect(),
        };
        instances.retain(|instance| instance.health != Health::Critical && self.contains(&instance.node));
        let mut marked = (!instances.is_empty()).then(|| service.clone())?;
        for instance in instances {
            marked.put(Arc::new(Instance { health: Health::Critical, ..Instance::clone(instance) }));
        }
        Some(marked)
    }
}

impl FromIterator<(Key, Option<Uuid>)> for FailedHosts {
    fn from_iter<I: IntoIterator<Item = (Key, Option<Uuid>)>>(hosts: I) -> Self {
        FailedHosts(Arc::new(hosts.into_iter().collect()))
    }
}
