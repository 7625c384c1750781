//! The rules for the replicas of client agents after a fault has lasted. Forwarded queries would hide an outdated replica
//! from the other judges.

use std::time::Duration;

use super::facts::{Facts, Reach, Role};
use crate::{api::Api, support::system::say, world::World};

/// The time in which a replica finds another server. It is much shorter than the interval at which agents rebalance.
const SERVER_CHANGE: Duration = Duration::from_secs(15);

/// Checks that each client agent that reaches a working majority has a current replica.
pub fn check_current(world: &mut World) {
    let deadline = std::mem::replace(&mut world.deadline, SERVER_CHANGE);
    world.wait("current replicas", |world| {
        let facts = Facts::of(world);
        for at in client_agents(world, &facts) {
            let host = &world.hosts[at];
            if facts.reach(at) == Reach::Full && facts.can_store(&host.datacenter) {
                let overview = host.api.get("/v1/agent/overview")?;
                let replica = &overview["Catalogs"][&host.datacenter];
                let lacks_only_failures = replica["Reason"].to_string().contains("holds back");
                if replica["Current"] != true
                    && !(lacks_only_failures && facts.holds_back_failures(&host.datacenter))
                {
                    return Err(format!("{} has {replica}", host.name));
                }
            }
        }
        Ok(())
    });
    world.deadline = deadline;
}

/// Checks that a client agent that has lost all servers still knows the same instances after a crash.
pub fn check_stored(world: &mut World) {
    let facts = Facts::of(world);
    let is_alone = |at: &usize| {
        let host = &facts.hosts[*at];
        let is_lost = |server: usize| !world.hosts[server].responds() || !facts.has_rpc(*at, server);
        host.is_well() && !host.is_disk_full && facts.servers(&host.datacenter).all(is_lost)
    };
    if let Some(at) = client_agents(world, &facts).into_iter().find(is_alone) {
        say(&format!("{} is killed, and starts without servers", world.hosts[at].name));
        check_restart(world, at, World::start);
    }
}

/// Checks that an agent returns the same hosts without an agent before and after `restart`.
pub fn check_restart(world: &mut World, at: usize, restart: fn(&mut World, usize)) {
    let answers = |api: Api| -> Result<Vec<_>, String> {
        let resolve = |service| Ok(api.resolve(&format!("{service}.service.consul"))?.addresses);
        ["fixed", "flux", "kept"].into_iter().map(resolve).collect()
    };
    let before = world.wait("answers", |world| answers(world.api(at)));
    restart(world, at);
    world.wait("the stored replica", |world| match answers(world.api(at))? {
        after if after == before => Ok(()),
        after => Err(format!("{} returns {after:?}, expected {before:?}", world.hosts[at].name)),
    });
}

/// Returns the running client agents that may have a replica.
fn client_agents(world: &World, facts: &Facts) -> Vec<usize> {
    let has_replica = |at: &usize| {
        facts.hosts[*at].role == Role::ClientAgent
            && facts.hosts[*at].responds
            && !world.hosts[*at].lacks_rights
    };
    world.all().into_iter().filter(has_replica).collect()
}
