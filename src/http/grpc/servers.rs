//! `ServerDiscoveryService`: the servers to which a proxy without an agent can connect.

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::watch;
use tonic::Status;

use super::{
    call::{Call, decode, encode},
    messages::{Server, WatchServersRequest, WatchServersResponse},
    method::Messages,
};
use crate::{
    catalog::{Topic, fold_key},
    cluster::{Cluster, GrpcEndpoint},
};

/// The encoded lists of servers. They are empty if there is no server.
#[derive(Default, PartialEq)]
pub struct ServerLists {
    lan: Bytes,
    wan: Bytes,
}

/// Sends the servers at once, and again after each change. It sends no empty list, because the client would forget the
/// servers that may return.
pub fn watch_servers(call: Call, request: Bytes) -> Result<Messages, Status> {
    let WatchServersRequest { wan } = decode(request)?;
    Ok(Box::pin(stream::unfold((call.servers, Bytes::new()), move |(mut lists, sent)| async move {
        let list = |lists: &ServerLists| if wan { lists.wan.clone() } else { lists.lan.clone() };
        let is_new = |lists: &ServerLists| !lists.lan.is_empty() && list(lists) != sent;
        let next = list(&*lists.wait_for(is_new).await.ok()?);
        Some((Ok(next.clone()), (lists, next)))
    })))
}

/// Publishes the servers after each change of the members. The catalog has their WAN addresses.
pub async fn follow(cluster: &Cluster, lists: &watch::Sender<ServerLists>) {
    let (mut members, source) = (cluster.members(), cluster.read_source());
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
            _ = changed => {}
        }
    }
}

fn message(servers: &[GrpcEndpoint], address: &dyn Fn(&GrpcEndpoint) -> String) -> Bytes {
    let server = |it: &GrpcEndpoint| Server {
        id: it.id.to_string(),
        address: address(it),
        version: it.version.to_string(),
    };
    encode(&WatchServersResponse { servers: servers.iter().map(server).collect() })
}
