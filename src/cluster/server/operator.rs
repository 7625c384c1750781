//! Requests of operators that remove a server from the Raft configuration or make another server the leader. The leader
//! executes them.

use std::net::SocketAddr;

use uuid::Uuid;

use super::quorum::{EndsQuorum, Exit, may_go};
use crate::{
    leader::{LostServer, Term},
    servers::member::server_members,
};
use lictor_catalog::{Subscribe, Text};
use lictor_gossip::Status;
use lictor_raft::{Change, Server, ServerId};
use lictor_rpc::Failure;

/// How an operator names a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerName<'a> {
    /// Its node ID.
    Id(&'a str),
    /// The address at which it receives RPCs.
    Address(&'a str),
}

impl PeerName<'_> {
    fn matches(self, node_id: Uuid, address: Option<SocketAddr>) -> bool {
        match self {
            PeerName::Id(id) => id.parse::<Uuid>().is_ok_and(|id| id == node_id),
            PeerName::Address(text) => address.is_some_and(|address| address.to_string() == text),
        }
    }
}

impl super::Server {
    /// Waits until no other server is being removed. Each removal has time limits of its own.
    pub async fn removal_turn(&self) -> tokio::sync::OwnedMutexGuard<()> {
        self.removals.clone().lock_owned().await
    }

    /// Checks that [`Self::remove_peer`] would not end a working quorum.
    pub async fn check_spare_peer(&self, name: PeerName<'_>) -> Result<(), EndsQuorum> {
        let peers = self.peers_by_node();
        let id = removable(&peers, self.raft.id(), name).ok();
        match peers.iter().find(|server| Some(server.id) == id) {
            Some(server) => may_go(&self.voters(&server.peer.name).await, Exit::Leaves),
            None => Ok(()),
        }
    }

    /// Removes a server from the Raft configuration. If it is still alive, the leader soon adds it again. If it has
    /// failed, it is also removed from the gossip pool and the catalog, even if it is no longer a peer.
    ///
    /// # Errors
    /// If this server does not lead, the server is not known or must stay, or the change was not confirmed in time.
    pub async fn remove_peer(&self, name: PeerName<'_>) -> Result<(), Failure> {
        if !self.raft.is_leader() {
            return Err(Failure::NoLeader);
        }
        let peers = self.peers_by_node();
        let id = match removable(&peers, self.raft.id(), name) {
            Ok(id) => id,
            Err(reason) => {
                // The leader may have the address of a lost server.
                let is_peer =
                    peers.iter().any(|peer| name.matches(peer.peer.node_id, Some(peer.peer.address)));
                let is_named = |lost: &LostServer| !is_peer && name.matches(lost.node_id, lost.address);
                let lost = self.lost_servers().into_iter().find(is_named).ok_or(Failure::Other(reason))?;
                return self.forget(&lost.name).await;
            }
        };
        self.raft.change_configuration(Change::Remove(id), None).await.map_err(Failure::Other)?;
        tracing::warn!(?name, "an operator removed a server from the Raft configuration");
        let node_id = peers.iter().find(|peer| peer.id == id).map(|peer| peer.peer.node_id);
        match node_id.and_then(|node_id| self.failed_node(node_id)) {
            Some(node) => self.forget(&node).await,
            None => Ok(()),
        }
    }

    /// Returns the name of the node with this ID, if gossip reports its server as failed.
    fn failed_node(&self, node_id: Uuid) -> Option<Text> {
        let members = server_members(&self.server_view.get(), &self.identity.datacenter);
        members.get(&node_id).filter(|member| member.status == Status::Failed)?;
        self.raft.catalog().node_by_id(node_id).map(|entry| entry.node().name.clone())
    }

    async fn forget(&self, node: &Text) -> Result<(), Failure> {
        let term = Term::current(&self.raft).ok_or(Failure::NoLeader)?;
        let forgotten = self.duties.voters.forget(&term, node).await;
        forgotten.map_err(|error| Failure::Other(error.to_string()))?;
        tracing::info!(node = &**node, "an operator removed a failed server");
        Ok(())
    }

