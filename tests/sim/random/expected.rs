//! What each agent must do while a fault lasts. It follows from the hosts that run and from the links between them.

use std::{collections::BTreeSet, net::Ipv4Addr};

use hickory_proto::op::ResponseCode;

use crate::{api::Answer, world::World};

/// How an agent is connected to a majority of the servers of a datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// It reaches no server that belongs to a majority.
    None,
    /// It reaches only some of them, so it may not be able to follow the leader.
    Partial,
    Full,
}

/// Returns the servers that run and are linked to enough others for a majority.
fn majority(world: &World, datacenter: &str) -> Vec<usize> {
    let all = world.servers(datacenter);
    let running: Vec<usize> = all.iter().copied().filter(|at| world.hosts[*at].responds()).collect();
    let links = |at: usize| running.iter().filter(|other| world.network.is_linked(at, **other)).count();
    running.iter().copied().filter(|at| 2 * links(*at) > all.len()).collect()
}

/// Returns how an agent is connected to the servers of its own datacenter.
pub fn reach(world: &World, at: usize) -> Reach {
    let host = &world.hosts[at];
    let majority = majority(world, &host.datacenter);
    let linked = majority.iter().filter(|server| world.network.is_linked(at, **server)).count();
    let is_mesh = majority.iter().all(|a| majority.iter().all(|b| world.network.is_linked(*a, *b)));
    match linked {
        _ if !host.responds() => Reach::None,
        0 => Reach::None,
        _ if linked == majority.len() => Reach::Full,
        // A client agent can use any server.
        _ if !host.is_server && is_mesh => Reach::Full,
        _ => Reach::Partial,
    }
}

/// Returns how an agent is connected to the servers of any datacenter.
pub fn reach_of(world: &World, at: usize, datacenter: &str) -> Reach {
    let own = &world.hosts[at].datacenter;
    if own == datacenter {
        return reach(world, at);
    }
    let (here, there) = (majority(world, own), majority(world, datacenter));
    let is_linked = |a: &usize, b: &usize| world.network.is_linked(*a, *b);
    let is_any_linked =
        world.servers(own).iter().any(|a| world.servers(datacenter).iter().any(|b| is_linked(a, b)));
    match there.is_empty() || !is_any_linked {
        true => Reach::None,
        false
            if reach(world, at) == Reach::Full
                && here.iter().all(|a| there.iter().all(|b| is_linked(a, b))) =>
        {
            Reach::Full
        }
        false => Reach::Partial,
    }
}

/// Whether the servers that an agent reaches in a datacenter include a majority with disk space.
pub fn can_write(world: &World, at: usize, datacenter: &str) -> bool {
    let mut with_space = majority(world, datacenter);
    with_space.retain(|server| !world.hosts[*server].is_disk_full);
    let links = |a: &usize| with_space.iter().filter(|b| world.network.is_linked(*a, **b)).count();
    let has_majority = with_space.iter().any(|a| 2 * links(a) > world.servers(datacenter).len());
    has_majority && reach_of(world, at, datacenter) == Reach::Full
}

/// Returns the addresses of the hosts of a datacenter that reach its servers.
fn living(world: &World, datacenter: &str) -> BTreeSet<Ipv4Addr> {
    let living = world.agents(datacenter).into_iter().filter(|host| reach(world, *host) != Reach::None);
    living.map(|host| world.hosts[host].address).collect()
}

/// Returns whether an answer for the service `web` lacks a living host or has a dead one, even if it is marked as stale.
/// Hosts that run, but do not reach their servers, may be in it or not.
pub fn is_wrong(world: &World, datacenter: &str, answer: &Answer) -> bool {
    let running = world.agents(datacenter).into_iter().map(|at| &world.hosts[at]).filter(|it| it.responds());
    let running: BTreeSet<Ipv4Addr> = running.map(|host| host.address).collect();
    let found = &answer.addresses;
    answer.code == ResponseCode::ServFail
        || !found.is_subset(&running)
        || !found.is_superset(&living(world, datacenter))
}

/// Checks the answer of an agent for the service `web` of a datacenter.
pub fn check_answer(world: &World, at: usize, datacenter: &str, answer: &Answer) -> Result<(), String> {
    if world.hosts[at].lacks_rights {
        return Ok(());
    }
    let living = living(world, datacenter);
    let is_true = answer.addresses == living && !answer.is_stale;
    let is_marked = answer.is_stale || answer.code == ResponseCode::ServFail;
    // Without any disk space, servers cannot store that a host has died.
    let majority = majority(world, datacenter);
    let can_store = majority.iter().filter(|server| !world.hosts[**server].is_disk_exhausted).count() >= 2;
    let reach = reach_of(world, at, datacenter);
    let (is_right, expected) = match reach {
        Reach::None => (is_marked, "a stale response".into()),
        Reach::Full if can_store => (is_true, format!("{living:?}")),
        Reach::Full | Reach::Partial => (is_true || is_marked, format!("{living:?} or a stale response")),
    };
    let name = &world.hosts[at].name;
    if is_right {
        Ok(())
    } else {
        Err(format!("{name} returns {answer:?} for {datacenter}, expected {expected}"))
    }
}
