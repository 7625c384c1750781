//! Tests of keys, sessions, locks and transactions, and a comparison with a simple model.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

const SECOND: i64 = 1_000_000_000;

fn id(number: u128) -> Uuid {
    Uuid::from_u128(number)
}

fn kv(verb: KvVerb, key: &str, value: &str) -> Command {
    Command::Kv(KvWrite { verb, key: key.into(), value: value.into(), flags: 0 })
}

fn set(key: &str, value: &str) -> Command {
    kv(KvVerb::Set, key, value)
}

fn session(number: u128, node: &str, checks: &[&str]) -> Session {
    let checks: Vec<Text> = checks.iter().map(|check| Text::from(*check)).collect();
    Session {
        id: id(number),
        node: node.into(),
        lock_delay: 15 * SECOND,
        node_checks: Some(checks.into()),
        ..Session::default()
    }
}

fn create(session: Session) -> Command {
    Command::Session(SessionWrite::Create(Box::new(session)))
}

fn destroy(number: u128) -> Command {
    Command::Session(SessionWrite::Destroy(id(number)))
}

fn op(verb: &str, key: &str, value: &str) -> Op {
    Op::Kv(KvOp { verb: verb.into(), key: key.into(), value: value.into(), ..KvOp::default() })
}

/// Applies a command. Returns its result and the index of the catalog as text.
fn apply(catalog: &mut Catalog, command: Command) -> String {
    let (reply, changes) = catalog.apply(command);
    catalog.assert_consistent();
    match reply {
        Ok(applied) => {
            let word = if applied.answer == Answer::NotDone { "false" } else { "true" };
            format!("{word} {}", changes.index)
        }
        Err(refusal) => refusal.to_string(),
    }
}

fn describe(catalog: &Catalog, key: &str) -> String {
    catalog.entry(key.as_bytes()).map_or("-".into(), |entry| {
        let holder = entry.session.map_or(0, |session| session.as_u128());
        format!("{} {holder} {} {}", entry.value, entry.lock_index, entry.modified)
    })
}

#[test]
fn key_is_written_only_if_the_condition_is_met() {
    let mut catalog = Catalog::default();
    let table = [
        (set("a", "1"), "true 1", "1 0 0 1"),
        (set("a", "1"), "true 1", "1 0 0 1"),
        (kv(KvVerb::Cas(0), "a", "2"), "false 1", "1 0 0 1"),
        (kv(KvVerb::Cas(1), "a", "2"), "true 2", "2 0 0 2"),
        (kv(KvVerb::Cas(1), "a", "3"), "false 2", "2 0 0 2"),
        (kv(KvVerb::DeleteCas(1), "a", ""), "false 2", "2 0 0 2"),
        (kv(KvVerb::DeleteCas(0), "a", ""), "false 2", "2 0 0 2"),
        (kv(KvVerb::DeleteCas(2), "a", ""), "true 3", "-"),
        (kv(KvVerb::DeleteCas(9), "a", ""), "true 3", "-"),
        (kv(KvVerb::Delete, "a", ""), "true 3", "-"),
        (kv(KvVerb::Cas(0), "a", "4"), "true 4", "4 0 0 4"),
        (set("", "1"), "Missing key name", "4 0 0 4"),
    ];
    for (number, (command, wanted, entry)) in table.into_iter().enumerate() {
        assert_eq!((&*apply(&mut catalog, command), &*describe(&catalog, "a")), (wanted, entry), "{number}");
    }
}

