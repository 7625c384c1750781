//! Precomputed data of one chunk of instances, from which A, AAAA and SRV records are written.
//!
//! A table depends on the chunk alone, not on queries or settings. It is built by the first query that needs
//! it and dropped with its chunk. It cannot describe some instances, such as those with a host name as their
//! address. They are marked `is_general`, and `context` builds their records.

use std::{
    cell::OnceCell,
    hash::Hash,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ptr,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use ahash::{AHashMap, AHashSet};
use arc_swap::ArcSwapOption;

use super::{
    addresses::{AddressList, AddressLists},
    dedup::{key_of_v6, mixed},
    marked::MarkedSlot,
    ports::ByPort,
    ranking::Layout,
    sampling::Weights,
    silent::SilentSlot,
    subsets::{BySelection, ChunkPart},
};
use crate::{
    protocol::wire::put_labels,
    respond::{AddressKind, SrvTarget, address},
};
use lictor_catalog::{Chunk, Health, Instance, ServiceEntry, Text, fold};

/// Which data of the instances the response needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    V4,
    V6,
    /// Complete instances, for SRV records with their addresses.
    Instances,
    /// Host names that are used as addresses.
    Hosts,
}

pub struct Table {
    /// Data of all instances, by their position in the chunk.
    records: Box<[Record]>,
    /// Labels of all node names in wire form, one after the other.
    labels: Box<[u8]>,
    all: Lists,
    tags: OnceLock<Tags>,
}

/// The instances of a chunk, grouped by tag.
struct Tags {
    /// One row for each tag in lower case, sorted by tag.
    rows: Box<[TagRow]>,
    /// Instances that are not critical, and instances that are passing.
    healthy: [Positions; 2],
    v4: Positions,
    v6: Positions,
    hosts: Positions,
    /// The part after each dot in a tag. If an instance of `web` has the tag `a.b`, the name `b.web` exists,
    /// too, because `a.b.web` is below it.
    parents: Box<[Text]>,
}

struct TagRow {
    tag: Text,
    lists: Lists,
    positions: Positions,
}

/// The instances of a chunk that have all of several tags. `v4`, `v6` and `hosts` are the healthy ones with
/// an IPv4 address, an IPv6 address or a host name.
pub struct Tagged {
    /// Number of such instances, healthy or not.
    pub total: usize,
    /// All healthy instances with these tags.
    pub healthy: Subset,
    v4: Subset,
    v6: Subset,
    hosts: Subset,
}

/// Some positions in a chunk, and running sums of their weights, which are computed if weights differ.
pub struct Subset {
    positions: Positions,
    sums: OnceCell<Vec<u32>>,
}

/// A set of positions in a chunk, one bit each.
#[derive(Clone)]
struct Positions(Box<[u64]>);

/// Precomputed data of one instance, from which its A, AAAA and SRV records are written.
pub struct Record {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
    pub port: u16,
    pub weight: u16,
    /// Address whose name is the SRV target. `None` if the SRV target is the name of the node.
    pub target: Option<IpAddr>,
    /// Memory address of the node, which identifies the node within a catalog. If `is_general` is set, this
    /// is the memory address of the instance instead.
    pub node: usize,
    pub has_meta: bool,
    /// Whether only `context` can build the SRV record. Then only the fields `v4`, `v6`, `has_host` and `weight` are
    /// valid.
    pub is_general: bool,
    /// Whether the instance has a host name as an address.
    has_host: bool,
    /// Position and length of the node's labels in `Table::labels`.
    labels: (u32, u8),
}

/// Candidates for each kind of response. They come from all instances of a chunk, or from those with one tag.
pub struct Lists {
    /// Number of instances, healthy or not.
    pub total: u16,
    /// Number of passing instances, whether or not they have an address.
    passing: u16,
    /// Number of instances that are not critical.
    healthy: u16,
    /// IPv4 addresses, each with the position of an instance that has it.
    pub v4: List<(Ipv4Addr, u16)>,
    /// IPv6 addresses, each with the position of an instance that has it.
    pub v6: List<(Ipv6Addr, u16)>,
    /// Positions in the chunk. Each combination of SRV record and addresses occurs once.
    pub instances: List<u16>,
    /// Positions of the instances that have a host name as an address.
    pub hosts: List<u16>,
    /// Common weight of all instances that are not critical, and common weight of all passing instances.
    /// `None` if their weights differ.
    equal: [Option<u16>; 2],
}

