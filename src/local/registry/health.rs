//! The health of this agent's instances according to its own checks.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Local, LocalCheck, Source, recent::Past};
use lictor_catalog::{
    Check, Health, Key, NODE_MAINTENANCE, NodeEntry, RESTORED_SERF_HEALTH, SERF_HEALTH, SERVICE_MAINTENANCE,
    Service, Status, fold_key,
};
use lictor_check::Kind;
use lictor_cluster::node::agent_node::is_shut_down;

/// The state of an instance for an operator, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InstanceState {
    Passing,
    Warning,
    /// A check has not run since its definition has changed.
    Pending,
    Critical,
    Maintenance,
}

impl Local {
    /// Returns each instance with its origin, and with the worst state of its own checks and those of the node.
    pub fn instance_states(&self) -> Vec<(Arc<Service>, Source, InstanceState)> {
        let of_checks = |service: &Key| {
            let checks = self.checks_of(service).into_iter().filter_map(|id| self.checks.get(&id));
            let states = checks.filter(|own| !self.selects_role(&own.record)).map(LocalCheck::state);
            states.max().unwrap_or(InstanceState::Passing)
        };
        let of_node = of_checks(&Key::default());
        self.services
            .iter()
            .map(|(id, own)| (own.service.clone(), own.source, of_checks(id).max(of_node)))
            .collect()
    }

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

    /// Gives the checks without a result their status in the catalog, if the node is from a snapshot of Consul, or if a
    /// permanent host has restarted without saved results. Their initial status would end the sessions that depend on them.
    pub fn adopt_restored_results(&mut self, entry: &NodeEntry) {
        let is_first = !std::mem::replace(&mut self.has_seen_catalog, true);
        let is_alive =
            entry.checks().iter().any(|check| *check.id == *SERF_HEALTH && check.status == Status::Passing);
        let has_restarted = is_first
            && matches!(self.past.as_deref(), Some(Past::Unknown))
            && is_alive
            && !is_shut_down(entry);
        if !has_restarted && !entry.checks().iter().any(|check| *check.id == *RESTORED_SERF_HEALTH) {
            return;
        }
        for stored in entry.all_checks() {
            let Some(own) = self.checks.get_mut(&fold_key(&stored.id)) else { continue };
            if own.definition.is_some() && !own.has_result {
                let (status, output) = (stored.status.clone(), stored.output.clone());
                own.record = Arc::new(Check { status, output, ..Check::clone(&own.record) });
            }
        }
    }
}

impl LocalCheck {
    fn state(&self) -> InstanceState {
        let id = &*self.record.id;
        let has_probe =
            self.definition.as_ref().is_some_and(|own| !matches!(own.kind, Kind::Ttl(_) | Kind::Alias(_)));
        match self.record.status {
            _ if id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE) => InstanceState::Maintenance,
            _ if has_probe && !self.has_current_result => InstanceState::Pending,
            Status::Passing => InstanceState::Passing,
            Status::Warning => InstanceState::Warning,
            Status::Critical | Status::Other(_) => InstanceState::Critical,
        }
    }

    /// Returns [`Health::Unknown`] for a check that is critical only because it has not run yet.
    fn health(&self) -> Health {
        match self.record.status.health() {
            Health::Critical if self.definition.is_some() && self.critical_since.is_none() => Health::Unknown,
            health => health,
        }
    }
}
