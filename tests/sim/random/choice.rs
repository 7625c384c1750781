//! How a seed selects its faults.

use fastrand::Rng;

use super::{
    facts::{DELAY_MILLIS_MAX, LOSS_PERCENT_MAX, SLOWNESS_MILLIS_MAX},
    fault::Fault,
    tokens::{TokenFault, User},
};
use crate::{
    exceptions::Exception,
    simulator::{disk::Syncs, links::Quality},
    world::World,
};

/// The hosts from which a fault is selected.
struct Choice<'a> {
    random: &'a mut Rng,
    world: &'a World,
    /// The servers of one datacenter, with the leader first.
    servers: Vec<usize>,
    clients: Vec<usize>,
}

type Kind = fn(&mut Choice) -> Fault;

/// Faults that keep data, names and addresses. One of them may accompany any other fault.
const OUTAGES: [Kind; 24] = [
    |choice| Fault::Kill(vec![choice.servers[0]]),
    |choice| Fault::Freeze(choice.host()),
    |choice| {
        let hosts = choice.group();
        Fault::Cut { to: choice.world.others(&hosts), from: hosts, both_ways: true }
    },
    |choice| {
        let host = choice.host();
        // Only a server keeps a reserve, so a client agent would not notice a disk that is almost full.
        let is_exhausted = choice.random.bool() || choice.clients.contains(&host);
        Fault::FillDisk { hosts: vec![host], free_kib: if is_exhausted { 0 } else { 8 << 10 } }
    },
    |choice| Fault::SwitchOff(choice.group()),
    |choice| {
        let host = vec![choice.host()];
        let mut sides = [choice.world.others(&host), host];
        choice.random.shuffle(&mut sides);
        let [from, to] = sides;
        Fault::Cut { from, to, both_ways: false }
    },
    |choice| Fault::Kill(choice.group()),
    |choice| choice.cut_between_datacenters(),
    |choice| {
        let mut agents = [&choice.servers[1..], &choice.clients].concat();
        choice.random.shuffle(&mut agents);
        Fault::Cut { from: vec![choice.servers[0]], to: vec![agents[0]], both_ways: choice.random.bool() }
    },
    |choice| Fault::FillDisk { hosts: choice.servers.clone(), free_kib: 8 << 10 },
    |choice| Fault::Kill(choice.servers.clone()),
    |choice| Fault::LosePower(choice.servers.clone()),
    |choice| Fault::LosePower(choice.group()),
    |choice| {
        Fault::Degrade(
            choice.world.all(),
            Quality { loss_percent: choice.random.u8(1..=LOSS_PERCENT_MAX), delay_millis_max: 0 },
        )
    },
    |choice| {
        Fault::Degrade(
            choice.group(),
            Quality { loss_percent: 0, delay_millis_max: choice.random.u64(20..=DELAY_MILLIS_MAX) },
        )
    },
    |choice| Fault::SlowDisk(choice.group(), choice.random.u64(20..=SLOWNESS_MILLIS_MAX)),
    |choice| Fault::Syncs(vec![choice.host()], Syncs::Hang),
    |choice| Fault::BlockPort(choice.host(), 8300),
    |choice| Fault::NoDescriptors(choice.host()),
    |choice| Fault::Syncs(choice.group(), Syncs::LosePowerAfter(choice.random.u32(..20))),
    |choice| Fault::LoseLargePackets(choice.host()),
    |choice| Fault::Syncs(vec![choice.host()], Syncs::Fail),
    |choice| Fault::BlockPort(choice.host(), choice.random.u16(8301..=8302)),
    |choice| Fault::Syncs(choice.servers.clone(), Syncs::LosePowerAfter(choice.random.u32(..20))),
];

/// Faults that change hosts or data. No other fault affects the same datacenter at the same time.
const CHANGES: [Kind; 12] = [
    |choice| Fault::ChangeAddress(choice.servers.clone()),
    |choice| Fault::RollBack(vec![choice.host()]),
    |choice| Fault::Restore(choice.host()),
    |choice| {
        let mut voters = choice.servers.clone();
        voters
            .retain(|at| !Exception::RecoveryOnReadReplica.excuses(choice.world.hosts[*at].is_read_replica));
        Fault::Recover(voters[choice.random.usize(..voters.len())])
    },
    |choice| Fault::Lose(choice.host()),
    |choice| Fault::RollBack(choice.servers.clone()),
    |choice| Fault::Restart(choice.world.all()),
    |choice| Fault::ChangeAddress(choice.group()),
    |choice| Fault::Syncs(vec![choice.servers[0]], Syncs::Take(choice.random.u64(500..=3000))),
    |choice| Fault::RestartInOrder(choice.group()),
    |choice| Fault::Reboot(choice.host()),
    |choice| Fault::Wipe(vec![choice.host()]),
];

