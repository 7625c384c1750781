//! The times that decide whether a name is down.

use std::time::{Duration, Instant};

use lictor_io::clock;

/// Seconds since the start of a [`Stopwatch`]. A time that another agent reports may be negative.
pub type Secs = i64;

/// Interval at which an agent collects its lookups.
pub const ROUND: Duration = Duration::from_secs(2);
/// A name is down once its queries have failed for longer than this.
pub const FAILING_SECS: Secs = 20;
/// A name raises an alarm once the queries of one host have failed for this long.
pub const ALARM_SECS: Secs = 60;
/// Time without a query after which a name is no longer down.
pub const QUIET_SECS: Secs = 300;
/// Time after its last answer for which a name can be down.
pub const DAY_SECS: Secs = 86_400;

pub struct Stopwatch(Instant);

impl Stopwatch {
    pub fn start() -> Stopwatch {
        Stopwatch(clock::now())
    }

    pub fn now(&self) -> Secs {
        clock::now().saturating_duration_since(self.0).as_secs() as Secs
    }
}

pub fn age(time: Secs, now: Secs) -> u32 {
    (now - time).clamp(0, u32::MAX.into()) as u32
}
