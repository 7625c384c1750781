//! A server without disk space.

use crate::world::{PRIMARY, World};

scenarios![removed_server_without_disk_space_registers_its_services_again,];

/// The catalog of the server still has its service, because it cannot store the removal.
fn removed_server_without_disk_space_registers_its_services_again() {
    World::run(&[(3, 0)], "", |world| {
        let leader = world.leader(PRIMARY);
        let (full, api) = ((leader + 1) % 3, world.api(leader));
        world.kill(full);
        world.fill_disk(full, 0);
        let force_leave = format!("/v1/agent/force-leave/{}", world.hosts[full].name);
        world.wait("the removal of the member", |_| api.put(&force_leave, ""));
        let path = format!("/v1/catalog/node/{}", world.hosts[full].name);
        world.wait("the removal of the node", |_| api.get(&path)?.as_null().ok_or("it exists".into()));
        world.start(full);
        world.wait_for_web(&world.all(), PRIMARY, &world.all());
    });
}
