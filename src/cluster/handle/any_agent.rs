//! The operations that work on each agent. They only choose between the server and the client agent.

use std::{collections::BTreeSet, future::pending, net::SocketAddr, sync::Arc, time::Duration};

use super::state::{Cluster, Role};
use crate::{
    node::agent_node::is_shut_down,
    problems,
    requests::{
        router::{Consistency, Contact, Place, Rules, Sender},
        write_error::WriteError,
    },
    server::{metrics::WriteDurations, writes::Rights},
};
use lictor_catalog::{
    Command, HOST_SHUTDOWN, Key, NodeCoordinate, Reply, RowKey, Secret, Subscribe, Text, fold,
};
use lictor_io::telemetry::{Metric, ReadSummary};
use lictor_raft::publish::Published;
use lictor_rpc::{Attribution, CallError, Failure};

impl Cluster {
    /// Returns the catalog that answers the requests of clients: that of a server, or the replica of a client agent.
    pub fn read_source(&self) -> &dyn Subscribe {
        match &self.role {
            Role::Server(server) => server.raft(),
            Role::Client(client) => client.replica(),
        }
    }

    /// Returns the same catalog as [`Cluster::read_source`], for DNS queries.
    pub fn published(&self) -> Published {
        match &self.role {
            Role::Server(server) => server.raft().published().clone(),
            Role::Client(client) => client.replica().published().clone(),
        }
    }

    /// Returns the rows of the catalog that have changed after this index. `None` if they are not known any more.
    pub fn rows_since(&self, index: u64) -> Option<BTreeSet<RowKey>> {
        match self.replica() {
            Some(replica) => replica.changed_rows(index),
            None => self.raft()?.recent_changes().lock().since(index),
        }
    }

    /// Returns the IDs of the checks on which the sessions of this agent's node depend. `None` if no server names them.
    pub async fn own_session_checks(&self) -> Option<Vec<Text>> {
        let node = &self.identity.node_name;
        match self.raft() {
            Some(raft) => Some(raft.catalog().session_checks(node)),
            None => self.rpc.session_checks(node.clone(), self.tokens().own()).await,
        }
    }

    /// Returns whether a server has stored that this host shuts down.
    pub async fn has_own_shutdown(&self) -> bool {
        let node = &self.identity.node_name;
        if let Some(raft) = self.raft() {
            return raft.catalog().node(&fold(node)).is_some_and(|entry| is_shut_down(entry));
        }
        let rows = self.rpc.node(node, &Default::default(), self.tokens().own()).await;
        rows.ok().flatten().is_some_and(|rows| rows.checks.iter().any(|check| *check.id == *HOST_SHUTDOWN))
    }

    /// Returns the source in which alias checks find their targets. On a client agent it has only these nodes.
    pub fn alias_targets(&self) -> Arc<dyn Subscribe> {
        match &self.role {
            Role::Server(server) => Arc::new(server.raft().clone()),
            Role::Client(client) => client.alias_targets(),
        }
    }

    /// Returns the address at which the leader receives RPCs. `None` if there is no leader, if this server was just
    /// elected and has not applied its log yet, or on a client agent.
    pub fn leader(&self) -> Option<SocketAddr> {
        self.server()?.router.leader()
    }

    /// Returns how up to date the catalog of this server is, or the replica of a client agent.
    pub fn contact(&self) -> Contact {
        match &self.role {
            Role::Server(server) => server.router.contact(),
            Role::Client(client) => {
                Contact { has_leader: false, age: client.replica_age().unwrap_or_default() }
            }
        }
    }

    /// Returns which server handles a request, if this can be decided without waiting.
    pub fn place(&self, consistency: Consistency, sender: Sender) -> Option<Place> {
        self.server().map_or(Some(Place::AnyServer), |server| server.router.place(consistency, sender))
    }

    /// Handles a request with `attempt`, which gets the server that must execute it. See `Router::handle`.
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
            None => pending().await,
        }
    }

    /// Checks that this server may still answer a read from its catalog. See `Router::check_read`. A client agent may
    /// always read its replica.
    pub async fn check_read(&self, consistency: Consistency) -> Result<(), Failure> {
        match self.server() {
            Some(server) => server.router.check_read(consistency).await,
            None => Ok(()),
        }
    }

    /// Returns once this client agent has had no server that sends all changes for `wait`. Never returns on a server.
    pub async fn server_lost(&self, wait: Duration) {
        match self.client() {
            Some(client) => client.server_lost(wait).await,
            None => pending().await,
        }
    }

    /// Returns the reason when Raft has failed permanently. Never returns on a client agent.
    pub async fn failed(&self) -> String {
        match self.raft() {
            Some(raft) => raft.failed().await,
            None => pending().await,
        }
    }

    /// Writes a command of this agent to the catalog. `attribution` states which requests of clients have caused it.
    ///
    /// # Errors
    /// If the token lacks a right for the command, or if the write fails.
    pub async fn propose(
        &self,
        command: Command,
        token: &Secret,
        attribution: &Attribution,
    ) -> Result<Reply, WriteError> {
        let attribution = attribution.clone();
        match self.server() {
            Some(server) => {
                server.propose_via_leader(Sender::Client, command, Rights::OfToken(token), attribution).await
            }
            None => Ok(self.rpc.propose(&command, token, attribution).await?),
        }
    }

    /// Stores the coordinate of a node. The catalog contains it after a short delay, provided that it contains the
    /// node.
    pub fn update_coordinate(&self, coordinate: NodeCoordinate) {
        match &self.role {
            Role::Server(server) => server.update_coordinate(coordinate),
            Role::Client(client) => client.update_coordinate(coordinate),
        }
    }

    /// Leaves instances of this agent out of its own DNS responses, whatever the catalog says. `ids` replaces those of
    /// the last call.
    pub fn leave_out(&self, ids: BTreeSet<Key>) {
        match &self.role {
            Role::Server(server) => server.leave_out(ids),
            Role::Client(client) => client.replica().leave_out(ids),
        }
    }

    pub fn metrics(&self, read: ReadSummary) -> Vec<Metric> {
        let mut metrics = match &self.role {
            Role::Server(server) => server.metrics(read),
            Role::Client(client) => {
                [self.rpc.counters().client_metrics(), client.replica().metrics()].concat()
            }
        };
        metrics.extend(self.datacenters.metrics());
        metrics.extend(problems::metrics(self));
        metrics.push(self.token_resolver().metric(read));
        let no_writes = WriteDurations::default();
        metrics.extend(self.server().map_or(&no_writes, |server| &server.write_durations).metrics(read));
        metrics
    }
}
