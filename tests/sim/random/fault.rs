//! The faults of the random test, and how they begin and end.

use std::{fs, net::Ipv4Addr, time::Duration};

use fastrand::Rng;
use serde_json::json;

use super::{
    doubles,
    model::Suspension,
    role, routine, services,
    storm::{self, lose_power},
    tokens::{TokenFault, User},
};
use crate::{
    invited,
    simulator::{
        disk::Syncs,
        links::{Quality, links},
    },
    support::{
        run_with_input,
        security::ROOT,
        system::{say, thread},
    },
    world::{NAME_SUFFIXES, PRIMARY, World},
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
    /// An operator restarts these agents, one after the other.
    RestartInOrder(Vec<usize>),
    Reboot(usize),
    /// The first half of a reboot: the host shuts down, and this many seconds pass.
    ShutDown(usize, u64),
    /// The second half of a reboot, after this many further seconds. Another fault can begin between the halves.
    Boot(usize, u64),
    ChangeAddress(Vec<usize>),
    Rename(usize),
    /// The agents start again without their data. If these are all servers, an operator restores a snapshot.
    Wipe(Vec<usize>),
    /// The agents start again with copies of their data directories from before the fault.
    RollBack(Vec<usize>),
    /// The first server is off for a while, and boots from an image of the time when it was alone.
    EarlyImage {
        off_secs: u64,
        misses_rotation: bool,
    },
    /// An operator restores a snapshot of the datacenter of this host from before the fault, with `-all`.
    Restore(usize),
    /// An operator restores several snapshots without `-all`, so locks, sessions and answers are still judged.
    RestoreWritten(usize),
    /// The hosts lose power, and with it what they have not synced.
    LosePower(Vec<usize>),
    /// The packets from and to the hosts are lost, delayed and reordered, but not so much that the hosts may fail.
    Degrade(Vec<usize>, Quality),
    /// Blocking work of the hosts takes up to this many milliseconds.
    SlowDisk(Vec<usize>, u64),
    Syncs(Vec<usize>, Syncs),
    NoDescriptors(usize),
    LoseLargePackets(usize),
    BlockPort(usize, u16),
    /// The host cannot open connections to port 8300, and gets a write that needs a new one.
    BlockNewConnections(usize),
    /// A host is switched off while these servers are down, and they return before it.
    DieInOutage {
        servers: Vec<usize>,
        host: usize,
    },
    /// Port 8300 of these servers is blocked before the agents of the other datacenter have a replica of their catalog.
    NeverReached(Vec<usize>),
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
    /// The datacenters are cut off from each other, and an operator makes the second one primary.
    ForceMove,
    /// This many milliseconds pass before the next fault begins.
    Pause(u64),
}

impl Fault {
    /// Returns the datacenter that may lose the writes after [`Fault::prepare`].
    pub fn loses_writes(&self, world: &World) -> Option<String> {
        match self {
            Fault::Restore(at) | Fault::RestoreWritten(at) | Fault::Recover(at) => {
                Some(world.hosts[*at].datacenter.clone())
            }
            Fault::Wipe(hosts) | Fault::RollBack(hosts) if hosts.len() > 1 => {
                Some(world.hosts[hosts[0]].datacenter.clone())
            }
            _ => None,
        }
    }

    /// Returns whether the secondary datacenter may wait for an operator, because the primary one returns with older data.
    /// It never may after a restore into running servers.
    pub fn needs_confirmation(&self, world: &World) -> bool {
        matches!(self, Fault::RollBack(_) | Fault::Recover(_))
            && world.hosts[0].is_invited
            && self.loses_writes(world).is_some_and(|datacenter| datacenter == PRIMARY)
    }

    /// Returns the rules for answers that do not hold during this fault.
    pub fn suspensions(&self, world: &World) -> Vec<Suspension> {
        let replaced = self.loses_writes(world).filter(|_| !matches!(self, Fault::RestoreWritten(_)));
        let mut suspensions = Vec::from_iter(replaced.map(Suspension::CatalogGoesBack));
        let without_replicas = match self {
            Fault::Wipe(hosts) => hosts.clone(),
            Fault::EarlyImage { .. } => vec![0],
            Fault::Lose(at) | Fault::Foreign(at) => vec![*at],
            Fault::Recover(at) => world.servers(&world.hosts[*at].datacenter),
            Fault::NeverReached(servers) => world.others(&world.agents(&world.hosts[servers[0]].datacenter)),
            _ => Vec::new(),
        };
        suspensions.extend(without_replicas.into_iter().map(Suspension::LosesReplicas));
        suspensions.extend(match self {
            Fault::RollBack(hosts) if hosts.len() == 1 => Some(Suspension::HasOlderData(hosts[0])),
            Fault::EarlyImage { .. } => Some(Suspension::HasOlderData(0)),
            Fault::Foreign(at) => Some(Suspension::IsForeign(*at)),
            Fault::Token(TokenFault { user: User::Agent(at), .. }) => Some(Suspension::LacksRights(*at)),
            _ => None,
        });
        suspensions
    }

