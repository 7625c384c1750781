//! Finds the changes of health between two versions of the catalog, for the history that servers keep.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Check, HashMap, Health, Instance, Key, NODE_MAINTENANCE, NodeEntry, RESTORED_SERF_HEALTH,
    RecordKey, RowKey, SERF_HEALTH, SERVICE_MAINTENANCE, Text,
    config_entry::{DnsPolicy, EntryKind},
    fold, output_or_reason,
};

/// The nodes, instances and checks of one version of the catalog. It is cheap to create.
#[derive(Clone, Default)]
pub struct CatalogHealth {
    index: u64,
    nodes: HashMap<Key, Arc<NodeEntry>>,
    policies: imbl::OrdMap<Key, Arc<DnsPolicy>>,
}

/// A new status of a check, or without `check` the registration or removal of a node or an instance. It is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthChange {
    /// Milliseconds since 1970.
    pub time: i64,
    /// Index of the catalog after the log entry with this change.
    pub index: u64,
    pub node: Text,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub service: Text,
    /// ID of the instance. Empty if the change is about the node.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub instance: Text,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub check: Text,
    /// Name of the check, or its ID if it has none.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub name: Text,
    /// Status of the check before and after the change. `None` means that it does not exist.
    pub status: [Option<Level>; 2],
    /// Worst status of the own checks of the instance or node, in the same form.
    pub health: [Option<Level>; 2],
    pub cause: ChangeCause,
    /// The first line of the check's output, or the reason for maintenance.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub output: Text,
    /// Whether the change may have happened earlier than `time`.
    #[serde(rename = "approximate", skip_serializing_if = "std::ops::Not::not")]
    pub is_approximate: bool,
    /// Set if this is the last of several changes of a flapping check. `status` and `health` then span all of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merged: Option<MergedChanges>,
    /// The tags that an instance had until it was removed, or got others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_tags: Option<Arc<[Text]>>,
    /// Whether an instance was removed together with the node of its agent.
    #[serde(rename = "left", skip_serializing_if = "std::ops::Not::not")]
    pub has_host_left: bool,
    /// Set if only [`CatalogHealth::share`] of the service has changed, from this value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_share: Option<u8>,
}

/// Changes of a check that are only counted.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct MergedChanges {
    pub count: u32,
    /// Time of the first one.
    pub from: i64,
    pub worst: Level,
}

/// A status. A non-standard one counts as a warning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[default]
    Passing,
    Warning,
    Critical,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeCause {
    #[default]
    Check,
    /// The agent of the node has failed, or has returned.
    Host,
    Maintenance,
    Registration,
    Removal,
}

/// A node or an instance, with its own checks, which are sorted by ID.
#[derive(Clone, Copy)]
struct Owner<'a> {
    node: &'a Text,
    instance: Option<&'a Instance>,
    checks: &'a [Arc<Check>],
}

/// Maximum length of a check's output and of its name in the history. The rest is left out.
const OUTPUT_BYTES_MAX: usize = 300;

impl CatalogHealth {
    pub fn of(catalog: &Catalog) -> CatalogHealth {
        CatalogHealth {
            index: catalog.index,
            nodes: catalog.nodes.clone(),
            policies: catalog.dns_policy_map(),
        }
    }

    /// Returns the healthy percentage below which DNS returns the failing instances of a service. 0 if it never does.
    pub fn share(&self, service: &str) -> u8 {
        let policy = self.policies.get(service).filter(|policy| policy.allows_failing);
        policy.map_or(0, |policy| policy.healthy_percent_min)
    }

    pub fn index(&self) -> u64 {
        self.index
    }

    /// Adds the changes of a row since an earlier version to a list. They have no time and no index yet.
    pub fn compare(&self, former: &CatalogHealth, row: &RowKey, changes: &mut Vec<HealthChange>) {
        let (node, instance) = match row {
            RowKey::Node(node) => (node, ""),
            RowKey::Instance(node, id) => (node, &**id),
            RowKey::Record(RecordKey::ConfigEntries((EntryKind::ServiceDefaults, service)))
                if self.share(service) != former.share(service) =>
            {
                let former_share = Some(former.share(service));
                return changes.push(HealthChange {
                    service: service.clone(),
                    former_share,
                    ..HealthChange::default()
                });
            }
            _ => return,
        };
        let (before, after) = (former.owner(node, instance), self.owner(node, instance));
        if before.zip(after).is_some_and(|(before, after)| before.service() != after.service()) {
            // The ID now belongs to another service.
            compare_owners(before, None, changes);
            compare_owners(None, after, changes);
        } else {
            compare_owners(before, after, changes);
        }
        let is_removed = !instance.is_empty() && before.is_some() && after.is_none();
        if let Some(removal) = changes.last_mut().filter(|_| is_removed && !self.nodes.contains_key(node)) {
            removal.has_host_left =
                former.owner(node, "").is_some_and(|node| node.find(SERF_HEALTH).is_some());
        }
    }

    /// Returns each check that does not pass, as if it had passed until now.
    pub fn failures(&self) -> impl Iterator<Item = HealthChange> {
        let owners = self.nodes.values().flat_map(|entry| {
            [Owner::of_node(entry)].into_iter().chain(entry.instances().map(|it| Owner::of_instance(it)))
        });
        owners.flat_map(|owner| {
            owner.checks.iter().filter(|check| Level::of(check) != Level::Passing).map(move |check| {
                let status = [Some(Level::Passing), Some(Level::of(check))];
                owner.check_change(check, status, [Some(Level::Passing), Some(owner.health())])
            })
        })
    }

