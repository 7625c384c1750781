//! The servers of the datacenter, as an agent uses them: [`Cluster`] reads the catalog, waits for its changes, and
//! writes to it. On a server, Raft runs in this process. A client agent sends requests to servers over RPC.
//!
//! - `tokens`: the tokens that this agent uses, and what the tokens of clients may do
//! - `datacenters`: the other datacenters, and replicas of their catalogs
//! - `replica`: sends and receives replicas
//! - `server`, `leader`: state and tasks of a server; duties of the leader
//! - `client`: state and tasks of a client agent
//! - `router`: decides which server handles a request
//! - `writes`, `write_error`: writes to the catalog, and their errors
//! - `admission`: whether this agent may register its node
//! - `known_servers`: updates the list of servers to which requests are sent
//! - `problems`: faults of this agent and of the servers, for operators
//! - `open`: creates the state of a server or client agent

mod admission;
mod client;
mod clock;
mod datacenters;
mod identity;
mod known_servers;
mod leader;
mod open;
mod problems;
mod replica;
mod router;
mod server;
mod server_member;
mod tokens;
mod write_error;
mod writes;

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    catalog::{
        COMMAND_VERSION, Catalog, Command, NodeCoordinate, Subscribe, Subscription, Text, Topic, View,
    },
    gossip::{Members, Pool},
    raft::{self, Raft},
    rpc::{self, CallError, Failure, Lanes, ServerIdentity},
    task::SpawnBoxed,
    telemetry::{Metric, ReadSummary},
};
use client::own_coordinate::OwnCoordinate;
use datacenters::replicas::DatacenterReplicas;
use replica::Feed;
use replica::permitted_catalogs::PermittedCatalogs;
use router::Router;
use server::bootstrap_task::BootstrapTask;
use server::coordinates::CoordinateUpdates;
use server::metrics::{RowCounter, WriteDurations};
use server::snapshot::SnapshotTasks;
use server::{metrics, operator, snapshot};

pub use client::node_cache::NodeCache;
pub use clock::unix_nanos;
pub use datacenters::known::{Datacenter, DatacenterError, Datacenters, RemoteServer};
pub use identity::{COMPATIBLE_VERSION, Identity};
pub use leader::{AclReplicationStatus, MassFailure, Suspicion};
pub(crate) use problems::Problem;
pub use replica::{Replica, ReplicaSettings, ReplicaState};
pub use router::{Consistency, Contact, Place, Repeat, Rules, Sender};
pub use server::operator::PeerName;
pub use server::snapshot::Archive;
pub(crate) use server::status::HealthSummary;
pub use tokens::acls::{AclSettings, Acls, DownPolicy, Resolution};
pub use tokens::agent::{AgentSecrets, AgentTokens};
pub use tokens::purpose::TokenPurpose;
pub use write_error::{WriteError, affects_all_calls};

/// The servers of this agent's datacenter.
pub struct Cluster {
    identity: Arc<Identity>,
    members: watch::Receiver<Members>,
    source: Source,
    /// Client for requests to the other servers.
    rpc: rpc::Client,
    /// Number of times that a server joined or the leader changed.
    servers_changed: watch::Sender<u64>,
    /// Whether requests that need a leader can be answered.
    ready: watch::Sender<bool>,
    /// Whether this agent still tries to contact the agents in `retry_join` for the first time.
    is_joining: watch::Sender<bool>,
    /// Whether the gossip pool has admitted this agent.
    admitted: std::sync::OnceLock<watch::Receiver<bool>>,
    tokens: AgentTokens,
    /// `None` if access control is disabled.
    acls: Option<Acls>,
    write_durations: WriteDurations,
    row_counter: RowCounter,
    datacenters: Arc<Datacenters>,
    /// Replicas of the other datacenters. `None` after the start, because a task owns them then.
    datacenter_replicas: Mutex<Option<DatacenterReplicas>>,
}

/// Where an agent reads the catalog.
enum Source {
    Server(Box<Server>),
    Client(Box<Client>),
}

