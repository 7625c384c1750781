//! Fuzz target for snapshots of Consul, and a writer of their records.

use serde_json::Value;

use super::{Records, Snapshot};
use crate::Decoders;
use lictor_catalog::{Catalog, Mismatch, Row, msgpack};
use lictor_raft::{ArchiveHead, detect_consul_archive};

/// Converts an archive, or the content of `state.bin`. The catalog must be consistent, and servers must be able to load
/// its rows.
pub fn snapshot(mut input: &[u8], decoders: &Decoders) -> bool {
    let mut archive = input;
    let snapshot = match detect_consul_archive(&mut archive) {
        (true, mut archive) => Snapshot::read(&mut archive, 1 << 20, decoders).ok(),
        (false, _) => {
            let mut records = Records::default();
            records.read(&mut input, decoders).ok().map(|()| Snapshot {
                head: ArchiveHead::default(),
                bytes: 0,
                records,
            })
        }
    };
    let Some(Ok((catalog, omissions))) = snapshot.map(|snapshot| snapshot.convert(None)) else {
        return false;
    };
    catalog.assert_consistent();
    assert!(
        omissions.iter().all(|it| !it.reason.is_empty() && !it.to_string().contains('\n')),
        "{omissions:?}"
    );
    let sent = |row| msgpack::decode::<Row>(&msgpack::encode(&row).expect("a row can be encoded"));
    let rows = catalog.rows().map(|row| sent(row).map_err(Mismatch::Record));
    Catalog::from_rows(rows).expect("the rows of a converted catalog are valid");
    true
}

/// Returns `state.bin` for a case of `tests/corpus/consul/records.txt`, whose header describes the format.
pub fn state_of_case(case: &str) -> Vec<u8> {
    let mut state = b"\x81\xa9LastIndex\x58".to_vec();
    for (kind, json) in case.lines().skip(1).filter_map(|line| line.split_once(' ')) {
        let Ok(kind) = kind.parse::<u8>() else { continue };
        state.push(kind);
        pack(&serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}")), &mut state);
    }
    state
}

fn pack(value: &Value, out: &mut Vec<u8>) {
    let mut head =
        |marker: u8, length: usize| out.extend([marker].into_iter().chain((length as u32).to_be_bytes()));
    match value {
        Value::String(text) => {
            let digits = text.strip_prefix("hex:").map(|digits| digits.as_bytes().chunks(2));
            let byte =
                |pair| u8::from_str_radix(&String::from_utf8_lossy(pair), 16).expect("hexadecimal digits");
            let bytes: Vec<u8> =
                digits.map_or_else(|| text.clone().into(), |pairs| pairs.map(byte).collect());
            head(0xdb, bytes.len());
            out.extend(bytes);
        }
        Value::Array(items) if items.first().is_some_and(|first| first == "packed") => {
            let mut bytes = Vec::new();
            items[1..].iter().for_each(|item| pack(item, &mut bytes));
            head(0xdb, bytes.len());
            out.extend(bytes);
        }
        Value::Array(items) => {
            head(0xdd, items.len());
            items.iter().for_each(|item| pack(item, out));
        }
        Value::Object(members) => {
            head(0xdf, members.len());
            for (key, value) in members {
                pack(&key.as_str().into(), out);
                pack(value, out);
            }
        }
        scalar => msgpack::append(out, scalar).expect("a number can be encoded"),
    }
}
