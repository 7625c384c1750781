//! Many short faults that overlap, and that begin and end at any moment. They keep all data, names and addresses.

use std::time::Duration;

use fastrand::Rng;

use super::{model::LIMIT, routine, services};
use crate::{
    simulator::{disk::Syncs, links::Quality},
    support::system::{say, thread},
    world::World,
};

/// Lets this many faults happen. Hosts may be down, frozen or cut off afterwards.
pub fn blow(world: &mut World, random: &mut Rng, faults: usize) {
    for _ in 0..faults {
        // Servers are more interesting than client agents.
        let mut host =
            || (0..2).map(|_| random.usize(..world.hosts.len())).min_by_key(|at| !world.hosts[*at].is_server);
        let (at, other) = (host().unwrap(), host().unwrap());
        let name = world.hosts[at].name.clone();
        let is_running = world.hosts[at].process.as_mut().is_some_and(|process| !process.has_ended());
        let what = match random.u8(..21) {
            _ if world.hosts[at].is_frozen => {
                world.set_frozen(at, false);
                "continues".into()
            }
            _ if !is_running => {
                world.network.machine(at).set_descriptors_free(true);
                world.start(at);
                "starts".into()
            }
            0 => {
                world.kill(at);
                "is killed".into()
            }
            1 | 2 => {
                lose_power(world, &[at]);
                world.start(at);
                "loses power, and starts again".into()
            }
            3 => {
                world.set_frozen(at, true);
                "is frozen".into()
            }
            4 => {
                world.cut_off(&[at]);
                "is cut off".into()
            }
            5 => {
                world.network.cut(&[at], &[other]);
                format!("does not reach {}", world.hosts[other].name)
            }
            6 => {
                let quality = Quality { loss_percent: random.u8(..50), delay_millis_max: random.u64(..800) };
                world.network.degrade(&[at], quality);
                format!("has a network with {quality:?}")
            }
            7 => {
                let millis = random.u64(..1500);
                world.network.machine(at).disk.set_slowness(millis);
                format!("has a disk that takes up to {millis} ms")
            }
            8 => {
                let secs = random.i64(-600..600);
                world.network.set_clock(at, secs);
                format!("has a clock that is wrong by {secs} s")
            }
            9 => {
                // An agent needs its disk to stop in order, and descriptors to start.
                repair(world, at);
                world.restart_in_order(at);
                "is restarted in order".into()
            }
            10 | 11 => {
                let choices = [
                    Syncs::Hang,
                    Syncs::Fail,
                    Syncs::LosePowerAfter(random.u32(..5)),
                    Syncs::LosePowerAfter(0),
                ];
                let syncs = choices[random.usize(..choices.len())];
                world.network.machine(at).disk.set_syncs(syncs);
                format!("has syncs that {syncs:?}")
            }
            12 => {
                world.network.machine(at).set_descriptors_free(false);
                "has no free descriptors".into()
            }
            13 => {
                world.network.lose_large_packets(at);
                "loses large packets".into()
            }
            14 => {
                world.network.block_port(at, 8300);
                "has port 8300 blocked".into()
            }
            15 => {
                let is_running = !services::is_running(world.api(at));
                services::set_running(world.api(at), is_running);
                format!("{} its instance", if is_running { "starts" } else { "stops" })
            }
            20 => {
                repair(world, at);
                routine::begin_shutdown(world, at);
                routine::end_shutdown(world, at);
                world.start(at);
                services::set_running(world.api(at), true);
                "is rebooted".into()
            }
            16 | 17 => {
                world.all().into_iter().for_each(|at| repair(world, at));
                "and all others have good disks and free descriptors again".into()
            }
            _ => {
                world.network.heal();
                "and all others have a good network again".into()
            }
        };
        say(&format!("{name} {what}"));
        let longest = [50, 1000, 8000][random.usize(..3)];
        thread::park_timeout(Duration::from_millis(random.u64(..longest)));
    }
    // Some rules apply only to a state that lasts.
    if random.u8(..3) == 0 {
        thread::park_timeout(Duration::from_millis(LIMIT + 10_000));
    }
}

/// Gives a host a good disk and free descriptors.
fn repair(world: &World, at: usize) {
    let machine = world.network.machine(at);
    machine.disk.set_slowness(0);
    machine.disk.set_syncs(Syncs::Work);
    machine.set_descriptors_free(true);
}

/// Ends all faults of a storm, apart from those of the network.
pub fn calm(world: &mut World) {
    for at in world.all() {
        repair(world, at);
        world.network.set_clock(at, 0);
        if world.hosts[at].is_frozen {
            world.set_frozen(at, false);
        } else if !world.hosts[at].responds() {
            world.start(at);
        }
    }
}

/// Kills the agents of these hosts without a last packet, and drops what they have not synced.
pub fn lose_power(world: &mut World, hosts: &[usize]) {
    for at in hosts {
        if let Some(process) = &world.hosts[*at].process {
            process.program.has_lost_power.store(true, std::sync::atomic::Ordering::Relaxed);
        }
        world.kill(*at);
        let machine = world.network.machine(*at);
        machine.disk.lose_power();
        machine.set_descriptors_free(true);
    }
}
