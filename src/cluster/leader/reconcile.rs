//! Compares a member with its rows in the catalog, and returns the next command that corrects them, or `None`
//! if they match.

use super::member::Member;
use crate::node::agent_node::{IMPORTED_META, VERSION_META, is_shut_down};
use lictor_catalog::{
    Catalog, Check, Command, Map, Node, NodeEntry, RESTORED_SERF_HEALTH, Register, SERF_HEALTH, Service,
    Status, Target, Text, fold,
};
use lictor_gossip as gossip;

/// Whether the failure of a member is certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureConfidence {
    Confirmed,
    /// The member still responds over TCP, or the leader is cut off from almost all client agents.
    Unconfirmed,
}

/// Name of the service that servers register for themselves.
const SERVER_SERVICE: &str = "consul";
const ALIVE: &str = "Agent alive and reachable";
const NOT_ALIVE: &str = "Agent not live or unreachable";
/// Start of the output of the health check while a failure is unconfirmed. The check keeps its last status, so the stored
/// output is all that a later leader knows of this.
const UNCONFIRMED: &str = "Unconfirmed: ";
const UNCONFIRMED_ADVICE: &str = "the agent does not respond, but the fault may be in the network of the servers; \
    this is its last known status. If it has really failed, run `lictor operator confirm-failed`";

/// Returns the next command that corrects the rows of this server.
pub fn reconcile_own(catalog: &Catalog, own: &Member) -> Option<Command> {
    alive(catalog, own)
}

/// Returns the next command that corrects the rows of another member.
pub fn reconcile(catalog: &Catalog, member: &Member, confidence: FailureConfidence) -> Option<Command> {
    let entry = catalog.node(&fold(&member.name));
    let has_other_id =
        |entry: &NodeEntry| entry.node().id.zip(member.id).is_some_and(|(stored, own)| stored != own);
    match member.status {
        gossip::Status::Alive => alive(catalog, member),
        // The member will soon have left or failed. Only then is its node changed.
        gossip::Status::Leaving => None,
        // The host has gone back to Consul, so the end of its agent says nothing about it.
        _ if is_from_consul(entry?) => None,
        // The node belongs to another installation of the host, whose agent is not alive either.
        _ if has_other_id(entry?) => unknown(entry?, confidence),
        gossip::Status::Failed => failed(entry?, confidence),
        gossip::Status::Left if awaits_boot(catalog, entry?) => failed(entry?, FailureConfidence::Confirmed),
        gossip::Status::Left => Some(remove_node(entry?)),
    }
}

/// Returns whether a node is that of an invited host which stays until an operator removes it.
pub fn is_expected(catalog: &Catalog, entry: &NodeEntry) -> bool {
    let mut tokens = catalog.host_tokens(&entry.node().datacenter, &entry.node().name);
    tokens.any(|token| token.host.as_ref().is_some_and(|host| !host.is_ephemeral))
}

/// Returns whether a node stays although its agent leaves gossip, as a client agent does when its host shuts down.
pub fn awaits_boot(catalog: &Catalog, entry: &NodeEntry) -> bool {
    is_shut_down(entry) && !is_server(entry) && is_expected(catalog, entry)
}

/// Returns whether a node was restored or imported from Consul, and no agent has taken it over since.
fn is_from_consul(entry: &NodeEntry) -> bool {
    let Node { id, meta, .. } = &**entry.node();
    let is_imported = id.is_none() && meta.as_ref().is_some_and(|meta| meta.get(IMPORTED_META).is_some());
    let is_restored = entry.checks().iter().any(|check| *check.id == *RESTORED_SERF_HEALTH);
    (is_imported || is_restored) && serf_health(entry).is_none()
}

/// Returns the command for a node whose agent gossip does not know. Nodes without an agent are not changed.
pub fn unknown(entry: &NodeEntry, confidence: FailureConfidence) -> Option<Command> {
    serf_health(entry).and_then(|_| failed(entry, confidence))
}

/// Returns the command that removes a node whose agent gossip does not know any more. Nodes without an agent
/// stay.
pub fn reap(entry: &NodeEntry) -> Option<Command> {
    serf_health(entry).map(|_| remove_node(entry))
}

/// Returns whether the agent of a node is healthy. Then no other member may take over its name.
pub fn is_healthy(entry: &NodeEntry) -> bool {
    serf_health(entry).is_some_and(|check| check.status != Status::Critical)
}

pub fn serf_health(entry: &NodeEntry) -> Option<&Check> {
    entry.checks().iter().map(|check| &**check).find(|check| check.id.eq_ignore_ascii_case(SERF_HEALTH))
}

/// Returns whether a node is registered as a server.
pub fn is_server(entry: &NodeEntry) -> bool {
    entry.instance(SERVER_SERVICE).is_some()
}