/// Candidates without duplicate records. Those of passing instances come first.
pub struct List<T> {
    entries: Box<[T]>,
    passing: u16,
    /// Running sums of the weights of all candidates and of the passing ones, if weights differ. A candidate
    /// that represents several instances has their total weight.
    sums: Option<Box<[Box<[u32]>; 2]>>,
}

/// Candidates among all instances of a service, so that a query does not need to visit each chunk. It exists
/// only if all instances have the same weight.
pub struct Whole {
    pub addresses: AddressKind,
    /// Number of healthy instances.
    pub healthy: usize,
    pub v4: Box<[Ipv4Addr]>,
    pub v6: Box<[Ipv6Addr]>,
    pub instances: InstanceList,
    pub hosts: InstanceList,
    /// The instances of `v4` and of `v6`. Only responses that `context` builds need them.
    owners: [OnceLock<InstanceList>; 2],
    pub weight: u16,
}

/// Instances of a service, each as the index of its chunk and its position in the chunk.
type InstanceList = Box<[(u32, u16)]>;

/// Data that is computed from all instances of a service.
#[derive(Default)]
pub struct ServiceData {
    /// `Whole` for all instances that are not critical, and for the passing ones. The second two have WAN addresses.
    wholes: [OnceLock<Option<Box<Whole>>>; 4],
    addresses: AddressLists,
    pub marked: MarkedSlot,
    pub reported: MarkedSlot,
    pub silent: SilentSlot,
    /// See [`note_use`](super::note_use).
    pub is_used: AtomicBool,
    pub subsets: BySelection<ServiceEntry>,
    pub ports: ByPort<ServiceEntry>,
    pub layouts: OnceLock<Box<Layouts>>,
    pub has_unequal_weights: OnceLock<bool>,
}

/// Layouts by their source, by the kind of their addresses, and by whether only passing instances count.
type Layouts = [[[ArcSwapOption<Layout>; 2]; 2]; 4];

/// Data that is computed from the instances of a chunk.
#[derive(Default)]
pub struct ChunkData {
    /// One table with LAN addresses, and one with WAN addresses.
    tables: [OnceLock<Table>; 2],
    pub subsets: BySelection<ChunkPart>,
    pub ports: ByPort<ChunkPart>,
}

impl ChunkData {
    pub fn of(chunk: &Chunk) -> &ChunkData {
        let data = chunk.dns_slot().get_or_init(|| Box::new(ChunkData::default()));
        data.downcast_ref().expect("only this function fills the slot")
    }
}

impl ServiceData {
    pub fn of(service: &ServiceEntry) -> &ServiceData {
        let data = service.dns_slot().get_or_init(|| Box::new(ServiceData::default()));
        data.downcast_ref().expect("only this function fills the slot")
    }

    /// Returns the different IPv4 addresses of the healthy instances. Empty if their weights differ.
    #[inline]
    pub fn v4(service: &ServiceEntry, addresses: AddressKind, only_passing: bool) -> &[Ipv4Addr] {
        let list = &ServiceData::of(service).addresses.v4[variant(addresses, only_passing)];
        list.get_or_init(|| address_list(service, addresses, only_passing, |lists| &lists.v4)).get()
    }

    /// Returns the different IPv6 addresses of the healthy instances. Empty if their weights differ.
    #[inline]
    pub fn v6(service: &ServiceEntry, addresses: AddressKind, only_passing: bool) -> &[Ipv6Addr] {
        let list = &ServiceData::of(service).addresses.v6[variant(addresses, only_passing)];
        list.get_or_init(|| address_list(service, addresses, only_passing, |lists| &lists.v6)).get()
    }
}

