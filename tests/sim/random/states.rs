//! The rule that all servers of a datacenter end with the same state: keys, sessions, tokens and all other tables.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde_json::Value;

use crate::{support::security::ROOT, world::World};
use lictor_catalog::{Row, msgpack};

/// The catalog of one server.
struct State {
    /// The log index of its last applied entry. `None` if that has changed while the catalog was read.
    index: Option<Value>,
    /// The rows by their digests.
    rows: BTreeMap<Vec<u8>, Row>,
}

/// Waits until the snapshots that the servers make of their own data have the same rows. At equal log indexes, a difference
/// fails at once, because later writes could hide it.
pub fn check_states(world: &mut World) {
    for datacenter in world.datacenters() {
        let servers = world.servers(&datacenter);
        world.wait("the same state at all servers", |world| {
            let first = read(world, servers[0])?;
            for at in &servers[1..] {
                let other = read(world, *at)?;
                let mut all = first.rows.iter().chain(&other.rows);
                if let Some((_, row)) =
                    all.find(|(key, _)| !first.rows.contains_key(*key) || !other.rows.contains_key(*key))
                {
                    let names = [servers[0], *at].map(|at| &world.hosts[at].name);
                    let difference = format!("only one of {names:?} has {row:?}");
                    assert!(
                        first.index.is_none() || first.index != other.index,
                        "at equal indexes, {difference}"
                    );
                    return Err(difference);
                }
            }
            Ok(())
        });
    }
}

fn read(world: &World, at: usize) -> Result<State, String> {
    let api = world.api(at);
    let applied = || api.get("/v1/agent/self").map(|own| own["Stats"]["raft"]["applied_index"].clone());
    let before = applied()?;
    let archive = api.send_as(ROOT, "GET", "/v1/snapshot?stale", b"")?;
    let index = (applied()? == before).then_some(before);
    let (_, catalog) =
        lictor_raft::read_archive(&archive[..], u64::MAX).map_err(|error| error.to_string())?;
    let mut rows = BTreeMap::new();
    for row in catalog.rows() {
        rows.insert(digest(&SHA256, &msgpack::encode(&row)?).as_ref().into(), row);
    }
    Ok(State { index, rows })
}
