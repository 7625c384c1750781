//! What a pool's handle and its task exchange: settings, requests, shared state and results.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock},
};

use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::{
    BindError, Control, Counters, IsReturned, Key, Members, Operation, PingOutcome, Report, Tags, TooLarge,
    Traffic, UnknownMember, UserEvent, settings,
};
use lictor_catalog::{Coordinate, Network, Text};
use lictor_io::{net::Stream, supervisor::Supervisor};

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

/// A request from a [`Pool`](crate::Pool) handle to the pool's task.
pub(crate) enum Request {
    Join { addresses: Vec<SocketAddr>, reply: oneshot::Sender<Vec<JoinOutcome>> },
    Leave,
    SetControl(Option<Control>),
    SetReturnedHosts(IsReturned),
    RequiresProofs(oneshot::Sender<bool>),
    Ping { name: Text, reply: oneshot::Sender<PingOutcome> },
    ForceLeave { name: Text, prune: bool, reply: oneshot::Sender<Result<(), UnknownMember>> },
    Fire { name: Text, payload: Vec<u8>, reply: oneshot::Sender<Result<u64, TooLarge>> },
    SetTags { tags: Tags, reply: oneshot::Sender<Result<(), TooLarge>> },
    SetTag { name: Text, value: Option<Text>, reply: oneshot::Sender<Result<(), TooLarge>> },
    SetDatacenterId { id: Option<uuid::Uuid>, reply: oneshot::Sender<Result<(), TooLarge>> },
    Coordinates { reply: oneshot::Sender<Vec<(Text, Coordinate)>> },
    TestKey { to: SocketAddr, key: Key, reply: oneshot::Sender<KeyTest> },
    Keyring { operation: Operation, local_only: bool, reply: oneshot::Sender<Report> },
}

/// Work that returns whether a member may lack a key.
pub(crate) type KeyTest = Pin<Box<dyn Future<Output = bool> + Send>>;

/// Outcome of a join request to one address: the number of members, or the error.
pub type JoinOutcome = (SocketAddr, Result<usize, String>);

/// State that callers read without a request to the pool's task.
pub(crate) struct Shared {
    pub events: broadcast::Sender<UserEvent>,
    pub members: watch::Receiver<Members>,
    pub silent_hosts: watch::Sender<BTreeSet<lictor_catalog::Key>>,
    pub admitted: watch::Receiver<bool>,
    pub ended: watch::Receiver<Option<EndReason>>,
    pub coordinate: Mutex<Coordinate>,
    pub encrypted: watch::Receiver<bool>,
    pub counters: Arc<Counters>,
    pub traffic: Arc<Traffic>,
    pub supervisor: Supervisor,
    pub local: SocketAddr,
    pub keyless_connections: OnceLock<mpsc::Sender<(Stream, SocketAddr)>>,
}

/// Maximum number of events that a slow subscriber may be behind. Older events are lost, and the subscriber
/// gets an error.
pub(crate) const EVENTS_MAX: usize = 256;
