//! Tests of restores: the new catalog becomes visible only when all rows have arrived.

use super::*;
use crate::{Coordinate, NodeCoordinate, Restore, SetAutopilot};

fn id(number: u128) -> Uuid {
    Uuid::from_u128(number)
}

fn rows_of(catalog: &Catalog) -> Vec<Row> {
    catalog.rows().collect()
}

fn from(rows: Vec<Row>) -> Result<Catalog, Mismatch> {
    Catalog::from_rows(rows.into_iter().map(Ok))
}

/// A catalog with a node that has 700 services, a second node, and most other kinds of records.
fn full() -> Catalog {
    let mut catalog = Catalog::default();
    let mut apply = |command| catalog.apply(command).0.unwrap();
    let node = |name: &str| Node { name: name.into(), ..Node::default() };
    for at in 0..700 {
        let service = Service { id: format!("s{at:03}").into(), name: "web".into(), ..Service::default() };
        let service = Some(service);
        apply(Command::Register(Box::new(Register { node: node("ash"), service, ..Register::default() })));
    }
    apply(Command::Register(Box::new(Register { node: node("birch"), ..Register::default() })));
    let coordinate = Coordinate { error: 0.5, ..Coordinate::origin() };
    let coordinate = NodeCoordinate { node: "birch".into(), segment: "x".into(), coordinate };
    apply(Command::Coordinates(vec![coordinate]));
    let session = Session { id: id(7), node: "birch".into(), ..Session::default() };
    apply(Command::Session(SessionWrite::Create(session.into())));
    for (number, session) in [(8, Some(id(7))), (9, None)] {
        let query = Query { id: id(number), name: format!("q{number}").into(), session, ..Query::default() };
        apply(Command::Query(QueryWrite::Create(query.into())));
    }
    let autopilot = Autopilot { min_quorum: 3, ..Autopilot::default() };
    apply(Command::Autopilot(SetAutopilot { autopilot, cas: None }));
    apply(Command::Kv(KvWrite { verb: KvVerb::Set, key: "k".into(), value: "v".into(), flags: 7 }));
    apply(Command::SetDatacenterId(id(10)));
    catalog
}

fn piece(number: u128, rows: &[Row]) -> Command {
    Command::Restore(Restore::Rows { id: id(number), rows: rows.into() })
}

#[test]
fn all_rows_are_restored() {
    let full = full();
    let rows = rows_of(&full);
    let widest = rows.iter().map(|row| match row {
        Row::Node(row) => row.services.len(),
        Row::MoreServices(services) => services.len(),
        _ => 0,
    });
    assert_eq!(widest.max(), Some(64), "services of a large node are split into several rows");
    let restored = from(rows.clone()).unwrap();
    restored.assert_consistent();
    assert_eq!(rows_of(&restored), rows);
}

#[test]
fn restore_becomes_visible_with_its_last_step() {
    let archive = full();
    let rows = rows_of(&archive);
    let mut catalog = Catalog::default();
    let node = Node { name: "old".into(), ..Node::default() };
    for meta in 0..archive.index() + 5 {
        let meta = Some(Map::from_iter([("m", Text::from(meta.to_string()))]));
        let node = Node { meta, ..node.clone() };
        catalog.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
    }
    catalog.apply(Command::SetDatacenterId(id(11))).0.unwrap();
    let (before, index) = (rows_of(&catalog), catalog.index());
    let (_, changes) = catalog.apply(Command::Restore(Restore::Begin { id: id(1) }));
    assert_eq!((changes.topics, changes.index), (vec![Topic::Restoring], index));
    for rows in rows.chunks(3) {
        let (reply, changes) = catalog.apply(piece(1, rows));
        assert!(!reply.unwrap().changed && changes.topics.is_empty());
        assert_eq!(rows_of(&catalog.without_restore()), before, "received rows are not visible yet");
        // An unfinished restore must be part of a snapshot.
        catalog = from(rows_of(&catalog)).unwrap();
        assert!(catalog.restoring().is_some());
    }
    let end = Restore::End { id: id(1), rows: rows.len() as u64 };
    let (reply, changes) = catalog.apply(Command::Restore(end));
    assert!(reply.unwrap().changed);
    assert_eq!(changes.topics, [Topic::Everything]);
    catalog.assert_consistent();
    assert_eq!(catalog.index(), index + 1, "the index rises even if the archive has a lower one");
    assert_eq!(
        catalog.table_index(Table::Kv),
        archive.table_index(Table::Kv),
        "table indexes come from the archive"
    );
    assert_eq!(rows.last(), Some(&Row::DatacenterId(id(10))));
    let restored = [&rows[1..rows.len() - 1], &[Row::DatacenterId(id(11))]].concat();
    assert_eq!(rows_of(&catalog)[1..], restored, "all rows but the datacenter ID come from the archive");
    assert!(catalog.restoring().is_none());
}

#[test]
fn datacenter_id_is_set_once_and_does_not_raise_the_index() {
    let mut catalog = full().without_restore();
    catalog.datacenter_id = None;
    let index = catalog.index();
    let mut set = |number| {
        let (reply, changes) = catalog.apply(Command::SetDatacenterId(id(number)));
        (reply.unwrap().answer, changes.index, changes.topics, catalog.datacenter_id())
    };
    assert_eq!(set(1), (Answer::Done, index, vec![Topic::DatacenterId], Some(id(1))));
    assert_eq!(set(2), (Answer::NotDone, index, vec![], Some(id(1))));
}

