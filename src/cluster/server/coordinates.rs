//! Collects the network coordinates that a server receives, so that they can be written to the catalog in batches. Only
//! the latest coordinate of each node is written, and clients do not wait for it.

use std::{collections::BTreeMap, mem::take, sync::Mutex, time::Duration};

use tokio::sync::Notify;

use lictor_catalog::{Catalog, NodeCoordinate, Text, fold};
use lictor_io::mutex::lock;

/// Coordinates that are not written yet. If there are too many, those of further nodes are dropped, because
/// agents send them again.
pub struct CoordinateUpdates {
    /// Latest coordinates by lower-case node name and network segment.
    latest: Mutex<BTreeMap<(String, Text), NodeCoordinate>>,
    updated: Notify,
    /// How long coordinates are collected before they are written together.
    interval: Duration,
}

const BATCHES_MAX: usize = 5;
const BATCH_MAX: usize = 128;

impl CoordinateUpdates {
    pub fn new(interval: Duration) -> CoordinateUpdates {
        CoordinateUpdates { latest: Mutex::default(), updated: Notify::new(), interval }
    }

    pub fn put(&self, coordinate: NodeCoordinate) {
        let key = (fold(&coordinate.node).into_owned(), coordinate.segment.clone());
        let mut latest = lock(&self.latest);
        if latest.len() < BATCHES_MAX * BATCH_MAX || latest.contains_key(&key) {
            latest.insert(key, coordinate);
        }
        self.updated.notify_one();
    }

    /// Waits for coordinates, and collects further ones for the configured time.
    pub async fn collect(&self) {
        self.updated.notified().await;
        tokio::time::sleep(self.interval).await;
    }

    /// Takes the collected coordinates, without those that are already in the catalog.
    pub fn batches(&self, catalog: &Catalog) -> Vec<Vec<NodeCoordinate>> {
        let collected = take(&mut *lock(&self.latest));
        let is_change = |((node, segment), update): &((String, Text), NodeCoordinate)| {
            let mut known = catalog.coordinates_of(node);
            let is_same = known.any(|one| one.segment == *segment && one.coordinate == update.coordinate);
            catalog.node(node).is_some() && !is_same
        };
        let changed: Vec<NodeCoordinate> =
            collected.into_iter().filter(is_change).map(|(_, update)| update).collect();
        changed.chunks(BATCH_MAX).map(<[_]>::to_vec).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Command, Coordinate, Node, Register};

    fn coordinate_of(node: &str, height: f64) -> NodeCoordinate {
        let coordinate = Coordinate { vec: [0.0; 8].into(), height, ..Coordinate::default() };
        NodeCoordinate { node: node.into(), segment: "".into(), coordinate }
    }

    #[test]
    fn latest_coordinate_of_known_nodes_is_written_once() {
        let mut catalog = Catalog::default();
        for name in 0..700 {
            let node = Node { name: format!("N{name}").into(), ..Node::default() };
            catalog.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
        }
        let updates = CoordinateUpdates::new(Duration::ZERO);
        updates.put(coordinate_of("nobody", 1.0));
        updates.put(coordinate_of("n1", 1.0));
        updates.put(coordinate_of("N1", 2.0));
        assert_eq!(updates.batches(&catalog), [[coordinate_of("N1", 2.0)]]);
        assert!(updates.batches(&catalog).is_empty());
        catalog.apply(Command::Coordinates(vec![coordinate_of("N1", 2.0)])).0.unwrap();
        updates.put(coordinate_of("n1", 2.0));
        assert!(updates.batches(&catalog).is_empty(), "unchanged coordinates are not written");

        (0..700).for_each(|name| updates.put(coordinate_of(&format!("n{name}"), 3.0)));
        let batches = updates.batches(&catalog);
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [BATCH_MAX; BATCHES_MAX]);
    }
}
