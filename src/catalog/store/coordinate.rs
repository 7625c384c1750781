//! Network coordinates of nodes, which estimate the round-trip time between any two of them (Vivaldi, as in
//! Consul). This module stores and compares coordinates; the gossip pool computes them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Catalog, Key, Mismatch, Text,
    acl::{Operation, Resource, Right},
    command::write::Write,
    fold, fold_key,
    table::{Distribution, OnRestore, Reader, Record, RecordKey, Stored},
};

/// A position in a space in which distances are round-trip times, in seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coordinate {
    pub vec: Arc<[f64]>,
    /// Estimated relative error of the coordinate, without a unit.
    pub error: f64,
    /// Correction added to each distance, in seconds: the average difference between measured and computed
    /// round-trip times.
    pub adjustment: f64,
    /// Delay of the node's own network link, in seconds. It is part of every distance.
    pub height: f64,
}

/// Coordinate of a node in one network segment. A node has one for each segment that it is a member of.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCoordinate {
    pub node: Text,
    /// Name of the network segment. Empty for the default segment, which contains all nodes.
    pub segment: Text,
    pub coordinate: Coordinate,
}

/// Copy of a [`NodeCoordinate`] whose numbers are stored in place, so that many of them can be compared quickly.
pub struct Position {
    /// `None` for the default segment.
    segment: Option<Text>,
    vec: [f64; Coordinate::DIMENSIONS],
    height: f64,
    adjustment: f64,
}

/// The coordinates of a catalog, for data that is valid until one of them changes.
#[derive(Clone, Default)]
pub struct CoordinatesVersion(Stored<NodeCoordinate>);

impl Record for NodeCoordinate {
    /// Lower-cased node name, and segment.
    type Key = (Key, Text);
    type Lookups = ();

    const NAME: &'static str = "Coordinates";
    const VERSION: u32 = 2;
    const READERS: &'static [Reader] = &[Reader::Each(Resource::Node)];
    const DISTRIBUTION: Distribution<Self> = Distribution::SERVERS_ONLY;
    const ON_RESTORE: OnRestore<Self> = OnRestore::Stays;

    fn key(&self) -> (Key, Text) {
        (fold_key(&self.node), self.segment.clone())
    }

    fn right(&self, operation: Operation) -> Option<Right<'_>> {
        Some(Right::new(Resource::Node, operation, &*self.node))
    }

    fn check(&self, catalog: &Catalog) -> Result<(), Mismatch> {
        catalog.node(&fold(&self.node)).map(drop).ok_or_else(|| Mismatch::NoNodeOf(self.node.clone()))
    }

    /// Returns zeros, because coordinates have no indexes.
    fn indexes(&self) -> [u64; 2] {
        [0; 2]
    }

    fn set_indexes(&mut self, _: [u64; 2]) {}
}

impl Coordinate {
    /// Number of dimensions of every valid coordinate.
    pub const DIMENSIONS: usize = 8;

    /// Returns the coordinate with which every node starts.
    pub fn origin() -> Coordinate {
        Coordinate { vec: [0.0; Self::DIMENSIONS].into(), error: 1.5, adjustment: 0.0, height: 1e-5 }
    }

    /// Returns whether the coordinate has the right number of dimensions and only finite values.
    pub fn is_valid(&self) -> bool {
        self.vec.len() == Self::DIMENSIONS
            && self
                .vec
                .iter()
                .chain([&self.error, &self.adjustment, &self.height])
                .all(|value| value.is_finite())
    }

    /// Returns the estimated round-trip time to another coordinate, in seconds. Returns infinity if the
    /// numbers of dimensions differ.
    pub fn distance(&self, other: &Coordinate) -> f64 {
        if self.vec.len() != other.vec.len() {
            return f64::INFINITY;
        }
        round_trip([&self.vec, &other.vec], [self.height, other.height], [self.adjustment, other.adjustment])
    }
}

impl Position {
    /// Returns the estimated round-trip time between two nodes, as [`Catalog::sort_by_distance`] computes it.
    #[inline]
    pub fn distance(from: &[Position], to: &[Position]) -> f64 {
        let between = |to: &Position| {
            let own = from.iter().find(|own| own.segment == to.segment)?;
            Some(round_trip([&own.vec, &to.vec], [own.height, to.height], [own.adjustment, to.adjustment]))
        };
        to.iter().find_map(between).unwrap_or(f64::INFINITY)
    }
}