/// State of a client agent.
struct Client {
    /// The node of this agent, and those that alias checks refer to.
    nodes: NodeCache,
    own_coordinate: OwnCoordinate,
    replica: Replica,
    /// Whether a server sends the changes of the catalog, so that requests can wait for them here.
    follows_server: watch::Sender<bool>,
}

/// State of a server.
struct Server {
    raft: Raft,
    /// Sends changes of the catalog to client agents.
    feed: Feed,
    /// What other agents and DNS clients may read, if there is access control.
    permitted: PermittedCatalogs,
    /// Raft's connections to the other servers.
    lanes: Arc<Lanes>,
    router: Router,
    duties: leader::Duties,
    /// Network coordinates of nodes that have not been written to the catalog yet.
    coordinates: CoordinateUpdates,
    snapshots: SnapshotTasks,
    bootstrap: BootstrapTask,
    /// The health of the servers, as the leader has last reported it to this follower.
    reported_health: Mutex<Option<server::status::ReportedHealth>>,
}

/// Settings of the replicas on an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// Maximum size in memory of the replica on a client agent. 0 turns it off.
    pub bytes_max: u64,
    /// Maximum size in memory of all replicas of other datacenters together. 0 turns them off.
    pub others_bytes_max: u64,
}

/// Settings of a server.
pub struct ServerSettings {
    /// The gossip pool, from which the leader removes dead servers. `None` if there is none.
    pub pool: Option<Pool>,
    pub raft: raft::Settings,
    /// When a server doubts that failed members are really gone.
    pub mass_failure: MassFailure,
    pub suspicion: Suspicion,
    /// How long network coordinates are collected before they are written together.
    pub coordinate_interval: Duration,
}

/// The status of a server in the Raft cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerStatus {
    pub id: Uuid,
    pub node: Text,
    /// The address at which it receives RPCs.
    pub address: SocketAddr,
    /// The version of Consul with which it is compatible.
    pub version: Text,
    pub leads: bool,
    /// Whether it is a voter.
    pub votes: bool,
    /// Its status in the gossip pool, such as `alive` or `failed`. `none` if it is not a member.
    pub gossip_status: Text,
    /// Whether it is alive, has an up-to-date log, and has free disk space.
    pub healthy: bool,
    /// Term of the last entry in its log.
    pub last_term: u64,
    /// Index of the last entry in its log.
    pub last_index: u64,
    /// Time since it last heard from the leader. `None` if this is not known.
    pub last_contact: Option<Duration>,
    /// The time at which `healthy` last changed, in the format of RFC 3339.
    pub stable_since: Text,
}

/// Tasks that must run until all users of the cluster have stopped.
pub struct ClusterTasks {
    raft: Option<JoinHandle<()>>,
    rpc: rpc::Client,
    stop: CancellationToken,
}