    /// Returns whether the fault is a state that lasts until its end. Other faults are events.
    pub fn lasts(&self) -> bool {
        use Fault::*;
        !matches!(
            self,
            Restart(_)
                | RestartInOrder(_)
                | Reboot(_)
                | ShutDown(..)
                | Boot(..)
                | Rename(_)
                | Wipe(_)
                | RollBack(_)
                | EarlyImage { .. }
                | Restore(_)
                | RestoreWritten(_)
                | Recover(_)
                | Storm(_)
                | Pause(_)
        )
    }

    /// Returns whether all agents keep their files, and with them their gossip keys.
    pub fn keeps_data(&self) -> bool {
        !matches!(
            self,
            Fault::Lose(_)
                | Fault::Wipe(_)
                | Fault::RollBack(_)
                | Fault::EarlyImage { .. }
                | Fault::Foreign(_)
        )
    }

    /// Returns the hosts that are dead from the start of the fault to its end.
    pub fn dead_hosts(&self) -> &[usize] {
        match self {
            Fault::Kill(hosts) | Fault::SwitchOff(hosts) | Fault::LosePower(hosts) => hosts,
            Fault::Lose(at) | Fault::Freeze(at) => std::slice::from_ref(at),
            _ => &[],
        }
    }

    /// Returns whether an agent can stop in order and start again during this outage.
    pub fn allows_reboot(&self, at: usize) -> bool {
        match self {
            Fault::Syncs(hosts, _) => !hosts.contains(&at),
            Fault::NoDescriptors(host) => *host != at,
            _ => !self.dead_hosts().contains(&at),
        }
    }

    /// Returns whether the only server of a datacenter loses data.
    pub fn loses_only_server(&self, world: &World) -> bool {
        let is_only_server = |at: &usize| world.servers(&world.hosts[*at].datacenter) == [*at];
        match self {
            Fault::Wipe(hosts) | Fault::RollBack(hosts) => hosts.iter().any(is_only_server),
            Fault::Lose(at) | Fault::Recover(at) => is_only_server(at),
            _ => false,
        }
    }

