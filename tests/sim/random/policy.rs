//! The rules for a name with a policy. `wide` leads to all instances of `web` in all datacenters, healthy or not.

use std::{collections::BTreeSet, net::Ipv4Addr};

use serde_json::json;

use super::{
    facts::{Facts, Reach},
    fault::Fault,
};
use crate::world::{Host, World};

const NAME: &str = "wide.service.consul";

/// Writes the entries, and checks that each agent returns exactly the instances of all hosts.
pub fn write_and_check(world: &mut World) {
    let datacenters = Vec::from_iter(world.datacenters()).join(",");
    let meta = json!({"lictor-dns": "true", "lictor-min-healthy": "100%", "lictor-below-min": "failing",
        "lictor-datacenters": datacenters});
    let entries = json!([
        {"Kind": "service-defaults", "Name": "wide", "Meta": meta},
        {"Kind": "service-resolver", "Name": "wide", "Redirect": {"Service": "web"}},
    ]);
    world.wait("a policy", |world| world.api(0).put("/v1/config", &entries.to_string()));
    world.wait("the instances of all datacenters", |world| {
        let expected: BTreeSet<Ipv4Addr> = world.hosts.iter().map(|host| host.address).collect();
        world.hosts.iter().try_for_each(|host| match host.api.resolve(NAME)? {
            answer if answer.addresses == expected && !answer.is_stale => Ok(()),
            answer => Err(format!("{} returns {answer:?}", host.name)),
        })
    });
}

/// Removes the lost client agents, as an operator must. Until then, the status rightly reports too few healthy instances.
pub fn give_up_lost_hosts(world: &mut World, faults: &[Fault]) {
    for fault in faults {
        let Fault::Lose(at) = fault else { continue };
        let host = &world.hosts[*at];
        if !host.is_server && !host.is_invited {
            let server = world.api(world.servers(&host.datacenter)[0]);
            let path = format!("/v1/agent/force-leave/{}", host.name);
            world.wait("the removal of a lost host", |_| server.put(&path, ""));
        }
    }
}

/// Checks during a fault that an agent with its servers returns the instance of each other such agent in its datacenter,
/// also one that has stopped. The fault must keep the catalog and the tokens.
pub fn check_in_fault(world: &mut World) {
    world.wait("the failing instances", |world| {
        let facts = Facts::of(world);
        let is_connected = |at: &usize| {
            facts.reach(*at) == Reach::Full
                && facts.is_member(*at)
                && facts.can_store(&world.hosts[*at].datacenter)
                && world.network.machine(*at).has_free_descriptors()
        };
        let connected =
            Vec::from_iter(world.all().into_iter().filter(is_connected).map(|at| &world.hosts[at]));
        let healthy = |host: &Host| host.api.resolve(&format!("web.service.{}.consul", host.datacenter));
        connected.iter().try_for_each(|host| {
            // A host that cannot register its new address has its old one in both answers.
            let mut expected = healthy(host)?.addresses;
            // Without the primary datacenter, an agent may not know the token.
            let catalog = host.api.get("/v1/catalog/service/web?stale").unwrap_or_default();
            let neighbours = connected
                .iter()
                .filter(|other| other.datacenter == host.datacenter)
                .map(|other| other.address);
            expected.extend(neighbours.filter(|ip| catalog.to_string().contains(&format!("\"{ip}\""))));
            match host.api.resolve(NAME)? {
                answer if answer.addresses.is_superset(&expected) => Ok(()),
                answer => Err(format!("{} returns {answer:?}, but not all of {expected:?}", host.name)),
            }
        })
    });
}
