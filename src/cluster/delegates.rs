//! Public methods of [`Cluster`] that only call the type that owns the logic. The documentation is there. They exist
//! for other crates. The unit tests are compiled without this file, so that this crate must call the owners.

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    client::ClientAgent,
    known_servers::follow_servers,
    leader::AclReplicationStatus,
    server::{
        health::ServerStatus,
        operator::PeerName,
        snapshot::{Archive, Pieces},
    },
    state::Cluster,
    tokens::resolver::TokenScope,
    write_error::WriteError,
};
use lictor_catalog::{
    Authorization, Catalog, Command, Reply, Secret, Subscribe, Subscription, Text, TokenError, Topic, View,
    fold,
};
use lictor_io::telemetry::Metric;
use lictor_raft::{ArchiveForm, ProposeError, Raft, publish::Published};
use lictor_rpc as rpc;
use lictor_rpc::{CallError, Failure, ReplicaParts, ReplicaRequest, TokenRequest, TokenResponse};

/// Tokens.
#[rustfmt::skip]
impl Cluster {
    pub async fn authorize(&self, secret: &Secret) -> Result<Option<Authorization>, TokenError> {
        self.resolver.authorize(secret, TokenScope::Catalog).await
    }
    pub async fn describe_token(&self, request: TokenRequest) -> Result<TokenResponse, Failure> {
        self.resolver.describe(request).await
    }
    pub async fn is_local_token(&self, secret: &Secret) -> Result<bool, Failure> {
        self.resolver.is_local(secret).await
    }
    pub fn recovery_authorization(&self, secret: &Secret) -> Option<Authorization> {
        self.resolver.recovery_authorization(secret)
    }
    pub fn primary_datacenter(&self) -> &Text { self.resolver.configured_primary() }
    pub fn token_elsewhere(&self, token: Secret) -> Secret { self.resolver.for_other_datacenters(token) }
}

/// Operations of a server. On a client agent, they fail, do nothing or return nothing.
#[rustfmt::skip]
impl Cluster {
    pub fn describe(&self) -> Result<rpc::Description, Failure> { Ok(self.require_server()?.describe()) }
    pub fn follow(&self, request: &rpc::FollowRequest) -> Result<rpc::FollowResponse, Failure> {
        Ok(self.require_server()?.follow(request))
    }
    pub fn set_joining(&self, is_joining: bool) { self.server().inspect(|it| it.set_joining(is_joining)); }
    pub async fn wait_for_datacenter_id(&self) -> Uuid {
        if let Some(server) = self.server() { server.wait_for_datacenter_id().await } else { pending().await }
    }
    pub fn peers(&self) -> Vec<SocketAddr> { self.raft().map(Raft::peers).unwrap_or_default() }
    pub fn servers(&self) -> Vec<ServerStatus> { self.server().map_or(vec![], |server| server.servers()) }
    pub async fn remove_peer(&self, name: PeerName<'_>) -> Result<(), Failure> {
        self.require_server()?.remove_peer(name).await
    }
    pub async fn transfer_leadership_to(&self, node_id: Option<&str>) -> Result<(), Failure> {
        self.require_server()?.transfer_leadership_to(node_id).await
    }
    pub async fn transfer_leadership(&self) { if let Some(it) = self.server() { it.transfer_leadership().await } }
    pub async fn wait_for_removal(&self) { if let Some(it) = self.server() { it.wait_for_removal().await } }
    pub async fn propose_as_leader(&self, command: Command) -> Result<Reply, WriteError> {
        self.server().ok_or(ProposeError::NoLeader)?.propose_as_leader(command).await
    }
    pub async fn propose_permitted(&self, command: Command, rights: &Authorization) -> Result<Reply, WriteError> {
        self.server().ok_or(ProposeError::NoLeader)?.propose_permitted(command, rights).await
    }
    pub fn feed_replica(self: &Arc<Self>, request: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        self.require_server()?.feed_replica(request)
    }
    pub async fn catalog_for(&self, token: &Secret) -> Result<Arc<Catalog>, Failure> {
        self.require_server()?.catalog_for(token).await
    }
    pub async fn publish_permitted(self: Arc<Self>, to: Published, stop: CancellationToken) {
        if let Some(it) = self.server() { it.clone().publish_permitted(to, stop).await } else { stop.cancelled().await }
    }
    pub fn acl_replication(&self) -> Option<AclReplicationStatus> { self.server()?.acl_replication() }
    pub fn renew_session(&self, id: Uuid) -> Result<(), Failure> { self.require_server()?.renew_session(id) }
    pub fn unconfirmed(&self) -> Vec<Text> { self.server().map_or(vec![], |server| server.unconfirmed()) }
    pub fn confirm_failed(&self, node: Option<&str>) -> usize { self.server().map_or(0, |it| it.confirm_failed(node)) }
    pub fn save(&self) -> Result<Archive, Failure> { self.require_server()?.save(ArchiveForm::Plain) }
    pub async fn restore(&self, pieces: Pieces, bytes_max: u64) -> Result<(), Failure> {
        self.require_server()?.restore(pieces, bytes_max).await
    }
    pub async fn finish_snapshots(&self) { if let Some(it) = self.server() { it.finish_snapshots().await } }
    pub fn service_metrics(&self, view: &View) -> Vec<Metric> {
        self.server().map_or(vec![], |server| server.service_metrics(view))
    }
}

/// Operations of a client agent. On a server, they do nothing or return nothing.
#[rustfmt::skip]
impl Cluster {
    pub async fn refresh_own_node(&self) -> Result<(), CallError> {
        if let Some(client) = self.client() { client.refresh_own_node().await } else { Ok(()) }
    }
    pub fn expect_writes(&self, commands: &[Command]) -> Vec<bool> {
        self.client().map_or_else(|| vec![false; commands.len()], |client| client.expect_writes(commands))
    }
    pub fn correct_writes(&self, before: &Catalog, accepted: &[Command]) {
        let before = before.node(&fold(&self.identity.node_name)).map(|entry| &**entry);
        self.client().inspect(|client| client.correct_writes(before, accepted));
    }
    pub fn registrations_written(&self, index: u64) { self.replica().inspect(|it| it.registrations_written(index)); }
    pub fn follows_server(&self) -> bool { self.client().is_some_and(ClientAgent::follows_server) }
    pub fn replica_age(&self) -> Option<Duration> { self.client()?.replica_age() }
    pub fn connected_until(&self) -> Option<Instant> { self.client()?.connected_until() }
    pub async fn wait_for_replica(&self, index: u64) {
        if let Some(client) = self.client() { client.wait_for_replica(index).await }
    }
}

impl Cluster {
    /// Updates the list of other servers whenever the members change, until `stop`.
    pub async fn follow_servers(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(follow_servers(self)).await;
        stop.cancelled().await;
    }
}

/// On a client agent, this is the cache of a few nodes and not the replica, which is [`Cluster::read_source`].
impl Subscribe for Cluster {
    fn catalog(&self) -> Arc<Catalog> {
        self.alias_targets().catalog()
    }

    fn subscribe(&self, topics: Vec<Topic>) -> Subscription {
        self.alias_targets().subscribe(topics)
    }
}
