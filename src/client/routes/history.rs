//! The responses of `/v1/health/history`.

use serde::{Deserialize, Serialize};

use super::time::Time;
use lictor_catalog::{ChangeCause, Level, Text};

/// The number of a file, and an offset in it.
pub type Position = (u64, u32);

/// The response of `/v1/health/history`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EventList {
    /// Start of the history.
    pub since: Time,
    /// End of the last gap, or empty.
    pub last_gap: String,
    /// Oldest first.
    pub events: Vec<HistoryEvent>,
    pub gaps: Vec<Gap>,
    /// The cursor for older events. Empty if there are none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub next: String,
    /// The position of which `next` is made.
    #[serde(skip)]
    pub position: Option<Position>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HistoryEvent {
    pub time: Time,
    pub status: String,
    pub node: Text,
    pub service: Text,
    #[serde(rename = "ServiceID")]
    pub instance: Text,
    /// Worst status of the own checks of the instance or node. Empty if it was not registered.
    pub before: String,
    pub after: String,
    pub text: String,
    #[serde(rename = "CheckID", skip_serializing_if = "str::is_empty")]
    pub check: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<ChangeCause>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub output: Text,
    /// Whether it may have happened earlier.
    #[serde(rename = "Approximate", skip_serializing_if = "std::ops::Not::not")]
    pub is_approximate: bool,
    /// The number of changes, if the event replaces several of a flapping check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<u32>,
    /// The index of the catalog after the change.
    #[serde(skip_serializing_if = "is_zero")]
    pub index: u64,
}

/// A time in which changes may be missing, or may have a wrong time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Gap {
    pub from: Time,
    pub until: Time,
    pub reason: String,
}

/// The response of `/v1/health/history/instances`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct InstanceList {
    /// Start of the history, or of the part of it that was read.
    pub since: Time,
    pub gaps: Vec<Gap>,
    /// Number of all instances.
    pub total: usize,
    /// A part of the instances, those with the latest outages first.
    pub instances: Vec<InstanceHistory>,
}

/// An instance, or a node if `service` is empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct InstanceHistory {
    pub node: Text,
    pub service: Text,
    #[serde(rename = "ServiceID")]
    pub instance: Text,
    pub registered: Vec<Period>,
    /// Those of its own checks and of its node's checks, oldest first.
    pub outages: Vec<Outage>,
    /// When `lictor-below-min` has kept it in DNS despite an outage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<Period>,
}

/// A period. Without `from` it has begun before the time of the query, and without `until` it lasts beyond it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Period {
    pub from: Option<Time>,
    pub until: Option<Time>,
}

/// A time in which a check did not pass.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Outage {
    pub from: Time,
    /// `None` if it still lasts.
    pub until: Option<Time>,
    pub status: Level,
    #[serde(rename = "CheckID")]
    pub check: Text,
    pub name: Text,
    pub cause: ChangeCause,
    pub output: Text,
    /// Whether it may have begun earlier.
    #[serde(rename = "Approximate")]
    pub is_approximate: bool,
    /// Whether the check selects a role, which the instance did not hold.
    #[serde(rename = "Standby", skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
    /// The number of changes if the check has flapped during this time, and otherwise 0.
    pub changes: u32,
    /// The index of the event with which it has begun.
    #[serde(skip_serializing_if = "is_zero")]
    pub index: u64,
}

/// The response of `/v1/health/history/checks`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckList {
    pub checks: Vec<CheckHistory>,
}

/// A check that fails or flaps. A check of a node is listed for each of its instances.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckHistory {
    pub node: Text,
    pub service: Text,
    #[serde(rename = "ServiceID")]
    pub instance: Text,
    #[serde(rename = "CheckID")]
    pub check: Text,
    pub status: Level,
    pub since: Time,
    /// Whether it may have this status for longer.
    #[serde(rename = "Approximate")]
    pub is_approximate: bool,
    /// The number of changes in the last 10 minutes if it flaps, and otherwise 0.
    pub flaps: u32,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}