impl CoordinatesVersion {
    /// Returns whether a catalog has these coordinates.
    pub fn is_of(&self, catalog: &Catalog) -> bool {
        self.0.ptr_eq(&catalog.coordinates)
    }

    /// Adds or replaces a coordinate. One that is not valid is removed instead.
    pub fn change(&mut self, coordinate: NodeCoordinate) {
        match coordinate.coordinate.is_valid() {
            true => self.0.insert(Arc::new(coordinate)),
            false => _ = self.0.remove(&coordinate.key()),
        }
    }
}

/// Returns the estimated round-trip time between two coordinates with the same number of dimensions, in seconds.
#[inline]
fn round_trip([from, to]: [&[f64]; 2], heights: [f64; 2], adjustments: [f64; 2]) -> f64 {
    let distance = from.iter().zip(to).map(|(a, b)| (a - b) * (a - b)).sum::<f64>().sqrt();
    let raw = distance + heights[0] + heights[1];
    let adjusted = raw + adjustments[0] + adjustments[1];
    if adjusted > 0.0 { adjusted } else { raw }
}

impl Catalog {
    /// Returns all coordinates, sorted by node name, then by segment.
    pub fn coordinates(&self) -> impl Iterator<Item = &Arc<NodeCoordinate>> {
        self.coordinates.values()
    }

    /// Returns the coordinates of one node, sorted by segment. `node` must be lower-cased (see [`fold`]).
    pub fn coordinates_of(&self, node: &str) -> impl Iterator<Item = &Arc<NodeCoordinate>> {
        let node = Key::from(node);
        let from = (node.clone(), Text::default());
        self.coordinates
            .range(from..)
            .take_while(move |((owner, _), _)| *owner == node)
            .map(|(_, coordinate)| coordinate)
    }

    /// Returns the valid coordinates of one node, sorted by segment. `node` must be lower-cased.
    pub fn positions_of(&self, node: &str) -> impl Iterator<Item = Position> {
        self.coordinates_of(node).filter(|stored| stored.coordinate.is_valid()).filter_map(|stored| {
            let Coordinate { vec, height, adjustment, .. } = &stored.coordinate;
            let segment = (!stored.segment.is_empty()).then(|| stored.segment.clone());
            Some(Position { segment, vec: *vec.first_chunk()?, height: *height, adjustment: *adjustment })
        })
    }

    pub fn coordinates_version(&self) -> CoordinatesVersion {
        CoordinatesVersion(self.coordinates.clone())
    }

    /// Returns a replica with the coordinates that were received beside its rows.
    #[must_use]
    pub fn with_coordinates(self, coordinates: &CoordinatesVersion) -> Catalog {
        Catalog { coordinates: coordinates.0.clone(), ..self }
    }

    /// Sorts items by the estimated round-trip time between the node `from` and the node of each item. Items
    /// with an unknown distance come last. Items with equal distances keep their order. If `from` has no
    /// coordinate, nothing changes.
    pub fn sort_by_distance<T>(&self, from: &str, items: &mut Vec<T>, node_of: impl Fn(&T) -> &str) {
        let from: Vec<&Arc<NodeCoordinate>> = self.coordinates_of(&fold(from)).collect();
        if from.is_empty() {
            return;
        }
        let mut with_distance: Vec<(f64, T)> = Vec::with_capacity(items.len());
        for item in items.drain(..) {
            with_distance.push((self.distance(&from, node_of(&item)), item));
        }
        with_distance.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        items.extend(with_distance.into_iter().map(|(_, item)| item));
    }

    /// Returns the estimated round-trip time in the first segment that both nodes share, in seconds, or
    /// infinity if there is none.
    fn distance(&self, from: &[&Arc<NodeCoordinate>], to: &str) -> f64 {
        let between = |to: &Arc<NodeCoordinate>| {
            let own = from.iter().find(|own| own.segment == to.segment)?;
            Some(own.coordinate.distance(&to.coordinate))
        };
        self.coordinates_of(&fold(to)).find_map(between).unwrap_or(f64::INFINITY)
    }
}

