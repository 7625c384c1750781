//! Random faults in the small datacenters with which users begin, and the tests of what their fixed seeds cover.

use std::ops::Range;

use fastrand::Rng;

use super::{choice, fault::Fault, setup::Setup, solo::Placement, trial::Trial};
use crate::{
    simulator::seed,
    world::{PRIMARY, Size, World},
};

pub const SINGLE_SERVER_SEEDS: Range<u64> = 0..3;
pub const REBOOT_SEEDS: Range<u64> = 0..2;

/// The datacenters of a scenario, and how a round selects their faults.
struct Plan {
    sizes: [Size; 2],
    select: fn(&mut Rng, usize, &World, [usize; 2]) -> Vec<Fault>,
}

const SINGLE_SERVER: Plan = Plan { sizes: [(1, 2), (1, 2)], select: choice::select_for_single_servers };
const REBOOT: Plan = Plan {
    sizes: [(3, 2), (1, 1)],
    select: |random, round, world, leaders| choice::select_with_reboot(random, round, world, leaders[0]),
};

/// Each datacenter has one server. Consecutive seeds go through the kinds of faults.
pub fn single_server() {
    SINGLE_SERVER.run();
}

/// A host reboots while its datacenter has another fault. Consecutive seeds go through the kinds of outages.
pub fn reboot_beside_fault() {
    REBOOT.run();
}

pub fn fixed_seeds_kill_a_single_server_whose_service_has_a_failover() {
    SINGLE_SERVER.preview(SINGLE_SERVER_SEEDS, |world, rounds| {
        let is_only_server = |at: &usize| world.servers(&world.hosts[*at].datacenter) == [*at];
        let loses_instance = |(setup, faults): &(Setup, Vec<Fault>)| {
            setup.solo == Some(Placement::FirstServer)
                && faults.iter().flat_map(Fault::dead_hosts).any(is_only_server)
        };
        assert!(rounds.iter().any(loses_instance), "{rounds:?}");
        assert!(
            rounds.iter().any(|(setup, _)| setup.solo == Some(Placement::FirstClientAgent)),
            "{rounds:?}"
        );
    });
}

pub fn fixed_seeds_reboot_each_kind_of_agent_beside_a_second_fault() {
    REBOOT.preview(REBOOT_SEEDS, |world, rounds| {
        for hosts in [world.servers(PRIMARY), world.clients(PRIMARY)] {
            let is_boot = |fault: &Fault| matches!(fault, Fault::Boot(at, _) if hosts.contains(at));
            let is_covered = rounds
                .iter()
                .any(|(_, faults)| faults.iter().any(is_boot) && faults.iter().any(Fault::lasts));
            assert!(is_covered, "none of {hosts:?} reboots in {rounds:?}");
        }
    });
}

impl Plan {
    fn run(&self) {
        let (setup, mut random) = self.setup(seed());
        Trial::run(&setup, |trial| {
            let faults = self.faults(seed(), &mut random, trial.world);
            trial.go_through(&faults, random);
        });
    }

    /// Passes what these seeds select to a test, without running their faults.
    fn preview(&self, seeds: Range<u64>, test: impl FnOnce(&World, &[(Setup, Vec<Fault>)]) + Send) {
        World::run(&self.sizes, "", |world| {
            let mut rounds = Vec::new();
            for seed in seeds {
                let (setup, mut random) = self.setup(seed);
                rounds.push((setup, self.faults(seed, &mut random, world)));
            }
            test(world, &rounds);
        });
    }

    /// Returns the setup of a seed, and the generator for its further choices.
    fn setup(&self, seed: u64) -> (Setup, Rng) {
        let mut random = Rng::with_seed(seed);
        (Setup::select_small(&mut random, &self.sizes), random)
    }

    fn faults(&self, seed: u64, random: &mut Rng, world: &mut World) -> Vec<Fault> {
        let leaders = [PRIMARY, "dc2"].map(|datacenter| world.leader(datacenter));
        (self.select)(random, seed as usize, world, leaders)
    }
}