#[test]
fn lock_has_one_holder_and_is_released_with_its_session() {
    let mut catalog = fixture();
    let base = catalog.index();
    for number in [1, 2] {
        catalog.apply(create(session(number, "ash", &[]))).0.unwrap();
    }
    let at = |more: u64| base + 2 + more;
    let lock = |number: u128, value: &str| kv(KvVerb::Lock(id(number)), "l", value);
    let unlock = |number: u128| kv(KvVerb::Unlock(id(number)), "l", "u");
    assert_eq!(apply(&mut catalog, lock(7, "x")), format!("invalid session \"{}\"", id(7)));
    assert_eq!(apply(&mut catalog, lock(1, "x")), format!("true {}", at(1)));
    assert_eq!(
        apply(&mut catalog, lock(1, "x")),
        format!("true {}", at(1)),
        "locking again with an equal value changes nothing"
    );
    assert_eq!(apply(&mut catalog, lock(1, "y")), format!("true {}", at(2)));
    assert_eq!(
        describe(&catalog, "l"),
        format!("y 1 1 {}", at(2)),
        "a second lock by the same session is not counted"
    );
    assert_eq!(apply(&mut catalog, lock(2, "z")), format!("false {}", at(2)));
    assert_eq!(apply(&mut catalog, unlock(2)), format!("false {}", at(2)));
    assert_eq!(
        apply(&mut catalog, set("l", "plain")),
        format!("true {}", at(3)),
        "other clients can write a locked key"
    );
    assert_eq!(describe(&catalog, "l"), format!("plain 1 1 {}", at(3)), "a write does not release the lock");
    assert_eq!(apply(&mut catalog, unlock(1)), format!("true {}", at(4)));
    assert_eq!(
        apply(&mut catalog, lock(2, "z")),
        format!("true {}", at(5)),
        "an unlock starts no lock delay"
    );
    assert_eq!(describe(&catalog, "l"), format!("z 2 2 {}", at(5)));
    assert_eq!(apply(&mut catalog, destroy(2)), format!("true {}", at(6)));
    assert_eq!(describe(&catalog, "l"), format!("z 0 2 {}", at(6)));
    assert_eq!(
        apply(&mut catalog, lock(1, "w")),
        format!("false {}", at(6)),
        "the end of the session started a lock delay"
    );
    let delay = catalog.lock_delay(b"l").unwrap();
    assert_eq!((delay.since, delay.nanos), (at(6), 15 * SECOND as u64));
    catalog.apply(Command::EndLockDelays(vec![("l".into(), 1)])).0.unwrap();
    assert_eq!(catalog.lock_delay(b"l"), Some(delay), "an outdated index does not end the delay");
    catalog.apply(Command::EndLockDelays(vec![("l".into(), at(6))])).0.unwrap();
    assert_eq!(apply(&mut catalog, lock(1, "w")), format!("true {}", at(8)));
}

#[test]
fn session_ends_with_its_node_or_a_check() {
    let on_ash = |checks: &[&str]| create(session(1, "Ash", checks));
    let critical = |id: &str, of: &str| register(node("ash"), None, vec![check(id, of, "critical")]);
    let warning = |id: &str, of: &str| register(node("ash"), None, vec![check(id, of, "warning")]);
    let table = [
        (vec!["c-node"], warning("c-node", ""), true),
        (vec!["C-NODE"], critical("c-node", ""), false),
        (vec!["c-web"], critical("c-web", "web"), false),
        (vec!["c-web"], critical("c-node", ""), true),
        // The check moves from the service to the node. It exists all the time, so the session does not end.
        (vec!["c-web"], warning("c-web", ""), true),
        (vec!["c-web"], critical("c-web", ""), false),
        (vec!["c-web"], deregister("ash", Target::Service("web".into())), false),
        (vec!["c-node"], deregister("ash", Target::Service("web".into())), true),
        (vec!["c-node"], deregister("ASH", Target::Check("c-node".into())), false),
        (vec![], deregister("ash", Target::Node), false),
        (vec![], deregister("birch", Target::Node), true),
        (vec![], destroy(1), false),
        (vec![], destroy(2), true),
    ];
    for (checks, command, survives) in table {
        let mut catalog = fixture();
        catalog.apply(on_ash(&checks)).0.unwrap();
        catalog.apply(kv(KvVerb::Lock(id(1)), "l", "")).0.unwrap();
        let at = catalog.table_index(Table::Sessions);
        let text = format!("{checks:?} {command:?}");
        let changes = catalog.apply(command).1;
        catalog.assert_consistent();
        assert_eq!(catalog.session(id(1)).is_some(), survives, "{text}");
        assert_eq!(catalog.entry(b"l").unwrap().session.is_some(), survives, "{text}");
        assert_eq!(catalog.table_index(Table::Sessions) > at, !survives, "{text}");
        assert_eq!(changes.topics.contains(&Topic::Session(id(1))), !survives, "{text}");
    }
}

