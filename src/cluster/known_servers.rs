//! Updates the list of servers to which this agent sends requests.

use std::{collections::HashSet, net::SocketAddr, sync::Arc};

use super::{identity::Identity, server_member::server_members, state::Cluster};
use lictor_gossip::{Members, Status};
use lictor_raft::rpc::Address;

/// Updates the list of other servers whenever the members change.
pub async fn follow_servers(cluster: Arc<Cluster>) {
    let mut members = cluster.members.clone();
    loop {
        let known = members.borrow_and_update().clone();
        let servers = other_servers(&known, &cluster.identity);
        if cluster.rpc.update(&servers, known.len()) {
            tracing::info!(servers = servers.len(), "found a server");
            cluster.servers_changed();
        }
        if let Some(server) = cluster.server() {
            let members = server_members(&known, &cluster.identity.datacenter);
            let present = members.values().filter(|member| member.status != Status::Left);
            let addresses: HashSet<SocketAddr> = present.map(|member| member.address).collect();
            server.lanes.retain(|address| addresses.contains(&address));
        }
        if members.changed().await.is_err() {
            // Gossip has ended. Keep the servers that are known.
            return;
        }
    }
}

impl Cluster {
    /// Returns the servers of this datacenter that are alive, except this agent.
    pub fn other_live_servers(&self) -> Vec<Address> {
        other_servers(&self.members.borrow(), &self.identity)
    }
}

/// Returns the RPC addresses of the other servers that are alive and in this datacenter.
fn other_servers(members: &Members, own: &Identity) -> Vec<Address> {
    let servers = members.values().filter(|it| it.status == Status::Alive && it.is_server());
    let others = servers.filter(|it| it.tag("dc") == Some(&own.datacenter) && it.name != own.node_name);
    others.filter_map(|it| Some(Address { name: it.name.clone(), address: it.rpc_address()? })).collect()
}
