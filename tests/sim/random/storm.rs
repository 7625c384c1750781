//! Many short faults that overlap, and that begin and end at any moment. They keep all data, names and addresses.

use std::time::Duration;

use fastrand::Rng;

use crate::{
    simulator::links::Quality,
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
        let (name, is_running) = (world.hosts[at].name.clone(), world.hosts[at].responds());
        let what = match random.u8(..12) {
            _ if world.hosts[at].is_frozen => {
                world.set_frozen(at, false);
                "continues".into()
            }
            _ if !is_running => {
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
                world.restart_in_order(at);
                "is restarted in order".into()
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
}

/// Ends all faults of a storm, apart from those of the network.
pub fn calm(world: &mut World) {
    for at in world.all() {
        world.network.machine(at).disk.set_slowness(0);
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
        world.network.machine(*at).disk.lose_power();
    }
}