    /// Returns the change that has ended a failure which this version does not have.
    pub fn end_of(&self, failure: &HealthChange) -> HealthChange {
        let owner = self.owner(&fold(&failure.node), &fold(&failure.instance));
        let owner = owner.filter(|owner| owner.service() == failure.service);
        let check = owner.and_then(|owner| owner.find(&failure.check));
        HealthChange {
            status: [failure.status[1], check.map(|check| Level::of(check))],
            health: [failure.health[1], owner.map(Owner::health)],
            cause: check.map_or(ChangeCause::Removal, |check| cause_of(check)),
            output: Text::default(),
            merged: None,
            ..failure.clone()
        }
    }

    /// Returns an instance, or the node if `instance` is empty. Both names must be lower-cased.
    fn owner(&self, node: &str, instance: &str) -> Option<Owner<'_>> {
        let entry = self.nodes.get(node)?;
        if instance.is_empty() {
            return Some(Owner::of_node(entry));
        }
        entry.instance(instance).map(|instance| Owner::of_instance(instance))
    }
}

impl HealthChange {
    /// Returns whether the check does not pass after this change.
    pub fn is_failure(&self) -> bool {
        self.status[1] > Some(Level::Passing)
    }
}

impl Level {
    /// Returns the level of a check. An unknown status counts as a warning.
    pub fn of(check: &Check) -> Level {
        match check.status.health() {
            Health::Passing => Level::Passing,
            Health::Warning | Health::Unknown => Level::Warning,
            Health::Critical => Level::Critical,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Level::Passing => "passing",
            Level::Warning => "warning",
            Level::Critical => "critical",
        }
    }
}

impl<'a> Owner<'a> {
    fn of_node(entry: &'a NodeEntry) -> Owner<'a> {
        Owner { node: &entry.node.name, instance: None, checks: &entry.checks }
    }

    fn of_instance(instance: &'a Instance) -> Owner<'a> {
        Owner { node: &instance.node.name, instance: Some(instance), checks: &instance.checks }
    }

    fn service(self) -> Text {
        self.instance.map(|instance| instance.service.name.clone()).unwrap_or_default()
    }

    fn health(self) -> Level {
        self.checks.iter().map(|check| Level::of(check)).max().unwrap_or_default()
    }

    fn find(self, id: &str) -> Option<&'a Arc<Check>> {
        self.checks.binary_search_by(|check| (*check.id).cmp(id)).ok().map(|at| &self.checks[at])
    }

    fn change(self, cause: ChangeCause, health: [Option<Level>; 2]) -> HealthChange {
        HealthChange {
            node: self.node.clone(),
            service: self.service(),
            instance: self.instance.map(|instance| instance.service.id.clone()).unwrap_or_default(),
            health,
            cause,
            ..HealthChange::default()
        }
    }

    fn check_change(
        self,
        check: &Check,
        status: [Option<Level>; 2],
        health: [Option<Level>; 2],
    ) -> HealthChange {
        let cause = match (cause_of(check), status) {
            (ChangeCause::Check, [None, _]) => ChangeCause::Registration,
            (ChangeCause::Check, [_, None]) => ChangeCause::Removal,
            (cause, _) => cause,
        };
        HealthChange {
            check: check.id.clone(),
            name: first_line(check.name_or_id()),
            status,
            output: status[1].map(|_| first_line(output_or_reason(check))).unwrap_or_default(),
            ..self.change(cause, health)
        }
    }
}

fn compare_owners(before: Option<Owner>, after: Option<Owner>, changes: &mut Vec<HealthChange>) {
    let Some(owner) = after.or(before) else { return };
    let health = [before.map(Owner::health), after.map(Owner::health)];
    if before.is_none() {
        changes.push(owner.change(ChangeCause::Registration, health));
    }
    for check in after.iter().flat_map(|after| after.checks) {
        let former = before.and_then(|before| before.find(&check.id)).map(|former| Level::of(former));
        if former.unwrap_or_default() != Level::of(check) {
            changes.push(owner.check_change(check, [former, Some(Level::of(check))], health));
        }
    }
    for check in before.iter().flat_map(|before| before.checks) {
        if Level::of(check) != Level::Passing && after.and_then(|after| after.find(&check.id)).is_none() {
            changes.push(owner.check_change(check, [Some(Level::of(check)), None], health));
        }
    }
    let [former_tags, tags] = [before, after].map(|owner| Some(&owner?.instance?.service.tags));
    if after.is_none() || before.is_some() && former_tags != tags {
        let cause = if after.is_none() { ChangeCause::Removal } else { ChangeCause::Registration };
        changes.push(HealthChange { former_tags: former_tags.cloned(), ..owner.change(cause, health) });
    }
}

fn cause_of(check: &Check) -> ChangeCause {
    match &*check.id {
        id if id == SERF_HEALTH || id == RESTORED_SERF_HEALTH => ChangeCause::Host,
        id if id == NODE_MAINTENANCE || id.starts_with(SERVICE_MAINTENANCE) => ChangeCause::Maintenance,
        _ => ChangeCause::Check,
    }
}

fn first_line(text: &str) -> Text {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line[..line.floor_char_boundary(OUTPUT_BYTES_MAX)].into()
}
