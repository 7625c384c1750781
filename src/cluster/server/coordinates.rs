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
/// Maximum number of named network segments in which a node has a coordinate. Those of further ones are dropped.
const SEGMENTS_MAX: usize = 8;
/// Maximum length of the names of a node and a segment together. A coordinate with longer ones is dropped.
const NAMES_BYTES_MAX: usize = 4096;

impl CoordinateUpdates {
    pub fn new(interval: Duration) -> CoordinateUpdates {
        CoordinateUpdates { latest: Mutex::default(), updated: Notify::new(), interval }
    }

    pub fn put(&self, coordinate: NodeCoordinate) {
        let key = (fold(&coordinate.node).into_owned(), coordinate.segment.clone());
        let mut latest = lock(&self.latest);
        let own = latest.range((key.0.clone(), Text::default())..).take_while(|(other, _)| other.0 == key.0);
        let fits = latest.len() < BATCHES_MAX * BATCH_MAX
            && key.0.len() + key.1.len() <= NAMES_BYTES_MAX
            && (key.1.is_empty() || own.filter(|(other, _)| !other.1.is_empty()).count() < SEGMENTS_MAX);
        if fits || latest.contains_key(&key) {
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
        // The node of the last new segment, and the number of its segments with that one.
        let mut added = (String::new(), 0);
        let is_change = |((node, segment), update): &((String, Text), NodeCoordinate)| match catalog
            .coordinates_of(node)
            .find(|one| one.segment == *segment)
        {
            Some(known) => known.coordinate != update.coordinate,
            None if segment.is_empty() => catalog.node(node).is_some(),
            None => {
                let stored = || catalog.coordinates_of(node).filter(|one| !one.segment.is_empty()).count();
                added = (node.clone(), 1 + if added.0 == *node { added.1 } else { stored() });
                catalog.node(node).is_some() && added.1 <= SEGMENTS_MAX
            }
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
    fn one_node_fills_neither_the_queue_nor_the_catalog_with_segments() {
        let (mut catalog, updates) = (Catalog::default(), CoordinateUpdates::new(Duration::ZERO));
        for name in ["ash", "elm"] {
            let node = Node { name: name.into(), ..Node::default() };
            catalog.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
        }
        for (round, count) in [(1, 3), (2, 1000), (3, 1000)] {
            let segments = (0..count).map(|at| format!("{round}-{at}").into());
            segments.for_each(|segment| updates.put(NodeCoordinate { segment, ..coordinate_of("ash", 1.0) }));
            ["ash", "elm"].into_iter().for_each(|node| updates.put(coordinate_of(node, round.into())));
            for batch in updates.batches(&catalog) {
                catalog.apply(Command::Coordinates(batch)).0.unwrap();
            }
        }
        assert_eq!(catalog.coordinates_of("ash").count(), 1 + SEGMENTS_MAX);
        let height = |node| catalog.coordinates_of(node).next().unwrap().coordinate.height;
        assert_eq!([height("ash"), height("elm")], [3.0; 2]);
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
