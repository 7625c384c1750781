//! The [`Agent`] trait: functions of the whole agent that the HTTP API needs. `agent` implements it, because `http`
//! must not depend on `agent`. Requests about the catalog and about registrations do not use it.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, pin::Pin, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::Level;
use uuid::Uuid;

use super::{backup_status::BackupStatus, health_history::HealthHistory};
use lictor_catalog::{Coordinate, Text, View};
use lictor_client::routes::{ExplainedContainer, Listeners, UndoState, WatchTest};
use lictor_local::Cause;

/// The result of an operation of an agent. Implementations of [`Agent`] ensure that it completes.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An agent, as its HTTP API sees it. Errors are texts for the client.
pub trait Agent: Send + Sync + 'static {
    fn about(&self) -> About;

    /// Returns the data directory. `None` if the agent stores nothing.
    fn data_dir(&self) -> Option<PathBuf>;

    /// Returns the state of the scheduled backups. `None` if the agent makes none.
    fn backup(&self) -> Option<BackupStatus> {
        None
    }

    /// Returns the state of the undo file for the write that leads to this index of the catalog.
    fn undo_state(&self, _index: u64) -> Option<UndoState> {
        None
    }

    /// Returns the containers of this host, without their instances.
    fn containers(&self) -> Vec<ExplainedContainer> {
        Vec::new()
    }

    /// Returns the notes about the containers of this host.
    fn container_notes(&self) -> Vec<lictor_rpc::Problem> {
        Vec::new()
    }

    /// Returns the parts that hand out the secrets of invited hosts. `None` if the agent has none.
    fn admission(&self) -> Option<Arc<lictor_admission::Context>> {
        None
    }

    /// Returns what the leader has noted about the Kubernetes services with this name. Other agents have no notes.
    fn kubernetes_notes(&self, _service: &str) -> Vec<String> {
        Vec::new()
    }

    /// Reloads the configuration. If it has an error, nothing changes.
    fn reload(&self, cause: Cause) -> Pending<'_, Result<(), String>>;

    /// Returns the configuration files that were added, written or deleted since the agent loaded them.
    fn unloaded_files(&self) -> Pending<'_, Vec<String>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Returns the directories from which the agent reads its configuration.
    fn config_directories(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns the loaded files that define a service with this ID. The last one counts.
    fn files_of_service(&self, _id: &str) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns what the last reload has not applied, such as keys that need a restart and skipped files.
    fn reload_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Sends a test message through each status watch that this agent runs. It fails while another test runs.
    fn test_watches(&self) -> Pending<'_, Result<Vec<WatchTest>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Joins the gossip pool of the agent at `address`: the WAN pool if `wan` is set, otherwise the LAN pool.
    fn join(&self, address: String, wan: bool) -> Pending<'_, Result<(), String>>;

    /// Marks a failed member as left. With `prune`, the member is also removed from the list.
    fn force_leave(&self, node: String, prune: bool, wan: bool) -> Pending<'_, Result<(), String>>;

    /// Leaves the gossip pool and starts to shut down this agent. Returns once both have happened.
    fn leave(&self) -> Pending<'_, ()>;

    /// Takes the instances of a permanent host out of DNS before its shutdown. Returns `false` on any other host.
    fn begin_shutdown(&self, _cause: Cause) -> Pending<'_, bool> {
        Box::pin(async { false })
    }

    /// Returns the known members of the LAN pool, or with `wan` those of the WAN pool. Returns `None` for the WAN pool
    /// on a client agent, which is not part of it.
    fn members(&self, wan: bool) -> Option<Vec<Member>>;

    /// Returns the names of unreachable members that still count as present, because many members became unreachable at
    /// once.
    fn unconfirmed(&self) -> Vec<Text>;

    /// Returns the network coordinates of the servers of all datacenters, by names such as `oak.north`. Empty if
    /// gossip has ended.
    fn server_coordinates(&self) -> Pending<'_, Vec<(Text, Coordinate)>>;

    /// Confirms that unreachable members have failed: the given one, or all of them. Returns how many were
    /// confirmed.
    fn confirm_failed(&self, node: Option<&str>) -> usize;

    /// Lists or changes the gossip encryption keys.
    fn keyring(&self, operation: KeyOperation, scope: KeyScope) -> Pending<'_, Vec<KeyReport>>;

    /// Sends an event to all agents of this datacenter.
    fn fire(&self, event: Event) -> Pending<'_, Result<(), String>>;

    /// Returns the latest events that were received and whose filters match this agent, oldest first.
    fn events(&self) -> Vec<Arc<Event>>;

    /// Returns a future that completes after the next event. Events count from this call on. The future may also
    /// complete without an event.
    fn events_changed(&self) -> Pending<'static, ()>;

    /// Returns the latest events of the datacenter and of this agent, oldest first.
    fn history(&self) -> Vec<Arc<AgentEvent>>;

    /// Returns a future that completes after the next event in `history`. Events count from this call on.
    fn history_changed(&self) -> Pending<'static, ()>;

    /// Returns the history of health. Only servers have one.
    fn health_history(&self) -> Option<Arc<dyn HealthHistory>>;

    /// Returns the lookups that hosts have reported. Only servers have them.
    fn names_in_use(&self) -> Option<Arc<dyn super::names::NamesInUse>> {
        None
    }

    /// Returns the listeners of this agent and its certificates.
    fn listeners(&self) -> Pending<'_, Listeners> {
        Box::pin(async { Listeners::default() })
    }

    /// Returns a description of the machine on which this agent runs, as JSON.
    fn host(&self) -> Pending<'static, Vec<u8>>;

    /// Returns the metrics of the last complete interval, as JSON.
    fn metrics(self: Arc<Self>) -> Pending<'static, Vec<u8>>;

    /// Returns a stream of metrics: one line of JSON at the end of each interval.
    fn metrics_stream(&self) -> ByteStream;

    /// Returns a stream of this agent's log lines at `level` and above, as text or as JSON. Returns `None` if too many
    /// clients follow the log already.
    fn log_stream(&self, level: Level, json: bool) -> Option<ByteStream>;

    /// Returns all metrics in Prometheus' text format, with the health of the services in `catalog`. Returns `None` if
    /// this format is disabled.
    fn prometheus(self: Arc<Self>, catalog: View) -> Pending<'static, Option<String>>;
}

