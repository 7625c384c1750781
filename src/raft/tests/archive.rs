//! Tests of archives: valid ones are read, and all others are rejected.

use std::{
    fs,
    io::{Read, Write},
    path::Path,
};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};

use super::*;
use crate::{snapshots::snapshot, storage::format};
use lictor_catalog::{
    AclWrite, Autopilot, COMMAND_VERSION, Coordinate, EntryWrite, Indexes, KvVerb, KvWrite, NodeCoordinate,
    Query, QueryWrite, Row, ServiceQuery, Session, SessionWrite, SetAutopilot, Template,
};

const BYTES_MAX: u64 = 1 << 20;

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    for command in [register("ash", 80), register("birch", 81), register_with_output("birch", 3)] {
        catalog.apply(command).0.unwrap();
    }
    catalog
}

fn head() -> ArchiveHead {
    ArchiveHead { id: "2-17-1700000000000".into(), term: 2, index: 17 }
}

fn archive() -> Vec<u8> {
    let mut bytes = Vec::new();
    write_archive(&mut bytes, &head(), &catalog()).unwrap();
    bytes
}

fn rows(catalog: &Catalog) -> Vec<Row> {
    catalog.rows().collect()
}

fn fault(bytes: &[u8]) -> String {
    read_archive(bytes, BYTES_MAX).map(|(head, _)| head).unwrap_err().to_string()
}

fn compress(plain: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), Compression::fast());
    out.write_all(plain).unwrap();
    out.finish().unwrap()
}

#[test]
fn archive_is_restored_unchanged() {
    let (own, read) = read_archive(&archive()[..], BYTES_MAX).unwrap();
    assert_eq!(own, head());
    read.assert_consistent();
    assert_eq!(rows(&read), rows(&catalog()));
}

/// Returns an archive in the form of a tar file, without its compression.
fn tar_file() -> Vec<u8> {
    let (mut archive, mut plain) = (Vec::new(), Vec::new());
    write_archive_as(ArchiveForm::Tar, &mut archive, &head(), &catalog()).unwrap();
    GzDecoder::new(&archive[..]).read_to_end(&mut plain).unwrap();
    plain
}

#[test]
fn tar_file_has_the_same_contents_as_the_plain_archive() {
    let (own, read) = read_archive(&compress(&tar_file())[..], BYTES_MAX).unwrap();
    assert_eq!((own, rows(&read)), (head(), rows(&catalog())));
    assert_eq!(
        inspect_archive(&compress(&tar_file())[..]).unwrap(),
        inspect_archive(&archive()[..]).unwrap()
    );
    let stored =
        fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v4/archive-tar")).unwrap();
    let (_, read) = read_archive(&stored[..], BYTES_MAX).unwrap();
    assert_eq!(read.entry_count(), 1);
}

#[test]
fn damaged_tar_files_and_those_of_consul_are_rejected() {
    let file = tar_file();
    let changed = |old: &[u8], new: &[u8]| {
        let (mut file, at) = (file.clone(), file.windows(old.len()).position(|it| it == old).unwrap());
        file[at..at + new.len()].copy_from_slice(new);
        fault(&compress(&file))
    };
    assert!(changed(b"\"Term\":2", b"\"Term\":3").ends_with("the checksum of meta.json does not match"));
    assert!(changed(b"  state.bin", b"0").ends_with("the checksum of state.bin does not match"));
    assert!(changed(b"state.bin", b"other").ends_with("the file \"other.bin\" where state.bin is expected"));
    assert!(
        changed(b"lictsnap", b"\x81\xa9LastIn").contains("it is a snapshot of Consul; start the servers")
    );
    assert!(fault(&compress(&[&file[..], b"x"].concat())).ends_with("it has extra data at the end"));
    // The last two blocks are empty.
    for length in (0..file.len() - 1024).step_by(61) {
        assert!(fault(&compress(&file[..length])).ends_with("unexpected EOF"), "{length} bytes");
    }
}

#[test]
fn damaged_archives_are_rejected() {
    let (archive, mut unseen) = (archive(), 0);
    for bit in 0..8 * archive.len() {
        let mut damaged = archive.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        // A few bits in the gzip header have no effect.
        if let Ok((own, read)) = read_archive(&damaged[..], BYTES_MAX) {
            assert!(own == head() && rows(&read) == rows(&catalog()), "bit {bit}");
            unseen += 1;
        }
    }
    assert!(unseen < 100, "{unseen} flipped bits were not detected");
    for length in 0..archive.len() {
        let ending = if length == 0 { ": EOF" } else { "unexpected EOF" };
        let fault = fault(&archive[..length]);
        assert!(fault.starts_with("failed to decompress snapshot: ") && fault.ends_with(ending), "{fault}");
    }
}

