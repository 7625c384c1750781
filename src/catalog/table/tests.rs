//! Tests that the declaration of the table `Notes` gives it all that a table needs.

use std::collections::{BTreeSet, HashMap};

use uuid::Uuid;

use super::*;
use crate::{
    Command, Indexes, Journal, PermittedCatalog, ReplicaRow, Restore, Row, RowKey, Topic, msgpack,
    table::note::Note, tests::permitted::authorization,
};

fn with_notes(services: &[&str]) -> Catalog {
    let mut catalog = Catalog::default();
    services.iter().for_each(|service| drop(catalog.apply(Note::write(service, "a")).0.unwrap()));
    catalog
}

/// A default would let a new table compile without its rights or its distribution.
#[test]
fn declaration_has_no_defaults() {
    let (_, rest) = include_str!("mod.rs").split_once("pub trait Record").unwrap();
    let lines = rest.lines().skip(1).take_while(|line| *line != "}").map(str::trim);
    let items: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with("//")).collect();
    assert!(items.iter().any(|item| item.starts_with("fn right(")));
    assert_eq!(items.iter().find(|item| !item.ends_with(';') || item.contains(" = ")), None);
}

#[test]
fn new_tables_have_a_new_version_and_a_name_that_fits_into_a_url() {
    for table in TABLES.iter().filter(|table| Indexes::default().field(table.table).is_none()) {
        assert!(table.version > OWN_ENCODINGS_VERSION, "older agents cannot read {}", table.id);
        assert!(table.name != ACLS && table.name.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    }
}

#[test]
fn write_raises_the_index_and_reports_topics_and_rows() {
    let (mut catalog, key) = (with_notes(&["web", "db"]), RecordKey::Notes("web".into()));
    let needs = catalog.needs(&Note::delete("web"));
    assert_eq!(
        needs[0].any_of[0].borrowed(),
        Right::new(crate::acl::Resource::Service, Operation::Write, "web")
    );
    let (_, changes) = catalog.apply(Note::write("web", "b"));
    assert_eq!(changes.topics, [Topic::Table(Table::Notes), Topic::Record(key.clone())]);
    assert_eq!(changes.rows, [RowKey::Record(key)]);
    assert_eq!((catalog.table_index(Table::Notes), catalog.notes["web"].indexes()), (3, [1, 3]));
    assert!(!catalog.apply(Note::write("web", "b")).0.unwrap().changed, "an equal record is not a change");
    assert_eq!(catalog.apply(Note::write("web", "")).0, Err(Refusal::Record("a note has no text".into())));
    catalog.apply(Note::delete("db")).0.unwrap();
    assert_eq!((Note::list(&catalog), catalog.index()), (vec!["web:b:ann".into()], 4));
    catalog.assert_consistent();
}

#[test]
fn restore_replaces_the_records_and_needs_their_version() {
    let (archive, mut catalog, id) = (with_notes(&["web", "db"]), with_notes(&["pay"]), Uuid::nil());
    let rows: Arc<[Row]> = archive.rows().collect();
    let count = rows.len() as u64;
    let steps = [Restore::Begin { id }, Restore::Rows { id, rows }, Restore::End { id, rows: count }];
    let steps = steps.map(Command::Restore);
    assert_eq!(steps.each_ref().map(Command::version), [2, 5, 2]);
    for step in steps {
        catalog.apply(msgpack::decode(&msgpack::encode(&step).unwrap()).unwrap()).0.unwrap();
    }
    assert_eq!(Note::list(&catalog), ["db:a:ann", "web:a:ann"]);
    assert_eq!((catalog.table_index(Table::Notes), catalog.version()), (2, 5));
}

#[test]
fn token_sees_only_its_records_and_not_even_the_keys_of_others() {
    let rule = |kind: &str, name: &str| format!(r#"{kind} "{name}" {{ policy = "read" }} "#);
    let cases = [
        (rule("node_prefix", "") + &rule("service_prefix", ""), &["db", "web"][..]),
        (rule("node_prefix", "") + &rule("service", "web"), &["web"]),
        (rule("node", "oak") + &rule("service", "web"), &["web"]),
        (rule("node", "oak") + &rule("query_prefix", "") + r#"acl = "write""#, &[]),
    ];
    for (rules, visible) in cases {
        let caller = authorization(&rules);
        assert_eq!(caller.check_table(RecordKey::Notes("".into()).table()).is_ok(), visible.len() == 2);
        let mut permitted = PermittedCatalog::new(caller.clone(), caller.read_scope());
        let is_woken = permitted.own_topics().is_none_or(|topics| topics.contains(&Table::Notes.topic()));
        assert_eq!(is_woken, !visible.is_empty(), "{rules}");
        let (mut original, mut journal, mut known) = (Catalog::default(), Journal::default(), None);
        for (text, is_deleted) in [("a", false), ("b", false), ("b", true)] {
            for service in ["web", "db"] {
                let command = if is_deleted { Note::delete(service) } else { Note::write(service, text) };
                journal.add(&original.apply(command).1);
            }
            let changed = known.replace(original.index()).and_then(|index| journal.since(index));
            let (part, rows) = permitted.update(&original, changed).unwrap();
            let keys = visible.iter().map(|service| RowKey::Record(RecordKey::Notes((*service).into())));
            assert_eq!(BTreeSet::from_iter(rows), keys.collect(), "{rules}");
            let notes = visible.iter().filter(|_| !is_deleted).map(|service| format!("{service}:{text}:ann"));
            assert_eq!(Note::list(&part), notes.collect::<Vec<_>>(), "{rules}");
            for service in visible.iter().filter(|_| !is_deleted) {
                let row = part.replica_row(&RowKey::Record(RecordKey::Notes((*service).into())));
                let Some(ReplicaRow::Record(AnyRecord::Notes(note))) = row else { panic!("{row:?}") };
                assert_eq!((&*note.text, &*note.author), (text, ""), "replicas have no authors");
            }
        }
    }
}

#[test]
fn replicas_get_no_row_of_a_table_that_only_servers_have() {
    let mut catalog = Catalog::default();
    let (_, changes) = catalog.apply(Command::Acl(crate::AclWrite::prepare(1)));
    let token = RowKey::Record(RecordKey::AclTokens(crate::ANONYMOUS));
    assert_eq!((changes.rows, catalog.replica_row(&token)), (vec![], None));
}

#[test]
fn other_datacenter_copies_only_the_changes() {
    let (mut primary, mut copy) = (with_notes(&["web", "db", "pay"]), with_notes(&["old"]));
    let (mut index, mut known) = (0, HashMap::new());
    for (change, sent) in
        [(Note::write("web", "b"), 3), (Note::delete("db"), 0), (Note::write("new", "c"), 1)]
    {
        primary.apply(change).0.unwrap();
        let bytes = msgpack::encode(&primary.export("Notes", index, None)).unwrap();
        let export = Export::decode("Notes", &bytes).unwrap().unwrap();
        assert_eq!((export.is_complete(&known), export.records.len()), (true, sent));
        let (deleted, records) = export.difference("Notes", &copy);
        copy.apply(Command::copy("Notes", deleted, records)).0.unwrap();
        assert_eq!(Note::list(&copy), Note::list(&primary));
        (index, known) = (export.index(), export.keys.into_iter().collect());
    }
    assert_eq!(primary.export("Notes", index, None), None);
    // An older primary datacenter ignores the name. Its response must not count as an empty table.
    assert!(Export::decode("Notes", &msgpack::encode(&primary.export_acls(0, true)).unwrap()).is_err());
}