fn address_list<A: Copy + Eq + Hash, const INLINE: usize>(
    service: &ServiceEntry,
    addresses: AddressKind,
    only_passing: bool,
    family: Family<A>,
) -> AddressList<A, INLINE> {
    let (lists, _) = lists_with_equal_weight(service, addresses, only_passing).unwrap_or_default();
    let has_hosts = lists.iter().any(|lists| !lists.hosts.get(only_passing).is_empty());
    AddressList::new(if has_hosts { Vec::new() } else { addresses_in(&lists, only_passing, family) })
}

impl Whole {
    /// Returns the candidates of a service, or `None` if the weights of its instances differ. The first call
    /// collects them, and later calls reuse them.
    pub fn for_service(service: &ServiceEntry, addresses: AddressKind, only_passing: bool) -> Option<&Whole> {
        let wholes = &ServiceData::of(service).wholes;
        let new = || Whole::new(service, addresses, only_passing).map(Box::new);
        wholes[variant(addresses, only_passing)].get_or_init(new).as_deref()
    }

    fn new(service: &ServiceEntry, addresses: AddressKind, only_passing: bool) -> Option<Whole> {
        let (lists, weight) = lists_with_equal_weight(service, addresses, only_passing)?;
        let positions = |list: fn(&Lists) -> &List<u16>| {
            let chunks = lists.iter().enumerate();
            let positions = chunks.flat_map(|(chunk, lists)| {
                list(lists).get(only_passing).iter().map(move |position| (chunk as u32, *position))
            });
            positions.collect()
        };
        Some(Whole {
            addresses,
            healthy: lists.iter().map(|lists| lists.count(only_passing)).sum(),
            v4: addresses_in(&lists, only_passing, |lists| &lists.v4).into(),
            v6: addresses_in(&lists, only_passing, |lists| &lists.v6).into(),
            instances: positions(|lists| &lists.instances),
            hosts: positions(|lists| &lists.hosts),
            owners: Default::default(),
            weight,
        })
    }

    /// Returns the instance of each candidate of a source. The other arguments are those of [`Whole::for_service`].
    pub fn positions(&self, source: Source, service: &ServiceEntry, only_passing: bool) -> &InstanceList {
        let [v4, v6] = &self.owners;
        match source {
            Source::Instances => &self.instances,
            Source::Hosts => &self.hosts,
            Source::V4 => v4.get_or_init(|| self.find_owners(service, only_passing, |lists| &lists.v4)),
            Source::V6 => v6.get_or_init(|| self.find_owners(service, only_passing, |lists| &lists.v6)),
        }
    }

    /// Returns the instance of each address of one family.
    fn find_owners<A>(&self, service: &ServiceEntry, only_passing: bool, family: Family<A>) -> InstanceList {
        let mut owners = Vec::new();
        for (number, chunk) in service.chunks().iter().enumerate() {
            let candidates = family(&Table::for_chunk(chunk, self.addresses).all).get(only_passing);
            owners.extend(candidates.iter().map(|(_, position)| (number as u32, *position)));
        }
        owners.into()
    }
}

/// Returns the position of data that depend on the kind of addresses, and on whether only passing instances count.
fn variant(addresses: AddressKind, only_passing: bool) -> usize {
    2 * addresses as usize + usize::from(only_passing)
}

/// Returns the candidates of each chunk of a service, and the weight of its healthy instances. `None` if weights differ.
fn lists_with_equal_weight(
    service: &ServiceEntry,
    addresses: AddressKind,
    only_passing: bool,
) -> Option<(Vec<&Lists>, u16)> {
    let chunks = service.chunks().iter();
    let lists: Vec<&Lists> = chunks.map(|chunk| &Table::for_chunk(chunk, addresses).all).collect();
    let healthy = lists.iter().filter(|lists| lists.count(only_passing) > 0);
    let weights: Option<Vec<u16>> = healthy.map(|lists| lists.equal_weight(only_passing)).collect();
    Some((lists, equal(weights?.into_iter())?))
}

