//! A known defect that keeps a running agent out of its datacenter until another fault ends.
//!
//! A seed that meets it stops that agent for the rest of the fault. All rules then apply to the other hosts.

use std::time::Duration;

use super::{
    facts::{Facts, Reach},
    fault::Fault,
    model::LIMIT,
};
use crate::{
    exceptions::Exception,
    support::system::{say, thread},
    world::{PRIMARY, World},
};

/// Returns the agent that these faults may have stranded, with the defect.
pub fn find_suspect(world: &World, faults: &[Fault]) -> Option<(usize, Exception)> {
    faults.iter().find_map(|fault| match fault {
        Fault::Wipe(hosts) if lacks_primary(world, hosts[0]) => {
            Some((hosts[0], Exception::WipedHostNeedsPrimary))
        }
        _ => None,
    })
}

/// Gives an agent 30 s, and stops it if it then shows the defect. Returns whether it was stopped.
pub fn stop_if_stranded(world: &mut World, at: usize, defect: Exception) -> bool {
    thread::park_timeout(Duration::from_millis(LIMIT));
    let mut others = world.servers(&world.hosts[at].datacenter);
    others.retain(|other| *other != at && world.hosts[*other].responds());
    let is_stranded = others.iter().any(|other| is_absent_at(world, at, *other));
    if defect.excuses(is_stranded) {
        say(&format!("{} is stopped, because of {defect:?}", world.hosts[at].name));
        world.kill(at);
    }
    is_stranded
}

/// Returns whether a host is invited into a secondary datacenter, and the primary one cannot serve it.
fn lacks_primary(world: &World, at: usize) -> bool {
    let facts = Facts::of(world);
    let host = &world.hosts[at];
    let is_unserved = facts.reach_of(at, PRIMARY) == Reach::None || !facts.can_store(PRIMARY);
    host.is_invited && host.datacenter != PRIMARY && is_unserved
}

/// Returns whether `other` does not list an agent as a living member.
fn is_absent_at(world: &World, at: usize, other: usize) -> bool {
    let Ok(members) = world.api(other).get("/v1/agent/members") else { return false };
    let mut members = members.as_array().into_iter().flatten();
    !members.any(|member| member["Name"] == world.hosts[at].name && member["Status"] == 1)
}
