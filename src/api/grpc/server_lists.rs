//! Follows the servers that serve gRPC, and encodes their list once for all streams.

use bytes::Bytes;
use prost::Message;
use tokio::sync::watch;

use super::messages::{Server, WatchServersResponse};
use lictor_catalog::{Topic, fold_key};
use lictor_cluster::{Cluster, GrpcEndpoint};
use lictor_raft::Leadership;

/// The encoded lists of servers. They are empty if there is no server.
#[derive(Default, PartialEq)]
pub struct ServerLists {
    pub lan: Bytes,
    pub wan: Bytes,
}

/// Publishes the servers after each change of the members or of the leader. The catalog has their WAN addresses.
pub async fn follow(cluster: &Cluster, lists: &watch::Sender<ServerLists>) {
    let (mut members, source) = (cluster.members(), cluster.read_source());
    let mut leadership = cluster.raft().map(|raft| raft.leadership());
    loop {
        members.mark_unchanged();
        let servers = cluster.grpc_endpoints();
        let changed = source.subscribe(servers.iter().map(|it| Topic::Node(fold_key(&it.name))).collect());
        let lan = |server: &GrpcEndpoint| server.address.to_string();
        let wan = |server: &GrpcEndpoint| {
            let node = source.catalog().node(&server.name).map(|entry| entry.node().clone());
            let tagged = node.and_then(|node| Some(node.tagged_addresses.as_ref()?.get("wan")?.to_string()));
            tagged.unwrap_or_else(|| lan(server))
        };
        let new = ServerLists { lan: message(&servers, &lan), wan: message(&servers, &wan) };
        if *lists.borrow() != new {
            lists.send_replace(new);
        }
        tokio::select! {
            Ok(()) = members.changed() => {}
            () = leader_changed(leadership.as_mut()) => {}
            _ = changed => {}
        }
    }
}

/// Waits for a change of the leader. It never returns on a client agent, or after Raft has stopped.
async fn leader_changed(leadership: Option<&mut watch::Receiver<Leadership>>) {
    if let Some(leadership) = leadership
        && leadership.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

fn message(servers: &[GrpcEndpoint], address: &dyn Fn(&GrpcEndpoint) -> String) -> Bytes {
    let server = |it: &GrpcEndpoint| Server {
        id: it.id.to_string(),
        address: address(it),
        version: it.version.to_string(),
    };
    WatchServersResponse { servers: servers.iter().map(server).collect() }.encode_to_vec().into()
}
