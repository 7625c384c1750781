//! Creates the state of a server or client agent.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    AclSettings, Acls, AgentTokens, Client, Cluster, ClusterTasks, Datacenters, Identity, NodeCache, Replica,
    ReplicaLimits, ReplicaSettings, Server, ServerSettings, Source,
    client::own_coordinate::OwnCoordinate,
    datacenters::replicas::DatacenterReplicas,
    leader::{self, AclReplication},
    replica::{Feed, permitted_catalogs::PermittedCatalogs},
    router::Router,
    server::{
        bootstrap_task::BootstrapTask,
        coordinates::CoordinateUpdates,
        metrics::{RowCounter, WriteDurations},
        snapshot::SnapshotTasks,
        transport::RaftTransport,
    },
    server_member::ServerAddresses,
    tokens::dns::DnsToken,
};
use crate::{
    gossip::Members,
    raft::Raft,
    rpc::{self, Lanes},
};

impl Cluster {
    /// Opens the Raft log of a server. On a client agent, `server` is `None`. `folder` is the data directory, if there
    /// is one. `acls` is `None` if access control is disabled.
    ///
    /// # Errors
    /// Returns an error if the stored data cannot be opened.
    pub async fn open(
        identity: Arc<Identity>,
        members: watch::Receiver<Members>,
        rpc: rpc::Settings,
        replicas: ReplicaLimits,
        folder: Option<&Path>,
        acls: Option<AclSettings>,
        server: Option<ServerSettings>,
    ) -> Result<(Arc<Cluster>, ClusterTasks), String> {
        let stop = CancellationToken::new();
        let (leader_wait, rpc_settings) = (rpc.leader_wait, rpc.clone());
        let (mut raft_task, rpc) = (None, rpc::Client::new(rpc, stop.clone()));
        let datacenters = Arc::new(match server {
            Some(_) => Datacenters::new(rpc_settings, stop.clone()),
            None => Datacenters::of_client_agent(rpc.clone(), stop.clone()),
        });
        let (is_joining, tokens) = (watch::Sender::new(false), AgentTokens::default());
        let dns_token = DnsToken::new(tokens.clone(), acls.is_some());
        let source = match server {
            Some(settings) => {
                let (own, mass_failure) = (leader::Member::from(&*identity), settings.mass_failure);
                let addresses = ServerAddresses::new(members.clone(), identity.datacenter.clone());
                let (lanes, addresses) = (Arc::new(Lanes::new(rpc.connector().clone())), Arc::new(addresses));
                let transport = RaftTransport { lanes: lanes.clone(), addresses: addresses.clone() };
                let (raft, task) = Raft::open(settings.raft, Arc::new(transport), stop.clone()).await?;
                raft_task = Some(task);
                let voters = leader::VotersTask {
                    node_id: identity.node_id,
                    datacenter: identity.datacenter.clone(),
                    rpc: rpc.clone(),
                    pool: settings.pool,
                    health: Arc::default(),
                    configured: Arc::default(),
                };
                let mut duties =
                    leader::Duties::new(own, mass_failure, settings.suspicion, voters, acls.clone());
                let secondary = acls.as_ref().filter(|acls| acls.primary_datacenter != identity.datacenter);
                duties.acl_replication = secondary.map(|acls| {
                    let (source, with_tokens) = (acls.primary_datacenter.clone(), acls.replicates_tokens);
                    AclReplication::new(source, with_tokens, datacenters.clone(), tokens.clone())
                });
                let bootstrap = BootstrapTask::new(
                    identity.clone(),
                    raft.clone(),
                    rpc.clone(),
                    members.clone(),
                    is_joining.subscribe(),
                );
                let feed = Feed::new(Arc::new(raft.clone()), datacenters.names().clone());
                Source::Server(Box::new(Server {
                    router: Router::new(raft.clone(), addresses, leader_wait),
                    permitted: PermittedCatalogs::new(raft.clone(), feed.clone(), stop.clone()),
                    feed,
                    raft,
                    lanes,
                    duties,
                    coordinates: CoordinateUpdates::new(settings.coordinate_interval),
                    snapshots: SnapshotTasks::default(),
                    bootstrap,
                    reported_health: Mutex::default(),
                }))
            }
            None => {
                let nodes = NodeCache::new(rpc.clone(), &identity.node_name, tokens.clone());
                let settings = ReplicaSettings {
                    datacenter: identity.datacenter.clone(),
                    bytes_max: replicas.bytes_max,
                    file: folder.map(|folder| folder.join("replica.snapshot")),
                    has_followers: false,
                };
                let replica =
                    Replica::open(settings, rpc.clone(), dns_token.clone(), Some(nodes.clone())).await;
                let (own_coordinate, follows_server) = (OwnCoordinate::default(), watch::Sender::new(false));
                Source::Client(Box::new(Client { nodes, own_coordinate, replica, follows_server }))
            }
        };
        let own_replica = match &source {
            Source::Client(client) => Some(client.replica.clone()),
            Source::Server(_) => None,
        };
        let own_raft = match &source {
            Source::Server(server) => Some(server.raft.clone()),
            Source::Client(_) => None,
        };
        let (others_bytes_max, folder) = (replicas.others_bytes_max, folder.map(Path::to_path_buf));
        let others = DatacenterReplicas::new(
            datacenters.clone(),
            own_replica,
            rpc.clone(),
            dns_token.for_other_datacenters(own_raft),
            others_bytes_max,
            folder,
        );
        let ready = watch::Sender::new(matches!(source, Source::Client(..)));
        let acls = acls.map(|settings| {
            let is_server = matches!(source, Source::Server(_));
            let (datacenter, datacenters) = (identity.datacenter.clone(), datacenters.clone());
            Acls::new(datacenter, settings, is_server, rpc.clone(), datacenters)
        });
        let cluster = Cluster {
            identity,
            members,
            source,
            rpc: rpc.clone(),
            servers_changed: watch::channel(0).0,
            ready,
            is_joining,
            admitted: Default::default(),
            tokens,
            acls,
            write_durations: WriteDurations::default(),
            row_counter: RowCounter::default(),
            datacenters,
            datacenter_replicas: Mutex::new(Some(others)),
        };
        Ok((Arc::new(cluster), ClusterTasks { raft: raft_task, rpc, stop }))
    }
}
