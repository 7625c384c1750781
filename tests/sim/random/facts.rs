//! The state of hosts and links at one moment, and what follows from it: which agents reach which servers.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::atomic::Ordering::Relaxed,
};

use super::services;
use crate::{
    api::Api,
    simulator::{disk::Syncs, links::links},
    support::Machine,
    world::World,
};

pub struct Facts {
    pub hosts: Vec<HostFacts>,
    /// Whether packets for RPC pass between two hosts, in both directions.
    rpc: Vec<Vec<bool>>,
    /// Whether packets for gossip pass between two hosts, in both directions.
    gossip: Vec<Vec<bool>>,
    /// Whether packets for the gossip between datacenters pass between two hosts, in both directions.
    wan_gossip: Vec<Vec<bool>>,
}

pub struct HostFacts {
    pub datacenter: String,
    pub role: Role,
    pub is_invited: bool,
    pub address: Ipv4Addr,
    /// Whether its agent runs in its datacenter, and is neither frozen nor stopping.
    pub responds: bool,
    pub is_frozen: bool,
    /// Whether its instance of `web` accepts connections.
    pub serves: bool,
    /// Whether that instance has begun to accept them a moment ago, before `serves` says so.
    pub is_starting: bool,
    /// Whether packet loss or delay on its network is high enough for gossip to report it as failed.
    pub has_poor_network: bool,
    /// Whether it lacks descriptors or loses large packets, so that only some of its requests work.
    pub is_hampered: bool,
    /// Whether it cannot open connections to port 8300. Its old ones work.
    pub lacks_connections: bool,
    /// Whether its syncs fail, hang or are very slow.
    pub has_sick_disk: bool,
    /// Whether its syncs fail, or its agent is stopping because one has failed. A server exits after each such failure.
    pub may_exit: bool,
    pub is_disk_full: bool,
    pub is_disk_exhausted: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Voter,
    ReadReplica,
    ClientAgent,
}

/// The parts of a host that no fault changes. They show its state also to threads that cannot borrow the world.
#[derive(Clone)]
pub struct Place {
    pub name: String,
    pub datacenter: String,
    pub role: Role,
    pub is_invited: bool,
    pub api: Api,
    pub machine: Machine,
}

/// How an agent is connected to a majority of the servers of a datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// It reaches no server that belongs to a majority.
    None,
    /// It reaches only some of them, or not reliably, so it may not be able to follow the leader.
    Partial,
    Full,
}

/// The worst network and the slowest disk with which everything must still work.
pub const LOSS_PERCENT_MAX: u8 = 3;
pub const DELAY_MILLIS_MAX: u64 = 60;
pub const SLOWNESS_MILLIS_MAX: u64 = 100;
/// A disk with less free space counts as full.
const FULL_BYTES: u64 = 1 << 30;

impl Place {
    pub fn all(world: &World) -> Vec<Place> {
        let place = |at: usize| {
            let host = &world.hosts[at];
            let role = match (host.is_server, host.is_read_replica) {
                (true, false) => Role::Voter,
                (true, true) => Role::ReadReplica,
                (false, _) => Role::ClientAgent,
            };
            let machine = world.network.machine(at);
            Place {
                name: host.name.clone(),
                datacenter: host.datacenter.clone(),
                role,
                is_invited: host.is_invited,
                api: host.api,
                machine,
            }
        };
        world.all().into_iter().map(place).collect()
    }

    fn read(&self) -> HostFacts {
        let Some(IpAddr::V4(address)) = *self.machine.address.lock().unwrap() else { panic!("no address") };
        let agent = self
            .machine
            .agent
            .lock()
            .unwrap()
            .clone()
            .filter(|agent| agent.exit_code.get().is_none() && !agent.is_asked_to_stop.load(Relaxed));
        let is_frozen = agent.as_ref().is_some_and(|agent| agent.frozen.lock().unwrap().is_some());
        let disk = &self.machine.disk;
        let links = links();
        let mut qualities =
            links.poor.iter().filter(|(poor, _)| *poor == address).map(|(_, quality)| quality);
        HostFacts {
            datacenter: self.datacenter.clone(),
            role: self.role,
            is_invited: self.is_invited,
            address,
            responds: agent.is_some() && !is_frozen,
            is_frozen,
            serves: services::has_started(self.api),
            is_starting: services::is_starting(self.api),
            has_poor_network: qualities.any(|quality| {
                quality.loss_percent > LOSS_PERCENT_MAX || quality.delay_millis_max > DELAY_MILLIS_MAX
            }),
            is_hampered: links.narrow.contains(&address.into()) || !self.machine.has_free_descriptors(),
            lacks_connections: links.without_new_connections.contains(&(address.into(), 8300)),
            has_sick_disk: disk.slowness() > SLOWNESS_MILLIS_MAX
                || matches!(disk.syncs(), Syncs::Fail | Syncs::Hang | Syncs::Take(_)),
            may_exit: disk.syncs() == Syncs::Fail
                || agent.is_some_and(|agent| agent.has_given_up.load(Relaxed)),
            is_disk_full: disk.free_bytes() < FULL_BYTES,
            is_disk_exhausted: disk.free_bytes() == 0,
        }
    }
}