    /// Makes another voter the leader: the one with this node ID, or any.
    ///
    /// # Errors
    /// If this server does not lead, the other one is not known, or it was not elected.
    pub async fn transfer_leadership_to(&self, to: Option<&str>) -> Result<(), Failure> {
        if !self.raft.is_leader() {
            return Err(Failure::NoLeader);
        }
        let id = to.map(|to| next_leader(&self.peers_by_node(), self.raft.id(), to)).transpose();
        self.raft.transfer_leadership(id.map_err(Failure::Other)?).await.map_err(Failure::Other)
    }

    /// Returns the Raft configuration. If an earlier version has written it, it lacks the node ID of this server.
    fn peers_by_node(&self) -> Vec<Server> {
        let mut servers = self.raft.servers();
        for own in servers.iter_mut().filter(|server| server.id == self.raft.id()) {
            own.peer.node_id = self.identity.node_id;
        }
        servers
    }
}

/// Returns the Raft ID of the server that an operator wants to remove. `leader` is that of this server.
fn removable(servers: &[Server], leader: ServerId, name: PeerName) -> Result<ServerId, String> {
    let server = servers.iter().find(|server| name.matches(server.peer.node_id, Some(server.peer.address)));
    let Some(server) = server else {
        let name = match name {
            PeerName::Id(id) => format!("id {id:?}"),
            PeerName::Address(address) => format!("address {address:?}"),
        };
        return Err(format!("{name} was not found in the Raft configuration"));
    };
    if server.id != leader {
        return Ok(server.id);
    }
    Err(match servers.iter().filter(|server| server.votes).count() {
        0 | 1 => "need at least one voter in configuration: this is the only one".into(),
        _ => format!("{} is the leader: transfer the leadership to another server first", server.peer),
    })
}

/// Returns the Raft ID of the server that an operator wants to be the leader.
fn next_leader(servers: &[Server], leader: ServerId, node_id: &str) -> Result<ServerId, String> {
    match servers.iter().find(|server| has_node_id(server, node_id)) {
        None => Err(format!("Could not find address for server id {node_id}")),
        Some(server) if server.id == leader => Err("cannot transfer leadership to itself".into()),
        Some(server) if !server.votes => {
            Err(format!("{} is not a voter yet, or is a read replica", server.peer))
        }
        Some(server) => Ok(server.id),
    }
}

fn has_node_id(server: &Server, node_id: &str) -> bool {
    node_id.parse::<Uuid>().is_ok_and(|node_id| node_id == server.peer.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_raft::Peer;

    fn server(id: ServerId, votes: bool) -> Server {
        let node_id = Uuid::from_u128(id.into());
        let peer =
            Peer { node_id, name: format!("s{id}").into(), address: ([10, 0, 0, id as u8], 8300).into() };
        Server { id, peer, votes }
    }

    #[test]
    fn followers_can_be_removed() {
        let servers = [server(1, true), server(2, true), server(3, false)];
        let third = Uuid::from_u128(3).to_string();
        let table = [
            (PeerName::Id(&third), Ok(3)),
            (PeerName::Address("10.0.0.2:8300"), Ok(2)),
            (PeerName::Id("3"), Err("id \"3\" was not found in the Raft configuration")),
            (PeerName::Address("s2"), Err("address \"s2\" was not found in the Raft configuration")),
            (
                PeerName::Address("10.0.0.1:8300"),
                Err("s1 (10.0.0.1:8300) is the leader: transfer the leadership to another server first"),
            ),
        ];
        for (name, expected) in table {
            assert_eq!(removable(&servers, 1, name), expected.map_err(String::from), "{name:?}");
        }
        let only_voter =
            removable(&[server(1, true), server(3, false)], 1, PeerName::Address("10.0.0.1:8300"));
        assert_eq!(only_voter.unwrap_err(), "need at least one voter in configuration: this is the only one");
    }

    #[test]
    fn only_another_voter_can_become_the_leader() {
        let servers = [server(1, true), server(2, true), server(3, false)];
        let table = [
            (1, Err("cannot transfer leadership to itself")),
            (2, Ok(2)),
            (3, Err("s3 (10.0.0.3:8300) is not a voter yet, or is a read replica")),
            (4, Err("Could not find address for server id 00000000-0000-0000-0000-000000000004")),
        ];
        for (id, expected) in table {
            let found = next_leader(&servers, 1, &Uuid::from_u128(id).to_string());
            assert_eq!(found, expected.map_err(String::from), "{id}");
        }
    }
}
