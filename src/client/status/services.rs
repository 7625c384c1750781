//! Decides whether a service is down or degraded, and since when.

use std::{cmp::Reverse, collections::BTreeSet, slice};

use serde::{Deserialize, Serialize};

use crate::routes::{CheckHistory, Counts, HealthNumbers, ServiceSummary, Time};
use lictor_catalog::{HOST_SHUTDOWN, Level, is_maintenance_id};
use lictor_check::SIDECAR_SUFFIX;

/// The health of a service together with its sidecars.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceHealth {
    pub name: String,
    pub condition: Condition,
    /// Whether maintenance mode is the only reason for the condition.
    #[serde(rename = "Planned", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_planned: bool,
    pub counts: Counts,
    pub sidecars: Counts,
    /// The last check to take an instance out if the service is down, and otherwise the first that failed.
    /// Instances in maintenance mode count only if no other one fails. `None` if no server knows such a check.
    pub cause: Option<CheckHistory>,
    /// Sentences that say why the service is down, apart from its checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
    /// Time of the first failed query for a name in `reasons`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unanswered_since: Option<Time>,
    /// Whether it is down only because of lookups that have failed for less than a minute.
    #[serde(rename = "Brief", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_brief: bool,
    /// Empty unless this is a service of another datacenter, which the hosts of this one look up.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub datacenter: String,
}

/// Health of a service as a whole, from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// All instances or all sidecars are critical, or a name in use has no answer.
    Down,
    /// An instance or a sidecar does not pass, but the service can be reached.
    Degraded,
    #[default]
    Healthy,
}

/// The instances in maintenance mode, each as its node and its ID.
pub(super) struct InMaintenance<'a>(BTreeSet<(&'a str, &'a str)>);

impl ServiceHealth {
    pub(super) fn new(
        service: &ServiceSummary,
        history: &[CheckHistory],
        in_maintenance: &InMaintenance<'_>,
    ) -> ServiceHealth {
        let own = service.numbers;
        let sidecars = service.sidecars.unwrap_or_default();
        let condition = Condition::of(own.into()).min(Condition::of(sidecars.into()));
        let is_planned = condition != Condition::Healthy && !own.has_failure() && !sidecars.has_failure();

        // The cause is among the instances or among the sidecars, whichever are worse.
        let rank = |numbers: HealthNumbers| (!numbers.has_failure(), Condition::of(numbers.into()));
        let names =
            if rank(own) <= rank(sidecars) { slice::from_ref(&service.name) } else { &service.sidecar_names };
        let is_excused = |check: &CheckHistory| !is_planned && in_maintenance.contains(check);
        let failing = history.iter().filter(|check| {
            check.status != Level::Passing
                && names.iter().any(|name| name.eq_ignore_ascii_case(&check.service))
                && !is_excused(check)
        });
        let cause = match condition {
            Condition::Down => last_instance_to_fail(failing),
            Condition::Degraded => failing.min_by_key(|check| (check.since, Reverse(check.status))),
            Condition::Healthy => None,
        };
        let cause = cause.cloned();
        ServiceHealth {
            name: service.name.clone(),
            condition,
            is_planned,
            counts: own.into(),
            sidecars: sidecars.into(),
            cause,
            ..ServiceHealth::default()
        }
    }

    /// Returns whether the service is down or degraded, and not only because of maintenance mode.
    pub fn is_failing(&self) -> bool {
        self.condition != Condition::Healthy && !self.is_planned
    }
}

impl<'a> InMaintenance<'a> {
    pub fn new(history: &'a [CheckHistory]) -> Self {
        let enabling = history.iter().filter(|check| {
            check.status == Level::Critical
                && is_maintenance_id(&check.check)
                && *check.check != *HOST_SHUTDOWN
        });
        InMaintenance(enabling.map(|check| (&*check.node, &*check.instance)).collect())
    }

    /// Returns whether a check belongs to one of the instances, or to its sidecar.
    fn contains(&self, check: &CheckHistory) -> bool {
        let owner = check.instance.strip_suffix(SIDECAR_SUFFIX);
        owner.into_iter().chain([&*check.instance]).any(|id| self.0.contains(&(&*check.node, id)))
    }
}

impl Condition {
    pub fn of(counts: Counts) -> Condition {
        if counts.passing == counts.instances {
            Condition::Healthy
        } else if counts.critical == counts.instances {
            Condition::Down
        } else {
            Condition::Degraded
        }
    }
}

/// Returns the first critical check of the instance that was the last to fail.
fn last_instance_to_fail<'a>(checks: impl Iterator<Item = &'a CheckHistory>) -> Option<&'a CheckHistory> {
    let mut critical = Vec::from_iter(checks.filter(|check| check.status == Level::Critical));
    critical.sort_by_key(|check| (&check.node, &check.instance, check.since));
    critical.dedup_by_key(|check| (&check.node, &check.instance));
    critical.into_iter().max_by_key(|check| check.since)
}
