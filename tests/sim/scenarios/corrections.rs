//! DNS leaves out what has failed according to gossip, while a current catalog still has it as healthy.

use std::time::Duration;

use crate::{
    support::{
        run,
        system::{Instant, thread},
    },
    world::World,
};

scenarios![
    host_that_died_in_an_outage_stays_out_when_the_servers_return: 0..3,
    host_that_the_leader_keeps_is_out_until_gossip_finds_it,
];

const WEB: &str = "web.service.consul";
const PAUSE: Duration = Duration::from_millis(50);
/// Time in which an agent that starts gets the list of members.
const JOIN_TIME: Duration = Duration::from_millis(500);

fn has_host(world: &World, at: usize, host: usize) -> Result<bool, String> {
    Ok(world.api(at).resolve(WEB)?.addresses.contains(&world.hosts[host].address))
}

fn wait_until_left_out(world: &mut World, asked: &[usize], host: usize) {
    world.wait("responses without the host", |world| {
        match asked.iter().find(|at| has_host(world, **at, host) != Ok(false)) {
            Some(at) => Err(format!("{} returns it", world.hosts[*at].name)),
            None => Ok(()),
        }
    });
}

/// Checks for some seconds that no agent returns a host.
fn stays_out(world: &World, asked: &[usize], host: usize, secs: u64) {
    let start = Instant::now();
    while start.elapsed().as_secs() < secs {
        for at in asked {
            let name = &world.hosts[*at].name;
            assert_eq!(has_host(world, *at, host), Ok(false), "at {name} after {:?}", start.elapsed());
        }
        thread::park_timeout(PAUSE);
    }
}

/// Returns whether the catalog has the instance of `web` on a host as passing.
fn is_passing(world: &World, at: usize, host: usize) -> bool {
    let passing = world.api(at).get("/v1/health/service/web?passing").unwrap();
    passing.as_array().unwrap().iter().any(|entry| entry["Node"]["Node"] == *world.hosts[host].name)
}

/// Waits until `lictor status` has this text, or until it is green if there is none.
fn wait_for_status(world: &mut World, at: usize, text: Option<&str>) {
    world.wait("the status", |world| {
        let output = run(&mut world.cli(at, &["status"]));
        let is_right =
            text.map_or(output.is_success(), |text| !output.is_success() && output.stdout.contains(text));
        is_right.then_some(()).ok_or(format!("{output:?}"))
    });
}

/// One server returns with the majority, and one while the new leader waits.
fn host_that_died_in_an_outage_stays_out_when_the_servers_return() {
    World::run(&[(3, 2)], "", |world| {
        let (client, dead, living) = (3, 4, &[0, 1, 2, 3]);
        thread::park_timeout(Duration::from_secs(10));
        world.kill(1);
        world.kill(2);
        world.switch_off(&[dead]);
        wait_until_left_out(world, &[0, client], dead);
        stays_out(world, &[0, client], dead, 20);

        world.start(1);
        thread::park_timeout(JOIN_TIME);
        stays_out(world, &[0, 1, client], dead, 6);
        world.start(2);
        thread::park_timeout(JOIN_TIME);
        stays_out(world, living, dead, 4);
        assert!(is_passing(world, 0, dead), "the new leader waits");
        for at in living {
            assert!(world.api(*at).resolve(WEB).unwrap().is_stale);
            assert!(
                !world.api(*at).resolve("dc1-c1.node.consul").unwrap().is_stale,
                "other names are current"
            );
        }
        stays_out(world, living, dead, 20);
        assert!(!is_passing(world, 0, dead));
        world.wait_for_web(living, "dc1", living);
    });
}

/// The leader doubts the failures, because it reaches no client agent.
fn host_that_the_leader_keeps_is_out_until_gossip_finds_it() {
    World::run(&[(3, 2)], "lictor { mass_failure_guard { members_min = 2 } }", |world| {
        let (clients, all) = (&[3, 4], &world.all());
        thread::park_timeout(Duration::from_secs(10));
        world.kill(1);
        world.kill(2);
        world.cut_off(clients);
        clients.iter().for_each(|client| wait_until_left_out(world, &[0], *client));
        world.start(1);
        world.start(2);
        stays_out(world, &[0], clients[0], 40);
        assert!(is_passing(world, 0, clients[0]));
        wait_for_status(world, 0, Some("leaves out hosts that have failed according to its gossip"));

        world.network.heal();
        world.wait_for_web(all, "dc1", all);
        wait_for_status(world, 0, None);
    });
}
