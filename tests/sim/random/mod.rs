//! Secured datacenters go through faults that a seed selects, while clients use all agents and a secondary DNS server
//! transfers the zone. Each answer is judged. Then everything must heal.

mod certificates;
mod checks;
mod choice;
mod chores;
mod clients;
mod dials;
mod doubles;
mod expected;
mod external;
mod facts;
mod failover;
mod fault;
mod followers;
pub mod health_history;
mod knowledge;
mod large_keys;
mod messages;
mod model;
mod parents;
mod policy;
mod records;
pub mod rejections;
mod repeats;
mod replicas;
mod reports;
mod role;
mod routine;
mod secondary;
mod services;
mod setup;
mod silence;
pub mod sizes;
mod small;
mod solo;
mod states;
mod storm;
mod tokens;
mod trial;
pub mod undo;
pub mod users;
pub mod verdict;
mod watch;

use std::ops::RangeInclusive;

use fastrand::Rng;

use self::{
    chores::Chore,
    doubles::beside_a_double,
    fault::Fault,
    role::Course,
    setup::Setup,
    small::{reboot_beside_fault, single_server},
    trial::Trial,
};
use crate::{
    exceptions::Exception,
    simulator::seed,
    support::webhook::Webhook,
    world::{PRIMARY, Size},
};

scenarios![
    faults: 0..choice::KINDS as u64,
    storm: 0..2,
    short_storm_in_one_datacenter: 0..4,
    mass_failure: 0..2,
    held_back_failure: 0..2,
    power_loss: 0..2,
    cut_off_agent: 0..2,
    blocked_connections: 0..2,
    blocked_gossip: 0..2,
    early_image: 0..3,
    single_server: small::SINGLE_SERVER_SEEDS,
    reboot_beside_fault: small::REBOOT_SEEDS,
    beside_a_double: 0..4,
    restore_under_locks: 0..2,
    overload: 0..2,
    moving_role: 0..2,
    status_watches: 0..4,
    certificate_renewals: 0..4,
];

const TWO_DATACENTERS: &[Size] = &[(3, 2), (3, 1)];

/// Consecutive seeds go through all kinds of faults.
fn faults() {
    run_faults(|setup| Setup { has_records: true, ..setup });
}

/// All agents have a status watch during the same faults.
fn status_watches() {
    run_faults(|setup| Setup { webhook: Some(Webhook::start()), ..setup });
}

/// Invited hosts renew the certificates of a service during the same faults. Half of the seeds also run a rotation.
fn certificate_renewals() {
    run_faults(|setup| {
        let rotates =
            setup.is_invited && !setup.changes_key && !setup.removes_host && seed().is_multiple_of(2);
        Setup { has_certificates: setup.is_invited, rotates, ..setup }
    });
}

fn run_faults(complete: impl FnOnce(Setup) -> Setup) {
    let (mut random, round) = (Rng::with_seed(seed()), seed() as usize);
    let setup = Setup::select(&mut random, TWO_DATACENTERS, choice::allows_invited_hosts(round));
    Trial::run(&complete(setup), |trial| {
        let leaders = [PRIMARY, "dc2"].map(|datacenter| trial.world.leader(datacenter));
        let faults = choice::select(&mut random, round, trial.world, leaders);
        trial.go_through(&faults, random);
    });
}

/// Ten or more client agents fail together. The leader still reaches some, so it has no reason for doubt.
fn mass_failure() {
    run_mass_failure(14, 10..=12, seed() % 3);
}

/// At most one client agent remains, so the leader holds the failures back. No seed only kills the agents: their
/// programs would still run, and stay in DNS.
fn held_back_failure() {
    run_mass_failure(11, 10..=11, seed() % 2);
}

fn run_mass_failure(clients: usize, failing: RangeInclusive<usize>, kind: u64) {
    let mut random = Rng::with_seed(seed());
    Trial::run(&Setup::select(&mut random, &[(3, clients)], true), |trial| {
        let mut hosts = trial.world.clients(PRIMARY);
        random.shuffle(&mut hosts);
        hosts.truncate(random.usize(failing));
        hosts.extend(random.bool().then(|| trial.world.leader(PRIMARY)));
        let fault = match kind {
            0 => Fault::LosePower(hosts),
            1 => Fault::Cut { to: trial.world.others(&hosts), from: hosts, both_ways: true },
            _ => Fault::Kill(hosts),
        };
        trial.go_through(&[fault], random);
    });
}

/// Any one host loses power.
fn power_loss() {
    run_on_any_host(|host| Fault::SwitchOff(vec![host]));
}

/// Any one agent is cut off from the servers, while an instance on another host stops.
fn cut_off_agent() {
    run_on_any_host(|host| Fault::BlockPort(host, 8300));
}