impl Cluster {
    /// Starts the tasks that connect this agent with the catalog. [`Cluster::ready`] says when there is a leader.
    pub fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.write_coordinates(tasks, stop);
        tasks.spawn_boxed(self.clone().follow_servers(stop.clone()));
        let others = self.datacenter_replicas.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(others) = others {
            tasks.spawn_boxed(others.run(stop.clone()));
        }
        if let Source::Client(client) = &self.source {
            tasks.spawn_boxed(client.replica.clone().run(stop.clone()));
            tasks.spawn_boxed(self.clone().watch_server(stop.clone()));
        }
        if let Source::Server(server) = &self.source {
            tasks.spawn_boxed(server.feed.clone().run(stop.clone()));
            let (raft, duties) = (server.raft.clone(), server.duties.clone());
            let (leadership, members) = (raft.leadership(), self.members.clone());
            tasks.spawn_boxed(duties.run(raft, leadership, members, self.ready.clone(), stop.clone()));
            tasks.spawn_boxed(join_datacenter(server.bootstrap.clone(), stop.clone()));
            tasks.spawn_boxed(self.clone().follow_health(stop.clone()));
            tasks.spawn_boxed(identify(self.clone(), stop.clone()));
        }
    }

    /// Reports whether requests that need a leader can be answered. This is always true on a client agent. A server
    /// needs a leader and its current catalog, and a new leader first registers itself.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// Sets whether this agent still tries to contact the agents in `retry_join` for the first time. Meanwhile, a
    /// server creates no datacenter.
    pub fn set_joining(&self, is_joining: bool) {
        self.is_joining.send_replace(is_joining);
    }

    /// Describes this server to another one.
    pub fn describe(&self) -> Result<rpc::Description, Failure> {
        let server = self.require_server()?;
        let (stats, identity) = (server.raft.stats(), &self.identity);
        let (last_log_index, last_log_term) = stats.last;
        let summary = HealthSummary::of(&self.servers());
        Ok(rpc::Description {
            raft_id: server.raft.id(),
            node_id: identity.node_id,
            datacenter_id: server.raft.datacenter_id(),
            has_data: server.bootstrap.has_data(),
            last_log_term,
            last_log_index,
            command_version: COMMAND_VERSION,
            last_contact_millis: server.raft.last_contact().map(|contact| contact.as_millis() as u64),
            is_disk_full: server.raft.is_disk_full(),
            has_expired_certificate: self.has_expired_certificate(),
            are_servers_healthy: summary.is_healthy,
            failure_tolerance: summary.failure_tolerance,
        })
    }

    /// Answers a server that wants to create a datacenter with this one.
    pub fn follow(&self, request: &rpc::FollowRequest) -> Result<rpc::FollowResponse, Failure> {
        Ok(self.require_server()?.bootstrap.follow(request))
    }

    /// Removes a server from the Raft configuration, because an operator wants it.
    ///
    /// # Errors
    /// See [`operator::remove_peer`].
    pub async fn remove_peer(&self, name: PeerName<'_>) -> Result<(), Failure> {
        operator::remove_peer(&self.require_server()?.raft, self.identity.node_id, name).await
    }

    /// Makes another voter the leader, because an operator wants it: the one with this node ID, or any.
    ///
    /// # Errors
    /// See [`operator::transfer_leadership`].
    pub async fn transfer_leadership_to(&self, node_id: Option<&str>) -> Result<(), Failure> {
        operator::transfer_leadership(&self.require_server()?.raft, self.identity.node_id, node_id).await
    }

    /// Starts the task that writes network coordinates to the catalog, or sends them to a server.
    pub fn write_coordinates(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let (cluster, stop) = (self.clone(), stop.clone());
        tasks.spawn_boxed(async move {
            match &cluster.source {
                Source::Server(server) => {
                    stop.run_until_cancelled(cluster.write_collected(&server.coordinates)).await;
                }
                Source::Client(client) => {
                    client.own_coordinate.run(&cluster.rpc, &cluster.tokens, stop).await
                }
            }
        });
    }

    /// Writes network coordinates through the leader. If this fails, agents send their coordinates again.
    async fn write_collected(&self, coordinates: &CoordinateUpdates) {
        loop {
            coordinates.collect().await;
            for batch in coordinates.batches(&self.catalog()) {
                if let Err(error) = self.propose_for(Sender::Client, Command::Coordinates(batch), None).await
                {
                    tracing::debug!(%error, "failed to write network coordinates");
                }
            }
        }
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the tokens that this agent uses.
    pub fn tokens(&self) -> &AgentTokens {
        &self.tokens
    }

    /// Returns what decides about the rights of tokens. `None` if access control is disabled.
    pub fn acls(&self) -> Option<&Acls> {
        self.acls.as_ref()
    }

    /// Returns the name of the datacenter that owns the policies, roles and global tokens.
    pub fn primary_datacenter(&self) -> &Text {
        self.acls().map_or(&self.identity.datacenter, |acls| &acls.settings().primary_datacenter)
    }

    /// Returns how this server copies the ACLs of the primary datacenter. `None` if it never does that.
    pub fn acl_replication(&self) -> Option<AclReplicationStatus> {
        Some(self.server()?.duties.acl_replication.as_ref()?.status())
    }

    /// Returns the connection to other servers.
    pub fn rpc(&self) -> &rpc::Client {
        &self.rpc
    }

    /// Returns Raft. `None` on a client agent.
    pub fn raft(&self) -> Option<&Raft> {
        self.server().map(|server| &server.raft)
    }

    fn server(&self) -> Option<&Server> {
        match &self.source {
            Source::Server(server) => Some(server),
            Source::Client(..) => None,
        }
    }

    /// Returns the state of a server. On a client agent it returns an error for the client of the API.
    fn require_server(&self) -> Result<&Server, Failure> {
        self.server().ok_or_else(|| Failure::Other("this agent is not a server".into()))
    }

    /// Reads this agent's node from a server, unless this agent is a server.
    pub async fn refresh_own_node(&self) -> Result<(), CallError> {
        if let Source::Client(client) = &self.source {
            client.nodes.refresh(&self.identity.node_name).await?;
        }
        Ok(())
    }

    /// Applies commands of this agent to the copy of its node on a client agent, because the same commands are written
    /// to the servers. Returns for each command whether the replica on this agent will show a change.
    pub fn expect_writes(&self, commands: &[Command]) -> Vec<bool> {
        let Source::Client(client) = &self.source else { return vec![false; commands.len()] };
        let are_copied = client.nodes.apply(commands);
        client.replica.registrations_changed();
        are_copied
    }

    /// Corrects the copy of this agent's node after [`Cluster::expect_writes`], because some commands were refused.
    /// `before` is the catalog before all of them.
    pub fn correct_writes(&self, before: &Catalog, accepted: &[Command]) {
        if let Source::Client(client) = &self.source {
            client.nodes.correct(before, accepted);
            client.replica.registrations_changed();
        }
    }

    /// Records that the servers have all registrations of this agent since this index.
    pub fn registrations_written(&self, index: u64) {
        if let Some(replica) = self.replica() {
            replica.registrations_written(index);
        }
    }

    /// Returns the other datacenters. `None` on a client agent, which sends requests for them to its own servers.
    pub fn datacenters(&self) -> Option<&Datacenters> {
        self.server().map(|_| &*self.datacenters)
    }

    /// Returns the other datacenters that this agent knows. A client agent knows them from its servers.
    pub fn known_datacenters(&self) -> &Datacenters {
        &self.datacenters
    }

    /// Returns the replica on a client agent. `None` on a server.
    pub fn replica(&self) -> Option<&Replica> {
        match &self.source {
            Source::Client(client) => Some(&client.replica),
            Source::Server(_) => None,
        }
    }

    /// Sends a replica, and then its changes, to another agent. It is that of this datacenter, unless the request names
    /// another one.
    ///
    /// # Errors
    /// If this agent is not a server, or does not have the catalog yet.
    pub fn feed_replica(
        self: &Arc<Self>,
        request: rpc::ReplicaRequest,
    ) -> Result<rpc::ReplicaParts, Failure> {
        let server = self.require_server()?;
        if request.datacenter.is_empty() || request.datacenter == self.identity.datacenter {
            return match &self.acls {
                None => server.feed.serve(&request),
                Some(acls) => self.feed_permitted(acls, request),
            };
        }
        match self.acls {
            Some(_) if !request.is_preparation => self.feed_from_elsewhere(request),
            _ => self.datacenters.feed_replica(request),
        }
    }

    /// Returns the address at which the leader receives RPCs. `None` if there is no leader, if this server was just
    /// elected and has not applied its log yet, or on a client agent.
    pub fn leader(&self) -> Option<SocketAddr> {
        self.server()?.router.leader()
    }

    /// Returns how up to date the catalog of this server is, or the replica of a client agent.
    pub fn contact(&self) -> Contact {
        self.server().map_or_else(|| self.replica_contact(), |server| server.router.contact())
    }

    /// Returns which server handles a request, if this can be decided without waiting.
    pub fn place(&self, consistency: Consistency, sender: Sender) -> Option<Place> {
        self.server().map_or(Some(Place::AnyServer), |server| server.router.place(consistency, sender))
    }

    /// Handles a request with `attempt`, which gets the server that must execute it. See [`Router::handle`].
    pub async fn handle<T, A>(
        &self,
        rules: Rules,
        mut attempt: impl FnMut(Place) -> A,
    ) -> Result<T, CallError>
    where
        A: Future<Output = Result<T, CallError>>,
    {
        match self.server() {
            Some(server) => server.router.handle(rules, attempt).await,
            None => attempt(Place::AnyServer).await,
        }
    }

    /// Returns once this server has had no leader for so long that blocking queries end. Never returns on a client
    /// agent.
    pub async fn leader_lost(&self, sender: Sender) {
        match self.server() {
            Some(server) => server.router.leader_lost(sender).await,
            None => std::future::pending().await,
        }
    }

    /// Checks that this server may still answer a read from its catalog. See [`Router::check_read`]. A client agent may
    /// always read its replica.
    pub async fn check_read(&self, consistency: Consistency) -> Result<(), Failure> {
        match self.server() {
            Some(server) => server.router.check_read(consistency).await,
            None => Ok(()),
        }
    }

    /// Returns the RPC addresses of all voters.
    pub fn peers(&self) -> Vec<SocketAddr> {
        self.raft().map(Raft::peers).unwrap_or_default()
    }

    /// Restarts the TTL of a session, because its client renewed it.
    ///
    /// # Errors
    /// If this server does not lead. The leader has the timers of all sessions.
    pub fn renew_session(&self, id: Uuid) -> Result<(), Failure> {
        let server = self.require_server()?;
        if !server.raft.may_read() {
            return Err(Failure::NoLeader);
        }
        server.duties.expiry.renew(id);
        Ok(())
    }

    /// Stores the coordinate of a node. The catalog contains it after a short delay, provided that it contains the
    /// node.
    pub fn update_coordinate(&self, coordinate: NodeCoordinate) {
        match &self.source {
            Source::Server(server) => server.coordinates.put(coordinate),
            Source::Client(client) => client.own_coordinate.put(coordinate),
        }
    }

    /// Returns the names of unreachable members that still count as present, because many members became unreachable at
    /// once.
    pub fn unconfirmed(&self) -> Vec<Text> {
        self.server().map(|server| server.duties.member_sync.unconfirmed()).unwrap_or_default()
    }

    /// Confirms that unreachable members have failed: the given one, or all of them. Returns how many were
    /// confirmed.
    pub fn confirm_failed(&self, node: Option<&str>) -> usize {
        let confirmed = self.server().map_or(0, |server| server.duties.member_sync.confirm(node));
        tracing::warn!(members = confirmed, "an operator confirmed that these members have failed");
        confirmed
    }

    /// Returns an archive of the current catalog.
    pub fn save(&self) -> Result<Archive, Failure> {
        let server = self.require_server()?;
        server.snapshots.save(&server.raft)
    }

    /// Replaces the catalog with the one in an archive. If this fails, nothing changes. The archive ends when `pieces`
    /// is closed. Its uncompressed size is limited to `bytes_max`.
    pub async fn restore(&self, pieces: snapshot::Pieces, bytes_max: u64) -> Result<(), Failure> {
        let server = self.require_server()?;
        server.snapshots.restore(&server.raft, pieces, bytes_max).await
    }

    /// Stops accepting snapshots, and waits for those that are being saved or restored.
    pub async fn finish_snapshots(&self) {
        if let Some(server) = self.server() {
            server.snapshots.finish().await;
        }
    }

    /// Returns a receiver that is notified when a server joined or the leader changed. Agents then compare their
    /// registrations with the catalog.
    pub fn server_changes(&self) -> watch::Receiver<u64> {
        self.servers_changed.subscribe()
    }

    pub fn servers_changed(&self) {
        self.servers_changed.send_modify(|count| *count += 1);
    }

    /// Waits until this server belongs to a datacenter, and returns the ID of the datacenter.
    pub async fn wait_for_datacenter_id(&self) -> Uuid {
        loop {
            let changed = self.subscribe(vec![Topic::DatacenterId]);
            if let Some(datacenter_id) = self.catalog().datacenter_id() {
                return datacenter_id;
            }
            changed.await;
        }
    }

    /// Returns the members of this datacenter's gossip pool.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// Returns the number of agents in the datacenter, including those that failed recently.
    pub fn member_count(&self) -> usize {
        self.members.borrow().len()
    }

    /// Returns the reason when Raft has failed permanently. Never returns on a client agent.
    pub async fn failed(&self) -> String {
        match self.raft() {
            Some(raft) => raft.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Returns the published catalog: that of a server, or the replica of a client agent.
    pub fn published(&self) -> raft::Published {
        match &self.source {
            Source::Server(server) => server.raft.published().clone(),
            Source::Client(client) => client.replica.published().clone(),
        }
    }

    /// Returns the health of each service in `view`, which is the catalog of this agent. A client agent returns nothing,
    /// because hundreds of them would repeat what the servers publish.
    pub fn service_metrics(&self, view: &View) -> Vec<Metric> {
        match self.server() {
            Some(_) => metrics::services(view, &self.identity.datacenter),
            None => Vec::new(),
        }
    }

    pub fn metrics(&self, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = match &self.source {
            Source::Server(server) => {
                let counts = self.row_counter.count(&server.raft.catalog());
                let unconfirmed = server.duties.member_sync.unconfirmed().len();
                let mut metrics = metrics::raft(&server.raft, read);
                metrics.extend(counts.metrics(&self.identity.datacenter));
                metrics.push(metrics::unconfirmed(unconfirmed));
                metrics.extend(self.health_summary().metrics());
                metrics.extend(server.feed.metrics());
                metrics
            }
            Source::Client(client) => {
                let mut metrics = self.rpc.counters().client_metrics();
                metrics.extend(client.replica.metrics());
                metrics
            }
        };
        for datacenter in self.datacenters.by_distance() {
            if self.server().is_some() {
                metrics.extend(datacenter.metrics());
            }
            let replica = datacenter.replica();
            let of_replica = replica.iter().flat_map(|replica| replica.metrics());
            metrics.extend(of_replica.map(|metric| metric.with("datacenter", &**datacenter.name())));
        }
        metrics.extend(self.problem_metrics());
        metrics.extend(self.write_durations.metrics(read));
        metrics
    }
}

impl Subscribe for Cluster {
    /// Returns the current catalog. On a client agent it contains only the nodes that are being followed.
    fn catalog(&self) -> Arc<Catalog> {
        match &self.source {
            Source::Server(server) => server.raft.catalog(),
            Source::Client(client) => client.nodes.catalog(),
        }
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        match &self.source {
            Source::Server(server) => server.raft.subscribe(topics),
            Source::Client(client) => client.subscribe(topics),
        }
    }
}

impl ClusterTasks {
    pub async fn stop(self) {
        self.stop.cancel();
        if let Some(raft) = self.raft {
            let _ended = raft.await;
        }
        self.rpc.stopped().await;
    }
}

/// Creates a datacenter with other servers, or waits until a leader adds this server. After an error, the task ends
/// before `stop`, and so does the agent.
async fn join_datacenter(bootstrap: BootstrapTask, stop: CancellationToken) {
    match stop.run_until_cancelled(bootstrap.run()).await {
        Some(Err(error)) => tracing::error!(error, "this server cannot take part in a datacenter"),
        _ => stop.cancelled().await,
    }
}

/// Adds the ID of the datacenter to the requests of this server as soon as the catalog contains it.
async fn identify(cluster: Arc<Cluster>, stop: CancellationToken) {
    let identified = async {
        let datacenter_id = cluster.wait_for_datacenter_id().await;
        cluster.rpc.set_identity(ServerIdentity { datacenter_id, node: cluster.identity.node_name.clone() });
    };
    stop.run_until_cancelled(identified).await;
    stop.cancelled().await;
}
