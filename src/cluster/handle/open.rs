//! Creates and starts a server or client agent.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

use super::{
    setup::Setup,
    state::{Cluster, Role},
};
use crate::{
    client::ClientAgent,
    datacenters::{known::Datacenters, replicas::DatacenterReplicas},
    node::{admission::Admission, identity::Identity},
    server::{Server, ServerSettings},
    servers::{
        known::{OwnDatacenter, follow_servers},
        view::ServerView,
    },
    tokens::{acls::AclSettings, agent::AgentTokens, dns::DnsToken, resolver::TokenResolver},
};
use lictor_gossip::Members;
use lictor_io::{
    mutex::lock,
    task::{SpawnBoxed, spawn_until},
};
use lictor_raft::Raft;
use lictor_rpc as rpc;

/// Settings of the replicas on an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// Maximum size in memory of the replica on a client agent. 0 turns it off.
    pub bytes_max: u64,
    /// Maximum size in memory of all replicas of other datacenters together. 0 turns them off.
    pub others_bytes_max: u64,
}

/// Tasks that must run until all users of the cluster have stopped.
pub struct ClusterTasks {
    raft: Option<JoinHandle<()>>,
    rpc: rpc::Client,
    stop: CancellationToken,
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

impl Cluster {
    /// Opens the Raft log of a server. On a client agent, `server` is `None`. `folder` is the data directory, if there
    /// is one. `acls` is `None` if access control is disabled.
    ///
    /// # Errors
    /// Returns an error if the stored data cannot be opened.
    pub fn open(
        identity: Arc<Identity>,
        members: watch::Receiver<Members>,
        rpc: rpc::Settings,
        replicas: ReplicaLimits,
        folder: Option<&Path>,
        acls: Option<AclSettings>,
        server: Option<ServerSettings>,
    ) -> BoxFuture<'_, Result<(Arc<Cluster>, ClusterTasks), String>> {
        Box::pin(async move {
            let (stop, rpc_settings) = (CancellationToken::new(), rpc);
            let rpc = rpc::Client::new(rpc_settings.clone(), stop.clone());
            let datacenters = Arc::new(match server {
                Some(_) => Datacenters::new(rpc_settings, stop.clone()),
                None => Datacenters::of_client_agent(rpc.clone(), stop.clone()),
            });
            let (tokens, supervisor): (AgentTokens, _) = Default::default();
            let setup = Setup { identity, members, rpc, tokens, acls, datacenters, supervisor, stop };
            let (mut raft, mut raft_task, mut replica) = (None, None, None);
            let (resolver, role) = match server {
                Some(settings) => {
                    let (server, task) = Server::open(&setup, settings).await?;
                    (raft, raft_task) = (Some(server.raft().clone()), Some(task));
                    (server.tokens.clone(), Role::Server(server))
                }
                None => {
                    let client = ClientAgent::open(&setup, replicas.bytes_max, folder).await;
                    replica = Some(client.replica().clone());
                    (
                        TokenResolver::new(&setup, Arc::new(client.replica().clone()), None),
                        Role::Client(client),
                    )
                }
            };
            let Setup { identity, members, rpc, tokens, acls, datacenters, supervisor, stop } = setup;
            let token = DnsToken::new(tokens, acls.is_some()).for_other_datacenters(raft.clone());
            let own_datacenter = OwnDatacenter::open(folder);
            let (bytes_max, folder) = (replicas.others_bytes_max, folder.map(Path::to_path_buf));
            let others = DatacenterReplicas::new(
                datacenters.clone(),
                replica,
                rpc.clone(),
                token,
                bytes_max,
                folder.clone(),
            );
            let cluster = Cluster {
                identity,
                server_view: ServerView::new(members.clone()).into(),
                members,
                role,
                own_datacenter,
                rpc: rpc.clone(),
                servers_changed: watch::Sender::new(0),
                ready: watch::Sender::new(raft.is_none()),
                admission: Admission::new(raft.as_ref().map(Raft::leadership)),
                resolver,
                supervisor,
                shortage: Default::default(),
                data_dir: folder,
                datacenters,
                datacenter_replicas: Mutex::new(Some(others)),
                is_mesh_enabled: Default::default(),
                ignores_central_config: Default::default(),
                default_intention_policy: Default::default(),
                ignored_keys: Mutex::default(),
                cut_off_hosts: Mutex::default(),
                lacks_reports: Default::default(),
                export_refused_at: Mutex::default(),
            };
            Ok((Arc::new(cluster), ClusterTasks { raft: raft_task, rpc, stop }))
        })
    }

    /// Starts the tasks that connect this agent with the catalog. [`Cluster::ready`] says when there is a leader.
    pub fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.write_coordinates(tasks, stop);
        spawn_until(tasks, stop, follow_servers(self.clone()));
        let others = lock(&self.datacenter_replicas).take();
        if let Some(others) = others {
            tasks.spawn_boxed(others.run(self.supervisor.clone(), stop.clone()));
        }
        match &self.role {
            Role::Server(server) => server.start(self.ready.clone(), tasks, stop),
            Role::Client(client) => client.start(&self.supervisor, tasks, stop),
        }
    }

    /// Starts the task that writes network coordinates to the catalog, or sends them to a server.
    pub fn write_coordinates(self: &Arc<Self>, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        match &self.role {
            Role::Server(server) => spawn_until(tasks, stop, server.clone().write_coordinates()),
            Role::Client(client) => spawn_until(tasks, stop, client.clone().write_coordinates()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Resolution, TokenPurpose, TokenScope};
    use lictor_catalog::Secret;

    #[tokio::test]
    async fn recovery_token_is_valid_only_for_requests_to_this_agent() {
        let identity = Arc::new(Identity {
            node_name: "ash".into(),
            node_id: uuid::Uuid::nil(),
            datacenter: "north".into(),
            server: false,
            bootstrap_expect: 0,
            is_read_replica: false,
            advertise: [127, 0, 0, 1].into(),
            advertise_wan: [127, 0, 0, 1].into(),
            server_port: 0,
            serf_lan_port: 0,
            serf_wan_port: None,
        });
        let (members, acls) = (watch::channel(Members::new()).1, Some(AclSettings::new("north".into())));
        let (rpc, limits) = Default::default();
        let (cluster, tasks) = Cluster::open(identity, members, rpc, limits, None, acls, None).await.unwrap();
        let resolve = |secret: &str, scope| cluster.token_resolver().resolve(&Secret(secret.into()), scope);
        assert!(matches!(resolve("", TokenScope::Agent), Some(Resolution::Remote(_))), "none is set yet");
        cluster.tokens().set(TokenPurpose::AgentRecovery, Secret("r".into()));
        assert!(matches!(resolve("r", TokenScope::Agent), Some(Resolution::Known(Ok(_)))));
        assert!(matches!(resolve("r", TokenScope::Catalog), Some(Resolution::Remote(_))));
        tasks.stop().await;
    }
}
