//! Recognizes what a snapshot of Consul has brought to lictor, and keeps its sessions alive while their nodes follow Consul.
//!
//! A session ends with its node, and when one of its checks becomes critical or is removed. Consul does all of that when
//! a host leaves in order to move. So the import never writes these changes, and takes the instances out of DNS with checks
//! on which no session depends.

use std::{borrow::Cow, collections::BTreeSet};

use serde::{Deserialize, Serialize};

use super::rows::{Check, MARKER, Node, Service};
use lictor_catalog::{RESTORED_SERF_HEALTH, check_meta};

/// The snapshot of Consul that lictor has restored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Restored {
    pub datacenter: String,
    /// Index of the snapshot. In both catalogs, only its objects have no higher one.
    pub index: u64,
    /// The sessions of the snapshot that lictor still has.
    pub sessions: Vec<Session>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Session {
    pub node: String,
    /// IDs of the checks on which the session depends.
    pub checks: Vec<String>,
    /// IDs of the instances that have these checks.
    pub instances: Vec<String>,
}

/// The checks on which the restored sessions of a node depend, and their instances. The IDs are in lower case.
#[derive(Default)]
pub(super) struct SessionChecks {
    checks: BTreeSet<String>,
    instances: BTreeSet<String>,
}

/// Prefix of the check that shows a failure in place of a check of a session.
const FAILED_PREFIX: &str = "consul-failed:";
/// Prefix of the check that takes an instance out of DNS which only stays for a session.
const REMOVED_PREFIX: &str = "consul-removed:";

impl Restored {
    /// Returns whether a node of lictor is still as the snapshot had it.
    pub(super) fn has_node(&self, node: &Node) -> bool {
        (1..=self.index).contains(&node.modify_index.0)
    }

    /// Returns whether an instance of lictor is still as the snapshot had it, and can be marked as a copy.
    pub(super) fn has_instance(&self, service: &Service) -> bool {
        // lictor itself modifies an instance of the mesh, when it assigns a virtual address.
        let index = if service.is_in_mesh() { service.create_index } else { service.modify_index };
        let pairs = service.meta.0.iter().map(|(key, value)| (&**key, &**value));
        (1..=self.index).contains(&index.0)
            && !service.meta.0.contains_key(MARKER)
            && check_meta(Vec::from_iter(pairs.chain([(MARKER, "")])).into_iter()).is_ok()
    }
}

impl SessionChecks {
    pub fn add(&mut self, session: &Session) {
        self.checks.extend(session.checks.iter().map(|id| id.to_lowercase()));
        self.instances.extend(session.instances.iter().map(|id| id.to_lowercase()));
    }

    /// Returns whether a session would end with an instance.
    pub fn need(&self, service: &Service) -> bool {
        self.instances.contains(&service.id.to_lowercase())
    }

    fn contains(&self, check: &Check) -> bool {
        self.checks.contains(&check.id.to_lowercase())
    }

    /// Returns the checks to write instead of `wanted`, so that no session ends. `current` are those of the same node or
    /// instance in lictor.
    pub fn spare<'a>(&self, wanted: Vec<Cow<'a, Check>>, current: &[&'a Check]) -> Vec<Cow<'a, Check>> {
        let mut checks = wanted;
        for check in &mut checks {
            if self.contains(check) && !["passing", "warning"].contains(&&*check.status) {
                check.to_mut().id.insert_str(0, FAILED_PREFIX);
            }
        }
        for check in current.iter().filter(|check| self.contains(check) || check.id == RESTORED_SERF_HEALTH) {
            if !checks.iter().any(|other| other.id.eq_ignore_ascii_case(&check.id)) {
                checks.push(Cow::Borrowed(*check));
            }
        }
        checks
    }
}

/// Returns the check for an instance that Consul no longer has, and that stays because a session depends on it.
pub(super) fn removal_check(service: &Service) -> Check {
    Check {
        id: format!("{REMOVED_PREFIX}{}", service.id),
        name: "Registered in Consul".into(),
        status: "critical".into(),
        output: "This instance is no longer imported. It stays because a restored session depends on it"
            .into(),
        service_id: service.id.clone(),
        ..Check::default()
    }
}

pub(super) fn is_removal_check(check: &Check) -> bool {
    check.id.starts_with(REMOVED_PREFIX)
}