/// Returns the addresses of one family in these chunks. An address occurs once for each chunk that has it.
fn addresses_in<A: Copy>(lists: &[&Lists], only_passing: bool, family: Family<A>) -> Vec<A> {
    let mut all = Vec::new();
    lists
        .iter()
        .for_each(|lists| all.extend(family(lists).get(only_passing).iter().map(|(address, _)| *address)));
    all
}

/// Selects the addresses of one family.
type Family<A> = fn(&Lists) -> &List<(A, u16)>;

impl Table {
    /// Returns the table of a chunk. The first call builds it.
    pub fn for_chunk(chunk: &Chunk, addresses: AddressKind) -> &Table {
        ChunkData::of(chunk).tables[addresses as usize]
            .get_or_init(|| Table::build(chunk.instances(), addresses))
    }

    pub fn record(&self, position: u16) -> &Record {
        &self.records[position as usize]
    }

    /// Returns the labels of a record's node name in wire form.
    pub fn node_labels(&self, record: &Record) -> &[u8] {
        let (start, length) = record.labels;
        &self.labels[start as usize..start as usize + usize::from(length)]
    }

    /// Returns the candidates among all instances, or among those with `tag`, which is in lower case. `None`
    /// if no instance has the tag.
    pub fn lists(&self, chunk: &Chunk, tag: Option<&str>) -> Option<&Lists> {
        let Some(tag) = tag else { return Some(&self.all) };
        self.tags(chunk).find(tag).map(|row| &row.lists)
    }

    /// Returns whether an instance has a tag that ends with a dot and this text, which is in lower case.
    pub fn is_parent_of_tag(&self, chunk: &Chunk, text: &str) -> bool {
        self.tags(chunk).parents.binary_search_by(|parent| (**parent).cmp(text)).is_ok()
    }

    /// Returns the instances that have all of these tags in lower case. `None`: no instance has one of the
    /// tags.
    pub fn tagged<'t>(
        &self,
        chunk: &Chunk,
        tags: impl Iterator<Item = &'t str>,
        only_passing: bool,
    ) -> Option<Tagged> {
        let own = self.tags(chunk);
        let rows: Option<Vec<&TagRow>> = tags.map(|tag| own.find(tag)).collect();
        let all = rows?
            .into_iter()
            .map(|row| row.positions.clone())
            .reduce(|all, positions| all.and(&positions))?;
        let healthy = all.and(&own.healthy[usize::from(only_passing)]);
        let subset = |positions| Subset { positions, sums: OnceCell::new() };
        Some(Tagged {
            total: all.count(),
            v4: subset(healthy.and(&own.v4)),
            v6: subset(healthy.and(&own.v6)),
            hosts: subset(healthy.and(&own.hosts)),
            healthy: subset(healthy),
        })
    }

    /// Returns the weight that all instances share, if they do.
    pub fn equal_weight(&self, only_passing: bool) -> Option<u16> {
        self.all.equal_weight(only_passing)
    }

    fn tags(&self, chunk: &Chunk) -> &Tags {
        self.tags.get_or_init(|| self.build_tags(chunk.instances()))
    }

    fn build(instances: &[Arc<Instance>], addresses: AddressKind) -> Table {
        let mut labels = Vec::new();
        let records: Box<[Record]> =
            instances.iter().map(|instance| Record::new(instance, addresses, &mut labels)).collect();
        let all = Lists::new(instances, &records, (0..instances.len() as u16).collect());
        Table { records, labels: labels.into(), all, tags: OnceLock::new() }
    }

    fn build_tags(&self, instances: &[Arc<Instance>]) -> Tags {
        let mut entries: Vec<(Text, u16)> = Vec::new();
        for (position, instance) in instances.iter().enumerate() {
            let folded = instance.service.tags.iter().map(|tag| Text::from(fold(tag)));
            entries.extend(folded.map(|tag| (tag, position as u16)));
        }
        entries.sort();
        entries.dedup();
        let after_dots =
            |tag: &Text| tag.match_indices('.').map(|(at, _)| Text::from(&tag[at + 1..])).collect::<Vec<_>>();
        let mut parents: Vec<Text> = entries.iter().flat_map(|(tag, _)| after_dots(tag)).collect();
        parents.sort();
        parents.dedup();
        let runs = entries.chunk_by(|(a, _), (b, _)| a == b);
        let row = |run: &[(Text, u16)]| {
            let positions: Vec<u16> = run.iter().map(|(_, position)| *position).collect();
            TagRow {
                tag: run[0].0.clone(),
                positions: Positions::new(instances.len(), positions.iter().copied()),
                lists: Lists::new(instances, &self.records, positions),
            }
        };
        let rows = runs.map(row).collect();
        let select = |condition: &dyn Fn(usize) -> bool| {
            let positions =
                (0..instances.len()).filter(|position| condition(*position)).map(|position| position as u16);
            Positions::new(instances.len(), positions)
        };
        Tags {
            rows,
            healthy: [Health::Unknown, Health::Passing]
                .map(|worst| select(&|position| instances[position].health <= worst)),
            v4: select(&|position| self.records[position].v4.is_some()),
            v6: select(&|position| self.records[position].v6.is_some()),
            hosts: select(&|position| self.records[position].has_host),
            parents: parents.into(),
        }
    }
}