#[test]
fn session_requires_an_existing_node_and_healthy_checks() {
    let mut catalog = fixture();
    let refused = |catalog: &mut Catalog, session| apply(catalog, create(session));
    assert_eq!(refused(&mut catalog, session(1, "oak", &[])), "Missing node registration");
    assert_eq!(refused(&mut catalog, session(1, "ash", &["none"])), "Missing check 'none' registration");
    assert_eq!(refused(&mut catalog, session(1, "birch", &["c-web"])), "Missing check 'c-web' registration");
    catalog.apply(register(node("ash"), None, vec![check("c-web", "web", "critical")])).0.unwrap();
    assert_eq!(refused(&mut catalog, session(1, "ash", &["c-web"])), "Check 'c-web' is in critical state");
    assert_eq!(catalog.sessions().count(), 0);
}

#[test]
fn session_with_delete_behavior_deletes_its_keys() {
    let mut catalog = fixture();
    let deleting = Session { behavior: Behavior::Delete, ..session(1, "ash", &[]) };
    catalog.apply(create(Session { lock_delay: -SECOND, ..deleting })).0.unwrap();
    catalog.apply(kv(KvVerb::Lock(id(1)), "l", "")).0.unwrap();
    catalog.apply(destroy(1)).0.unwrap();
    assert!(catalog.entry(b"l").is_none() && catalog.lock_delay(b"l").is_none());
    assert_eq!(
        catalog.entries_index(b"l", |_| true),
        catalog.index(),
        "the tombstone has the index of the deletion"
    );
}

/// The index of a prefix includes deletions until their tombstones are removed.
#[test]
fn prefix_index_covers_changes_and_deletions() {
    let mut catalog = catalog([set("a/1", ""), set("a/2", ""), set("b", "")]);
    let index = |catalog: &Catalog, prefix: &str| catalog.entries_index(prefix.as_bytes(), |_| true);
    assert_eq!((index(&catalog, "a/"), index(&catalog, "b"), index(&catalog, "")), (2, 3, 3));
    assert_eq!(catalog.entries_index(b"a/", |key| key != b"a/2"), 1, "a hidden key does not count");
    assert_eq!(index(&catalog, "none"), 3, "an empty prefix range reports the index of the whole store");
    catalog.apply(kv(KvVerb::Delete, "a/2", "")).0.unwrap();
    assert_eq!((index(&catalog, "a/"), catalog.entry_index(b"a/2")), (4, 4));
    catalog.apply(kv(KvVerb::DeleteTree, "none", "")).0.unwrap();
    assert_eq!(catalog.index(), 4, "a deletion without a match changes nothing");
    let changes = catalog.apply(kv(KvVerb::DeleteTree, "a/", "")).1;
    assert_eq!((index(&catalog, "a/"), index(&catalog, "b")), (5, 3));
    assert!(changes.topics.contains(&Topic::Kv("a/1".into())), "each deleted key is reported");
    assert_eq!(catalog.tombstones().map(|(key, _)| key.to_string()).collect::<Vec<_>>(), ["a/", "a/2"]);
    catalog.apply(Command::ForgetTombstones { upto: 4 }).0.unwrap();
    assert_eq!(catalog.tombstones().count(), 1);
    assert_eq!(
        (catalog.index(), index(&catalog, "")),
        (6, 5),
        "removing tombstones does not lower the index of the table"
    );
}