/// A stream of bytes. The future returns the next part and the rest of the stream, or `None` at the end.
pub struct ByteStream(pub Pending<'static, Option<(Bytes, ByteStream)>>);

impl ByteStream {
    pub fn new(next: impl Future<Output = Option<(Bytes, ByteStream)>> + Send + 'static) -> ByteStream {
        ByteStream(Box::pin(next))
    }

    /// Ends the stream when `stop` is cancelled. Parts that are ready by then are still returned.
    pub fn until(self, stop: CancellationToken) -> ByteStream {
        ByteStream::new(async move {
            let next = tokio::select! {
                biased;
                next = self.0 => next,
                () = stop.cancelled() => None,
            };
            let (part, rest) = next?;
            Some((part, rest.until(stop)))
        })
    }
}

/// A user event.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Event {
    pub id: Uuid,
    pub name: String,
    pub payload: Bytes,
    /// Regular expression for the names of the nodes that get the event. If it is empty, all nodes do.
    pub node_filter: String,
    /// Regular expression for the name of a service that a node must have to get the event. Unused if empty.
    pub service_filter: String,
    /// Regular expression for a tag that this service must have. Unused if empty.
    pub tag_filter: String,
    /// The Lamport time of the event. 0 until it is sent.
    pub time: u64,
}

/// Something that has happened in the datacenter or to this agent, as this agent has seen it. Not a user event
/// ([`Event`]), which clients send.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AgentEvent {
    /// Number of this event since the agent was started, beginning with 1.
    pub index: u64,
    /// Time in the format of RFC 3339.
    pub time: String,
    /// `health`, `instance`, `node`, `member`, `leader`, `reload` or `agent`.
    pub kind: &'static str,
    /// `passing`, `warning`, `critical`, or empty.
    pub status: &'static str,
    /// The service that the event is about, or empty.
    pub service: Text,
    /// The node that the event is about, or empty.
    pub node: Text,
    /// ID of the instance that the event is about, or empty.
    pub instance: Text,
    /// Worst status of the own checks of the instance or node before the event. Empty if it was not registered.
    pub health_before: &'static str,
    /// Worst status of the own checks of the instance or node after the event. Empty if it is not registered.
    pub health_after: &'static str,
    /// Whether the event replaces changes of the catalog that are not listed.
    pub is_gap: bool,
    pub text: String,
}

impl AgentEvent {
    pub fn new(kind: &'static str, text: impl Into<String>) -> AgentEvent {
        AgentEvent { kind, text: text.into(), ..AgentEvent::default() }
    }
}

/// The state of a member of a gossip pool, with the numbers of Consul's API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberStatus {
    #[default]
    Alive = 1,
    Leaving = 2,
    Left = 3,
    Failed = 4,
}

/// A member of a gossip pool.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Member {
    pub name: Text,
    pub status: MemberStatus,
    /// The address at which it receives gossip.
    pub gossip: Option<SocketAddr>,
    pub tags: Vec<(Text, Text)>,
}

/// An operation on the gossip encryption keys. Keys are written in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOperation {
    List,
    Install(String),
    Use(String),
    Remove(String),
}

/// The members on which a [`KeyOperation`] runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    /// Only this agent, with the keys of its datacenter.
    ThisAgent,
    /// All agents of this datacenter, with the keys of the datacenter.
    ThisDatacenter,
    /// Like `ThisDatacenter`, and also the servers of all datacenters with the keys between datacenters.
    BothPools,
}

/// The result of a [`KeyOperation`] in one pool. Its JSON form is Consul's, with the additional key
/// `Failed`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct KeyReport {
    #[serde(rename = "WAN")]
    pub wan: bool,
    pub datacenter: Text,
    /// Always empty. Segments are a feature of Consul Enterprise.
    pub segment: Text,
    /// Errors of members, by the name of the member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub messages: BTreeMap<Text, String>,
    /// Number of members that have a key, by key.
    pub keys: BTreeMap<String, usize>,
    /// Number of members that encrypt with a key, by key.
    pub primary_keys: BTreeMap<String, usize>,
    #[serde(rename = "NumNodes")]
    pub members: usize,
    /// Members that have failed. The operation did not run on them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<Text>,
    /// Why the operation did not succeed on all members. `None` if it did.
    #[serde(rename = "Error", skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
}

/// An agent's description of itself, except what `Identity` contains.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct About {
    /// DNS domain of the catalog, with a final dot.
    pub dns_domain: Text,
    /// Addresses of the DNS server; empty if it is disabled.
    pub dns_addrs: Vec<SocketAddr>,
    /// The object `DebugConfig`: settings of this agent under Consul's names.
    pub debug_config: serde_json::Value,
    /// This agent's entry in the list of LAN members.
    pub member: Member,
    /// The network coordinate of this agent.
    pub coordinate: Coordinate,
    /// Metrics by section, such as `agent`, `consul` or `raft`.
    pub stats: Vec<(Text, Vec<(Text, Text)>)>,
}
