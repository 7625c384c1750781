//! The rules for the health that agents report by gossip: it arrives while no server leads, and ends afterwards.

use super::{
    expected::{Reach, reach},
    fault::Fault,
};
use crate::{support::system::say, world::World};

/// In each datacenter without a majority, puts an instance into maintenance and takes it out again. The agents that are
/// linked to its host must follow.
pub fn check_in_outage(world: &mut World, faults: &[Fault]) {
    // A second fault may give a host another name or ID, which the replicas do not know.
    if faults.len() > 1 {
        return;
    }
    for datacenter in world.datacenters() {
        let (agents, sender) = (world.agents(&datacenter), world.clients(&datacenter)[0]);
        if agents.iter().any(|at| reach(world, *at) != Reach::None) || !world.hosts[sender].responds() {
            continue;
        }
        let has_sender = |world: &World, at: usize| {
            let answer = world.api(at).resolve("web.service.consul");
            answer.map(|answer| answer.addresses.contains(&world.hosts[sender].address))
        };
        let mut receivers = agents;
        receivers.retain(|at| {
            world.hosts[*at].responds()
                && world.network.is_linked(*at, sender)
                && has_sender(world, *at) == Ok(true)
        });
        say(&format!("the hosts {receivers:?} must follow the reports of {sender}"));
        for is_enabled in [true, false] {
            let path = format!("/v1/agent/service/maintenance/web?enable={is_enabled}");
            world.wait("maintenance", |world| world.api(sender).put(&path, ""));
            world.wait("a report", |world| {
                match receivers.iter().find(|at| has_sender(world, **at) != Ok(!is_enabled)) {
                    Some(at) => Err(format!("{} does not follow {path}", world.hosts[*at].name)),
                    None => Ok(()),
                }
            });
        }
    }
}

/// Checks that no living member reports anything after the faults.
pub fn check_ended(world: &mut World) {
    world.wait("the end of all reports", |world| {
        world.all().into_iter().try_for_each(|at| {
            let members = world.api(at).get("/v1/agent/members")?;
            let mut living = members.as_array().into_iter().flatten().filter(|it| it["Status"] == 1);
            living.find(|it| it["Tags"]["lictor_health"].is_string()).map_or(Ok(()), |it| Err(it.to_string()))
        })
    });
}
