//! The instances of one node, sorted by their lower-cased service IDs.

use std::{mem::replace, sync::Arc};

use super::group::{Instance, fold_cmp};
use crate::{Key, fold, fold_key};

/// Most nodes have few instances. A list then needs a third of the memory of a tree, or less.
#[derive(Clone)]
pub(crate) enum NodeInstances {
    List(Vec<Arc<Instance>>),
    Tree(imbl::OrdMap<Key, Arc<Instance>>),
}

/// Maximum number of instances in a list. Each change of a node copies its list.
const LIST_MAX: usize = 48;

impl Default for NodeInstances {
    fn default() -> Self {
        NodeInstances::List(Vec::new())
    }
}

impl NodeInstances {
    pub(crate) fn len(&self) -> usize {
        match self {
            NodeInstances::List(list) => list.len(),
            NodeInstances::Tree(tree) => tree.len(),
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Instance>> {
        let (list, tree) = match self {
            NodeInstances::List(list) => (&list[..], None),
            NodeInstances::Tree(tree) => (&[][..], Some(tree.values())),
        };
        list.iter().chain(tree.into_iter().flatten())
    }

    /// Returns the lower-cased IDs.
    pub(crate) fn ids(&self) -> impl DoubleEndedIterator<Item = Key> {
        self.iter().map(|instance| fold_key(&instance.service.id))
    }

    /// `id` must be lower-cased.
    pub(crate) fn get(&self, id: &str) -> Option<&Arc<Instance>> {
        match self {
            NodeInstances::List(list) => position(list, id).ok().map(|at| &list[at]),
            NodeInstances::Tree(tree) => tree.get(id),
        }
    }

    /// Adds an instance, and returns the one that had its ID.
    pub(crate) fn insert(&mut self, instance: Arc<Instance>) -> Option<Arc<Instance>> {
        let list = match self {
            NodeInstances::List(list) => list,
            NodeInstances::Tree(tree) => return tree.insert(fold_key(&instance.service.id), instance),
        };
        match position(list, &fold(&instance.service.id)) {
            Ok(at) => return Some(replace(&mut list[at], instance)),
            Err(at) if list.len() < LIST_MAX => {
                list.reserve_exact(1);
                list.insert(at, instance);
            }
            Err(_) => {
                let all = list.drain(..).chain([instance]);
                *self = NodeInstances::Tree(all.map(|it| (fold_key(&it.service.id), it)).collect());
            }
        }
        None
    }

    /// `id` must be lower-cased.
    pub(crate) fn remove(&mut self, id: &str) {
        match self {
            NodeInstances::List(list) => drop(position(list, id).map(|at| list.remove(at))),
            NodeInstances::Tree(tree) => drop(tree.remove(id)),
        }
    }
}

impl FromIterator<Arc<Instance>> for NodeInstances {
    fn from_iter<I: IntoIterator<Item = Arc<Instance>>>(all: I) -> Self {
        let mut instances = NodeInstances::default();
        all.into_iter().for_each(|instance| drop(instances.insert(instance)));
        instances
    }
}

fn position(list: &[Arc<Instance>], id: &str) -> Result<usize, usize> {
    list.binary_search_by(|instance| fold_cmp(&instance.service.id, id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{NodeEntry, Service};

    #[test]
    fn list_and_tree_behave_like_a_map_by_lower_cased_id() {
        let (mut random, node) =
            (fastrand::Rng::with_seed(3), NodeEntry::new(Arc::default(), Arc::default(), 0));
        for count in [5, LIST_MAX, 3 * LIST_MAX] {
            let (mut instances, mut model) = (NodeInstances::default(), BTreeMap::new());
            for port in 0..1_000 {
                let id = format!("{}{}", ["Web", "web", "_"][random.usize(..3)], random.usize(..count / 2));
                let key = id.to_ascii_lowercase();
                if random.u8(..4) == 0 {
                    instances.remove(&key);
                    model.remove(&key);
                } else {
                    let service = Arc::new(Service { id: id.into(), port, ..Service::default() });
                    let former = instances.insert(node.join(service, Arc::default()));
                    assert_eq!(former.map(|it| it.service.port), model.insert(key.clone(), port));
                }
                assert_eq!(instances.get(&key).map(|it| it.service.port), model.get(&key).copied());
                assert!(instances.ids().map(|id| id.to_string()).eq(model.keys().cloned()));
                assert_eq!(instances.len(), model.len());
            }
            assert_eq!(matches!(instances, NodeInstances::Tree(_)), count > LIST_MAX);
        }
    }
}
