//! State and tasks of a client agent. It has two copies of the servers' data:
//!
//! - The replica has all nodes, without the outputs of their checks. It answers DNS queries and reads.
//! - The node cache has a few nodes with all fields: that of this agent, and the targets of alias checks.

mod followed_nodes;
pub(super) mod node_cache;

mod replica_reads;

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    handle::setup::Setup,
    replica::{Replica, ReplicaSettings},
    tokens::{agent::AgentTokens, dns::DnsToken},
};
use followed_nodes::FollowedNodes;
use lictor_catalog::{Command, NodeCoordinate, NodeEntry, Service, Subscribe, Text};
use lictor_io::{
    mutex::lock,
    supervisor::Supervisor,
    task::{SpawnBoxed, spawn_until},
};
use lictor_rpc as rpc;
use lictor_rpc::CallError;
use node_cache::NodeCache;

/// An agent that reaches the catalog over RPC.
pub struct ClientAgent {
    node_name: Text,
    rpc: rpc::Client,
    tokens: AgentTokens,
    nodes: NodeCache,
    /// Latest network coordinate of this node that has not been sent to a server.
    coordinate: Mutex<Option<NodeCoordinate>>,
    has_coordinate: Notify,
    replica: Replica,
    /// Whether a server sends the changes of the catalog, so that requests can wait for them here.
    follows_server: watch::Sender<bool>,
}

impl ClientAgent {
    /// Loads the replica from `folder`, which is the data directory. `bytes_max` limits its size.
    pub(super) async fn open(setup: &Setup, bytes_max: u64, folder: Option<&Path>) -> Arc<ClientAgent> {
        let (node_name, rpc, tokens) =
            (setup.identity.node_name.clone(), setup.rpc.clone(), setup.tokens.clone());
        let nodes = NodeCache::new(rpc.clone(), &node_name, tokens.clone());
        let (datacenter, file) =
            (setup.identity.datacenter.clone(), folder.map(|it| it.join("replica.snapshot")));
        let settings = ReplicaSettings { datacenter, bytes_max, file, has_followers: false };
        let token = DnsToken::new(tokens.clone(), setup.acls.is_some());
        let replica = Replica::open(settings, rpc.clone(), token, Some(nodes.clone())).await;
        let (coordinate, has_coordinate, follows_server) = Default::default();
        Arc::new(ClientAgent {
            node_name,
            rpc,
            tokens,
            nodes,
            coordinate,
            has_coordinate,
            replica,
            follows_server,
        })
    }

    /// Starts to follow a server.
    pub(super) fn start(
        self: &Arc<Self>,
        supervisor: &Supervisor,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) {
        tasks.spawn_boxed(self.replica.clone().run(supervisor.clone(), stop.clone()));
        spawn_until(tasks, stop, self.clone().watch_server());
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns the source in which alias checks find their targets.
    pub(super) fn alias_targets(&self) -> Arc<dyn Subscribe> {
        let (node_cache, replica) = (self.nodes.clone(), self.replica.clone());
        Arc::new(FollowedNodes { node_cache, replica, follows_server: self.follows_server.subscribe() })
    }

    /// Returns the cached node of this agent.
    pub fn own_node(&self) -> Option<Arc<NodeEntry>> {
        self.nodes.catalog().node(self.nodes.own_node()).cloned()
    }

    /// Returns whether a server has responded since the start.
    pub fn has_reached_a_server(&self) -> bool {
        self.nodes.has_reached_a_server()
    }

    /// Reads the node of this agent from a server.
    pub async fn refresh_own_node(&self) -> Result<(), CallError> {
        self.nodes.refresh(&self.node_name).await.map(drop)
    }

    /// Returns the index at which the servers last changed a service of this agent's node.
    pub fn modified_on_servers(&self, service: &Service) -> u64 {
        self.nodes.modified_on_servers(service)
    }

    /// Applies commands of this agent to its cached node, because the same commands are written to the servers. Returns
    /// for each command whether the replica will show a change.
    pub fn expect_writes(&self, commands: &[Command]) -> Vec<bool> {
        let are_copied = self.nodes.apply(commands);
        self.replica.registrations_changed();
        are_copied
    }

    /// Corrects the cached node after [`ClientAgent::expect_writes`], because some commands were refused. `before` is
    /// the node before all of them.
    pub fn correct_writes(&self, before: Option<&NodeEntry>, accepted: &[Command]) {
        self.nodes.reset_own_node(before, accepted);
        self.replica.registrations_changed();
    }

    pub(super) fn update_coordinate(&self, coordinate: NodeCoordinate) {
        *lock(&self.coordinate) = Some(coordinate);
        self.has_coordinate.notify_one();
    }

    /// Sends the network coordinates of this node to a server. A lost one is not repeated, because a newer one follows.
    pub(super) async fn write_coordinates(self: Arc<Self>) {
        loop {
            self.has_coordinate.notified().await;
            let Some(coordinate) = lock(&self.coordinate).take() else { continue };
            if let Err(error) = self.rpc.coordinate(&coordinate, &self.tokens.own()).await {
                tracing::debug!(%error, "failed to send the network coordinate of this node to a server");
            }
        }
    }
}
