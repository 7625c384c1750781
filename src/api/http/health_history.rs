//! The history of health that a server keeps: what the HTTP API asks of it, and the responses, which commands also read.

use std::fmt;

use chrono::{DateTime, SecondsFormat, Utc};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::typed_time::TypedTime;
use lictor_catalog::{ChangeCause, Level, Text, View, acl::Resource};

/// A history, as the HTTP API sees it. Errors are texts for the client.
pub trait HealthHistory: Send + Sync {
    /// Returns the newest `limit` events. With `before`, they are older than that position of an earlier response.
    fn events(&self, query: HistoryQuery, limit: usize, before: Option<Position>) -> Reading<'_, EventList>;

    /// Returns the instances in the time of the query, with their outages.
    fn instances(&self, query: HistoryQuery) -> Reading<'_, InstanceList>;

    /// Returns the checks that fail or flap now. It reads no file.
    fn checks(&self, query: HistoryQuery) -> Reading<'_, Vec<CheckHistory>>;
}

pub type Reading<'a, T> = futures_util::future::BoxFuture<'a, Result<T, String>>;

/// Selects a part of a history.
pub struct HistoryQuery {
    /// The catalog, with the rights of the caller.
    pub view: View,
    /// Empty for all services.
    pub services: Vec<String>,
    pub node: Option<String>,
    /// Only lists of instances use it.
    pub tag: Option<String>,
    pub since: Time,
    pub until: Time,
}

/// The number of a file, and an offset in it.
pub type Position = (u64, u32);

/// Milliseconds since 1970. In JSON, it has the format of RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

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

impl HistoryQuery {
    /// Returns whether the caller may read about this service on this node. `service` is empty for the node itself.
    pub fn may_read(&self, node: &str, service: &str) -> bool {
        self.view.has(Resource::Node, node)
            && (service.is_empty() || self.view.has(Resource::Service, service))
    }

    /// Returns whether the query selects this service on this node, and the caller may read it. It selects a node
    /// whatever services that has.
    pub fn selects(&self, node: &str, service: &str) -> bool {
        let has_service = || self.services.iter().any(|wanted| wanted.eq_ignore_ascii_case(service));
        self.node.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(node))
            && (service.is_empty() || self.services.is_empty() || has_service())
            && self.may_read(node, service)
    }
}

impl Time {
    pub const SECOND: i64 = 1000;
    pub const MINUTE: i64 = 60 * Time::SECOND;
    pub const DAY: i64 = 24 * 60 * Time::MINUTE;

    pub fn now() -> Time {
        Time(lictor_io::clock::since_1970().as_millis() as i64)
    }

    /// Returns the first and the last millisecond of a [`TypedTime`].
    ///
    /// # Errors
    /// Says which forms are expected.
    pub fn parse(text: &str, now: Time) -> Result<(Time, Time), String> {
        let typed = TypedTime::parse(text, now.0).map_err(|error| error.to_string())?;
        Ok((Time(typed.first), Time(typed.last)))
    }

    /// Returns the time of day in UTC, with the date unless it is in the 24 hours before `now`.
    pub fn short(self, now: Time) -> String {
        let is_recent = (-Time::MINUTE..Time::DAY).contains(&(now.0 - self.0));
        self.utc().format(if is_recent { "%T" } else { "%F %T" }).to_string()
    }

    pub fn utc(self) -> DateTime<Utc> {
        DateTime::from_timestamp_millis(self.0).unwrap_or_default()
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.utc().to_rfc3339_opts(SecondsFormat::Millis, true))
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        let time = DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?);
        time.map(|time| Time(time.timestamp_millis())).map_err(D::Error::custom)
    }
}
