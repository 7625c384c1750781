//! The use of one feed by a request or a stream.

use std::{future::pending, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{MeshError, Snapshot, feed::Feed, table::SharedFeed};

/// Reads a feed. The feed counts as used while a reader exists.
pub struct Reader {
    pub(super) feed: watch::Receiver<Feed>,
    /// Keeps the channel open, also after the feed was removed.
    _shared: SharedFeed,
    /// Number of the refresh for which the request waits.
    refresh: u64,
    grace: Option<Duration>,
}

impl Reader {
    pub(super) fn new(shared: SharedFeed, refresh: u64, grace: Option<Duration>) -> Reader {
        Reader { feed: shared.subscribe(), _shared: shared, refresh, grace }
    }

    /// Returns until when the reader waits for the refresh that it needs. `None` if that refresh has ended.
    pub fn refresh_deadline(&mut self, now: Instant) -> Option<Instant> {
        let feed = self.feed.borrow_and_update();
        (!feed.is_refreshed(self.refresh)).then(|| feed.refresh_deadline(now))
    }

    /// Waits for the refresh that this request needs, but not beyond `limit`.
    pub(super) async fn refreshed(&mut self, stop: &CancellationToken, limit: Option<Instant>) {
        let Some(deadline) = self.refresh_deadline(Instant::now()) else { return };
        let refresh = self.refresh;
        let refreshed = async { drop(self.feed.wait_for(|feed| feed.is_refreshed(refresh)).await) };
        let deadline = limit.map_or(deadline, |limit| limit.min(deadline));
        let _is_late = timeout_at(deadline, stop.run_until_cancelled(refreshed)).await;
    }

    /// Returns the current value. `clock` returns the seconds since 1970.
    pub fn read(&mut self, clock: fn() -> i64) -> Result<Snapshot, MeshError> {
        self.feed.borrow_and_update().read(Instant::now(), clock(), self.grace)
    }

    /// Returns whether the feed gets no more changes. A new reader starts another one.
    pub fn is_ended(&self) -> bool {
        self.feed.borrow().is_ended()
    }

    /// Returns a future that completes when the feed may have changed since it was read.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut feed = self.feed.clone();
        async move {
            if feed.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }
}
