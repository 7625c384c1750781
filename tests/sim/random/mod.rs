//! Secured datacenters go through faults that a seed selects, while clients use all agents and a secondary DNS server
//! transfers the zone. Each answer is judged. Then everything must heal.

mod checks;
mod choice;
mod chores;
mod clients;
mod expected;
mod external;
mod facts;
mod fault;
mod followers;
pub mod health_history;
mod knowledge;
mod model;
mod parents;
mod policy;
mod records;
pub mod rejections;
mod repeats;
mod replicas;
mod reports;
mod routine;
mod secondary;
mod services;
mod setup;
pub mod sizes;
mod states;
mod storm;
mod tokens;
mod trial;
pub mod verdict;
mod watch;

use fastrand::Rng;

use self::{fault::Fault, setup::Setup, trial::Trial};
use crate::{
    simulator::seed,
    world::{PRIMARY, Size},
};

scenarios![faults: 0..choice::KINDS as u64, storm: 0..2, short_storm_in_one_datacenter: 0..4];

const TWO_DATACENTERS: &[Size] = &[(3, 2), (3, 1)];

/// Consecutive seeds go through all kinds of faults.
fn faults() {
    let (mut random, round) = (Rng::with_seed(seed()), seed() as usize);
    let setup = Setup::select(&mut random, TWO_DATACENTERS, choice::allows_invited_hosts(round));
    Trial::run(&Setup { has_records: true, ..setup }, |trial| {
        let leaders = [PRIMARY, "dc2"].map(|datacenter| trial.world.leader(datacenter));
        let faults = choice::select(&mut random, round, trial.world, leaders);
        trial.go_through(&faults, random);
    });
}

fn storm() {
    run_storm(TWO_DATACENTERS, 10..40);
}

/// With few hosts, the faults often hit a majority. A seed is also cheaper.
fn short_storm_in_one_datacenter() {
    run_storm(&[(3, 1)], 5..20);
}

fn run_storm(sizes: &[Size], faults: std::ops::Range<usize>) {
    let mut random = Rng::with_seed(seed());
    let setup = Setup::select(&mut random, sizes, true);
    Trial::run(&setup, |trial| trial.go_through(&[Fault::Storm(random.usize(faults))], random));
}