impl Tags {
    fn find(&self, tag: &str) -> Option<&TagRow> {
        self.rows.binary_search_by(|row| (*row.tag).cmp(tag)).ok().map(|at| &self.rows[at])
    }
}

impl Tagged {
    pub fn subset(&self, source: Source) -> &Subset {
        match source {
            Source::V4 => &self.v4,
            Source::V6 => &self.v6,
            Source::Instances => &self.healthy,
            Source::Hosts => &self.hosts,
        }
    }
}

impl Subset {
    pub fn count(&self) -> usize {
        self.positions.count()
    }

    /// Returns the element with index `at` in the sorted subset.
    pub fn nth(&self, at: u32) -> u16 {
        self.positions.nth(at)
    }

    /// Returns running sums of the weights.
    pub fn sums(&self, weight: impl Fn(u16) -> u16) -> &[u32] {
        self.sums.get_or_init(|| {
            let weights = (0..self.count() as u32).map(|at| u32::from(weight(self.nth(at))));
            running_sums(weights.collect())
        })
    }
}

impl Positions {
    /// Returns the set of these positions in a chunk of `count` instances.
    fn new(count: usize, positions: impl Iterator<Item = u16>) -> Self {
        let mut words = vec![0; count.div_ceil(64)];
        positions.for_each(|position| words[usize::from(position) / 64] |= 1 << (position % 64));
        Positions(words.into())
    }

    fn and(&self, other: &Positions) -> Positions {
        Positions(self.0.iter().zip(&other.0).map(|(own, other)| own & other).collect())
    }

    fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the element with index `at` in the sorted set.
    fn nth(&self, at: u32) -> u16 {
        let mut left = at;
        for (word_at, word) in self.0.iter().enumerate() {
            let ones = word.count_ones();
            if left < ones {
                let rest = (0..left).fold(*word, |word, _| word & (word - 1));
                return (64 * word_at) as u16 + rest.trailing_zeros() as u16;
            }
            left -= ones;
        }
        unreachable!("{at} is not below the number of positions")
    }
}

impl Record {
    fn new(instance: &Instance, addresses: AddressKind, labels: &mut Vec<u8>) -> Record {
        let start = labels.len();
        let has_name = put_labels(labels, &instance.node.name);
        if !has_name {
            labels.truncate(start);
        }
        let found = match address::only_ip(instance, addresses) {
            Some((ip, is_nodes)) => {
                let (v4, v6) = match ip {
                    IpAddr::V4(v4) => (Some(v4), None),
                    IpAddr::V6(v6) => (None, Some(v6)),
                };
                let uses_name = is_nodes && address::is_host_name(&instance.node.name);
                Some((v4, v6, (!uses_name).then_some(ip)))
            }
            None => Record::of_several(instance, addresses),
        };
        let is_general = found.is_none() || !has_name;
        let mut has_host = false;
        let (v4, v6, target) = found.unwrap_or_else(|| {
            let found = address::of_instance(instance, &[], addresses);
            has_host = found.host.is_some();
            (found.v4, found.v6, None)
        });
        Record {
            v4,
            v6,
            port: address::port(&instance.service, addresses),
            weight: address::weight(instance.service.weights, instance.health),
            target,
            node: if is_general {
                ptr::from_ref(instance).addr()
            } else {
                Arc::as_ptr(&instance.node).addr()
            },
            has_meta: instance.node.meta.as_ref().is_some_and(|meta| !meta.is_empty()),
            is_general,
            has_host,
            labels: (start as u32, (labels.len() - start) as u8),
        }
    }

