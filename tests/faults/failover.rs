//! The loss of a leader.

use crate::world::World;

#[test]
fn host_of_the_leader_leaves_dns_when_it_is_switched_off() {
    World::run(&[(3, 1)], "", |world| {
        let leader = world.leader("dc1");
        world.switch_off(&[leader]);
        let others = world.others(&[leader]);
        world.wait_for_web(&others, "dc1", &others);
    });
}
