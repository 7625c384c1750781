//! The rule for a host that has lost power: its neighbours avoid it long before it has failed. The [model](super::model)
//! checks that they avoid no healthy host.

use std::time::Duration;

use super::{facts::Facts, fault::Fault};
use crate::{support::system::thread, world::World};

/// The time in which the host must leave DNS. Gossip needs at least 5 s to declare a failure.
const LIMIT: Duration = Duration::from_secs(3);

/// Checks the responses shortly after the faults have begun, if their only effect is that one host is off.
pub fn check_after_power_loss(world: &World, faults: &[Fault]) {
    let [Fault::SwitchOff(hosts) | Fault::LosePower(hosts)] = faults else { return };
    let [dead] = hosts[..] else { return };
    let neighbours = world.agents(&world.hosts[dead].datacenter);
    // The survivor of two has no majority.
    if neighbours.len() < 3 {
        return;
    }
    thread::park_timeout(LIMIT);
    let facts = Facts::of(world);
    for at in neighbours.into_iter().filter(|at| facts.hosts[*at].responds) {
        let answer = world.api(at).resolve("web.service.consul").unwrap();
        assert!(!answer.addresses.contains(&world.hosts[dead].address), "host {at} returns {answer:?}");
    }
}