#[test]
fn failed_transaction_changes_nothing() {
    let mut catalog = fixture();
    let before = catalog.index();
    let what = |catalog: &mut Catalog, ops: Vec<Op>| match catalog.apply(Command::Txn(ops)).0 {
        Ok(Applied { answer: Answer::Found(found), .. }) => format!("{} found", found.len()),
        Ok(other) => format!("{other:?}"),
        Err(Refusal::Txn(faults)) => {
            faults.iter().map(|fault| format!("{} {}", fault.at, fault.what)).collect::<Vec<_>>().join("; ")
        }
        Err(other) => other.to_string(),
    };
    let ops = vec![op("set", "a", "1"), op("get", "none", ""), op("zap", "a", ""), op("get", "", "")];
    assert_eq!(
        what(&mut catalog, ops),
        "1 key \"none\" doesn't exist; 2 unknown KV verb \"zap\"; 3 Must provide key"
    );
    assert_eq!((catalog.index(), describe(&catalog, "a")), (before, "-".into()));
    let ops = vec![op("set", "a", "1"), op("set", "b", "2"), op("get", "a", ""), op("delete", "b", "")];
    assert_eq!(what(&mut catalog, ops), "3 found");
    assert_eq!((catalog.index(), describe(&catalog, "a")), (before + 1, format!("1 0 0 {}", before + 1)));
    catalog.assert_consistent();
    let (reply, changes) = catalog.apply(Command::Txn(vec![op("set", "a", "1"), op("delete", "none", "")]));
    assert!(reply.is_ok() && changes.topics.is_empty(), "a transaction without changes reports no topics");
    let service_op = |verb: &str, node: &str, id: &str| Op::Service {
        verb: verb.into(),
        node: node.into(),
        service: Box::new(service(id, id)),
    };
    assert_eq!(what(&mut catalog, vec![service_op("set", "oak", "api")]), "0 Missing node registration");
    let oak = Op::Node { verb: "set".into(), node: Box::new(node("oak")) };
    assert_eq!(what(&mut catalog, vec![oak, service_op("set", "oak", "api")]), "2 found");
    assert!(catalog.service("api").is_some());
    let stale = Op::Node { verb: "cas".into(), node: Box::new(node("oak")) };
    assert_eq!(what(&mut catalog, vec![stale]), "0 failed to set node \"oak\", index is stale");
    assert_eq!(what(&mut catalog, vec![service_op("delete", "oak", "api")]), "0 found");
    assert!(catalog.service("api").is_none());
    let on = Check { node: "oak".into(), ..check("c", "api", "passing") };
    let checked = Op::Check { verb: "set".into(), check: Box::new(on) };
    assert_eq!(what(&mut catalog, vec![checked]), "0 Missing service registration");
}

#[test]
fn dry_run_changes_nothing() {
    let catalog = catalog([set("a", "1"), set("a/b", "2")]);
    let found = catalog.dry_run(vec![
        op("get-tree", "a", ""),
        op("get-or-empty", "none", ""),
        op("check-not-exists", "c", ""),
    ]);
    assert_eq!(found.unwrap().len(), 3);
    assert_eq!(catalog.dry_run(vec![op("set", "c", "")]).unwrap().len(), 1);
    assert!(catalog.entry(b"c").is_none());
}

/// Records of every kind can be restored, and are found by the same lookups.
#[test]
fn keys_sessions_and_delays_are_restored() {
    let mut grown = fixture();
    for command in [
        create(session(1, "ash", &["c-node"])),
        create(session(2, "birch", &[])),
        kv(KvVerb::Lock(id(1)), "l/1", "x"),
        kv(KvVerb::Lock(id(2)), "l/2", "y"),
        set("gone", ""),
        kv(KvVerb::Delete, "gone", ""),
        destroy(2),
    ] {
        grown.apply(command).0.unwrap();
    }
    let rows = |catalog: &Catalog| -> Vec<String> {
        catalog.rows().map(|row| serde_json::to_string(&row).unwrap()).collect()
    };
    let read = |row: &String| serde_json::from_str::<Row>(row).unwrap();
    let again = Catalog::from_rows(rows(&grown).iter().map(|row| Ok::<Row, Mismatch>(read(row)))).unwrap();
    again.assert_consistent();
    assert_eq!(rows(&again), rows(&grown));
    assert_eq!(again.locked_keys(id(1)).count(), 1);
    assert!(again.lock_delay(b"l/2").is_some());
    let without_sessions =
        rows(&grown).iter().filter(|row| !row.contains("Session")).map(read).collect::<Vec<_>>();
    let fault = Catalog::from_rows(without_sessions.into_iter().map(Ok::<Row, Mismatch>)).err();
    assert_eq!(fault, Some(Mismatch::NoHolder("l/1".into())));
}