    /// Returns the host that runs during the fault, but may be unable to say that its instance has stopped.
    pub fn hampered_host(&self) -> Option<usize> {
        match self {
            Fault::Syncs(hosts, _) | Fault::FillDisk { hosts, .. } => Some(hosts[0]),
            Fault::BlockPort(at, _) | Fault::BlockNewConnections(at) | Fault::LoseLargePackets(at) => {
                Some(*at)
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
            Fault::Restore(at) | Fault::RestoreWritten(at) => {
                advance_serial(world, *at);
                *at
            }
            Fault::Token(fault) => {
                fault.prepare(world);
                return None;
            }
            _ => return None,
        };
        Some(save(world, saved_at))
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
            Fault::SwitchOff(hosts) => {
                world.switch_off(hosts);
                hosts.iter().for_each(|at| world.network.machine(*at).disk.boot());
            }
            Fault::Lose(at) => world.switch_off(&[*at]),
            Fault::Freeze(at) if world.hosts[*at].responds() => world.set_frozen(*at, true),
            Fault::Freeze(_) | Fault::Restore(_) => {}
            Fault::RestoreWritten(at) => restore_recent_snapshots(world, *at),
            Fault::Cut { from, to, both_ways } => {
                world.network.cut(from, to);
                both_ways.then(|| world.network.cut(to, from));
            }
            Fault::FillDisk { hosts, free_kib } => {
                hosts.iter().for_each(|at| world.fill_disk(*at, *free_kib))
            }
            Fault::Restart(hosts) => restart(world, hosts, |_, _| {}),
            Fault::RestartInOrder(hosts) => hosts.iter().for_each(|at| routine::restart(world, *at)),
            Fault::Reboot(at) => routine::reboot(world, *at),
            Fault::ShutDown(at, secs) => {
                routine::begin_shutdown(world, *at);
                routine::end_shutdown(world, *at);
                thread::park_timeout(Duration::from_secs(*secs));
            }
            Fault::Boot(at, secs) => {
                thread::park_timeout(Duration::from_secs(*secs));
                world.start(*at);
                services::set_running(world.api(*at), true);
            }
            Fault::ChangeAddress(hosts) => {
                restart(world, hosts, World::change_address);
                let first = &world.hosts[hosts[0]];
                let datacenter = first.datacenter.clone();
                if first.is_invited && world.agents(&datacenter).iter().all(|at| hosts.contains(at)) {
                    invited::join_again(world, &datacenter);
                }
            }
            Fault::Rename(at) => restart(world, &[*at], rename),
            Fault::Wipe(hosts) => restart(world, hosts, World::wipe),
            Fault::RollBack(hosts) if hosts.len() == 1 => restart(world, hosts, World::roll_back),
            Fault::RollBack(servers) => {
                let absent = *world.clients(&world.hosts[servers[0]].datacenter).last().unwrap();
                restart(world, servers, World::roll_back);
                (1..20).for_each(|number| move_instance(world, servers[0], "other", number));
                world.set_frozen(absent, false);
            }
            Fault::EarlyImage { off_secs, misses_rotation } => {
                world.switch_off(&[0]);
                world.network.machine(0).disk.boot();
                thread::park_timeout(Duration::from_secs(*off_secs));
                world.roll_back(0);
                world.network.heal();
                if *misses_rotation {
                    doubles::run_image_until_reported(world);
                }
                world.start(0);
            }
            Fault::LosePower(hosts) => {
                lose_power(world, hosts);
                world.switch_off(hosts);
            }
            Fault::Degrade(hosts, quality) => world.network.degrade(hosts, *quality),
            Fault::SlowDisk(hosts, millis) => {
                hosts.iter().for_each(|at| world.network.machine(*at).disk.set_slowness(*millis))
            }
            Fault::Syncs(hosts, syncs) => {
                // Sending every kind of write then takes minutes, and must start again after an election.
                if matches!(syncs, Syncs::Take(_)) {
                    world.deadline *= 3;
                }
                hosts.iter().for_each(|at| world.network.machine(*at).disk.set_syncs(*syncs))
            }
            Fault::NoDescriptors(at) => world.network.machine(*at).set_descriptors_free(false),
            Fault::LoseLargePackets(at) => world.network.lose_large_packets(*at),
            Fault::BlockPort(at, port) => world.network.block_port(*at, *port),
            Fault::BlockNewConnections(at) => {
                links().without_new_connections.insert((world.hosts[*at].address.into(), 8300));
                say(&format!(
                    "a large write: {:?}",
                    world.api(*at).put("/v1/kv/large", &"x".repeat(300_000))
                ));
            }
            Fault::DieInOutage { servers, host } => {
                servers.iter().for_each(|at| world.kill(*at));
                thread::park_timeout(Duration::from_secs(fastrand::u64(..10)));
                world.switch_off(&[*host]);
                thread::park_timeout(Duration::from_secs(fastrand::u64(5..35)));
                servers.iter().for_each(|at| world.start(*at));
            }
            Fault::NeverReached(servers) => {
                let others = world.others(&world.agents(&world.hosts[servers[0]].datacenter));
                world.network.block_port_between(servers, &others, 8300);
                restart(world, &others, forget_other_datacenters);
            }
            Fault::Storm(faults) => storm::blow(world, &mut Rng::new(), *faults),
            Fault::ForceMove => role::force_move(world),
            Fault::Pause(millis) => thread::park_timeout(Duration::from_millis(*millis)),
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
        match (self, snapshot) {
            (Fault::Restore(at), Some(snapshot)) => world.restore_all(*at, snapshot),
            (Fault::RestoreWritten(at), Some(snapshot)) => world.restore(*at, snapshot),
            (Fault::Wipe(hosts), Some(snapshot)) => world.restore(hosts[0], snapshot),
            _ => {}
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
                let former_name = world.hosts[*at].name.clone();
                rename(world, *at);
                match world.hosts[*at].is_invited {
                    true => invited::replace(world, *at, &former_name),
                    false => world.start(*at),
                }
            }
            Fault::BlockNewConnections(_) => links().without_new_connections.clear(),
            Fault::DieInOutage { host, .. } => world.start(*host),
            Fault::Syncs(hosts, _) => {
                hosts.iter().for_each(|at| world.network.machine(*at).disk.set_syncs(Syncs::Work))
            }
            Fault::NoDescriptors(at) => world.network.machine(*at).set_descriptors_free(true),
            Fault::Freeze(at) if world.hosts[*at].is_frozen => world.set_frozen(*at, false),
            Fault::FillDisk { hosts, .. } => hosts.iter().for_each(|at| world.free_disk(*at)),
            Fault::ForceMove => role::accept_lost_writes(world),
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

/// Follows "Most servers are lost" in `docs/operate/recovery.md`, with a server that lacks the last writes.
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

/// Deletes the replicas of other datacenters, as an agent does after an hour without a query for them.
fn forget_other_datacenters(world: &mut World, at: usize) {
    let files = fs::read_dir(world.hosts[at].data().join("datacenters")).into_iter().flatten();
    for path in files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "snapshot"))
    {
        fs::remove_file(path).unwrap();
    }
}

/// Gives a host the next of its names.
fn rename(world: &mut World, at: usize) {
    let name = &mut world.hosts[at].name;
    let current = NAME_SUFFIXES.iter().rposition(|suffix| name.ends_with(suffix)).unwrap();
    name.truncate(name.len() - NAME_SUFFIXES[current].len());
    name.push_str(NAME_SUFFIXES[(current + 1) % NAME_SUFFIXES.len()]);
}

fn save(world: &mut World, at: usize) -> Vec<u8> {
    world.wait("a snapshot", |world| world.api(at).send_as(ROOT, "GET", "/v1/snapshot", b""))
}

/// Saves and restores so often that the clients hold a lock in some snapshots, and during some restores.
fn restore_recent_snapshots(world: &mut World, at: usize) {
    for _ in 0..12 {
        let snapshot = save(world, at);
        crate::site::sleep(1);
        world.restore(at, &snapshot);
    }
}
