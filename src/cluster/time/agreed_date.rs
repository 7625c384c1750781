//! Keeps one wrong clock from deleting anything.

use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use lictor_io::mutex::lock;

/// Largest difference between two clocks that is no problem, in seconds. New certificates are backdated by as much.
pub(crate) const CLOCK_DIFFERENCE_SECS_MAX: u64 = 60;

/// The last date on which a majority of the voters has agreed with this server, and when that was. Clones share it.
#[derive(Clone, Default)]
pub struct AgreedDate(Arc<Mutex<Option<(i64, Instant)>>>);

impl AgreedDate {
    pub(crate) fn set(&self, unix_secs: i64, at: Instant) {
        *lock(&self.0) = Some((unix_secs, at));
    }

    /// Returns whether a current reading of the clock fits that date. It does not after a jump.
    pub(crate) fn confirms(&self, unix_secs: i64) -> bool {
        lock(&self.0).is_some_and(|(agreed, at)| {
            agreed.saturating_add_unsigned(at.elapsed().as_secs()).abs_diff(unix_secs)
                <= CLOCK_DIFFERENCE_SECS_MAX
        })
    }
}
