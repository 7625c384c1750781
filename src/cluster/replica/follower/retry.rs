//! Gets the next stream of changes, counts the failed attempts, and pauses between them.

use std::time::Duration;

use crate::replica::choice::Search;
use lictor_catalog::Secret;
use lictor_io::{backoff::Backoff, supervisor::Job};
use lictor_rpc::{CallError, Client, ReplicaDials, ReplicaRequest, ReplicaStream};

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
    pub(super) dials: ReplicaDials,
    /// The stream of a server that has fallen silent, with its token. It stays open until another server responds.
    pub(super) silent: Option<(ReplicaStream, Secret)>,
    /// The jobs that succeed with each batch that is applied.
    pub(super) jobs: Vec<Job>,
}

/// A stream from which the replica can continue.
pub(super) struct Connected {
    pub stream: ReplicaStream,
    /// Whether this is the former stream, whose server was silent.
    pub is_resumed: bool,
}

impl Retry {
    /// Asks each server once, unless the silent one continues meanwhile.
    pub(super) async fn connect(
        &mut self,
        servers: &Client,
        request: ReplicaRequest,
    ) -> Result<Connected, CallError> {
        self.silent.take_if(|(_, token)| *token != request.token);
        let opened = tokio::select! {
            biased;
            () = continues(&mut self.silent) => None,
            opened = self.dials.ask_each(servers, request, &self.search.tried) => Some(opened?),
        };
        self.dials = ReplicaDials::default();
        let is_resumed = opened.is_none();
        let former = self.silent.take().map(|(stream, _)| stream);
        Ok(Connected { stream: opened.or(former).expect("only an open stream continues"), is_resumed })
    }

    pub(super) async fn pause(&mut self, servers: &Client, datacenter: &str, error: &CallError) {
        let mut pause = RETRY.random_pause(self.failures, fastrand::f64());
        // All followers notice the silence of a server together, and it may only be slow.
        if self.failures == 0 && self.silent.is_some() {
            pause += servers.spread();
        }
        self.failures += 1;
        if self.failures == FAILURES_UNTIL_WARNING {
            tracing::warn!(datacenter, %error, "cannot receive catalog changes from any server, will retry: DNS responses may be outdated");
        }
        tokio::select! {
            biased;
            () = continues(&mut self.silent) => {}
            () = self.dials.pause(servers, pause) => {}
        }
    }

    pub(super) fn succeeded(&mut self, datacenter: &str) {
        (self.needs_complete_copy, self.rejections, self.too_large) = (false, 0, 0);
        self.jobs.iter().for_each(Job::succeeded);
        if std::mem::take(&mut self.failures) >= FAILURES_UNTIL_WARNING {
            tracing::info!(datacenter, "catalog changes are received again");
        }
    }
}

/// Returns once the silent server sends again. If its connection ends, the stream is dropped, and this never returns.
async fn continues(silent: &mut Option<(ReplicaStream, Secret)>) {
    if let Some((stream, _)) = silent
        && stream.ready().await.is_ok()
    {
        return;
    }
    *silent = None;
    std::future::pending().await
}
