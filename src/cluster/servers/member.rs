//! The servers of a datacenter, as members of the gossip pool.

use std::{collections::BTreeMap, net::SocketAddr, sync::Mutex};

use tokio::sync::watch;
use uuid::Uuid;

use super::view::ServerView;
use lictor_catalog::Text;
use lictor_gossip::{Member, Members, Status};
use lictor_io::mutex::lock;

/// A server in the gossip pool.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerMember {
    pub name: Text,
    /// Address at which it receives RPCs.
    pub address: SocketAddr,
    pub status: Status,
    /// Number of servers that must be present to create the datacenter. 0 if the server waits until a leader adds
    /// it.
    pub bootstrap_expect: usize,
    /// Whether it should get no vote. It keeps one that it has.
    pub is_read_replica: bool,
}

/// Servers by node ID.
pub type ServerMembers = BTreeMap<Uuid, ServerMember>;

/// Finds the addresses of servers. The servers are collected again only after a change of the members, because there
/// may be thousands of them, and Raft needs an address for each message.
pub struct ServerAddresses {
    datacenter: Text,
    view: ServerView,
    known: Mutex<(watch::Receiver<Members>, ServerMembers)>,
}

impl ServerAddresses {
    pub fn new(mut members: watch::Receiver<Members>, datacenter: Text) -> ServerAddresses {
        let servers = server_members(&members.borrow_and_update(), &datacenter);
        ServerAddresses {
            datacenter,
            view: ServerView::new(members.clone()),
            known: Mutex::new((members, servers)),
        }
    }

    /// Returns the address at which the server with this node ID receives RPCs. `None` if gossip does not know it.
    pub fn get(&self, node_id: Uuid) -> Option<SocketAddr> {
        let mut known = lock(&self.known);
        let (members, servers) = &mut *known;
        if members.has_changed().unwrap_or(false) {
            members.mark_unchanged();
            *servers = server_members(&self.view.get(), &self.datacenter);
        }
        servers.get(&node_id).map(|server| server.address)
    }
}

/// Returns the servers of a datacenter, including this one. If two members have the same node ID, because a
/// server was renamed, the one that is alive counts, or else the newer one.
pub fn server_members(members: &Members, datacenter: &str) -> ServerMembers {
    let mut servers: Vec<_> =
        members.values().filter_map(|it| Some((it.generation, parse(it, datacenter)?))).collect();
    servers.sort_by_key(|(generation, (_, server))| (server.status.is_present(), *generation));
    let mut by_id = ServerMembers::new();
    by_id.extend(servers.into_iter().map(|(_, server)| server));
    by_id
}

pub fn has_grpc_port(member: &Member) -> bool {
    member.tag("grpc_port").or(member.tag("grpc_tls_port")).is_some()
}

/// Returns whether a member has the setting `read_replica`.
pub fn is_read_replica(member: &Member) -> bool {
    member.tag_or_empty("read_replica") == "1"
}

/// Parses the tags of a member. Returns `None` if it is no server of the datacenter.
fn parse(member: &Member, datacenter: &str) -> Option<(Uuid, ServerMember)> {
    let tag = |name| member.tag_or_empty(name);
    if !member.is_server() || tag("dc") != datacenter {
        return None;
    }
    let bootstrap_expect = tag("expect").parse().unwrap_or(usize::from(tag("bootstrap") == "1"));
    let address = member.rpc_address()?;
    let server = ServerMember {
        name: member.name.clone(),
        address,
        status: member.status,
        bootstrap_expect,
        is_read_replica: is_read_replica(member),
    };
    Some((tag("id").parse().ok()?, server))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use lictor_catalog::Key;

    #[test]
    fn servers_of_the_datacenter_are_found_by_node_id() {
        let member = |name: &str, status, tags: &str| {
            let pairs = tags.split(' ').filter_map(|tag| tag.split_once('='));
            let tags = pairs.map(|(key, value)| (key.into(), value.into())).collect();
            let address = "10.0.0.1:8301".parse().unwrap();
            let member = Member { name: name.into(), address, status, tags: Arc::new(tags), generation: 1 };
            (Key::from(name), Arc::new(member))
        };
        let id = |number| format!("id={}", Uuid::from_u128(number));
        let server = |number, more: &str| format!("role=consul dc=dc1 port=8300 {} {more}", id(number));
        let members: Members = [
            member("ash", Status::Alive, &server(1, "expect=3")),
            member("birch", Status::Failed, &server(2, "bootstrap=1")),
            member("client", Status::Alive, &format!("role=node dc=dc1 {}", id(3))),
            member("elsewhere", Status::Alive, &server(4, "").replace("dc1", "dc2")),
            member("invalid", Status::Alive, &server(5, "").replace("8300", "none")),
            member("new-name", Status::Alive, &server(6, "")),
            member("old-name", Status::Failed, &server(6, "")),
        ]
        .into_iter()
        .collect();
        let found = server_members(&members, "dc1");
        let found = found.iter().map(|(node_id, server)| {
            let ServerMember { name, address, status, bootstrap_expect, .. } = server;
            format!("{} {name} {address} {status} {bootstrap_expect}", node_id.as_u128())
        });
        let expected = [
            "1 ash 10.0.0.1:8300 alive 3",
            "2 birch 10.0.0.1:8300 failed 1",
            "6 new-name 10.0.0.1:8300 alive 0",
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
