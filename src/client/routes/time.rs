//! A point in time, as the routes of lictor take and return it.

use std::fmt;

use chrono::{DateTime, SecondsFormat, Utc};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::typed_time::TypedTime;

/// Milliseconds since 1970. In JSON, it has the format of RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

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
