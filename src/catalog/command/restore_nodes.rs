//! Brings the nodes without an agent back in a running datacenter.

use std::collections::BTreeMap;

use super::write::Write;
use crate::{
    Catalog, Check, Key, Node, NodeEntry, SERF_HEALTH, SOURCE_KEY, Service, fold, fold_key, is_maintenance_id,
};

impl Catalog {
    /// Returns whether an agent or a Kubernetes cluster provides the records of this node.
    fn has_source(&self, entry: &NodeEntry) -> bool {
        let node = entry.node();
        entry.checks().iter().any(|check| check.id.eq_ignore_ascii_case(SERF_HEALTH))
            || self.host_tokens(&node.datacenter, &node.name).next().is_some()
            || node.meta.as_ref().is_some_and(|meta| meta.get(SOURCE_KEY).is_some())
    }

    /// Returns whether a restore leaves this node alone. A change of a node with a session could end that session.
    fn is_living(&self, entry: &NodeEntry) -> bool {
        self.has_source(entry) || self.node_sessions(&fold(&entry.node().name)).next().is_some()
    }
}

impl Write<'_> {
    /// Resets the nodes that operators have registered to their state in the snapshot.
    pub(super) fn bring_nodes_back(&mut self, snapshot: &Catalog) {
        let before = self.catalog.clone();
        let returns = |saved: &NodeEntry| {
            let with_name = before.node(&fold(&saved.node().name));
            let with_id = saved.node().id.and_then(|id| before.node_by_id(id));
            !snapshot.has_source(saved)
                && !with_name.into_iter().chain(with_id).any(|entry| before.is_living(entry))
        };
        for entry in before.nodes().filter(|entry| !before.is_living(entry)) {
            let key = fold_key(&entry.node().name);
            if !snapshot.node(&key).is_some_and(|saved| returns(saved)) {
                self.remove_node(&key);
            }
        }
        for saved in snapshot.nodes().filter(|saved| returns(saved)) {
            let key = fold_key(&saved.node().name);
            let current = before.node(&key).map(|entry| &**entry);
            self.put_node(&key, Node::clone(saved.node()), None);
            for instance in current.into_iter().flat_map(NodeEntry::instances) {
                if saved.instance(&fold(&instance.service.id)).is_none() {
                    self.remove_service(&key, &instance.service.id);
                }
            }
            for instance in saved.instances() {
                self.put_service(&key, Service::clone(&instance.service));
            }
            self.bring_checks_back(&key, saved, current);
        }
    }

    /// Brings the checks of a node back. What exists now keeps its maintenance mode and the results of its probes.
    fn bring_checks_back(&mut self, node: &Key, saved: &NodeEntry, current: Option<&NodeEntry>) {
        let current_checks = current.into_iter().flat_map(NodeEntry::all_checks);
        let mut surplus: BTreeMap<Key, &Check> =
            current_checks.map(|check| (fold_key(&check.id), &**check)).collect();
        let has_owner = |check: &Check| {
            current.is_some_and(|entry| {
                check.service_id.is_empty() || entry.instance(&fold(&check.service_id)).is_some()
            })
        };
        let mut changed = Vec::new();
        for saved in saved.all_checks().filter(|check| !(is_maintenance_id(&check.id) && has_owner(check))) {
            let mut check = Check::clone(saved);
            let former = surplus.remove(&fold_key(&check.id));
            if let Some(former) = former {
                check.created = former.created;
                check.modified = former.modified;
                if is_probed(former) && former.definition == check.definition {
                    check.status = former.status.clone();
                    check.output = former.output.clone();
                }
            }
            if former != Some(&check) {
                changed.push(check);
            }
        }
        for check in surplus.values().filter(|check| !is_maintenance_id(&check.id)) {
            self.remove_check(node, &check.id);
        }
        self.put_checks(node, changed);
    }
}

/// Returns whether the status of a check comes from a probe or a proxy's stream, and not from an operator.
fn is_probed(check: &Check) -> bool {
    check.definition.is_some() || check.stream_timeout().is_some()
}
