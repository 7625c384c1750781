//! Clock for the tasks of an agent. They pass the current time to the logic, which reads no clock itself.

use lictor_io::clock;
use std::time::Instant;

pub fn now() -> Instant {
    clock::now()
}

/// Returns the time in nanoseconds since 1970. `None` if the clock is outside of the valid range.
pub fn unix_nanos() -> Option<u64> {
    clock::utc().timestamp_nanos_opt().and_then(|nanos| u64::try_from(nanos).ok())
}