/// A simple model of keys, sessions and locks.
#[derive(Default)]
struct Model {
    entries: BTreeMap<String, (String, u128, u64)>,
    sessions: BTreeSet<u128>,
    delays: BTreeSet<String>,
}

impl Model {
    fn kv(&mut self, verb: KvVerb, key: &str, value: &str, modified: u64) -> bool {
        let former = self.entries.get(key).cloned();
        let (_, holder, locks) = former.clone().unwrap_or_default();
        let entry = match verb {
            KvVerb::Set => (value.to_string(), holder, locks),
            KvVerb::Cas(index) if index == modified => (value.to_string(), holder, locks),
            KvVerb::Lock(session) if holder == session.as_u128() => (value.to_string(), holder, locks),
            KvVerb::Lock(session) if holder == 0 && !self.delays.contains(key) => {
                (value.to_string(), session.as_u128(), locks + 1)
            }
            KvVerb::Unlock(session) if holder == session.as_u128() => (value.to_string(), 0, locks),
            KvVerb::Delete => {
                self.entries.remove(key);
                return true;
            }
            KvVerb::DeleteTree => {
                self.entries.retain(|other, _| !other.starts_with(key));
                return true;
            }
            _ => return false,
        };
        self.entries.insert(key.into(), entry);
        true
    }

    fn destroy(&mut self, session: u128) {
        if self.sessions.remove(&session) {
            for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.1 == session) {
                entry.1 = 0;
                self.delays.insert(key.clone());
            }
        }
    }
}

#[test]
fn keys_and_locks_agree_with_a_naive_model() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut catalog, mut model) = (fixture(), Model::default());
        for step in 0..60 {
            let key = ["a", "a/b", "a/c", "b"][random.usize(..4)];
            let value = ["1", "2"][random.usize(..2)];
            let holder = random.u128(1..4);
            let modified = catalog.entry(key.as_bytes()).map_or(0, |entry| entry.modified);
            let verb = match random.u8(..10) {
                0 => {
                    catalog.apply(create(session(holder, "ash", &[]))).0.unwrap();
                    model.sessions.insert(holder);
                    continue;
                }
                1 => {
                    catalog.apply(destroy(holder)).0.unwrap();
                    model.destroy(holder);
                    continue;
                }
                2 => {
                    let since = catalog.lock_delay(key.as_bytes()).map_or(0, |delay| delay.since);
                    catalog.apply(Command::EndLockDelays(vec![(key.into(), since)])).0.unwrap();
                    model.delays.remove(key);
                    continue;
                }
                3 => KvVerb::Cas(if random.bool() { modified } else { 1 }),
                4 | 5 => KvVerb::Lock(id(holder)),
                6 => KvVerb::Unlock(id(holder)),
                7 => KvVerb::Delete,
                8 if random.u8(..4) == 0 => KvVerb::DeleteTree,
                _ => KvVerb::Set,
            };
            let reply = catalog.apply(kv(verb, key, value)).0;
            catalog.assert_consistent();
            let unknown =
                matches!(verb, KvVerb::Lock(session) if !model.sessions.contains(&session.as_u128()));
            assert_eq!(reply.is_err(), unknown, "{seed} {step} {verb:?}");
            if let Ok(applied) = reply {
                let done = model.kv(verb, key, value, modified);
                assert_eq!(applied.answer == Answer::Done, done, "{seed} {step} {verb:?} {key}");
            }
            let is = |entry: &Arc<Entry>| {
                let holder = entry.session.map_or(0, |session| session.as_u128());
                (entry.key.to_string(), (entry.value.to_string(), holder, entry.lock_index))
            };
            let entries: BTreeMap<_, _> = catalog.entries_under(b"").map(is).collect();
            assert_eq!(entries, model.entries, "{seed} {step} {verb:?} {key}");
        }
    }
}
