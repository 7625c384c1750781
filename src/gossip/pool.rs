//! Handle of a gossip pool: members, events, and requests such as join and leave. The work is done by one
//! task, see [`super::driver`].

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use tokio::{
    sync::{broadcast, mpsc, oneshot, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use super::{
    counters::Counters,
    driver::{self, BindError},
    keyring::{Key, Operation, Report},
    machine::{TooLarge, UnknownMember, UserEvent},
    member::{Members, Tags},
    settings,
    traffic::Traffic,
};
use lictor_catalog::{Coordinate, Network, Text};
use lictor_io::{mutex::lock, threads::ReservedThread};

/// Handle of a running pool. The pool keeps running if all handles are dropped.
#[derive(Clone)]
pub struct Pool {
    requests: mpsc::Sender<Request>,
    shared: Arc<Shared>,
}

/// Settings of a pool and its sockets.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Settings of this member. The driver fills in the saved state, and the port if the system chose it.
    pub node: settings::Settings,
    /// Address and port to listen on, both UDP and TCP.
    pub bind: SocketAddr,
    pub encryption: Encryption,
    /// File in which the members are saved. Without it, nothing is saved.
    pub journal: Option<PathBuf>,
    /// Whether a node that had left contacts its former peers when it starts again.
    pub rejoin_after_leave: bool,
    /// Networks whose hosts may take part. If empty, all hosts may.
    pub allowed: Vec<Network>,
}

/// Encryption settings of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// First key of the keyring. It is used only if the keyring has no file yet.
    pub key: Option<Key>,
    /// File in which the keyring is saved. Without it, the keyring is only in memory.
    pub keyring: Option<PathBuf>,
    pub verify_incoming: bool,
    pub verify_outgoing: bool,
}

impl Default for Encryption {
    fn default() -> Self {
        Encryption { key: None, keyring: None, verify_incoming: true, verify_outgoing: true }
    }
}

/// Error returned when a pool cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The keyring cannot be loaded. The pool does not start, because it would be isolated or unencrypted.
    #[error("Failed to configure keyring: {0}")]
    Keyring(String),
    /// The name or tags of this member do not fit into a packet.
    #[error(transparent)]
    Node(#[from] TooLarge),
    #[error("cannot start the thread for gossip: {0}")]
    Thread(std::io::Error),
}

/// Why a pool ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The pool was stopped without leaving. Other members will detect a failure.
    Stopped,
    /// This member left the pool, and the others know it.
    Left,
    /// Another agent with the same name, which started earlier, is in the pool.
    Conflict(String),
}

/// Error returned if the pool has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the pool has ended")]
pub struct PoolEnded;

/// A request from a [`Pool`] handle to the pool's task.
pub(super) enum Request {
    Join { addresses: Vec<SocketAddr>, reply: oneshot::Sender<Vec<JoinOutcome>> },
    Leave,
    Ping { name: Text, reply: oneshot::Sender<bool> },
    ForceLeave { name: Text, prune: bool, reply: oneshot::Sender<Result<(), UnknownMember>> },
    Fire { name: Text, payload: Vec<u8>, reply: oneshot::Sender<Result<u64, TooLarge>> },
    SetTags { tags: Tags, reply: oneshot::Sender<Result<(), TooLarge>> },
    Coordinates { reply: oneshot::Sender<Vec<(Text, Coordinate)>> },
    Keyring { operation: Operation, local_only: bool, reply: oneshot::Sender<Report> },
}

/// Outcome of a join request to one address: the number of members, or the error.
pub type JoinOutcome = (SocketAddr, Result<usize, String>);

/// State that callers read without a request to the pool's task.
pub(super) struct Shared {
    pub events: broadcast::Sender<UserEvent>,
    pub members: watch::Receiver<Members>,
    pub admitted: watch::Receiver<bool>,
    pub ended: watch::Receiver<Option<EndReason>>,
    pub coordinate: Mutex<Coordinate>,
    pub encrypted: watch::Receiver<bool>,
    pub counters: Arc<Counters>,
    pub traffic: Arc<Traffic>,
    pub local: SocketAddr,
}

/// Maximum number of waiting requests; further callers wait.
const REQUESTS_MAX: usize = 256;
/// Maximum number of events that a slow subscriber may be behind. Older events are lost, and the subscriber
/// gets an error.
pub(super) const EVENTS_MAX: usize = 256;

