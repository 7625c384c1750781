//! Opens an agent's part of the cluster with its settings: Raft on a server, or the connection to the servers.

use std::{mem::take, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use super::gossip::membership::Membership;
use lictor_admission::Seed;
use lictor_api::grpc::GrpcServer;
use lictor_cluster::{
    Cluster, ClusterTasks, Identity, MeshSettings, SAVED_TOKENS_FILE, ServerSettings, Suspicion,
};
use lictor_config::agent::{Reloadable, Settings};
use lictor_io::net::tls::Tls;
use lictor_raft as raft;
use lictor_rpc as rpc;

/// Timeout for each step of the shutdown.
pub const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Sizes of the Raft log in bytes at which a snapshot replaces it: the first for a log on disk, the second
/// for one in memory.
const LOG_BYTES_MAX: [usize; 2] = [16 << 20, 1 << 20];

/// How long a server collects network coordinates before it writes them together.
const COORDINATE_INTERVAL: Duration = Duration::from_secs(5);

/// Adds TLS to the settings of RPC. A server also gets the gossip tags with which it announces TLS, gRPC and access
/// control. An invited agent announces its port for HTTPS.
pub fn secure_rpc(
    identity: &Identity,
    settings: &mut Settings,
    tls: &Arc<Tls>,
    grpc: &GrpcServer,
) -> rpc::AgentTls {
    let agent_tls = rpc::AgentTls::new(tls.clone(), &settings.reloadable.dns.domain, &identity.datacenter);
    settings.rpc.tls = Some(agent_tls.clone());
    if identity.server {
        let use_tls = agent_tls.has_authorities().then(|| ("use_tls".into(), "1".into()));
        let ports = [("grpc_port", grpc.plain_addrs()), ("grpc_tls_port", grpc.tls_addrs())];
        let grpc_port = ports
            .into_iter()
            .filter_map(|(tag, addrs)| Some((tag.into(), addrs.first()?.port().to_string().into())));
        let acls = settings.acls.as_ref().map(|_| ("acls".into(), "1".into()));
        settings.pool.server_tags = use_tls.into_iter().chain(grpc_port).chain(acls).collect();
        settings.wan_pool.server_tags = settings.pool.server_tags.clone();
    }
    if tls.current().settings().auto_encrypt.is_for_https {
        let is_reachable = |it: &&SocketAddr| it.ip().is_unspecified() || it.ip() == identity.advertise;
        let port = settings.https_addrs.iter().find(is_reachable).map(SocketAddr::port);
        settings.pool.server_tags.extend(port.map(|port| ("https_port".into(), port.to_string().into())));
    }
    agent_tls
}

/// Lets the first server of `lictor init` create its datacenter, with the first management token.
pub fn read_seed(
    identity: Arc<Identity>,
    settings: &mut Settings,
    state_dir: Option<&Path>,
) -> Result<(Arc<Identity>, Option<Seed>), String> {
    let state_dir = state_dir.filter(|_| identity.server && settings.reloadable.tls.auto_encrypt.is_invited);
    let Some(seed) = state_dir.map(Seed::read).transpose()?.flatten() else {
        return Ok((identity, None));
    };
    if let Some(acls) = &mut settings.acls {
        acls.initial_management = seed.management.clone();
    }
    Ok((Identity { bootstrap_expect: 1, ..Identity::clone(&identity) }.into(), Some(seed)))
}

/// Opens Raft on a server, or the connection to the servers on a client agent.
///
/// # Errors
/// If the stored state cannot be used, or if it has tokens although this server ignores access control.
pub async fn open_cluster(
    identity: &Arc<Identity>,
    settings: &mut Settings,
    membership: &Membership,
    state_dir: Option<&Path>,
) -> Result<(Arc<Cluster>, ClusterTasks), String> {
    let timing = &settings.pool.timing;
    let server = identity.server.then(|| ServerSettings {
        pool: Some(membership.pool.clone()),
        raft: raft::Settings {
            peer: raft::Peer {
                node_id: identity.node_id,
                name: identity.node_name.clone(),
                address: (identity.advertise, identity.server_port).into(),
            },
            timing: raft::Timing::new(settings.raft_multiplier),
            log_bytes_max: LOG_BYTES_MAX[usize::from(state_dir.is_none())],
            folder: state_dir.map(|folder| folder.join("raft")),
            free_bytes_min: settings.free_bytes_min,
            // A single server would elect itself, and then mark all hosts as failed, because it reaches none.
            has_elections: !settings.lacks_address,
        },
        mass_failure: settings.mass_failure,
        suspicion: Suspicion { multiplier: timing.suspicion_mult, probe_interval: timing.probe_interval },
        coordinate_interval: COORDINATE_INTERVAL,
    });
    let (members, rpc, acls) = (membership.pool.members(), settings.rpc.clone(), settings.acls.take());
    let replicas = settings.replicas.clone();
    let (cluster, cluster_tasks) =
        Cluster::open(identity.clone(), members, rpc, replicas, state_dir, acls, server).await?;
    cluster.set_ignored_keys(take(&mut settings.ignored_security_keys));
    cluster.admission().follow(membership.pool.admitted());
    Ok((cluster, cluster_tasks))
}

/// Passes the settings of the mesh and of autopilot to the cluster, and loads the tokens of this agent.
pub async fn configure_cluster(cluster: &Cluster, settings: &mut Settings, data_dir: Option<&Path>) {
    let Reloadable { dns, tls, tokens, .. } = &mut settings.reloadable;
    let (domain, signs_agents) = (dns.domain.as_str().into(), tls.auto_encrypt.allows);
    cluster.configure_mesh(MeshSettings { domain, signs_agents, ..settings.mesh.clone() });
    if let Some(server) = cluster.server() {
        settings.autopilot.take().into_iter().for_each(|autopilot| server.configure_autopilot(autopilot));
        server.set_joining(!settings.pool.joining.addresses.is_empty());
    }
    let token_file = data_dir.filter(|_| settings.saves_tokens).map(|folder| folder.join(SAVED_TOKENS_FILE));
    cluster.tokens().open(take(tokens), token_file).await;
}
