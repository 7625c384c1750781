//! The health of this agent's instances according to its own checks.

use std::collections::BTreeMap;

use super::{Local, LocalCheck};
use lictor_catalog::{Health, Key, NodeEntry, fold_key};

impl Local {
    /// Returns the health of each instance, by its ID in lower case. It is [`Health::Unknown`] while it depends on a check
    /// without a result, and for the instances in `stored` that the catalog keeps although this agent lacks them.
    pub fn health(&self, stored: Option<&NodeEntry>) -> BTreeMap<Key, Health> {
        let of_checks = |service: &Key| {
            let checks = self.checks_of(service).into_iter().filter_map(|id| self.checks.get(&id));
            checks.map(LocalCheck::health).max().unwrap_or(Health::Passing)
        };
        let of_node = of_checks(&Key::default());
        let stored = stored.into_iter().flat_map(NodeEntry::instances).map(|instance| &instance.service);
        let kept = stored.filter(|it| &*it.id == "consul" || self.awaited.is_some() && it.source().is_some());
        let own = self.services.keys().map(|id| (id.clone(), of_checks(id).max(of_node)));
        let mut all: BTreeMap<Key, Health> = kept.map(|it| (fold_key(&it.id), Health::Unknown)).collect();
        all.extend(own);
        all
    }
}

impl LocalCheck {
    /// Returns [`Health::Unknown`] for a check that is critical only because it has not run yet.
    fn health(&self) -> Health {
        match self.record.status.health() {
            Health::Critical if self.definition.is_some() && self.critical_since.is_none() => Health::Unknown,
            health => health,
        }
    }
}