impl Pool {
    /// Binds the sockets and starts the pool's task, which runs until the pool is stopped or left. The task has a
    /// thread of its own, so that a busy agent still responds to probes.
    ///
    /// # Errors
    /// If the address is in use or the keyring cannot be loaded.
    pub fn start(
        settings: Settings,
        stop: CancellationToken,
    ) -> Result<(Pool, JoinHandle<EndReason>), StartError> {
        let keyring = driver::load_keyring(&settings.encryption).map_err(StartError::Keyring)?;
        let (requests, received) = mpsc::channel(REQUESTS_MAX);
        let thread = ReservedThread::start("gossip").map_err(StartError::Thread)?;
        let bind = || driver::Driver::new(settings, keyring, received, stop);
        let (driver, shared) = thread.executor().enter(bind)?;
        let task = thread.spawn_last(driver.run());
        Ok((Pool { requests, shared }, task))
    }

    pub fn members(&self) -> watch::Receiver<Members> {
        self.shared.members.clone()
    }

    /// Returns whether the other members have accepted this one. This is false while it has met none, and after they
    /// have refused its name or node ID.
    pub fn admitted(&self) -> watch::Receiver<bool> {
        self.shared.admitted.clone()
    }

    /// Returns whether a member responds to a ping over TCP within the probe interval. It may be a failed member.
    pub async fn ping(&self, name: Text) -> bool {
        self.request(|reply| Request::Ping { name, reply }).await.unwrap_or_default()
    }

    /// Subscribes to user events from now on.
    pub fn events(&self) -> broadcast::Receiver<UserEvent> {
        self.shared.events.subscribe()
    }

    /// Returns why the pool ended, once it has.
    pub fn ended(&self) -> watch::Receiver<Option<EndReason>> {
        self.shared.ended.clone()
    }

    /// Returns the address on which the pool listens.
    pub fn local(&self) -> SocketAddr {
        self.shared.local
    }

    pub fn coordinate(&self) -> Coordinate {
        lock(&self.shared.coordinate).clone()
    }

    /// Returns the coordinates of all members of the pool between datacenters that have been measured. Empty if the
    /// pool has ended.
    pub async fn all_coordinates(&self) -> Vec<(Text, Coordinate)> {
        self.request(|reply| Request::Coordinates { reply }).await.unwrap_or_default()
    }

    /// Returns whether the keyring has keys.
    pub fn is_encrypted(&self) -> bool {
        *self.shared.encrypted.borrow()
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.shared.counters
    }

    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.shared.traffic
    }

    /// Asks each address to let this node join. Returns for each the number of members, or the error.
    pub async fn join(&self, addresses: Vec<SocketAddr>) -> Vec<JoinOutcome> {
        let requested = addresses.clone();
        let outcome = self.request(|reply| Request::Join { addresses, reply }).await;
        outcome.unwrap_or_else(|error| requested.into_iter().map(|to| (to, Err(error.to_string()))).collect())
    }

    /// Leaves the pool, and returns when the other members know it or the timeout has passed.
    pub async fn leave(&self) {
        let mut ended = self.ended();
        if self.requests.send(Request::Leave).await.is_ok() {
            let _ended = ended.wait_for(Option::is_some).await;
        }
    }

    /// Marks a failed member as left. With `prune`, the member is also removed from the list.
    ///
    /// # Errors
    /// If no member has this name.
    pub async fn force_leave(&self, name: &str, prune: bool) -> Result<Result<(), UnknownMember>, PoolEnded> {
        let name = name.into();
        self.request(|reply| Request::ForceLeave { name, prune, reply }).await
    }

    /// Sends a user event to all members, and returns its Lamport time.
    ///
    /// # Errors
    /// If the event is too large.
    pub async fn fire(&self, name: Text, payload: Vec<u8>) -> Result<Result<u64, TooLarge>, PoolEnded> {
        self.request(|reply| Request::Fire { name, payload, reply }).await
    }

    /// Replaces the tags of this member.
    ///
    /// # Errors
    /// If the tags are too large.
    pub async fn set_tags(&self, tags: Tags) -> Result<Result<(), TooLarge>, PoolEnded> {
        self.request(|reply| Request::SetTags { tags, reply }).await
    }

    /// Runs a keyring operation on every member, or with `local_only` on this one, and returns the results.
    ///
    /// # Errors
    /// If the pool has ended.
    pub async fn keyring(&self, operation: Operation, local_only: bool) -> Result<Report, PoolEnded> {
        self.request(|reply| Request::Keyring { operation, local_only, reply }).await
    }

    async fn request<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, PoolEnded> {
        let (reply, result) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| PoolEnded)?;
        result.await.map_err(|_| PoolEnded)
    }
}
