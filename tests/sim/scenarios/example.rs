//! The scenario of `tests/sim/README.md`.

use crate::world::World;

scenarios![host_that_is_switched_off_leaves_dns];

fn host_that_is_switched_off_leaves_dns() {
    World::run(&[(3, 1)], "", |world| {
        let leader = world.leader("dc1");
        let others = world.others(&[leader]);
        world.switch_off(&[leader]);
        world.wait_for_web(&others, "dc1", &others);
    });
}