/// Returns the next command for a member that is alive. The agent itself writes the tagged addresses and
/// metadata, so they are kept. The member takes over a node with its name and another ID, because gossip admits only
/// one living agent with a name.
fn alive(catalog: &Catalog, member: &Member) -> Option<Command> {
    let entry = catalog.node(&fold(&member.name)).map(|entry| &**entry);
    if let Some(entry) = entry
        && entry.node().id.zip(member.id).is_some_and(|(stored, own)| stored != own)
        && is_healthy(entry)
    {
        return Some(register_check(entry, critical_check()));
    }
    let consul = entry.and_then(|entry| entry.instance(SERVER_SERVICE)).map(|instance| &*instance.service);
    if let (Some(entry), Some(consul), None) = (entry, consul, member.port)
        && consul.meta.as_ref().is_some_and(|meta| meta.get("serf_protocol_max").is_some())
    {
        // The member was a server before.
        let (node, target) = (entry.node().name.clone(), Target::Service(consul.id.clone()));
        return Some(Command::Deregister { node, target });
    }
    let stored = entry.map(|entry| &**entry.node());
    let node = node(member, stored);
    let node_is_right = stored == Some(&node);
    let service = member.port.map(|port| service(member, port, consul));
    let service_is_right = service.is_none() || service.as_ref() == consul;
    let check_is_right = entry.and_then(serf_health).is_some_and(is_passing);
    (!node_is_right || !service_is_right || !check_is_right).then(|| {
        Command::Register(Box::new(Register {
            node,
            // The agent itself may register a missing node at the same time. Its record has more data, so it is kept.
            skip_node_update: node_is_right || stored.is_none(),
            service,
            checks: if check_is_right { vec![] } else { vec![health_check(Status::Passing, ALIVE)] },
        }))
    })
}

/// Returns the command for the node of a failed member. A critical check stays critical, also if the failure is
/// unconfirmed.
fn failed(entry: &NodeEntry, confidence: FailureConfidence) -> Option<Command> {
    let check = match (serf_health(entry), confidence) {
        (Some(check), _) if check.status == Status::Critical => return None,
        (Some(check), FailureConfidence::Unconfirmed) if is_unconfirmed(check) => return None,
        (Some(check), FailureConfidence::Unconfirmed) => unconfirmed_check(check.status.clone()),
        _ => critical_check(),
    };
    Some(register_check(entry, check))
}

fn remove_node(entry: &NodeEntry) -> Command {
    Command::Deregister { node: entry.node().name.clone(), target: Target::Node }
}

/// Returns a command that writes only this check.
fn register_check(entry: &NodeEntry, check: Check) -> Command {
    let (node, checks) = (Node::clone(entry.node()), vec![check]);
    Command::Register(Box::new(Register { node, skip_node_update: true, service: None, checks }))
}

fn is_passing(check: &Check) -> bool {
    check.status == Status::Passing && !is_unconfirmed(check)
}

fn unconfirmed_check(status: Status) -> Check {
    health_check(status, &format!("{UNCONFIRMED}{UNCONFIRMED_ADVICE}"))
}

fn is_unconfirmed(check: &Check) -> bool {
    check.output.starts_with(UNCONFIRMED)
}

fn critical_check() -> Check {
    health_check(Status::Critical, NOT_ALIVE)
}

fn health_check(status: Status, output: &str) -> Check {
    Check {
        id: SERF_HEALTH.into(),
        name: "Serf Health Status".into(),
        status,
        output: output.into(),
        ..Check::default()
    }
}

fn node(member: &Member, stored: Option<&Node>) -> Node {
    let known = stored.cloned().unwrap_or_else(|| Node {
        name: member.name.clone(),
        meta: Some(Map::from_iter([(VERSION_META, member.version.clone())])),
        ..Node::default()
    });
    let address = member.address.to_string().into();
    Node { id: member.id.or(known.id), address, datacenter: member.datacenter.clone(), ..known }
}

fn service(member: &Member, port: u16, stored: Option<&Service>) -> Service {
    let is_read_replica = if member.is_read_replica { "true" } else { "false" };
    let meta = [
        ("non_voter", is_read_replica),
        ("raft_version", "3"),
        ("read_replica", is_read_replica),
        ("serf_protocol_current", "2"),
        ("serf_protocol_max", "5"),
        ("serf_protocol_min", "1"),
        ("version", &member.version),
    ];
    Service {
        id: SERVER_SERVICE.into(),
        name: SERVER_SERVICE.into(),
        port,
        meta: Some(meta.into_iter().map(|(key, value)| (key, Text::from(value))).collect()),
        created: stored.map_or(0, |stored| stored.created),
        modified: stored.map_or(0, |stored| stored.modified),
        ..Service::default()
    }
}
