//! Clock for the tasks of an agent. They pass the current time to the logic, which reads no clock itself.

use std::time::Instant;

#[expect(clippy::disallowed_methods, reason = "the loops read the clock and pass the time on")]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the time in nanoseconds since 1970. `None` if the clock is outside of the valid range.
pub fn unix_nanos() -> Option<u64> {
    chrono::Utc::now().timestamp_nanos_opt().and_then(|nanos| u64::try_from(nanos).ok())
}