/// Changes that only hosts which were secured by hand allow. An invited host needs a new invitation instead.
const CHANGES_BY_HAND: [Kind; 2] =
    [|choice| Fault::Rename(choice.host()), |choice| Fault::Wipe(choice.servers.clone())];

/// Faults of tokens, clocks and identities, and storms. No other fault accompanies them.
const MISTAKES: [Kind; 8] = [
    |choice| Fault::Storm(choice.random.usize(5..25)),
    |choice| Fault::Token(TokenFault { user: User::Service(choice.host()), is_deleted: true }),
    |choice| {
        let hours = if choice.random.bool() { 3 } else { -3 };
        Fault::StepClock { of: choice.servers[0], is_everywhere: false, hours }
    },
    |choice| Fault::Token(TokenFault { user: User::Service(choice.host()), is_deleted: false }),
    |choice| Fault::Token(TokenFault { user: User::Replication, is_deleted: choice.random.bool() }),
    |choice| Fault::StepClock { of: choice.servers[0], is_everywhere: true, hours: 96 },
    |choice| {
        let mut servers = choice.servers.clone();
        choice.random.shuffle(&mut servers);
        servers.truncate(servers.len() - choice.random.usize(..2));
        Fault::DieInOutage { servers, host: choice.clients[choice.random.usize(..choice.clients.len())] }
    },
    |choice| Fault::NeverReached(choice.servers.clone()),
];

/// Mistakes with the tokens and the identities of hosts that were secured by hand.
const MISTAKES_BY_HAND: [Kind; 3] = [
    |choice| Fault::Foreign(choice.servers[choice.random.usize(..3)]),
    |choice| Fault::Token(TokenFault { user: User::Agent(choice.host()), is_deleted: true }),
    |choice| Fault::Token(TokenFault { user: User::Agent(choice.host()), is_deleted: false }),
];

#[derive(Clone, Copy, PartialEq)]
enum Group {
    Outage,
    Change,
    Mistake,
}

/// Each group with its kinds, and whether they work with invited hosts.
const GROUPS: [(Group, &[Kind], bool); 5] = [
    (Group::Outage, &OUTAGES, true),
    (Group::Change, &CHANGES, true),
    (Group::Mistake, &MISTAKES, true),
    (Group::Change, &CHANGES_BY_HAND, false),
    (Group::Mistake, &MISTAKES_BY_HAND, false),
];

/// Number of kinds of faults.
pub const KINDS: usize =
    OUTAGES.len() + CHANGES.len() + MISTAKES.len() + CHANGES_BY_HAND.len() + MISTAKES_BY_HAND.len();

/// Returns the main fault of a round with its group, and whether it works with invited hosts. The groups take turns.
fn main_kind(round: usize) -> (Group, Kind, bool) {
    let turns = (0..KINDS)
        .flat_map(|at| GROUPS.map(|(group, kinds, invites)| Some((group, *kinds.get(at)?, invites))));
    turns.flatten().nth(round % KINDS).unwrap()
}

pub fn allows_invited_hosts(round: usize) -> bool {
    main_kind(round).2
}

/// Selects the faults that happen together in a round. Consecutive values of `round` go through all kinds of faults.
/// `leaders` has the leader of each of the two datacenters.
pub fn select(random: &mut Rng, round: usize, world: &World, leaders: [usize; 2]) -> Vec<Fault> {
    let (first, has_second, second) = (random.usize(..2), random.u8(..3) == 0, random.usize(..2));
    let (kind, is_cut) = (OUTAGES[random.usize(..OUTAGES.len())], random.bool());
    let mut pick = |datacenter: usize, kind: Kind| kind(&mut Choice::new(random, world, leaders[datacenter]));
    let (group, main, _) = main_kind(round);
    let has_second = has_second && !Exception::MistakeComesAlone.excuses(group == Group::Mistake);
    let mut faults = vec![pick(first, main)];
    // A secondary datacenter without data cannot check the token of a restore without the primary one.
    let needs_primary = first == 1 && matches!(&faults[0], Fault::Wipe(hosts) if hosts.len() > 1);
    let has_second = has_second && !Exception::RestoreNeedsPrimary.excuses(needs_primary);
    faults.extend(has_second.then(|| match faults[0] {
        _ if !Exception::ChangeComesAlone.excuses(group == Group::Change) => pick(second, kind),
        Fault::Restart(_) => pick(first, |choice| choice.cut_between_datacenters()),
        _ if is_cut => pick(first, |choice| choice.cut_between_datacenters()),
        _ => pick(1 - first, kind),
    }));
    faults
}