impl Facts {
    pub fn of(world: &World) -> Facts {
        let mut facts = Facts::read(&Place::all(world));
        facts.hosts.iter_mut().zip(&world.hosts).for_each(|(facts, host)| facts.responds &= !host.is_foreign);
        facts
    }

    pub fn read(places: &[Place]) -> Facts {
        let hosts: Vec<HostFacts> = places.iter().map(Place::read).collect();
        let links = links();
        let pairs = |port: u16| {
            let row = |a: &HostFacts| {
                hosts.iter().map(|b| links.is_open(a.address.into(), b.address.into(), port)).collect()
            };
            hosts.iter().map(row).collect()
        };
        Facts { rpc: pairs(8300), gossip: pairs(8301), wan_gossip: pairs(8302), hosts }
    }

    pub fn agents(&self, datacenter: &str) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(move |at| self.hosts[*at].datacenter == datacenter)
    }

    pub fn servers(&self, datacenter: &str) -> impl Iterator<Item = usize> {
        self.agents(datacenter).filter(|at| self.hosts[*at].role != Role::ClientAgent)
    }

    /// Returns the server of a datacenter that has no other one.
    pub fn only_server(&self, datacenter: &str) -> Option<usize> {
        let mut servers = self.servers(datacenter);
        servers.next().filter(|_| servers.next().is_none())
    }

    pub fn has_rpc(&self, a: usize, b: usize) -> bool {
        self.rpc[a][b]
    }

    pub fn has_gossip(&self, a: usize, b: usize) -> bool {
        self.gossip[a][b]
    }

    pub fn has_wan_gossip(&self, a: usize, b: usize) -> bool {
        self.wan_gossip[a][b]
    }

    /// Returns whether a server can vouch for a host by gossip. It vouches for itself only if there is no other server.
    fn is_witness(&self, server: usize, at: usize) -> bool {
        if server == at {
            self.only_server(&self.hosts[at].datacenter).is_some()
        } else {
            self.gossip[at][server]
        }
    }

    /// Returns the running members with which an agent has gossip, including itself.
    pub fn reached_members(&self, at: usize) -> impl Iterator<Item = usize> {
        let members = self.agents(&self.hosts[at].datacenter);
        members.filter(move |other| self.hosts[*other].responds && self.gossip[at][*other])
    }

    /// Returns the voters that run, meet a condition, and are linked to enough such voters for a majority.
    fn majority_with(&self, datacenter: &str, condition: impl Fn(&HostFacts) -> bool) -> Vec<usize> {
        let voters: Vec<usize> =
            self.agents(datacenter).filter(|at| self.hosts[*at].role == Role::Voter).collect();
        let mut able = voters.clone();
        able.retain(|at| self.hosts[*at].responds && condition(&self.hosts[*at]));
        let links = |at: usize| able.iter().filter(|other| self.rpc[at][**other]).count();
        able.iter().copied().filter(|at| 2 * links(*at) > voters.len()).collect()
    }

    /// Returns the servers that could lead.
    pub fn majority(&self, datacenter: &str) -> Vec<usize> {
        self.majority_with(datacenter, |_| true)
    }

    /// Returns whether a majority can store changes of health. These work on a full disk, unless no byte is free.
    pub fn can_store(&self, datacenter: &str) -> bool {
        !self.majority_with(datacenter, |host| host.is_well() && !host.is_disk_exhausted).is_empty()
    }

    /// Returns whether an agent reaches a majority with disk space.
    pub fn can_write(&self, at: usize, datacenter: &str) -> bool {
        let with_space = self.majority_with(datacenter, |host| host.is_well() && !host.is_disk_full);
        !with_space.is_empty() && self.reach_of(at, datacenter) == Reach::Full
    }

    /// Returns how an agent is connected to the servers of its own datacenter.
    pub fn reach(&self, at: usize) -> Reach {
        let host = &self.hosts[at];
        let majority = self.majority(&host.datacenter);
        let linked: Vec<usize> = majority.iter().copied().filter(|server| self.rpc[at][*server]).collect();
        let is_mesh = majority.iter().all(|a| majority.iter().all(|b| self.rpc[*a][*b]));
        let is_client_agent = host.role == Role::ClientAgent;
        let has_read_replica = || {
            let is_read_replica = |other: &usize| self.hosts[*other].role == Role::ReadReplica;
            let mut replicas = self.servers(&host.datacenter).filter(is_read_replica);
            replicas.any(|other| self.rpc[at][other] && self.reach(other) != Reach::None)
        };
        let is_reliable = host.has_good_network()
            && !host.may_exit
            && !host.lacks_connections
            && !self.majority_with(&host.datacenter, HostFacts::is_well).is_empty()
            && linked.iter().any(|server| self.hosts[*server].is_well() && self.is_witness(*server, at));
        match linked.len() {
            _ if !host.responds => Reach::None,
            0 if is_client_agent && has_read_replica() => Reach::Partial,
            0 => Reach::None,
            // A client agent can use any server.
            count if is_reliable && (count == majority.len() || is_client_agent && is_mesh) => Reach::Full,
            _ => Reach::Partial,
        }
    }

    /// Returns how an agent is connected to the servers of any datacenter.
    pub fn reach_of(&self, at: usize, datacenter: &str) -> Reach {
        let own = &self.hosts[at].datacenter;
        if own == datacenter {
            return self.reach(at);
        }
        let (here, there) = (self.majority(own), self.majority(datacenter));
        let is_any_linked = self.servers(own).any(|a| self.servers(datacenter).any(|b| self.rpc[a][b]));
        if there.is_empty() || !is_any_linked {
            return Reach::None;
        }
        let are_all_linked =
            here.iter().all(|a| there.iter().all(|b| self.rpc[*a][*b] && self.wan_gossip[*a][*b]));
        let is_well = !self.majority_with(datacenter, HostFacts::is_well).is_empty();
        // A leader without gossip cannot know which hosts live, so its catalog is stale.
        let has_gossip = there.len() == 1
            || there.iter().any(|server| self.reached_members(*server).any(|it| it != *server));
        let is_full = self.reach(at) == Reach::Full && are_all_linked && is_well && has_gossip;
        if is_full { Reach::Full } else { Reach::Partial }
    }

    /// Returns whether changes in the catalog of a datacenter may arrive at an agent, from any server.
    pub fn may_hear(&self, at: usize, datacenter: &str) -> bool {
        let own = &self.hosts[at].datacenter;
        let is_source = |server: usize| self.hosts[server].responds && self.rpc[at][server];
        let is_in_majority = self.majority(datacenter).contains(&at);
        is_in_majority
            || self
                .servers(own)
                .chain(self.servers(datacenter))
                .any(|server| server != at && is_source(server))
    }

    /// Returns whether at least ten client agents are lost and at most a tenth remain, so that the leader doubts its gossip.
    pub fn holds_back_failures(&self, datacenter: &str) -> bool {
        let clients = self.agents(datacenter).filter(|at| self.hosts[*at].role == Role::ClientAgent);
        let (reached, lost): (Vec<_>, Vec<_>) = clients.partition(|at| self.is_member(*at));
        lost.len() >= 10 && 10 * reached.len() <= reached.len() + lost.len()
    }

    /// Returns whether a host runs, and gossip can show that to the leader.
    pub fn is_member(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        // The indirect probes of the only server pass through client agents.
        let is_relayed = |server: usize| {
            self.only_server(&host.datacenter).is_some()
                && self.reached_members(server).any(|other| self.gossip[at][other])
        };
        let majority = self.majority(&host.datacenter);
        host.responds && majority.into_iter().any(|server| self.is_witness(server, at) || is_relayed(server))
    }
}

impl HostFacts {
    pub fn is_healthy(&self) -> bool {
        self.responds && self.serves
    }

    /// Returns whether it is a server whose sync may have failed. It then stops gossip and DNS before it has exited.
    pub fn may_be_exiting(&self) -> bool {
        self.may_exit && self.role != Role::ClientAgent
    }

    pub fn has_good_network(&self) -> bool {
        !self.has_poor_network && !self.is_hampered
    }

    pub fn is_well(&self) -> bool {
        self.has_good_network() && !self.has_sick_disk && !self.lacks_connections
    }
}