#[test]
fn unknown_or_oversized_archives_are_rejected() {
    assert_eq!(fault(b"no gzip"), "failed to decompress snapshot: unexpected EOF");
    assert_eq!(fault(b"no gzip, and longer"), "failed to decompress snapshot: gzip: invalid gzip header");
    let foreign = fault(&compress(&[b'x'; 1024]));
    assert_eq!(foreign, "failed to read snapshot: it is not a lictor snapshot");
    let newer = fault(&compress(b"lictsnap\x63\0\0\0"));
    assert_eq!(
        newer,
        format!(
            "failed to read snapshot: its format version is 99, but this lictor reads only versions up to {}",
            COMMAND_VERSION
        )
    );
    let longer = fault(&[&archive()[..], b"x"].concat());
    assert_eq!(longer, "failed to read snapshot: it has extra data at the end");
    let large = read_archive(&archive()[..], 100).map(drop).unwrap_err().to_string();
    assert_eq!(large, "failed to decompress snapshot: it contains more than 100 bytes");
    // A small file that becomes very large when decompressed.
    let bomb = compress(&[&b"lictsnap\x02\0\0\0\xff\xff\xff\xff"[..], &vec![0; 8 << 20]].concat());
    assert!(bomb.len() < 100_000 && fault(&bomb).ends_with("it contains more than 1048576 bytes"));
}

#[test]
fn summary_lists_the_contents_of_an_archive() {
    let summary = inspect_archive(&archive()[..]).unwrap();
    assert_eq!((summary.head, summary.version, summary.catalog_index), (head(), 2, 3));
    let counts: Vec<String> = summary
        .tables
        .iter()
        .filter(|table| table.rows > 0)
        .map(|table| {
            assert!(table.bytes > 0);
            format!("{} {}", table.name, table.rows)
        })
        .collect();
    assert_eq!(counts, ["Nodes 2", "Services 2", "Checks 1", "Indexes 2"]);
    assert!(summary.bytes > summary.tables.iter().map(|table| table.bytes).sum::<u64>());
    assert!(inspect_archive(&archive()[..100]).is_err());
}

/// Returns a catalog with at least one row of almost every kind.
fn one_of_each() -> Catalog {
    let mut catalog = catalog();
    let service =
        |at: usize| Service { id: format!("s{at:02}").into(), name: "many".into(), ..Service::default() };
    let many = (0..70).map(|at| {
        Command::Register(Box::new(Register { service: Some(service(at)), ..registration("cedar") }))
    });
    let id = uuid::Uuid::from_u128;
    let session = Session { id: id(1), node: "ash".into(), ttl: "10s".into(), ..Session::default() };
    let kv = |verb, key: &str| Command::Kv(KvWrite { verb, key: key.into(), value: "v".into(), flags: 7 });
    let place = NodeCoordinate { node: "ash".into(), segment: "".into(), coordinate: Coordinate::origin() };
    let wanted =
        ServiceQuery { service: "${name.suffix}".into(), near: "_agent".into(), ..ServiceQuery::default() };
    let template = Template { kind: "name_prefix_match".into(), ..Template::default() };
    let query = Query {
        id: id(2),
        name: "q-".into(),
        session: Some(id(1)),
        template,
        service: wanted,
        ..Query::default()
    };
    let autopilot = Autopilot { min_quorum: 3, ..Autopilot::default() };
    let other_commands = [
        Command::Session(SessionWrite::Create(session.into())),
        kv(KvVerb::Set, "gone"),
        kv(KvVerb::Lock(id(1)), "held"),
        kv(KvVerb::Delete, "gone"),
        Command::Coordinates(vec![place]),
        Command::Query(QueryWrite::Create(query.into())),
        Command::Autopilot(SetAutopilot { autopilot, cas: None }),
    ];
    for command in many.chain(other_commands) {
        catalog.apply(command).0.unwrap();
    }
    catalog
}

