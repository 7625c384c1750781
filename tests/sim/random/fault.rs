//! The faults of the random test: how a seed selects them, and how they begin and end.

use std::{fs, net::Ipv4Addr, time::Duration};

use fastrand::Rng;
use serde_json::json;

use super::{
    storm::{self, lose_power},
    tokens::{TokenFault, User},
};
use crate::{
    simulator::links::Quality,
    support::{
        run_with_input,
        security::ROOT,
        system::{say, thread},
    },
    world::{NAME_SUFFIXES, World},
};

/// A fault. The numbers are hosts.
#[derive(Clone, Debug)]
pub enum Fault {
    Kill(Vec<usize>),
    SwitchOff(Vec<usize>),
    /// The host is switched off for good. Afterwards, a new host with another name and address takes its place.
    Lose(usize),
    Freeze(usize),
    /// Packets from the first hosts to the second ones are dropped, and with `both_ways` also the others.
    Cut {
        from: Vec<usize>,
        to: Vec<usize>,
        both_ways: bool,
    },
    FillDisk {
        hosts: Vec<usize>,
        free_kib: u64,
    },
    Restart(Vec<usize>),
    ChangeAddress(Vec<usize>),
    Rename(usize),
    /// The agents start again without their data. If these are all servers, an operator restores a snapshot.
    Wipe(Vec<usize>),
    /// The agents start again with copies of their data directories from before the fault.
    RollBack(Vec<usize>),
    /// An operator restores a snapshot of the datacenter of this host from before the fault.
    Restore(usize),
    /// The hosts lose power, and with it what they have not synced.
    LosePower(Vec<usize>),
    /// The packets from and to the hosts are lost, delayed and reordered, but not so much that the hosts may fail.
    Degrade(Vec<usize>, Quality),
    /// Blocking work of the hosts takes up to this many milliseconds.
    SlowDisk(Vec<usize>, u64),
    /// This many short faults happen in all datacenters, and overlap.
    Storm(usize),
    /// The other servers are lost while this one lags behind them, and an operator runs `lictor operator raft recover`.
    Recover(usize),
    Token(TokenFault),
    /// Wall clocks are wrong by this time: that of the leader in the datacenter of this host, or all in it.
    StepClock {
        of: usize,
        is_everywhere: bool,
        hours: i64,
    },
    /// A server loses its data, creates another datacenter with the same name, and an operator joins it.
    Foreign(usize),
}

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
const OUTAGES: [Kind; 16] = [
    |choice| Fault::Kill(vec![choice.servers[0]]),
    |choice| Fault::Freeze(choice.host()),
    |choice| {
        let hosts = choice.group();
        Fault::Cut { to: choice.world.others(&hosts), from: hosts, both_ways: true }
    },
    |choice| Fault::FillDisk {
        hosts: vec![choice.host()],
        free_kib: if choice.random.bool() { 0 } else { 8 << 10 },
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
            Quality { loss_percent: choice.random.u8(1..=3), delay_millis_max: 0 },
        )
    },
    |choice| {
        Fault::Degrade(
            choice.group(),
            Quality { loss_percent: 0, delay_millis_max: choice.random.u64(20..=60) },
        )
    },
    |choice| Fault::SlowDisk(choice.group(), choice.random.u64(20..=100)),
];

/// Faults that change hosts or data. No other fault affects the same datacenter at the same time.
const CHANGES: [Kind; 11] = [
    |choice| Fault::ChangeAddress(choice.servers.clone()),
    |choice| Fault::RollBack(vec![choice.host()]),
    |choice| Fault::Rename(choice.host()),
    |choice| Fault::Restore(choice.host()),
    |choice| Fault::Recover(choice.servers[choice.random.usize(..choice.servers.len())]),
    |choice| Fault::Wipe(vec![choice.host()]),
    |choice| Fault::Lose(choice.host()),
    |choice| Fault::RollBack(choice.servers.clone()),
    |choice| Fault::Restart(choice.world.all()),
    |choice| Fault::Wipe(choice.servers.clone()),
    |choice| Fault::ChangeAddress(choice.group()),
];

