//! The rules for the health that agents report by gossip: it arrives while no server leads, and ends afterwards.

use super::{
    facts::{Facts, Reach},
    fault::Fault,
    services,
};
use crate::{exceptions::Exception, support::system::say, world::World};

/// In each datacenter without a majority, stops an instance and starts it again. The agents that are linked to its host
/// must follow.
pub fn check_in_outage(world: &mut World, faults: &[Fault]) {
    // A second fault may give a host another name or ID, which the replicas do not know.
    if Exception::ReportsUnderTwoFaults.excuses(faults.len() > 1) {
        return;
    }
    let facts = Facts::of(world);
    for datacenter in world.datacenters() {
        let (agents, sender) = (world.agents(&datacenter), world.clients(&datacenter)[0]);
        if agents.iter().any(|at| facts.reach(*at) != Reach::None) || !facts.hosts[sender].is_healthy() {
            continue;
        }
        let mut receivers = agents;
        receivers.retain(|at| facts.hosts[*at].responds && facts.has_gossip(*at, sender));
        say(&format!("the hosts {receivers:?} must follow the reports of {sender}"));
        for is_running in [false, true] {
            services::set_running(world.api(sender), is_running);
            world.wait("a report", |world| {
                receivers.iter().try_for_each(|at| match world.api(*at).resolve("web.service.consul")? {
                    answer if answer.addresses.contains(&world.hosts[sender].address) == is_running => Ok(()),
                    answer => Err(format!("{} returns {answer:?}", world.hosts[*at].name)),
                })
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
