//! Orders the candidates of a service by their network distance from a node.
//!
//! A [`Layout`] joins the candidates with the coordinates of their nodes. It is built again after the service or any
//! coordinate has changed. It stores a [`Ranking`] of the nearest candidates for each node that has asked.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    ops::Range,
    sync::Arc,
};

use ahash::{AHashMap, AHashSet};
use arc_swap::ArcSwap;

use super::sampling::sort_some;
use lictor_catalog::{Catalog, CoordinatesVersion, Key, Node, Position, fold, fold_key};

/// The node from which distances are measured, and the catalog with the coordinates.
#[derive(Clone, Copy)]
pub struct Origin<'a> {
    pub catalog: &'a Catalog,
    pub node: &'a str,
}

/// The candidates for one kind of response, grouped by node.
pub struct Layout {
    coordinates: CoordinatesVersion,
    pub places: Vec<Place>,
    /// Number of different records among `places`.
    distinct: usize,
    /// The nodes that have candidates, sorted by name.
    hosts: Vec<Host>,
    /// Coordinates of all hosts, one after the other.
    positions: Vec<Position>,
    rankings: ArcSwap<Rankings>,
}

/// A candidate, and where its instance is in the service.
pub struct Place {
    pub chunk: u32,
    pub position: u16,
    /// Identifies the record of the candidate. Candidates on different nodes may have the same record.
    pub key: u64,
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

/// The candidates that are nearest to one node. Those on the node itself come first. Those without a known distance
/// are missing.
#[derive(Default)]
pub struct Ranking {
    /// Positions in [`Layout::places`], the nearest first. Each record occurs once.
    pub order: Vec<u32>,
    /// Parts of `order` with equal distances, which each response shuffles.
    pub ties: Vec<Range<u32>>,
    /// Whether `order` has all records of the layout.
    pub has_all: bool,
    /// Whether `order` has all records with a known distance.
    is_final: bool,
}

struct Host {
    /// Name of the node in lower case.
    name: Key,
    places: Range<usize>,
    positions: Range<usize>,
}

#[derive(Clone, Default)]
struct Rankings {
    /// Rankings by the name of their node in lower case.
    by_node: imbl::GenericHashMap<Key, Arc<Ranking>, ahash::RandomState, imbl::shared_ptr::DefaultSharedPtr>,
    /// Approximate size of all rankings.
    bytes: usize,
}

/// Minimum length of a ranking. It is enough for a response of 1,232 bytes.
const RANKED_MIN: usize = 80;
/// Maximum size of the rankings of one layout, which is enough for 8,000 nodes. Beyond it, all are removed.
const RANKINGS_BYTES_MAX: usize = 4 << 20;
/// Approximate size of a ranking without its candidates.
const RANKING_BYTES_MIN: usize = 192;

impl Layout {
    /// `candidates` must be sorted by the names of their nodes, as the instances of a service are.
    pub fn new<'n>(catalog: &Catalog, candidates: impl Iterator<Item = (&'n Node, Place)>) -> Layout {
        let (mut places, mut hosts, mut positions) = (Vec::new(), Vec::<Host>::new(), Vec::new());
        let mut last_host_of_record = AHashMap::new();
        for (node, place) in candidates {
            if hosts.last().is_none_or(|host| !host.name.eq_ignore_ascii_case(&node.name)) {
                let (name, start) = (fold_key(&node.name), positions.len());
                positions.extend(catalog.positions_of(&name));
                hosts.push(Host {
                    name,
                    places: places.len()..places.len(),
                    positions: start..positions.len(),
                });
            }
            let host = hosts.len() - 1;
            if last_host_of_record.insert(place.key, host) != Some(host) {
                places.push(place);
                hosts[host].places.end = places.len();
            }
        }
        let (coordinates, distinct) = (catalog.coordinates_version(), last_host_of_record.len());
        Layout { coordinates, places, distinct, hosts, positions, rankings: ArcSwap::default() }
    }

    /// Returns whether the layout has the coordinates of this catalog.
    pub fn is_current(&self, catalog: &Catalog) -> bool {
        self.coordinates.is_of(catalog)
    }

    /// Calls `read` with a ranking that has at least `wanted` candidates, or all with a known distance.
    pub fn with_ranking(&self, origin: &Origin, wanted: usize, read: impl FnOnce(&Ranking)) {
        let (node, known) = (fold(origin.node), self.rankings.load());
        let is_enough = |ranking: &&Arc<Ranking>| ranking.is_final || ranking.order.len() >= wanted;
        if let Some(ranking) = known.by_node.get(&*node).filter(is_enough) {
            return read(ranking);
        }
        let ranking = self.rank(origin.catalog, &node, wanted.max(RANKED_MIN));
        read(&ranking);
        let bytes = RANKING_BYTES_MIN + size_of_val(&*ranking.order) + size_of_val(&*ranking.ties);
        let has_space = known.bytes + bytes <= RANKINGS_BYTES_MAX;
        let mut rankings = if has_space { Rankings::clone(&known) } else { Rankings::default() };
        rankings.by_node.insert(Key::from(&*node), Arc::new(ranking));
        rankings.bytes += bytes;
        // If two threads add a ranking at the same time, the lost one is computed again.
        self.rankings.store(Arc::new(rankings));
    }

    /// Computes the ranking for a node, whose name is in lower case.
    fn rank(&self, catalog: &Catalog, node: &str, wanted: usize) -> Ranking {
        let from: Vec<Position> = catalog.positions_of(node).collect();
        let hosts = if from.is_empty() { &[][..] } else { &self.hosts[..] };
        #[cfg(test)]
        crate::respond::address::INSTANCES_READ.with(|read| read.set(read.get() + hosts.len()));
        let mut by_distance: Vec<(f64, &Host)> = Vec::with_capacity(hosts.len());
        for host in hosts.iter().filter(|host| !host.positions.is_empty()) {
            by_distance.push((Position::distance(&from, &self.positions[host.positions.clone()]), host));
        }
        let (mut ranking, mut seen) =
            (Ranking::default(), AHashSet::with_capacity(wanted.min(self.distinct)));
        let mut add = |order: &mut Vec<u32>, host: &Host| {
            let new = host.places.clone().filter(|at| seen.insert(self.places[*at].key));
            order.extend(new.map(|at| at as u32));
        };
        if let Ok(own) = self.hosts.binary_search_by(|host| (*host.name).cmp(node)) {
            add(&mut ranking.order, &self.hosts[own]);
            ranking.end_tie(0);
        }
        let (mut next, mut sorted, mut tie_start) = (0, 0, ranking.order.len());
        while next < by_distance.len() {
            if next == sorted {
                sorted = sort_some(&mut by_distance, next);
            }
            let (distance, host) = by_distance[next];
            // A ranking never ends within a tie, because the rest of it would get no traffic.
            if next > 0 && by_distance[next - 1].0.total_cmp(&distance).is_ne() {
                if ranking.order.len() >= wanted {
                    break;
                }
                ranking.end_tie(tie_start);
                tie_start = ranking.order.len();
            }
            add(&mut ranking.order, host);
            next += 1;
        }
        ranking.end_tie(tie_start);
        ranking.order.shrink_to_fit();
        Ranking {
            has_all: ranking.order.len() == self.distinct,
            is_final: next == by_distance.len(),
            ..ranking
        }
    }
}

impl Ranking {
    /// Records that the candidates from `start` to the end have the same distance.
    fn end_tie(&mut self, start: usize) {
        if self.order.len() > start + 1 {
            self.ties.push(start as u32..self.order.len() as u32);
        }
    }
}