impl Write<'_> {
    pub fn put_coordinate(&mut self, mut coordinate: NodeCoordinate) {
        let Some(node_entry) = self.catalog.node(&fold(&coordinate.node)) else { return };
        coordinate.node = node_entry.node().name.clone();
        let former = self.catalog.coordinates.get(&coordinate.key()).cloned();
        self.put(coordinate, former.as_deref());
    }

    pub fn remove_coordinates(&mut self, node: &Key) {
        for key in self.catalog.coordinates_of(node).map(|coordinate| coordinate.key()).collect::<Vec<_>>() {
            self.delete(RecordKey::Coordinates(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Node, Register, Table, Target, Topic};

    fn at(x: f64) -> Coordinate {
        Coordinate { vec: Arc::new([x, 0., 0., 0., 0., 0., 0., 0.]), ..Coordinate::default() }
    }

    fn with_nodes(names: &[&str]) -> Catalog {
        let mut catalog = Catalog::default();
        for name in names {
            let node = Node { name: (*name).into(), ..Node::default() };
            let (reply, _) =
                catalog.apply(Command::Register(Box::new(Register { node, ..Register::default() })));
            reply.unwrap();
        }
        catalog
    }

    fn located(node: &str, segment: &str, x: f64) -> NodeCoordinate {
        NodeCoordinate { node: node.into(), segment: segment.into(), coordinate: at(x) }
    }

    fn nearest(catalog: &Catalog, from: &str) -> String {
        let mut names: Vec<&str> = catalog.nodes().map(|node_entry| &*node_entry.node().name).collect();
        catalog.sort_by_distance(from, &mut names, |name| name);
        names.join(" ")
    }

    #[test]
    fn distance_includes_heights_and_adjustments() {
        let near = |a: f64, b: f64| (a - b).abs() < 1e-9;
        assert!(near(at(1.).distance(&at(4.)), 3.));
        let high = Coordinate { height: 0.5, adjustment: -0.25, ..at(1.) };
        assert!(near(high.distance(&at(4.)), 3.25));
        let low = Coordinate { adjustment: -100., ..high };
        assert!(
            near(low.distance(&at(4.)), 3.5),
            "an adjustment that makes the distance negative is ignored"
        );
        assert_eq!(Coordinate::default().distance(&at(1.)), f64::INFINITY);
        assert!(at(1.).is_valid() && !Coordinate::default().is_valid() && !at(f64::NAN).is_valid());
    }

    #[test]
    fn nearest_nodes_come_first_and_unknown_ones_last() {
        let mut catalog = with_nodes(&["a", "b", "C", "d", "e"]);
        let batch =
            vec![located("a", "", 9.), located("b", "", 1.), located("c", "", 2.), located("e", "x", 2.)];
        catalog.apply(Command::Coordinates(batch)).0.unwrap();
        catalog.assert_consistent();
        assert_eq!(nearest(&catalog, "c"), "C b a d e");
        assert_eq!(nearest(&catalog, "A"), "a C b d e");
        assert_eq!(nearest(&catalog, "d"), "a b C d e", "a node without a coordinate changes no order");
        assert_eq!(nearest(&catalog, "missing"), "a b C d e");
    }

    /// Only an archive from another program can contain such a coordinate.
    #[test]
    fn nodes_with_invalid_coordinates_come_last() {
        let mut catalog = with_nodes(&["a", "b", "c", "d"]);
        let batch = vec![
            located("a", "", 1.),
            located("b", "", f64::NAN),
            located("c", "", 3.),
            located("d", "", 2.),
        ];
        catalog.apply(Command::Coordinates(batch)).0.unwrap();
        assert_eq!(nearest(&catalog, "a"), "a d c b");
    }

    #[test]
    fn coordinates_are_stored_only_for_existing_nodes() {
        let mut catalog = with_nodes(&["oak"]);
        let index = catalog.index();
        let (reply, changes) = catalog.apply(Command::Coordinates(vec![located("missing", "", 1.)]));
        assert!(!reply.unwrap().changed && changes.topics.is_empty());
        let (_, changes) =
            catalog.apply(Command::Coordinates(vec![located("OAK", "", 1.), located("oak", "x", 2.)]));
        assert!(changes.topics.contains(&Topic::Coordinate("oak".into())));
        assert_eq!((catalog.table_index(Table::Coordinates), catalog.index()), (index + 1, index + 1));
        assert!(catalog.coordinates().all(|coordinate| &*coordinate.node == "oak"));
        let (reply, _) = catalog.apply(Command::Coordinates(vec![located("oak", "", 1.)]));
        assert!(!reply.unwrap().changed, "an equal coordinate is not a change");
        catalog.apply(Command::Deregister { node: "Oak".into(), target: Target::Node }).0.unwrap();
        assert_eq!((catalog.coordinates().count(), catalog.table_index(Table::Coordinates)), (0, index + 2));
        catalog.assert_consistent();
    }
}