#[test]
fn restored_rows_determine_the_command_version() {
    let rows = rows_of(&full());
    let (id_row, older) = rows.split_last().unwrap();
    assert_eq!(piece(1, older).version(), 2);
    assert_eq!(piece(1, std::slice::from_ref(id_row)).version(), 3);
    assert_eq!(Command::SetDatacenterId(id(1)).version(), 3);
}

#[test]
fn incomplete_or_invalid_restore_changes_nothing() {
    let mut catalog = full();
    let before = rows_of(&catalog);
    let begin = |number| Command::Restore(Restore::Begin { id: id(number) });
    let end = |number, rows| Command::Restore(Restore::End { id: id(number), rows });
    let indexes = Row::Indexes(Indexes { index: 3, ..Indexes::default() });
    let refused = |catalog: &mut Catalog, command| {
        let (reply, changes) = catalog.apply(command);
        assert!(changes.topics.is_empty());
        reply.unwrap_err()
    };
    assert_eq!(refused(&mut catalog, piece(1, &before)), Refusal::OtherRestore, "no restore was started");
    catalog.apply(begin(1)).0.unwrap();
    catalog.apply(piece(1, &[indexes])).0.unwrap();
    catalog.apply(begin(2)).0.unwrap();
    assert_eq!(refused(&mut catalog, piece(1, &before)), Refusal::OtherRestore);
    assert_eq!(refused(&mut catalog, end(1, 1)), Refusal::OtherRestore);
    assert_eq!(refused(&mut catalog, end(2, 1)), Refusal::RowsMissing { rows: 1, arrived: 0 });
    assert_eq!(refused(&mut catalog, end(2, 0)), Refusal::OtherRestore, "a failed restore is finished");
    catalog.apply(begin(3)).0.unwrap();
    catalog.apply(piece(3, &before[1..2])).0.unwrap();
    assert!(matches!(refused(&mut catalog, end(3, 1)), Refusal::NoCatalog(_)));
    catalog.apply(begin(4)).0.unwrap();
    let (_, changes) = catalog.apply(Command::Restore(Restore::GiveUp));
    assert_eq!(changes.topics, [Topic::Restoring]);
    assert!(catalog.restoring().is_none());
    assert_eq!(rows_of(&catalog), before);
}

#[test]
fn inconsistent_rows_are_rejected() {
    let rows = rows_of(&full());
    let fault = |rows: Vec<Row>| from(rows).map(drop).unwrap_err().to_string();
    let without = |at: usize| {
        let mut rows = rows.clone();
        rows.remove(at);
        rows
    };
    let place = |is_it: fn(&Row) -> bool| rows.iter().position(is_it).unwrap();
    assert_eq!(fault(without(0)), "no row of indexes comes first");
    let first_node = place(|row| matches!(row, Row::Node(_)));
    assert_eq!(fault(without(first_node)), "services come before any node");
    let twice = [&rows[..=first_node + 1], &rows[first_node + 1..]].concat();
    assert_eq!(fault(twice), "the node \"ash\", or a service on it, comes twice or out of order");
    let service_entry = place(|row| matches!(row, Row::Group { .. }));
    let again =
        [&rows[..=first_node], &rows[service_entry..=service_entry], &rows[first_node + 1..]].concat();
    assert_eq!(fault(again), "the service \"web\" has two rows of its own");
    let mut last = rows.clone();
    last[0] = Row::Indexes(Indexes { index: u64::MAX - 1, ..Indexes::default() });
    assert_eq!(fault(last), "the index 18446744073709551614 is beyond any that a catalog comes to");
    let session = place(|row| matches!(row, Row::Session(_)));
    let mut without_node = rows.clone();
    without_node[session] = Row::Session(Session { node: "elm".into(), ..Session::default() }.into());
    assert_eq!(fault(without_node), "a session is on the node \"elm\", which is not there");
    assert!(fault(without(session)).ends_with(" is bound to a session that is not there"));
    let birch = place(|row| matches!(row, Row::Node(row) if &*row.node.name == "birch"));
    assert_eq!(fault(without(birch)), "a session is on the node \"birch\", which is not there");
    let mut bare = without(birch);
    bare.retain(|row| !matches!(row, Row::Session(_)));
    assert_eq!(fault(bare), "the node \"birch\" has a coordinate and is not there");
}

/// Otherwise any client could bootstrap the ACLs after an archive from before access control was restored.
#[test]
fn restore_of_an_archive_without_tokens_keeps_the_existing_ones() {
    let mut catalog = Catalog::default();
    let bootstrap = Bootstrap { accessor: id(5), secret: Secret("a".into()), now: 1, ..Bootstrap::default() };
    for write in [AclWrite::prepare(1), AclWrite::Bootstrap(Box::new(bootstrap))] {
        catalog.apply(Command::Acl(write)).0.unwrap();
    }
    let mut archive = Catalog::default();
    let node = Node { name: "ash".into(), ..Node::default() };
    archive.apply(Command::Register(Box::new(Register { node, ..Register::default() }))).0.unwrap();
    let rows = rows_of(&archive);
    catalog.apply(Command::Restore(Restore::Begin { id: id(1) })).0.unwrap();
    catalog.apply(piece(1, &rows)).0.unwrap();
    let end = Restore::End { id: id(1), rows: rows.len() as u64 };
    catalog.apply(Command::Restore(end)).0.unwrap();
    assert!(catalog.node("ash").is_some());
    assert!(catalog.token(id(5)).is_some());
    assert!(catalog.acl_reset_index().is_some());
}