fn run_on_any_host(fault: fn(usize) -> Fault) {
    let mut random = Rng::with_seed(seed());
    Trial::run(&Setup::select(&mut random, &[(3, 3)], true), |trial| {
        let host = random.usize(..trial.world.hosts.len());
        trial.go_through(&[fault(host)], random);
    });
}

/// A new rule of a firewall spares the open connections. Every second seed applies it to a leader.
fn blocked_connections() {
    let mut random = Rng::with_seed(seed());
    Trial::run(&Setup::select(&mut random, TWO_DATACENTERS, true), |trial| {
        let host = random.usize(..trial.world.hosts.len());
        let leader = trial.world.leader(&trial.world.hosts[host].datacenter.clone());
        trial.go_through(
            &[Fault::BlockNewConnections(if seed().is_multiple_of(2) { leader } else { host })],
            random,
        );
    });
}

/// The gossip of a leader is blocked while another host dies. Every second seed blocks that of a further server.
fn blocked_gossip() {
    let mut random = Rng::with_seed(seed());
    Trial::run(&Setup::select(&mut random, TWO_DATACENTERS, true), |trial| {
        let datacenter = [PRIMARY, "dc2"][random.usize(..2)];
        let leader = trial.world.leader(datacenter);
        let mut others = trial.world.agents(datacenter);
        others.retain(|at| *at != leader);
        random.shuffle(&mut others);
        let mut faults = vec![Fault::SwitchOff(Vec::from_iter(others.pop())), Fault::BlockPort(leader, 8301)];
        let server = others.into_iter().find(|at| trial.world.hosts[*at].is_server);
        faults.extend(server.filter(|_| seed().is_multiple_of(2)).map(|at| Fault::BlockPort(at, 8301)));
        trial.go_through(&faults, random);
    });
}

/// The first server returns with the disk that it had before any other host was invited.
fn early_image() {
    let mut random = Rng::with_seed(seed());
    let setup = Setup {
        is_invited: true,
        has_automatic_certificates: false,
        has_early_image: true,
        ..Setup::select(&mut random, TWO_DATACENTERS, true)
    };
    // The rotation ends before the fault, because its command runs on the first server.
    let misses_rotation = setup.rotates;
    Trial::run(&Setup { rotates: false, ..setup }, |trial| {
        if misses_rotation {
            Chore::rotation(trial.world).finish(trial.world);
        }
        trial.go_through(&[Fault::EarlyImage { off_secs: random.u64(..40), misses_rotation }], random)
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

/// Even seeds restore the primary datacenter, and odd ones the secondary one.
fn restore_under_locks() {
    let mut random = Rng::with_seed(seed());
    let setup = Setup::select(&mut random, TWO_DATACENTERS, true);
    Trial::run(&setup, |trial| {
        let agents = trial.world.agents([PRIMARY, "dc2"][seed() as usize % 2]);
        let fault = Fault::RestoreWritten(agents[random.usize(..agents.len())]);
        trial.go_through(&[fault], random);
    });
}

/// Even seeds pass the primary role back and forth during a cut or another outage. Odd seeds force a move during a cut.
/// In the first two of every four seeds, a rotation runs as well.
fn moving_role() {
    let mut random = Rng::with_seed(seed());
    let mut sizes = [(1, 1), (3, 1)];
    random.shuffle(&mut sizes);
    let role = if seed().is_multiple_of(2) { Course::Alternates } else { Course::Splits };
    let rotates = seed() % 4 < 2;
    let selected = Setup::select_small(&mut random, &sizes);
    let setup = Setup {
        role,
        rotates,
        changes_key: false,
        removes_host: selected.removes_host && !rotates,
        ..selected
    };
    Exception::MoveWithLostData.count();
    Trial::run(&setup, |trial| {
        let leader = trial.world.leader([PRIMARY, "dc2"][random.usize(..2)]);
        let fault = match role {
            Course::Splits => Fault::ForceMove,
            _ => choice::select_beside_move(&mut random, seed() as usize / 4, trial.world, leader),
        };
        // The pause lets the fault meet any step of the rotation, and any of the moves.
        trial.go_through(&[fault, Fault::Pause(random.u64(..15_000))], random);
    });
}

/// Bursts of large writes meet slow servers that lose their leader, or a storm.
fn overload() {
    let mut random = Rng::with_seed(seed());
    let setup = Setup { has_large_keys: true, ..Setup::select(&mut random, &[(3, 1)], true) };
    Trial::run(&setup, |trial| {
        let leader = trial.world.leader(PRIMARY);
        let faults = match seed() % 2 {
            0 => vec![Fault::Kill(vec![leader]), Fault::SlowDisk(trial.world.others(&[leader]), 100)],
            _ => vec![Fault::Storm(random.usize(5..10))],
        };
        trial.go_through(&faults, random);
    });
}
