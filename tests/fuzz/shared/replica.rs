//! Fuzz target for the rows that servers send to replicas.

use std::{collections::BTreeSet, io::Read, sync::LazyLock};

use flate2::read::DeflateDecoder;
use lictor_catalog::{Catalog, ReplicaRow};
use lictor_raft::read_archive;
use lictor_rpc::{pack_rows, unpack_rows};

use super::seeds;

pub fn seeds() -> Vec<Vec<u8>> {
    let (_, catalog) = read_archive(&*seeds::file("formats/v2/archive"), 1 << 20).unwrap();
    let (rows, empty) = (rows_of(&catalog), Catalog::default());
    let removals = rows.iter().filter_map(|row| empty.replica_row(&row.key()));
    let mut seeds: Vec<_> = rows.iter().cloned().chain(removals).map(|row| encode(&[row])).collect();
    seeds.push(encode(&rows));
    seeds
}

/// Decodes rows. They must survive another transfer, and a replica that takes them must be able to pass them on.
pub fn rows(input: &[u8]) -> bool {
    static ORIGINAL: LazyLock<Vec<ReplicaRow>> =
        LazyLock::new(|| unpack_rows(&stored_block(&seeds().pop().unwrap())).expect("the seeds are valid").0);
    let _compressed = unpack_rows(input);
    let Ok((mut rows, _)) = unpack_rows(&stored_block(input)) else { return false };
    let parts = pack_rows(rows.clone()).expect("received rows can be sent");
    let again: Vec<_> =
        parts.iter().flat_map(|part| unpack_rows(part).expect("sent rows can be read").0).collect();
    // Rows with NaN are not equal to themselves.
    assert!(again == rows || pack_rows(again) == Ok(parts), "{rows:?}");
    rows.sort_by_cached_key(ReplicaRow::key);
    let merge = |mut replica: Catalog, rows: Vec<ReplicaRow>| {
        replica.merge(uuid::Uuid::nil(), &Catalog::default().indexes(), rows).map(|_| replica)
    };
    let replica = merge(Catalog::default(), ORIGINAL.clone()).expect("the rows of a catalog fit");
    if let Ok(replica) = merge(replica, rows) {
        let rows = rows_of(&replica);
        assert_eq!(rows.len(), replica.row_count());
        merge(Catalog::default(), rows).expect("the rows of a replica fit");
    }
    true
}

fn rows_of(catalog: &Catalog) -> Vec<ReplicaRow> {
    catalog.row_keys().collect::<BTreeSet<_>>().iter().filter_map(|key| catalog.replica_row(key)).collect()
}

fn encode(rows: &[ReplicaRow]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in pack_rows(rows.to_vec()).unwrap() {
        DeflateDecoder::new(&*part).read_to_end(&mut bytes).unwrap();
    }
    bytes
}

/// Returns the start of the bytes as a block of DEFLATE without compression (RFC 1951, section 3.2.4).
fn stored_block(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    [&[1][..], &length.to_le_bytes(), &(!length).to_le_bytes(), &bytes[..length.into()]].concat()
}
