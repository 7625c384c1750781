//! Registrations while servers have too little disk space, or while there is no leader.

use std::collections::BTreeSet;

use serde_json::json;

use crate::world::{PRIMARY, World};

fn register(world: &World, at: usize, tag: &str) {
    let service = json!({"Name": "pg", "Port": 5432, "Tags": [tag], "EnableTagOverride": true});
    world.api(at).put("/v1/agent/service/register", &service.to_string()).unwrap();
}

/// Waits until the agents in `asked` return only the host `at` for the service `pg` with this tag.
fn wait_for_tag(world: &mut World, asked: &[usize], at: usize, tag: &str) {
    let (name, expected) = (format!("{tag}.pg.service.consul"), BTreeSet::from([world.hosts[at].address]));
    world.wait(&name, |world| {
        asked.iter().try_for_each(|asked| match world.api(*asked).resolve(&name)? {
            answer if answer.addresses == expected => Ok(()),
            answer => Err(format!("{} returns {answer:?}", world.hosts[*asked].name)),
        })
    });
}

#[test]
fn dns_stays_right_while_disks_are_full() {
    World::run(&[(3, 2)], "", |world| {
        let (servers, [client, dying]) = (world.servers(PRIMARY), [3, 4]);

        // Only the leader has no space. Its own registrations also reach the others.
        let full = world.leader(PRIMARY);
        world.fill_disk(full, 512);
        for at in world.all() {
            world.wait("a write", |world| world.api(at).put("/v1/kv/key", "value"));
        }
        let others = world.others(&[full]);
        for tag in ["first", "second", "first"] {
            register(world, full, tag);
            wait_for_tag(world, &others, full, tag);
        }
        world.free_disk(full);
        wait_for_tag(world, &[full], full, "first");
        register(world, client, "replica");
        wait_for_tag(world, &servers, client, "replica");

        // All servers have only their reserve.
        servers.iter().for_each(|at| world.fill_disk(*at, 16 << 10));
        let error = world.wait("a rejected write", |world| {
            world.api(client).put("/v1/kv/key", "value").err().ok_or("the write has succeeded".into())
        });
        assert!(error.contains("almost full"), "{error}");
        world.api(client).send("DELETE", "/v1/kv/key", "").unwrap();
        register(world, client, "primary");
        world.switch_off(&[dying]);
        let living = world.others(&[dying]);
        world.wait_for_web(&living, PRIMARY, &living);

        // The new tag was never written. It wins, although its agent restarts.
        world.kill(client);
        servers.iter().for_each(|at| world.free_disk(*at));
        world.start(client);
        wait_for_tag(world, &living, client, "primary");
    });
}
