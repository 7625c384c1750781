//! The clocks of this host. Logic takes the time as an argument, so only the loops around it read them.

#![expect(clippy::disallowed_methods, reason = "only this file reads the wall clock of the system")]

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use chrono::{DateTime, Utc};
use rustls::{pki_types::UnixTime, time_provider::TimeProvider};

/// Returns the monotonic time. It is that of tokio's timers.
#[inline]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the time of the wall clock. It can jump, so it is only for times that are stored, shown or sent.
#[inline]
pub fn wall() -> SystemTime {
    if_simulated!(|world| world.wall_clock());
    SystemTime::now()
}

/// Returns [`wall`] as a date and time.
pub fn utc() -> DateTime<Utc> {
    wall().into()
}

/// Returns [`wall`] as the time since 1970. It is zero if the clock shows an earlier time.
#[inline]
pub fn since_1970() -> Duration {
    wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns [`wall`] for rustls, which compares it with the dates of certificates.
pub fn for_tls() -> Arc<dyn TimeProvider> {
    #[derive(Debug)]
    struct Wall;

    impl TimeProvider for Wall {
        fn current_time(&self) -> Option<UnixTime> {
            Some(UnixTime::since_unix_epoch(since_1970()))
        }
    }
    Arc::new(Wall)
}
