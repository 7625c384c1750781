//! Remembers the servers that the leader has removed from the Raft configuration after a failure. It does no I/O.
//!
//! A lost server stays a failed member, and its node stays in the catalog. Its instance of `consul` gets a mark with the
//! number of servers that the datacenter had. So each leader knows it, and servers of older versions can store it.
//!
//! | The server | What ends the mark |
//! |---|---|
//! | returns | the leader writes the instance of each living server without it |
//! | is replaced | the datacenter has that number of servers again; read replicas are counted separately |
//! | is removed | its node is deleted |

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use uuid::Uuid;

use super::voters::Server;
use crate::servers::member::ServerMembers;
use lictor_catalog::{Catalog, Command, Instance, Node, NodeEntry, Register, Service, Text};
use lictor_gossip::{Members, Status};

/// A server that has failed, and has neither returned nor been replaced or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostServer {
    pub name: Text,
    pub node_id: Uuid,
    /// Address at which it received RPCs.
    pub address: Option<SocketAddr>,
    pub is_read_replica: bool,
    /// Number of servers of its kind before it failed.
    expected: usize,
}

/// The numbers of servers during one leadership.
#[derive(Default)]
pub struct ServerCounts {
    current: Counts,
    /// The numbers at the last answer of each server, by Raft ID. A server that joins later may be its replacement.
    at_last_answer: BTreeMap<u64, Counts>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    read_replicas: usize,
    others: usize,
}

/// Name of the service that each server has, and the ID of its instances.
const SERVICE: &str = "consul";
/// Key of the mark in the metadata of an instance.
const MARK: &str = "lictor_servers_before_failure";

impl ServerCounts {
    /// Counts the servers that are alive or in the Raft configuration. A loss does not lower the numbers.
    pub fn update(&mut self, catalog: &Catalog, servers: &[Server], members: &ServerMembers) {
        let alive = members.iter().filter(|(_, member)| member.status == Status::Alive);
        let joining = alive.map(|(node_id, _)| *node_id).filter(|node_id| !is_peer(servers, *node_id));
        let all = servers.iter().map(|server| server.node_id).chain(joining);
        self.current = Counts::of(all, catalog, members);
        for lost in lost_servers(catalog, members) {
            let count = self.current.of_kind(lost.is_read_replica);
            *count = lost.expected.max(*count);
        }
        self.at_last_answer.retain(|id, _| servers.iter().any(|server| server.id == *id));
        for server in servers {
            self.at_last_answer.entry(server.id).or_insert(self.current);
        }
    }

    /// Records that the server with this Raft ID has answered the leader.
    pub fn answered(&mut self, id: u64) {
        self.at_last_answer.insert(id, self.current);
    }

    /// Returns the command that marks a server as lost. `None` if it is alive, has left, or has no node any more.
    pub fn mark(&self, server: &Server, catalog: &Catalog, members: &ServerMembers) -> Option<Command> {
        if members.get(&server.node_id).is_some_and(|member| member.status != Status::Failed) {
            return None;
        }
        let instance = catalog.node_by_id(server.node_id)?.instance(SERVICE)?;
        let mut counts = *self.at_last_answer.get(&server.id)?;
        let expected = Text::from(counts.of_kind(is_read_replica(instance)).to_string());
        let stored = instance.service.meta.iter().flat_map(|meta| meta.iter());
        let meta = stored.map(|(key, value)| (key.clone(), value.clone())).chain([(MARK.into(), expected)]);
        let service = Service { meta: Some(meta.collect()), ..Service::clone(&instance.service) };
        let node = Node::clone(&instance.node);
        let register = Register { node, skip_node_update: true, service: Some(service), checks: Vec::new() };
        Some(Command::Register(Box::new(register)))
    }
}

impl Counts {
    fn of(node_ids: impl Iterator<Item = Uuid>, catalog: &Catalog, members: &ServerMembers) -> Counts {
        let mut counts = Counts::default();
        for node_id in node_ids {
            let instance = || catalog.node_by_id(node_id)?.instance(SERVICE);
            let is_replica = match members.get(&node_id) {
                Some(member) => member.is_read_replica,
                None => instance().is_some_and(|instance| is_read_replica(instance)),
            };
            *counts.of_kind(is_replica) += 1;
        }
        counts
    }

    fn of_kind(&mut self, is_read_replica: bool) -> &mut usize {
        if is_read_replica { &mut self.read_replicas } else { &mut self.others }
    }
}

/// Returns the servers that have the mark, and that gossip does not report as alive.
pub fn lost_servers(catalog: &Catalog, members: &ServerMembers) -> Vec<LostServer> {
    let parse = |instance: &Arc<Instance>| {
        let expected = meta(instance, MARK)?.parse().ok()?;
        Some(LostServer {
            name: instance.node.name.clone(),
            node_id: instance.node.id?,
            address: instance.node.address.parse().ok().map(|ip| SocketAddr::new(ip, instance.service.port)),
            is_read_replica: is_read_replica(instance),
            expected,
        })
    };
    let instances = catalog.service(SERVICE).into_iter().flat_map(|service| service.instances());
    let is_gone = |lost: &LostServer| !is_alive(members, lost.node_id);
    instances.filter_map(parse).filter(is_gone).collect()
}

/// Returns the names of the lost servers whose places other servers have taken.
pub fn replaced_servers(catalog: &Catalog, servers: &[Server], members: &ServerMembers) -> Vec<Text> {
    let alive = servers.iter().map(|server| server.node_id).filter(|node_id| is_alive(members, *node_id));
    let mut counts = Counts::of(alive, catalog, members);
    let mut lost = lost_servers(catalog, members);
    lost.retain(|lost| {
        !is_peer(servers, lost.node_id) && *counts.of_kind(lost.is_read_replica) >= lost.expected
    });
    lost.into_iter().map(|lost| lost.name).collect()
}

/// Returns the failed members that are former names of the server with this node ID.
pub fn former_names(members: &Members, node_id: Uuid) -> Vec<Text> {
    let failed = members.values().filter(|member| member.status == Status::Failed);
    let former = failed.filter(|member| member.tag("id").and_then(|id| id.parse().ok()) == Some(node_id));
    former.map(|member| member.name.clone()).collect()
}

/// Returns whether a node is that of a lost server.
pub fn is_lost(entry: &NodeEntry) -> bool {
    entry.instance(SERVICE).is_some_and(|instance| meta(instance, MARK).is_some())
}

fn is_peer(servers: &[Server], node_id: Uuid) -> bool {
    servers.iter().any(|server| server.node_id == node_id)
}

fn is_alive(members: &ServerMembers, node_id: Uuid) -> bool {
    members.get(&node_id).is_some_and(|member| member.status == Status::Alive)
}

fn is_read_replica(instance: &Instance) -> bool {
    meta(instance, "read_replica") == Some("true")
}

fn meta<'a>(instance: &'a Instance, key: &str) -> Option<&'a str> {
    instance.service.meta.as_ref()?.get(key).map(|value| &**value)
}
