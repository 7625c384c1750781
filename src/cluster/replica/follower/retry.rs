//! Counts the failed attempts to follow a server, and pauses between them.

use std::time::Duration;

use tokio::time::sleep;

use crate::replica::choice::Search;
use lictor_io::{backoff::Backoff, supervisor::Job};
use lictor_rpc::CallError;

/// Pauses between attempts to reach a server.
pub(super) const RETRY: Backoff =
    Backoff::doubling(Duration::from_millis(100), Duration::from_secs(1)).with_jitter(0.5, 1.0);
/// Number of failed attempts after which a warning is logged. They take about three seconds.
const FAILURES_UNTIL_WARNING: u32 = 6;

/// Pauses between attempts to reach a server, and logs longer interruptions once.
#[derive(Default)]
pub(super) struct Retry {
    failures: u32,
    /// Number of times that the servers have rejected the token since they last accepted it.
    pub(super) rejections: u32,
    /// Whether the last changes did not fit. A complete copy may help.
    pub(super) needs_complete_copy: bool,
    /// Number of times in a row that the catalog was too large.
    pub(super) too_large: u32,
    pub(super) search: Search,
    /// The jobs that succeed with each batch that is applied.
    pub(super) jobs: Vec<Job>,
}

impl Retry {
    pub(super) async fn pause(&mut self, datacenter: &str, error: &CallError) {
        let pause = RETRY.random_pause(self.failures, fastrand::f64());
        self.failures += 1;
        if self.failures == FAILURES_UNTIL_WARNING {
            tracing::warn!(datacenter, %error, "cannot receive catalog changes from any server, will retry: DNS responses may be outdated");
        }
        sleep(pause).await;
    }

    pub(super) fn succeeded(&mut self, datacenter: &str) {
        (self.needs_complete_copy, self.rejections, self.too_large) = (false, 0, 0);
        self.jobs.iter().for_each(Job::succeeded);
        if std::mem::take(&mut self.failures) >= FAILURES_UNTIL_WARNING {
            tracing::info!(datacenter, "catalog changes are received again");
        }
    }
}