/// Selects the faults of a round for invited hosts in two datacenters that have one server each.
pub fn select_for_single_servers(
    random: &mut Rng,
    round: usize,
    world: &World,
    servers: [usize; 2],
) -> Vec<Fault> {
    let kinds = Vec::from_iter((0..KINDS).filter(|kind| allows_invited_hosts(*kind)));
    let mut kind = kinds[round % kinds.len()];
    loop {
        let faults = select(random, kind, world, servers);
        if !Exception::OnlyServerLosesData.excuses(faults[0].loses_only_server(world)) {
            return faults;
        }
        kind = kinds[random.usize(..kinds.len())];
    }
}

/// Selects a reboot and an outage in the datacenter of `leader`. The outage begins before the reboot, or while the host is down.
/// The last fault of the list begins first.
pub fn select_with_reboot(random: &mut Rng, round: usize, world: &World, leader: usize) -> Vec<Fault> {
    let mut choice = Choice::new(random, world, leader);
    // Two cases are too important to leave to chance: the quorum needs the rebooted server, or there is none after the boot.
    let (host, outage) = match round % (OUTAGES.len() + 2) {
        0 => {
            let host = choice.servers[1];
            return vec![
                Fault::Boot(host, 5),
                Fault::Kill(vec![choice.servers[2]]),
                Fault::ShutDown(host, 40),
            ];
        }
        1 => {
            let host = choice.clients[0];
            return vec![Fault::Boot(host, 5), Fault::LosePower(choice.servers), Fault::ShutDown(host, 0)];
        }
        number => loop {
            let outage = OUTAGES[number - 2](&mut choice);
            let host = choice.host();
            if outage.allows_reboot(host) {
                break (host, outage);
            }
        },
    };
    let mut faults =
        vec![Fault::Boot(host, random.u64(1..15)), outage, Fault::ShutDown(host, random.u64(..30))];
    random.shuffle(&mut faults[1..]);
    faults
}

/// Selects an outage in the datacenter of `leader`. Every second round cuts the datacenters off from each other.
pub fn select_beside_move(random: &mut Rng, round: usize, world: &World, leader: usize) -> Fault {
    let mut choice = Choice::new(random, world, leader);
    if round.is_multiple_of(2) {
        choice.cut_between_datacenters()
    } else {
        OUTAGES[round / 2 % OUTAGES.len()](&mut choice)
    }
}

impl<'a> Choice<'a> {
    fn new(random: &'a mut Rng, world: &'a World, leader: usize) -> Self {
        let datacenter = &world.hosts[leader].datacenter;
        let mut servers = world.servers(datacenter);
        servers.sort_by_key(|at| *at != leader);
        Choice { random, world, servers, clients: world.clients(datacenter) }
    }

    /// Returns the leader, another server or a client agent, each with the same probability.
    fn host(&mut self) -> usize {
        let hosts = [&self.servers[..1], &self.servers[1..], &self.clients][self.random.usize(..3)];
        // A datacenter may have no other server.
        let hosts = if hosts.is_empty() { &self.servers[..] } else { hosts };
        hosts[self.random.usize(..hosts.len())]
    }

    /// Returns one to three hosts.
    fn group(&mut self) -> Vec<usize> {
        let mut hosts: Vec<usize> = (0..self.random.usize(1..=3)).map(|_| self.host()).collect();
        hosts.sort();
        hosts.dedup();
        hosts
    }

    fn cut_between_datacenters(&mut self) -> Fault {
        let from = [&self.servers[..], &self.clients].concat();
        Fault::Cut { to: self.world.others(&from), from, both_ways: self.random.bool() }
    }
}