    /// Returns the addresses and the SRV target of an instance with tagged addresses. `None` if only
    /// `context` can build its SRV record.
    fn of_several(
        instance: &Instance,
        addresses: AddressKind,
    ) -> Option<(Option<Ipv4Addr>, Option<Ipv6Addr>, Option<IpAddr>)> {
        let found = address::of_instance(instance, &[], addresses);
        let target = match address::srv_target(instance, &[], addresses)? {
            SrvTarget::Node => None,
            // The instance has an SRV record for each family.
            SrvTarget::Address(_) if found.v4.is_some() && found.v6.is_some() => return None,
            SrvTarget::Address(ip) => Some(ip),
            SrvTarget::Host(_) => return None,
        };
        // An SRV record that names the node comes with the node's addresses, which may differ from the
        // service's.
        let differs = target.is_none() && address::of_node(&instance.node, addresses) != found;
        (found.host.is_none() && !differs).then_some((found.v4, found.v6, target))
    }

    /// Returns a number that identifies the SRV target.
    pub fn target_key(&self) -> u64 {
        match self.target {
            None => self.node as u64,
            Some(IpAddr::V4(address)) => 1 << 63 | u64::from(u32::from(address)),
            Some(IpAddr::V6(address)) => key_of_v6(address),
        }
    }

    /// Returns a number that identifies the SRV target and the port.
    pub fn key(&self) -> u64 {
        mixed(self.target_key()) ^ u64::from(self.port)
    }

    /// Returns a number that identifies the data of this source. `None` if the instance has no such data.
    pub fn key_for(&self, source: Source) -> Option<u64> {
        let (v4, v6) = (self.v4.map(|address| u64::from(u32::from(address))), self.v6.map(key_of_v6));
        match source {
            Source::V4 => v4,
            Source::V6 => v6,
            Source::Instances => {
                Some([v4, v6].into_iter().flatten().fold(self.key(), |key, ip| mixed(key) ^ ip))
            }
            Source::Hosts => self.has_host.then(|| self.key()),
        }
    }
}

impl Lists {
    /// Returns the candidates among the instances at `positions`.
    fn new(instances: &[Arc<Instance>], records: &[Record], mut positions: Vec<u16>) -> Lists {
        let health = |position: u16| instances[position as usize].health;
        let record = |position: u16| &records[position as usize];
        let total = positions.len() as u16;
        positions.retain(|position| health(*position) != Health::Critical);
        // The first of several instances with the same record represents them: prefer one with a weight.
        positions
            .sort_by_key(|position| (health(*position) != Health::Passing, record(*position).weight == 0));
        let passing = positions.iter().filter(|position| health(**position) == Health::Passing).count();
        let weight = |position: u16| record(position).weight;
        let equal = [&positions[..], &positions[..passing]]
            .map(|positions| equal(positions.iter().map(|it| weight(*it))));
        let healthy = HealthyPositions {
            positions: &positions,
            passing,
            weights: equal.contains(&None).then_some(&weight),
        };
        let instance =
            |position: u16| Some((record(position).key(), record(position).v4, record(position).v6));
        let host = |position: u16| record(position).has_host.then_some(position);
        Lists {
            total,
            passing: passing as u16,
            healthy: positions.len() as u16,
            v4: List::new(&healthy, |position| record(position).v4, |position, address| (address, position)),
            v6: List::new(&healthy, |position| record(position).v6, |position, address| (address, position)),
            instances: List::new(&healthy, instance, |position, _| position),
            hosts: List::new(&healthy, host, |position, _| position),
            equal,
        }
    }

