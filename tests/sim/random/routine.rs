//! Restarts and reboots as an operator makes them. On hosts from `lictor init`, no answer may be wrong for a moment.

use std::{fs, time::Duration};

use super::services;
use crate::{
    simulator::now,
    support::{run, system::thread},
    world::World,
};

const ASK_PAUSE: Duration = Duration::from_millis(100);

/// Stops an agent for up to 12 s. Its instance must stay in all answers of its datacenter, even if an invited
/// host has a broken file then.
pub fn restart(world: &mut World, at: usize) {
    stop(world, at);
    watch(world, at, true, fastrand::u64(..12_000));
    let typo = world.hosts[at].folder.join("typo.hcl");
    let has_typo = world.hosts[at].is_invited && fastrand::bool();
    if has_typo {
        fs::write(&typo, "service {").unwrap();
    }
    world.start(at);
    watch(world, at, true, 10_000);
    if has_typo {
        fs::remove_file(typo).unwrap();
        world.hosts[at].process.as_ref().expect("the agent runs").signal("HUP");
    }
}

/// Reboots a host. Its instance must be in no answer from before its program stops until that runs again.
pub fn reboot(world: &mut World, at: usize) {
    begin_shutdown(world, at);
    watch(world, at, false, 500);
    end_shutdown(world, at);
    watch(world, at, false, fastrand::u64(..30_000));
    world.start(at);
    watch(world, at, false, 5000);
    services::set_running(world.api(at), true);
}

/// Does what `lictor-shutdown.service` does. systemd goes on even if that fails.
pub fn begin_shutdown(world: &mut World, at: usize) {
    services::expect_withdrawal(world.api(at));
    run(&mut world.cli(at, &["maint", "-shutdown"]));
}

pub fn end_shutdown(world: &mut World, at: usize) {
    services::set_running(world.api(at), false);
    stop(world, at);
    world.network.machine(at).disk.boot();
}

fn stop(world: &mut World, at: usize) {
    let process = world.hosts[at].process.as_mut().expect("the agent runs");
    process.signal("TERM");
    process.exit_code();
    world.kill(at);
}

/// Asks the other agents of the datacenter for this time whether they return the instance of a host.
fn watch(world: &World, at: usize, is_expected: bool, millis: u64) {
    let host = &world.hosts[at];
    let end = now() + millis;
    while now() < end {
        for other in
            world.agents(&host.datacenter).into_iter().filter(|other| *other != at && host.is_invited)
        {
            let answer = world.api(other).resolve("web.service.consul").unwrap();
            let name = &world.hosts[other].name;
            assert_eq!(
                answer.addresses.contains(&host.address),
                is_expected,
                "{name} is wrong about {}",
                host.name
            );
        }
        thread::park_timeout(ASK_PAUSE);
    }
}
