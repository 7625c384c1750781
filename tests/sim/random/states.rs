//! The rule that all servers of a datacenter end with the same state: keys, sessions, tokens and all other tables.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};

use crate::{support::security::ROOT, world::World};
use lictor_catalog::{Row, msgpack};

/// Compares the digests of all rows in the snapshots that the servers make of their own data.
pub fn check_states(world: &mut World) {
    for datacenter in world.datacenters() {
        let servers = world.servers(&datacenter);
        world.wait("the same state at all servers", |world| {
            let first = rows(world, servers[0])?;
            for at in &servers[1..] {
                let other = rows(world, *at)?;
                let mut all = first.iter().chain(&other);
                if let Some((_, row)) =
                    all.find(|(key, _)| !first.contains_key(*key) || !other.contains_key(*key))
                {
                    let names = [servers[0], *at].map(|at| &world.hosts[at].name);
                    return Err(format!("only one of {names:?} has {row:?}"));
                }
            }
            Ok(())
        });
    }
}

/// Returns the rows of a server by their digests.
fn rows(world: &World, at: usize) -> Result<BTreeMap<Vec<u8>, Row>, String> {
    let archive = world.api(at).send_as(ROOT, "GET", "/v1/snapshot?stale", b"")?;
    let (_, catalog) =
        lictor_raft::read_archive(&archive[..], u64::MAX).map_err(|error| error.to_string())?;
    catalog.rows().map(|row| Ok((digest(&SHA256, &msgpack::encode(&row)?).as_ref().into(), row))).collect()
}
