//! What the listeners and connections of a proxy share.

use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit};
use tokio::{runtime::Handle, sync::watch};
use tokio_util::task::TaskTracker;

use super::credentials::Credentials;
use lictor_catalog::config_entry::IntentionList;
use lictor_io::{
    net::{ClientLimiter, ClientLimits, Permit},
    task::SpawnBoxed,
};

/// The last value that the agent has sent. `None` until there is one.
pub type Latest<T> = watch::Receiver<Option<Arc<T>>>;

pub struct Shared {
    pub credentials: Latest<Credentials>,
    pub intentions: Latest<IntentionList>,
    pub workers: Workers,
}

/// The threads that run the connections.
#[derive(Clone)]
pub struct Workers {
    pub runtime: Handle,
    /// Limit of the connections of all listeners.
    pub connections: Limit,
    tasks: TaskTracker,
}

/// Limits a number of connections.
#[derive(Clone)]
pub struct Limit {
    pub max: usize,
    used: Arc<ClientLimiter>,
}

/// File descriptors that are kept for listeners and for requests to the agent.
const RESERVED_FILES: u64 = 128;

impl Workers {
    pub fn new(runtime: Handle) -> Workers {
        let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
        // Each connection has two sockets.
        let max = usize::try_from(files.saturating_sub(RESERVED_FILES) / 2).unwrap_or(usize::MAX);
        Workers { runtime, connections: Limit::new(max.max(8)), tasks: TaskTracker::new() }
    }

    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let _runtime = self.runtime.enter();
        self.tasks.spawn_boxed(connection);
    }

    /// Waits until all connections have ended.
    pub async fn finish(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Limit {
    pub fn new(max: usize) -> Limit {
        Limit { max, used: Arc::default() }
    }

    /// Returns a permit for one connection.
    ///
    /// # Errors
    /// If the limit is reached.
    pub fn acquire(&self) -> Result<Permit, String> {
        let permit = self.used.acquire(None, ClientLimits { all: self.max, per_client: self.max });
        permit.map_err(|_| format!("the limit of {} open connections is reached", self.max))
    }
}
