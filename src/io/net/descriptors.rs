//! Notices that this process has no free file descriptors.

use std::{
    io,
    time::{Duration, Instant},
};

use nix::{
    libc::{EMFILE, ENFILE},
    sys::resource::{Resource, getrlimit},
};

use crate::shortage::open_descriptor;

/// Logs that one listener cannot accept connections for lack of file descriptors.
#[derive(Default)]
pub struct AcceptErrors {
    logged_at: Option<Instant>,
}

/// Shortest time between two warnings of one listener.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl AcceptErrors {
    /// Handles the error of an accept. Errors other than a lack of descriptors concern only one connection.
    pub fn record(&mut self, error: &io::Error, now: Instant) {
        if is_lack(error) && self.logged_at.is_none_or(|logged_at| now - logged_at >= LOG_INTERVAL) {
            self.logged_at = Some(now);
            tracing::warn!(
                %error,
                "cannot accept connections, because no file descriptors are free; raise the limit of open files"
            );
        }
    }
}

/// Returns the limit of open files of this process.
pub fn descriptors_max() -> usize {
    if_simulated!(|_world| 65_536);
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Returns whether this process can open another socket or file.
pub fn has_free_descriptor() -> bool {
    !open_descriptor().is_err_and(|error| is_lack(&error))
}

/// Returns whether the process or the system has reached its limit of open files.
fn is_lack(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE))
}
