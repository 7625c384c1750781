//! Fuzz target for log entries, the write-ahead file, snapshots, archives and the messages between servers.

use openraft::EntryPayload;

use super::{
    inspect_archive,
    messaging::messages::{self, Envelope, Response},
    read_archive,
    snapshots::snapshot,
    storage::{format, wal},
};
use lictor_catalog::{Catalog, Status, fold};

/// Decodes the input as each stored format and message. Parts of files get correct checksums, so that the decoders behind
/// them run, too.
pub fn stored(input: &[u8]) -> bool {
    let head = format::head_bytes(&snapshot::Meta::default()).expect("a head can be encoded");
    let files = [input.to_vec(), join_frames(&[&head, input, &[]])];
    let others = [
        check_archive(input),
        check_entry(input),
        check_wal(input),
        is_stable(input, format::head, format::head_bytes),
        is_stable(input, messages::decode::<Envelope>, messages::encode),
        is_stable(input, messages::decode::<Response>, messages::encode),
    ];
    files.map(|file| check_snapshot(&file)).contains(&true) || others.contains(&true)
}

/// Returns the contents of all frames of a valid snapshot, including the empty last one.
pub fn split_frames(snapshot: &[u8]) -> Vec<&[u8]> {
    let (mut frames, mut rest) = (Vec::new(), &snapshot[12..]);
    while let Some((&[a, b, c, d, ..], more)) = rest.split_first_chunk::<8>() {
        let frame;
        (frame, rest) = more.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
        frames.push(frame);
    }
    assert_eq!(join_frames(&frames)[12..], snapshot[12..], "the frames are split correctly");
    frames
}

/// Returns a snapshot with these frames and correct checksums.
fn join_frames(frames: &[&[u8]]) -> Vec<u8> {
    let mut bytes = b"lictsnap\x04\0\0\0".to_vec();
    for (number, frame) in (0..).zip(frames) {
        bytes.extend((frame.len() as u32).to_le_bytes());
        bytes.extend(snapshot::checksum(number, frame).to_le_bytes());
        bytes.extend(*frame);
    }
    bytes
}

/// Returns whether the input can be decoded. If so, its encoding must survive another round trip.
fn is_stable<T, B: AsRef<[u8]>, E: std::fmt::Debug>(
    input: &[u8],
    decode: impl Fn(&[u8]) -> Result<T, E>,
    encode: impl Fn(&T) -> Result<B, E>,
) -> bool {
    let Ok(value) = decode(input) else { return false };
    let encoded = encode(&value).expect("a decoded value can be encoded");
    let again =
        decode(encoded.as_ref()).and_then(|value| encode(&value)).expect("an encoded value can be decoded");
    assert!(encoded.as_ref() == again.as_ref(), "a round trip changes the value");
    true
}

fn check_snapshot(file: &[u8]) -> bool {
    let read = |file: &[u8]| snapshot::read(file).inspect(|(_, catalog)| assert_consistent(catalog));
    is_stable(file, read, |(meta, catalog)| {
        let mut bytes = Vec::new();
        snapshot::write(&mut bytes, meta, catalog).map(|()| bytes)
    })
}

/// Checks a catalog that was read from a file. A session whose check is missing or critical does no harm, so the reader
/// accepts it rather than keep a server from starting.
fn assert_consistent(catalog: &Catalog) {
    let have_checks = catalog.sessions().all(|session| {
        let node = catalog.node(&fold(&session.node)).expect("a session has a node");
        let is_healthy =
            |id| node.all_checks().any(|check| fold(&check.id) == id && check.status != Status::Critical);
        session.all_checks().map(|id| fold(id)).all(is_healthy)
    });
    if have_checks {
        catalog.assert_consistent();
    }
}

fn check_archive(file: &[u8]) -> bool {
    let Ok((head, catalog)) = read_archive(file, 1 << 20) else { return false };
    assert_consistent(&catalog);
    assert_eq!(inspect_archive(file).expect("an archive that can be restored can be inspected").head, head);
    true
}

/// Returns the content of a record in the write-ahead file.
pub fn wal_content() -> Vec<u8> {
    let update =
        wal::Update { entries: vec![(7, "entry".into())], vote: Some("vote".into()), committed: None };
    format::write(&update).expect("an update can be encoded")
}

/// Replays a write-ahead file with one record of this content. The input also follows it, as the remains of older ones.
fn check_wal(content: &[u8]) -> bool {
    let record = wal::with_header(7, 1, content).expect("the input is short");
    let (mut file, mut number) = ([&record, content].concat(), 0);
    file.resize(2 * record.len(), 0);
    let Ok((_, end)) = wal::replay(&file, 7, &mut number) else { return false };
    assert!(number >= 1 && (record.len()..=file.len()).contains(&end), "the record was not replayed");
    true
}

/// Checks the entry with the log index 7. Every server applies its commands, so none of them may panic.
fn check_entry(body: &[u8]) -> bool {
    let sum = crc32fast::hash(&[&7u64.to_le_bytes(), body].concat());
    let bytes = [body, &sum.to_le_bytes()].concat();
    if let Ok(EntryPayload::Normal(commands)) = format::entry(7, &bytes).map(|entry| entry.payload) {
        let mut catalog = Catalog::default();
        commands.into_iter().for_each(|command| drop(catalog.apply(command)));
        catalog.assert_consistent();
    }
    is_stable(&bytes, |bytes| format::entry(7, bytes), format::entry_bytes)
}
