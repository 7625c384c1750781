//! Remembers that the system has refused file descriptors, memory or processes to an agent.

use std::{
    fs::File,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use chrono::{DateTime, Utc};
use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
use tokio::time::Instant;

use crate::{clock, mutex::lock, net::reason};

/// The lack of resources of one agent. Clones share it.
#[derive(Clone, Default)]
pub struct Shortage(Arc<Mutex<State>>);

/// A time in which the system has kept refusing resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    pub since: DateTime<Utc>,
    /// The latest error, such as `too many open files`.
    pub cause: String,
    /// Time of the latest error.
    latest: Instant,
}

#[derive(Default)]
struct State {
    episode: Option<Episode>,
    /// The last time at which no file descriptor was free.
    without_descriptors: Option<Instant>,
}

/// Time for which a lack of file descriptors, memory or processes stays a problem after its end. An agent without
/// descriptors cannot answer `lictor status`.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(45);

impl Shortage {
    /// Records that the system has refused a resource with this error.
    pub fn record(&self, error: &io::Error) {
        let (latest, cause) = (Instant::now(), reason(error));
        let since = self.current().map(|episode| episode.since).unwrap_or_else(|| {
            tracing::warn!(error = cause, "this agent has run out of file descriptors, memory or processes");
            clock::utc()
        });
        let mut state = lock(&self.0);
        state.episode = Some(Episode { since, cause, latest });
        if matches!(error.raw_os_error(), Some(EMFILE | ENFILE)) {
            state.without_descriptors = Some(latest);
        }
    }

    /// Tests whether a file descriptor is free, and records it if none is.
    pub fn test_descriptors(&self) {
        if let Err(error) = open_descriptor()
            && is_shortage(&error)
        {
            self.record(&error);
        }
    }

    /// Returns the episode that lasts, or that has ended less than [`REMEMBERED_FOR`] ago.
    pub fn current(&self) -> Option<Episode> {
        lock(&self.0).episode.clone().filter(|episode| episode.latest.elapsed() < REMEMBERED_FOR)
    }

    /// Returns the last time at which no file descriptor was free.
    pub fn without_descriptors(&self) -> Option<Instant> {
        lock(&self.0).without_descriptors
    }
}

/// Returns whether an error says that this process or its host lacks file descriptors or memory.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM))
}

/// Opens a file descriptor, and closes it again.
pub(crate) fn open_descriptor() -> io::Result<()> {
    if_simulated!(|world| world.bind((std::net::Ipv4Addr::UNSPECIFIED, 0).into()).map(drop));
    File::open("/").map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn episode_lasts_until_no_error_has_occurred_for_a_while() {
        let shortage = Shortage::default();
        shortage.test_descriptors();
        assert_eq!(shortage.current(), None);
        shortage.record(&io::Error::from_raw_os_error(ENOMEM));
        assert_eq!(shortage.without_descriptors(), None);
        let since = shortage.current().unwrap().since;
        advance(REMEMBERED_FOR / 2).await;
        shortage.record(&io::Error::from_raw_os_error(ENFILE));
        assert_eq!(shortage.without_descriptors(), Some(Instant::now()));
        advance(REMEMBERED_FOR / 2).await;
        assert_eq!(shortage.current().map(|episode| episode.since), Some(since));
        advance(REMEMBERED_FOR / 2).await;
        assert_eq!(shortage.current(), None);
    }
}