/// Faults of tokens, clocks and identities, and storms. No other fault accompanies them.
const MISTAKES: [Kind; 9] = [
    |choice| Fault::Storm(choice.random.usize(5..25)),
    |choice| Fault::Token(TokenFault { user: User::Service(choice.host()), is_deleted: true }),
    |choice| Fault::Foreign(choice.servers[choice.random.usize(..choice.servers.len())]),
    |choice| Fault::Token(TokenFault { user: User::Agent(choice.host()), is_deleted: true }),
    |choice| {
        let hours = if choice.random.bool() { 3 } else { -3 };
        Fault::StepClock { of: choice.servers[0], is_everywhere: false, hours }
    },
    |choice| Fault::Token(TokenFault { user: User::Service(choice.host()), is_deleted: false }),
    |choice| Fault::Token(TokenFault { user: User::Replication, is_deleted: choice.random.bool() }),
    |choice| Fault::Token(TokenFault { user: User::Agent(choice.host()), is_deleted: false }),
    |choice| Fault::StepClock { of: choice.servers[0], is_everywhere: true, hours: 96 },
];

/// Number of kinds of faults.
pub const KINDS: usize = OUTAGES.len() + CHANGES.len() + MISTAKES.len();

/// Selects the faults that happen together in a round. Consecutive values of `round` go through all kinds of faults.
/// `leaders` has the leader of each of the two datacenters.
pub fn select(random: &mut Rng, round: usize, world: &World, leaders: [usize; 2]) -> Vec<Fault> {
    let (first, has_second, second) = (random.usize(..2), random.u8(..3) == 0, random.usize(..2));
    let (kind, is_cut) = (OUTAGES[random.usize(..OUTAGES.len())], random.bool());
    let mut pick = |datacenter: usize, kind: Kind| {
        let (leader, random) = (leaders[datacenter], &mut *random);
        let name = &world.hosts[leader].datacenter;
        let mut servers = world.servers(name);
        servers.sort_by_key(|at| *at != leader);
        kind(&mut Choice { random, world, servers, clients: world.clients(name) })
    };
    // The groups take turns.
    let groups: [&[Kind]; 3] = [&OUTAGES, &CHANGES, &MISTAKES];
    let turns = (0..KINDS).flat_map(|at| (0..groups.len()).map(move |group| (group, at)));
    let mut kinds = turns.filter_map(|(group, at)| Some((group, *groups[group].get(at)?)));
    let (group, main) = kinds.nth(round % KINDS).unwrap();
    let (is_outage, has_second) = (group == 0, has_second && group < 2);
    let mut faults = vec![pick(first, main)];
    // A secondary datacenter without data cannot check the token of a restore without the primary one.
    let needs_primary = first == 1 && matches!(&faults[0], Fault::Wipe(hosts) if hosts.len() > 1);
    let has_second = has_second && !needs_primary;
    faults.extend(has_second.then(|| match faults[0] {
        _ if is_outage => pick(second, kind),
        Fault::Restart(_) => pick(first, |choice| choice.cut_between_datacenters()),
        _ if is_cut => pick(first, |choice| choice.cut_between_datacenters()),
        _ => pick(1 - first, kind),
    }));
    faults
}

