//! What an agent can know in one state of the world. The rules of the [model](super::model) build on this.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::facts::{Facts, Reach, Role};
use crate::{api::Answer, exceptions::Exception};

/// Returns whether an agent may lack a replica of a datacenter. A client agent has none of another datacenter if its token
/// has other rights than that of a server. Only the hosts that are secured by hand have such tokens.
pub fn asks_servers(facts: &Facts, at: usize, datacenter: &str) -> bool {
    let host = &facts.hosts[at];
    host.role == Role::ClientAgent && host.datacenter != datacenter && !host.is_invited
}

/// Returns whether an answer has a dead instance, or lacks a healthy one. A healthy one that the leader does not reach
/// may be missing: gossip cannot tell it from a dead one, and the status then says that it has failed.
/// `hosts` are those with an instance of the name.
pub fn is_wrong(facts: &Facts, at: usize, hosts: &[usize], answer: &Answer) -> bool {
    let healthy: Vec<usize> = hosts.iter().copied().filter(|host| facts.hosts[*host].is_healthy()).collect();
    let is_dead = |address: &Ipv4Addr| !healthy.iter().any(|host| facts.hosts[*host].address == *address);
    let is_missing = |host: &usize| {
        facts.is_member(*host)
            && sees(facts, at, *host)
            && !answer.addresses.contains(&facts.hosts[*host].address)
    };
    answer.addresses.iter().any(is_dead) || healthy.iter().any(is_missing)
}

/// Returns why the servers may be unable to store health. A voter in `failed` may have lost its vote, so all others
/// are needed then. A voter in `missed` that has returned may still lack its vote, while one that is away keeps its own.
/// Up to three invited servers always keep their votes.
pub fn store_obstacle(
    facts: &Facts,
    datacenter: &str,
    failed: &[usize],
    missed: &BTreeSet<usize>,
) -> Option<Exception> {
    let voters = facts.agents(datacenter).filter(|at| facts.hosts[*at].role == Role::Voter);
    let (able, unable): (Vec<usize>, Vec<usize>) =
        voters.partition(|at| facts.hosts[*at].is_well() && facts.reach(*at) == Reach::Full);
    let is_failed = |at: &usize| failed.contains(at);
    let has_all_others = !able.iter().chain(&unable).any(is_failed) || unable.iter().all(is_failed);
    let certain = able.iter().filter(|at| !missed.contains(at)).count();
    let has_certain_majority = certain == able.len() || unable.is_empty() || certain > unable.len();
    let keeps_votes =
        able.len() + unable.len() <= 3 && facts.servers(datacenter).all(|at| facts.hosts[at].is_invited);
    let has_quorum = keeps_votes || has_all_others && has_certain_majority;
    Exception::first([
        (!facts.can_store(datacenter), Exception::NoWorkingServers),
        (!has_quorum, Exception::RemovedVoter),
    ])
}

/// Returns whether the gossip that an agent relies on reaches a host reliably, so that it must not report a failure.
pub fn sees(facts: &Facts, at: usize, host: usize) -> bool {
    let (agent, other) = (&facts.hosts[at], &facts.hosts[host]);
    // A frozen agent has missed the responses to its probes.
    let is_near = facts.has_gossip(at, host) && !agent.is_frozen && !agent.has_poor_network;
    // A server of another datacenter answers with its own gossip while it has no leader.
    let is_seen_by = |server: usize| {
        facts.has_gossip(server, host)
            && !facts.hosts[server].has_poor_network
            && !facts.hosts[server].is_frozen
    };
    let is_seen = if agent.datacenter == other.datacenter {
        is_near
    } else {
        facts.servers(&other.datacenter).all(is_seen_by)
    };
    is_seen && !other.has_poor_network && !other.may_be_exiting()
}

/// Returns whether another member may tell an agent that a living host has failed. That member does not reach the host, and
/// its poor network loses the indirect probes and the host's refutation.
pub fn hears_false_failure(facts: &Facts, at: usize, host: usize) -> bool {
    facts.agents(&facts.hosts[host].datacenter).any(|other| {
        let member = &facts.hosts[other];
        member.responds
            && member.has_poor_network
            && facts.has_gossip(at, other)
            && !facts.has_gossip(other, host)
    })
}

/// Returns what keeps an agent from learning without the servers that an instance is dead.
pub fn gossip_obstacle(
    facts: &Facts,
    at: usize,
    host: usize,
    has_agent: bool,
    store_obstacle: Option<Exception>,
) -> Option<Exception> {
    let agent = &facts.hosts[at];
    let hears_report = facts.has_gossip(at, host) && facts.hosts[host].has_good_network();
    let obstacle = Exception::first([
        (agent.datacenter != facts.hosts[host].datacenter, Exception::NoWorkingServers),
        (
            !agent.responds || agent.has_poor_network || has_agent && !hears_report,
            Exception::UnreliableGossip,
        ),
    ]);
    // An agent believes a leader that commits, even if only some of its gossip arrives.
    let may_follow_leader = !has_agent && facts.reach(at) != Reach::None && store_obstacle.is_some();
    let has_poor_server =
        facts.servers(&agent.datacenter).any(|server| !facts.hosts[server].has_good_network());
    obstacle.or((may_follow_leader && has_poor_server).then_some(Exception::UnreliableGossip))
}

/// Returns why the leader may not write the failure of an instance whose host cannot write it.
pub fn report_obstacle(facts: &Facts, at: usize) -> Option<Exception> {
    let host = &facts.hosts[at];
    let reaches_leader = host.has_good_network()
        && facts.is_member(at)
        && facts.majority(&host.datacenter).iter().all(|server| facts.has_gossip(at, *server));
    Exception::first([
        (!host.is_invited, Exception::UnsignedReport),
        (!reaches_leader, Exception::UnreliableGossip),
    ])
}

/// Returns whether a query can pass through any server of both datacenters, and none of them has just come or gone.
pub fn can_forward(before: &Facts, facts: &Facts, at: usize, datacenter: &str) -> bool {
    let own = &facts.hosts[at].datacenter;
    let servers = || facts.servers(own).chain(facts.servers(datacenter));
    let running = || servers().filter(|server| facts.hosts[*server].responds);
    let is_usable = |server: usize| {
        facts.hosts[server].has_good_network()
            && !facts.hosts[server].lacks_connections
            && running().all(|other| facts.has_rpc(server, other) && facts.has_wan_gossip(server, other))
    };
    facts.reach_of(at, datacenter) == Reach::Full
        && servers().all(|server| before.hosts[server].responds == facts.hosts[server].responds)
        && running().all(is_usable)
        && running().all(|server| facts.hosts[server].datacenter != *own || facts.has_rpc(at, server))
}

/// Returns whether an agent and one other member are all that is left of at least six. They then probe the dead ones slowly,
/// and may send all copies of a report to them.
pub fn is_one_of_two_survivors(facts: &Facts, at: usize) -> bool {
    facts.reached_members(at).count() == 2 && facts.agents(&facts.hosts[at].datacenter).count() >= 6
}
