//! Asks other servers to describe themselves, and keeps their last responses for the comparisons between servers.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use lictor_io::mutex::lock;
use lictor_rpc::{CallError, Client, Description};

/// The last response of each server, and when it has arrived. Clones share them.
#[derive(Clone, Default)]
pub struct Poll(Arc<Mutex<BTreeMap<SocketAddr, (Instant, Description)>>>);

/// Interval at which the leader asks all servers, and each follower its leader.
pub const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Age at which a response does not count any more. It allows for one slow request.
pub const ANSWER_AGE_MAX: Duration = Duration::from_secs(5);

impl Poll {
    pub async fn ask(&self, rpc: &Client, server: SocketAddr) -> Result<Description, CallError> {
        lock(&self.0).retain(|_, (arrived, _)| arrived.elapsed() <= ANSWER_AGE_MAX);
        let described = rpc.describe(server).await.inspect_err(|_| self.forget(server))?;
        lock(&self.0).insert(server, (Instant::now(), Description { problems: Vec::new(), ..described }));
        Ok(described)
    }

    /// Forgets the response of a server that has not responded again in time.
    pub fn forget(&self, server: SocketAddr) {
        lock(&self.0).remove(&server);
    }

    /// Returns the last responses of all servers that still respond, without their problems.
    pub fn all(&self) -> Vec<Description> {
        let servers = Vec::from_iter(lock(&self.0).keys().copied());
        servers.into_iter().filter_map(|server| self.last(server)).collect()
    }

    /// Returns the last response of a server without its problems. Its clock is advanced to the present.
    pub fn last(&self, server: SocketAddr) -> Option<Description> {
        let (arrived, mut described) = lock(&self.0).get(&server)?.clone();
        if let Some(secs) = &mut described.report.unix_secs {
            *secs = secs.saturating_add_unsigned(arrived.elapsed().as_secs());
        }
        (arrived.elapsed() <= ANSWER_AGE_MAX).then_some(described)
    }
}