    /// Returns the weight that all instances share, if they do.
    pub fn equal_weight(&self, only_passing: bool) -> Option<u16> {
        self.equal[usize::from(only_passing)]
    }

    /// Returns the weights of the candidates in one of these lists.
    pub fn weights<'a, T>(&self, list: &'a List<T>, only_passing: bool) -> Weights<'a> {
        match (self.equal_weight(only_passing), &list.sums) {
            (None, Some(sums)) => Weights::Sums(&sums[usize::from(only_passing)]),
            (weight, _) => Weights::Equal(weight.unwrap_or(0)),
        }
    }

    /// Returns the number of healthy instances, including those that lack the requested data.
    pub fn count(&self, only_passing: bool) -> usize {
        usize::from(if only_passing { self.passing } else { self.healthy })
    }
}

/// Returns the common value of all weights, or `None` if they differ.
fn equal(mut weights: impl Iterator<Item = u16>) -> Option<u16> {
    let first = weights.next().unwrap_or_default();
    weights.all(|weight| weight == first).then_some(first)
}

/// The healthy instances from which lists are made.
struct HealthyPositions<'a> {
    positions: &'a [u16],
    /// Number of passing instances. They come first.
    passing: usize,
    /// Function that returns the weight of the instance at a position. `None` if all weights are equal.
    weights: Option<&'a dyn Fn(u16) -> u16>,
}

impl<T> List<T> {
    /// Returns one entry for each different key. Instances without a key are left out.
    fn new<K: Hash + Eq + Copy>(
        healthy: &HealthyPositions,
        key: impl Fn(u16) -> Option<K>,
        entry: impl Fn(u16, K) -> T,
    ) -> Self {
        let mut seen = AHashSet::new();
        let mut first =
            |position: &u16| key(*position).filter(|key| seen.insert(*key)).map(|key| entry(*position, key));
        let (passing, others) = healthy.positions.split_at(healthy.passing);
        let mut entries: Vec<T> = passing.iter().filter_map(&mut first).collect();
        let passing = entries.len() as u16;
        entries.extend(others.iter().filter_map(&mut first));
        let sums = healthy.weights.filter(|_| !entries.is_empty()).map(|weight| {
            Box::new(
                [healthy.positions, &healthy.positions[..healthy.passing]].map(|it| sums(it, &key, weight)),
            )
        });
        List { entries: entries.into(), passing, sums }
    }

    /// Returns all candidates, or with `only_passing` only those of passing instances.
    pub fn get(&self, only_passing: bool) -> &[T] {
        if only_passing { &self.entries[..usize::from(self.passing)] } else { &self.entries }
    }
}

/// Returns running sums of weights, in the order of the entries that `List::new` makes of the same positions.
fn sums<K: Hash + Eq>(
    positions: &[u16],
    key: impl Fn(u16) -> Option<K>,
    weight: impl Fn(u16) -> u16,
) -> Box<[u32]> {
    let mut entries = AHashMap::new();
    let mut weights: Vec<u32> = Vec::new();
    for (position, key) in positions.iter().filter_map(|position| Some((*position, key(*position)?))) {
        let entry = *entries.entry(key).or_insert(weights.len());
        if entry == weights.len() {
            weights.push(0);
        }
        weights[entry] += u32::from(weight(position));
    }
    running_sums(weights).into()
}

fn running_sums(mut weights: Vec<u32>) -> Vec<u32> {
    weights.iter_mut().fold(0, |before, weight| {
        *weight += before;
        *weight
    });
    weights
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_found_by_number() {
        let mut random = fastrand::Rng::with_seed(1);
        for count in [1, 63, 64, 65, 512] {
            let all: Vec<u16> = (0..count).filter(|_| random.bool()).collect();
            let positions = Positions::new(count.into(), all.iter().copied());
            assert_eq!(positions.count(), all.len());
            assert_eq!((0..all.len()).map(|at| positions.nth(at as u32)).collect::<Vec<_>>(), all);
        }
    }
}
