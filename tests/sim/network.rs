//! The hosts of a [`World`](crate::world::World) in the simulator: their links, disks and clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::Path,
    process::Command,
    sync::atomic::Ordering::Relaxed,
};

use crate::{
    simulator::links::{Quality, links},
    support::{MACHINE, Machine, machine},
};

#[derive(Default)]
pub struct Network {
    /// Packets from the first host to the second one are dropped.
    cuts: BTreeSet<(usize, usize)>,
    poor: BTreeMap<usize, Quality>,
    blocked_ports: BTreeSet<(usize, u16)>,
    /// Two hosts, and the port that is blocked between them.
    blocked_pairs: BTreeSet<(usize, usize, u16)>,
    /// The hosts whose large packets are lost.
    narrow: BTreeSet<usize>,
    addresses: BTreeMap<usize, IpAddr>,
    /// The addresses of machines outside the world, each with the host whose cuts it shares.
    attached: Vec<(IpAddr, usize)>,
    names: Vec<String>,
}

impl Network {
    pub fn isolate(test: impl FnOnce(Network)) {
        test(Network::default());
    }

    /// Returns the address at which the scenario reaches a new host.
    pub fn add(&self, host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 98, 0, host as u8 + 1)
    }

    /// Gives the newest host a disk at `folder/disk`.
    pub fn add_disk(&mut self, folder: &Path) {
        std::fs::create_dir_all(folder.join("disk")).unwrap();
        self.names.push(folder.file_name().unwrap().display().to_string());
    }

    /// Sets the address at which other hosts reach a host.
    pub fn set_address(&mut self, host: usize, address: Ipv4Addr) {
        let former = self.addresses.insert(host, address.into());
        links().absent.extend(former);
        *self.machine(host).address.lock().unwrap() = Some(address.into());
        self.apply();
    }

    /// Puts a further machine on the same side of each cut as a host, so that its gossip cannot bridge the cut.
    pub fn attach(&mut self, address: Ipv4Addr, host: usize) {
        self.attached.push((address.into(), host));
        self.apply();
    }

    /// Returns a command that runs a program on a host.
    pub fn command(&self, host: usize, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env(MACHINE, &self.names[host]);
        command
    }

    pub fn machine(&self, host: usize) -> Machine {
        machine(&self.names[host])
    }

    /// Leaves only this much space on the disk of a host. `None` frees it.
    pub fn limit_disk(&self, host: usize, free_kib: Option<u64>) {
        self.machine(host).disk.set_free_bytes(free_kib.map(|kib| kib << 10));
    }

    /// The disks are only folders.
    pub fn remove_disks(&mut self) {}

    /// Sets the wall clock of a host ahead of the right time, or behind it if `secs` is negative.
    pub fn set_clock(&self, host: usize, secs: i64) {
        self.machine(host).clock.store(secs, Relaxed);
    }

    /// Drops all packets from each host in `from` to each host in `to`.
    pub fn cut(&mut self, from: &[usize], to: &[usize]) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to)));
        self.cuts.extend(pairs.filter(|(from, to)| from != to));
        self.apply();
    }

    /// Loses and delays the packets from and to these hosts.
    pub fn degrade(&mut self, hosts: &[usize], quality: Quality) {
        self.poor.extend(hosts.iter().map(|host| (*host, quality)));
        self.apply();
    }

    /// Drops the packets between a host and the others that have this port at either end.
    pub fn block_port(&mut self, host: usize, port: u16) {
        self.blocked_ports.insert((host, port));
        self.apply();
    }

    /// Blocks a port only between each host in `these` and each host in `those`.
    pub fn block_port_between(&mut self, these: &[usize], those: &[usize], port: u16) {
        self.blocked_pairs.extend(these.iter().flat_map(|a| those.iter().map(move |b| (*a, *b, port))));
        self.apply();
    }

    /// Drops the packets above 1,200 bytes from and to a host.
    pub fn lose_large_packets(&mut self, host: usize) {
        self.narrow.insert(host);
        self.apply();
    }

    /// Ends all cuts, losses and delays.
    pub fn heal(&mut self) {
        (self.cuts, self.poor, self.blocked_ports, self.blocked_pairs, self.narrow) = Default::default();
        self.apply();
    }

    /// Returns the addresses of a host and of the machines that are attached to it.
    fn side(&self, host: usize) -> impl Iterator<Item = IpAddr> {
        let attached = self.attached.iter().filter(move |(_, other)| *other == host);
        attached.map(|(address, _)| *address).chain([self.addresses[&host]])
    }

    fn apply(&self) {
        let mut links = links();
        links.cuts.clear();
        for (from, to) in &self.cuts {
            for sender in self.side(*from) {
                links.cuts.extend(self.side(*to).map(|receiver| (sender, receiver)));
            }
        }
        links.blocked_ports =
            self.blocked_ports.iter().map(|(host, port)| (self.addresses[host], *port)).collect();
        links.blocked_pairs = self
            .blocked_pairs
            .iter()
            .map(|(a, b, port)| (self.addresses[a], self.addresses[b], *port))
            .collect();
        links.narrow = self.narrow.iter().map(|host| self.addresses[host]).collect();
        links.poor = self.poor.iter().map(|(host, quality)| (self.addresses[host], *quality)).collect();
    }
}
