//! Sends the network coordinates of nodes along with a replica, so that a client agent can sort instances by distance.
//!
//! They are not rows of the replica, because most datacenters have no prepared query with `Near`. A follower starts each
//! connection without coordinates, and receives their changes at the end of each batch.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tokio::sync::Mutex;

use lictor_catalog::{Catalog, Coordinate, CoordinatesVersion, NodeCoordinate, Text, fold, msgpack};
use lictor_io::task::spawn_blocking;

/// The coordinates that a follower has, by node and segment.
pub type Sent = Option<Arc<Coordinates>>;
type Coordinates = BTreeMap<(Text, Text), Arc<NodeCoordinate>>;

/// Encodes the changes of coordinates once for all followers of a catalog.
#[derive(Default)]
pub struct CoordinateFeed(Mutex<Option<Newest>>);

struct Newest {
    version: CoordinatesVersion,
    coordinates: Sent,
    /// The changes for followers that have other coordinates, the latest first.
    encoded: Vec<(Sent, Bytes)>,
}

/// Maximum size of the coordinates that a client agent receives. With more, it forwards queries with `Near`.
const BYTES_MAX: usize = 16 << 20;
/// Number of encoded changes that are kept for other followers.
const ENCODED_MAX: usize = 4;

impl CoordinateFeed {
    /// Returns what a follower must receive to have the coordinates of a catalog, and notes them in `sent`.
    pub async fn changes(&self, catalog: Arc<Catalog>, sent: &mut Sent) -> Result<Bytes, String> {
        let mut newest = self.0.lock().await;
        let newest = match &mut *newest {
            Some(newest) if newest.version.is_of(&catalog) => newest,
            newest => {
                let version = catalog.coordinates_version();
                let coordinates =
                    spawn_blocking(move || visible(&catalog)).await.map_err(|it| it.to_string())?;
                newest.insert(Newest { version, coordinates, encoded: Vec::new() })
            }
        };
        let (former, current) = (std::mem::replace(sent, newest.coordinates.clone()), sent.clone());
        let is_former = |other: &Sent| other.as_ref().map(Arc::as_ptr) == former.as_ref().map(Arc::as_ptr);
        if is_former(&current) {
            return Ok(Bytes::new());
        }
        if let Some((_, bytes)) = newest.encoded.iter().find(|(from, _)| is_former(from)) {
            return Ok(bytes.clone());
        }
        let from = former.clone();
        let encoded = spawn_blocking(move || encode(&from.unwrap_or_default(), &current.unwrap_or_default()));
        let bytes = encoded.await.map_err(|error| error.to_string())??;
        newest.encoded.truncate(ENCODED_MAX - 1);
        newest.encoded.insert(0, (former, bytes.clone()));
        Ok(bytes)
    }
}

/// Returns the coordinates of the nodes in a catalog. A catalog that is filtered for a token still stores those of hidden
/// nodes, which must not be sent.
fn visible(catalog: &Catalog) -> Sent {
    let of_nodes = catalog
        .nodes()
        .flat_map(|entry| catalog.coordinates_of(&fold(&entry.node().name)).cloned().collect::<Vec<_>>());
    let all: Coordinates = of_nodes.map(|it| ((it.node.clone(), it.segment.clone()), it)).collect();
    (all.values().map(msgpack::bytes_of).sum::<usize>() <= BYTES_MAX).then(|| Arc::new(all))
}

/// Encodes the removed coordinates as invalid ones, and then those that have changed.
fn encode(former: &Coordinates, current: &Coordinates) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    for (node, segment) in former.keys().filter(|key| !current.contains_key(key)).cloned() {
        msgpack::append(&mut bytes, &NodeCoordinate { node, segment, coordinate: Coordinate::default() })?;
    }
    for (_, changed) in current.iter().filter(|(key, it)| former.get(key) != Some(it)) {
        msgpack::append(&mut bytes, changed)?;
    }
    Ok(bytes.into())
}

/// Returns the coordinates with the changes that a server has sent.
pub fn apply(mut coordinates: CoordinatesVersion, changes: &[u8]) -> Result<CoordinatesVersion, String> {
    msgpack::decode_all(changes)?.into_iter().for_each(|change| coordinates.change(change));
    Ok(coordinates)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_catalog::{Command, Node, Register, Target};

    fn place(catalog: &mut Catalog, name: &str, height: f64) {
        let node = Node { name: name.into(), ..Node::default() };
        catalog.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
        let coordinate = Coordinate { height, ..Coordinate::origin() };
        let placed = NodeCoordinate { node: name.into(), segment: Text::default(), coordinate };
        catalog.apply(Command::Coordinates(vec![placed])).0.unwrap();
    }

    fn names(changes: &[u8]) -> Vec<String> {
        msgpack::decode_all::<NodeCoordinate>(changes).unwrap().iter().map(|it| it.node.to_string()).collect()
    }

    #[tokio::test]
    async fn followers_share_the_changes_and_get_nothing_about_hidden_nodes() {
        let (mut part, mut whole) = (Catalog::default(), Catalog::default());
        let (feed, mut sent, mut received) =
            (CoordinateFeed::default(), [None, None], CoordinatesVersion::default());
        // A negative height removes the node.
        type Step<'a> = (&'a [(&'a str, f64)], &'a [&'a str]);
        let steps: [Step; 4] = [
            (&[("Ash", 1.), ("elm", 2.), ("hidden", 3.)], &["Ash", "elm"]),
            (&[("elm", 4.), ("hidden", 5.)], &["elm"]),
            (&[], &[]),
            (&[("Ash", -1.), ("hidden", -1.)], &["Ash"]),
        ];
        for (changes, expected) in steps {
            for &(name, height) in changes {
                for catalog in
                    [Some(&mut whole), (name != "hidden").then_some(&mut part)].into_iter().flatten()
                {
                    place(catalog, name, height.abs());
                    if height < 0. {
                        catalog
                            .apply(Command::Deregister { node: name.into(), target: Target::Node })
                            .0
                            .unwrap();
                    }
                }
            }
            let source = Arc::new(part.clone().with_coordinates(&whole.coordinates_version()));
            let first = feed.changes(source.clone(), &mut sent[0]).await.unwrap();
            let second = feed.changes(source, &mut sent[1]).await.unwrap();
            assert_eq!(names(&first), expected);
            assert_eq!(first.as_ptr(), second.as_ptr());
            received = apply(received, &first).unwrap();
            assert!(Catalog::default().with_coordinates(&received).coordinates().eq(part.coordinates()));
        }
    }
}