impl Choice<'_> {
    /// Returns the leader, another server or a client agent, each with the same probability.
    fn host(&mut self) -> usize {
        let hosts = [&self.servers[..1], &self.servers[1..], &self.clients][self.random.usize(..3)];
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

impl Fault {
    /// Returns the datacenter that may lose the writes after [`Fault::prepare`].
    pub fn loses_writes(&self, world: &World) -> Option<String> {
        match self {
            Fault::Restore(at) | Fault::Recover(at) => Some(world.hosts[*at].datacenter.clone()),
            Fault::Wipe(hosts) | Fault::RollBack(hosts) if hosts.len() > 1 => {
                Some(world.hosts[hosts[0]].datacenter.clone())
            }
            _ => None,
        }
    }

    /// Makes the copies that the fault needs. Returns the snapshot to restore, if there is one.
    pub fn prepare(&self, world: &mut World) -> Option<Vec<u8>> {
        let saved_at = match self {
            Fault::RollBack(hosts) if hosts.len() == 1 => {
                world.copy_data(hosts[0]);
                return None;
            }
            Fault::RollBack(servers) => {
                // A client agent sees a change that will be lost, and returns only when the new history is longer.
                let absent = *world.clients(&world.hosts[servers[0]].datacenter).last().unwrap();
                move_instance(world, absent, "moved", 1);
                world.age_changes(servers[0]);
                servers.iter().for_each(|at| world.copy_data(*at));
                move_instance(world, absent, "moved", 2);
                world.set_frozen(absent, true);
                return None;
            }
            Fault::Recover(at) => {
                advance_serial(world, *at);
                return None;
            }
            Fault::Wipe(hosts) if hosts.len() > 1 => hosts[0],
            Fault::Restore(at) => {
                advance_serial(world, *at);
                *at
            }
            Fault::Token(fault) => {
                fault.prepare(world);
                return None;
            }
            _ => return None,
        };
        Some(world.wait("a snapshot", |world| world.api(saved_at).send_as(ROOT, "GET", "/v1/snapshot", b"")))
    }

    /// Starts the fault. `snapshot` is the result of [`Fault::prepare`].
    pub fn begin(&self, world: &mut World, snapshot: Option<&[u8]>) {
        let restart = |world: &mut World, hosts: &[usize], change: fn(&mut World, usize)| {
            hosts.iter().for_each(|at| world.kill(*at));
            hosts.iter().for_each(|at| change(world, *at));
            hosts.iter().for_each(|at| world.start(*at));
        };
        match self {
            Fault::Kill(hosts) => hosts.iter().for_each(|at| world.kill(*at)),
            Fault::SwitchOff(hosts) => world.switch_off(hosts),
            Fault::Lose(at) => world.switch_off(&[*at]),
            Fault::Freeze(at) if world.hosts[*at].responds() => world.set_frozen(*at, true),
            Fault::Freeze(_) | Fault::Restore(_) => {}
            Fault::Cut { from, to, both_ways } => {
                world.network.cut(from, to);
                both_ways.then(|| world.network.cut(to, from));
            }
            Fault::FillDisk { hosts, free_kib } => {
                hosts.iter().for_each(|at| world.fill_disk(*at, *free_kib))
            }
            Fault::Restart(hosts) => restart(world, hosts, |_, _| {}),
            Fault::ChangeAddress(hosts) => restart(world, hosts, World::change_address),
            Fault::Rename(at) => restart(world, &[*at], rename),
            Fault::Wipe(hosts) => restart(world, hosts, World::wipe),
            Fault::RollBack(hosts) if hosts.len() == 1 => restart(world, hosts, World::roll_back),
            Fault::RollBack(servers) => {
                let absent = *world.clients(&world.hosts[servers[0]].datacenter).last().unwrap();
                restart(world, servers, World::roll_back);
                (1..20).for_each(|number| move_instance(world, servers[0], "other", number));
                world.set_frozen(absent, false);
            }
            Fault::LosePower(hosts) => {
                lose_power(world, hosts);
                world.switch_off(hosts);
            }
            Fault::Degrade(hosts, quality) => world.network.degrade(hosts, *quality),
            Fault::SlowDisk(hosts, millis) => {
                hosts.iter().for_each(|at| world.network.machine(*at).disk.set_slowness(*millis))
            }
            Fault::Storm(faults) => storm::blow(world, &mut Rng::new(), *faults),
            Fault::Recover(at) => recover(world, *at),
            Fault::Token(fault) => fault.begin(world),
            Fault::StepClock { of, is_everywhere, hours } => {
                let datacenter = world.hosts[*of].datacenter.clone();
                let hosts =
                    if *is_everywhere { world.agents(&datacenter) } else { vec![world.leader(&datacenter)] };
                hosts.iter().for_each(|at| world.network.set_clock(*at, hours * 3600));
            }
            Fault::Foreign(at) => {
                // A server that has met the others would wait for their data.
                world.cut_off(&[*at]);
                world.hosts[*at].is_foreign = true;
                restart(world, &[*at], World::wipe);
                let file = world.hosts[*at].data().join("datacenter.json");
                world.wait("another datacenter", |_| fs::metadata(&file).map_err(|it| it.to_string()));
                world.network.heal();
                // The join is refused if the failure of the former server is known already.
                let (host, path) =
                    (&world.hosts[*at], format!("/v1/agent/join/{}", world.hosts[*at].address));
                let outcome = world.api(world.clients(&host.datacenter)[0]).put(&path, "");
                say(&format!("a join of the foreign server: {outcome:?}"));
            }
        }
        let at = match self {
            Fault::Restore(at) => *at,
            Fault::Wipe(hosts) => hosts[0],
            _ => return,
        };
        if let Some(snapshot) = snapshot {
            world.restore(at, snapshot);
        }
    }

    /// Ends the fault, apart from cuts of the network.
    pub fn end(&self, world: &mut World) {
        match self {
            Fault::Kill(hosts) | Fault::SwitchOff(hosts) | Fault::LosePower(hosts) => {
                hosts.iter().for_each(|at| world.start(*at))
            }
            Fault::Lose(at) => {
                world.wipe(*at);
                world.change_address(*at);
                rename(world, *at);
                world.start(*at);
            }
            Fault::Freeze(at) if world.hosts[*at].is_frozen => world.set_frozen(*at, false),
            Fault::FillDisk { hosts, .. } => hosts.iter().for_each(|at| world.free_disk(*at)),
            Fault::Token(fault) => fault.end(world),
            Fault::StepClock { .. } | Fault::Storm(_) => storm::calm(world),
            Fault::SlowDisk(hosts, _) => {
                hosts.iter().for_each(|at| world.network.machine(*at).disk.set_slowness(0))
            }
            Fault::Foreign(at) => {
                world.wipe(*at);
                world.hosts[*at].is_foreign = false;
                world.start(*at);
            }
            _ => {}
        }
    }

    /// Returns the token fault, if this is one.
    pub fn of_token(&self) -> Option<&TokenFault> {
        if let Fault::Token(fault) = self { Some(fault) } else { None }
    }
}

/// Gives an instance of `flux` an address and a check, and waits until this agent answers with it.
fn move_instance(world: &mut World, at: usize, node: &str, number: u8) {
    let address = Ipv4Addr::new(203, 0, 113, number + if node == "moved" { 0 } else { 100 });
    let check = json!({"Name": "c", "Status": "passing", "Notes": address});
    let instance = json!({"Node": node, "Address": address, "Service": {"Service": "flux", "Port": number}, "Check": check});
    world.wait("a registration", |world| world.api(at).put("/v1/catalog/register", &instance.to_string()));
    world.wait("its address", |world| {
        let answer = world.api(at).resolve("flux.service.consul")?;
        answer.addresses.contains(&address).then_some(()).ok_or(format!("{answer:?}"))
    });
}

/// Lets the clocks of a datacenter be ahead during a change, so that the serial of the zone stays ahead of them.
fn advance_serial(world: &mut World, at: usize) {
    let agents = world.agents(&world.hosts[at].datacenter);
    agents.iter().for_each(|at| world.network.set_clock(*at, 200));
    move_instance(world, at, "moved", 1);
    thread::park_timeout(Duration::from_secs(2));
    agents.iter().for_each(|at| world.network.set_clock(*at, 0));
}

/// Follows "Most servers are lost" in `docs/backup.md`, with a server that lacks the last writes.
fn recover(world: &mut World, at: usize) {
    let (datacenter, data) =
        (world.hosts[at].datacenter.clone(), format!("-data-dir={}", world.hosts[at].data().display()));
    let servers = world.servers(&datacenter);
    world.kill(at);
    for number in 1..4 {
        move_instance(world, *servers.iter().find(|other| **other != at).unwrap(), "lost", number);
        thread::park_timeout(Duration::from_secs(1));
    }
    servers.iter().for_each(|at| world.kill(*at));
    run_with_input(&mut world.cli(at, &["operator", "raft", "recover", &data]), &datacenter).success();
    for other in servers.iter().filter(|other| **other != at) {
        fs::remove_dir_all(world.hosts[*other].data().join("raft")).unwrap();
    }
    world.start(at);
    world.leader(&datacenter);
    servers.iter().filter(|other| **other != at).for_each(|other| world.start(*other));
}

/// Gives a host the next of its names.
fn rename(world: &mut World, at: usize) {
    let name = &mut world.hosts[at].name;
    let current = NAME_SUFFIXES.iter().rposition(|suffix| name.ends_with(suffix)).unwrap();
    name.truncate(name.len() - NAME_SUFFIXES[current].len());
    name.push_str(NAME_SUFFIXES[(current + 1) % NAME_SUFFIXES.len()]);
}
