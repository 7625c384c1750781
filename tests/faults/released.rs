//! A client agent of the released version in a datacenter of the current one. The simulator cannot run it.

use crate::{
    support::{lictor_path, released_program},
    world::World,
    writes,
};

/// The agent is installed again with the released program, and then upgraded.
#[test]
fn every_kind_of_write_works_through_a_released_client_agent() {
    let Some(released) = released_program() else { return };
    World::run(&[(1, 1), (1, 0)], "", |world| {
        let client = 1;
        world.wipe(client);
        for (program, scopes) in [
            (released, &["datacenter", "agent", "primary", "mesh"][..]),
            (lictor_path().into(), &["agent", "mesh"]),
        ] {
            world.hosts[client].program = program;
            world.start(client);
            world.datacenters().iter().for_each(|it| world.wait_for_web(&world.all(), it, &world.agents(it)));
            scopes
                .iter()
                .for_each(|scope| world.wait(scope, |world| writes::send_all(world.api(client), scope)));
        }
    });
}