/// Archives of released versions must stay readable. If the file is missing, this test writes it.
#[test]
fn archive_of_a_released_version_is_readable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v2/archive");
    if !path.exists() {
        let mut bytes = Vec::new();
        write_archive(&mut bytes, &head(), &one_of_each()).unwrap();
        fs::write(&path, bytes).unwrap();
        panic!("tests/formats/v2/archive was missing and has been written; check it and commit it");
    }
    let (own, read) = read_archive(fs::File::open(&path).unwrap(), BYTES_MAX).unwrap();
    read.assert_consistent();
    assert_eq!((own, rows(&read)), (head(), rows(&one_of_each())));
    let summary = inspect_archive(fs::File::open(&path).unwrap()).unwrap();
    let counts: Vec<String> =
        summary.tables.iter().map(|table| format!("{} {}", table.name, table.rows)).collect();
    assert_eq!(
        counts.join(", "),
        "Nodes 3, Services 72, Checks 1, KVS 1, Tombstones 1, Sessions 1, LockDelays 0, Coordinates 1, PreparedQueries 1, Autopilot 1, ACLs 0, Indexes 3"
    );
}

#[test]
fn archive_with_a_new_table_has_its_version() {
    let mut catalog = Catalog::default();
    let write = EntryWrite::parse("dc1", r#"{"Kind": "service-defaults", "Name": "web"}"#).unwrap();
    catalog.apply(Command::ConfigEntries(write)).0.unwrap();
    let mut bytes = Vec::new();
    write_archive(&mut bytes, &head(), &catalog).unwrap();
    let summary = inspect_archive(&bytes[..]).unwrap();
    let entries = summary.tables.iter().find(|table| table.name == "ConfigEntries").unwrap();
    assert_eq!((summary.version, entries.rows), (5, 1));
    assert_eq!(rows(&read_archive(&bytes[..], BYTES_MAX).unwrap().1), rows(&catalog));
}

/// Older servers reject the files because of their version, and not because a record is unknown to them.
#[test]
fn acl_objects_have_their_own_format_version() {
    let prepare = || Command::Acl(AclWrite::prepare(1));
    let mut with_acls = catalog();
    with_acls.apply(prepare()).0.unwrap();
    let mut bytes = Vec::new();
    write_archive(&mut bytes, &head(), &with_acls).unwrap();
    assert_eq!(rows(&read_archive(&bytes[..], BYTES_MAX).unwrap().1), rows(&with_acls));
    let summary = inspect_archive(&bytes[..]).unwrap();
    let acls = summary.tables.iter().find(|table| table.name == "ACLs").unwrap();
    assert_eq!((summary.version, acls.rows), (4, 3), "two policies and the anonymous token");

    let payload = openraft::EntryPayload::Normal(vec![prepare()]);
    let entry = openraft::Entry { log_id: openraft::testing::log_id(1, 0, 7), payload };
    let bytes = format::entry_bytes(&entry).unwrap();
    assert!(bytes.windows(2).any(|name| name == b"V4"));
    assert_eq!(format::entry(7, &bytes).unwrap(), entry);
}

/// A `Staged` row contains other rows. Rows that are nested too deeply must be rejected before the stack
/// overflows.
#[test]
fn deeply_nested_rows_are_rejected() {
    let staged = |rows: Vec<Row>| Row::Staged { id: uuid::Uuid::nil(), rows: rows.into() };
    let check = Check { id: "c".into(), service_id: "s00".into(), ..Check::default() };
    let (mut deep, checks) = (one_of_each(), vec![check]);
    let register = Register { checks, ..registration("cedar") };
    deep.apply(Command::Register(Box::new(register))).0.unwrap();
    let (_, read) = read_archive(&with_row(&staged(rows(&deep)))[..], BYTES_MAX).unwrap();
    assert_eq!(
        rows(&read),
        rows(&Catalog::default()),
        "rows of an unfinished restore are not nested too deeply"
    );
    let mut endless = Row::Indexes(Indexes::default());
    for _ in 0..300 {
        endless = staged(vec![endless]);
    }
    assert_eq!(fault(&with_row(&endless)), "failed to read snapshot: depth limit exceeded");
}

/// Returns an archive of an empty catalog with this additional row.
fn with_row(row: &Row) -> Vec<u8> {
    let mut plain = Vec::new();
    snapshot::write(&mut plain, &openraft::SnapshotMeta::default(), &Catalog::default()).unwrap();
    plain.truncate(plain.len() - 8);
    let frame = lictor_catalog::msgpack::encode(row).unwrap();
    for (number, frame) in [(2, &frame[..]), (3, &[])] {
        plain.extend((frame.len() as u32).to_le_bytes());
        plain.extend(snapshot::checksum(number, frame).to_le_bytes());
        plain.extend(frame);
    }
    compress(&plain)
}
