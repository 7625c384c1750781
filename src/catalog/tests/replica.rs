//! Tests of copies: whatever a follower misses, it ends with the same rows and indexes as the original.

use std::collections::BTreeSet;

use super::{model::any_command, *};
use crate::{Query, QueryWrite};

const DATACENTER: Uuid = Uuid::from_u128(7);

/// Returns all rows and indexes that a replica has.
fn copied(catalog: &Catalog) -> (Indexes, Vec<ReplicaRow>) {
    let keys: BTreeSet<RowKey> = catalog.row_keys().collect();
    (catalog.indexes(), keys.iter().filter_map(|key| catalog.replica_row(key)).collect())
}

/// Returns a complete copy.
fn copy(catalog: &Catalog) -> Catalog {
    let (mut copy, (indexes, rows)) = (Catalog::default(), copied(catalog));
    copy.merge(DATACENTER, &indexes, rows).unwrap();
    copy
}

/// Sends the changes since the last call. Returns `false` if the journal does not reach back so far.
fn follow(follower: &mut Catalog, catalog: &Catalog, journal: &Journal) -> bool {
    let Some(changed) = journal.since(follower.index()) else { return false };
    let rows = changed.iter().filter_map(|key| catalog.replica_row(key));
    follower.merge(DATACENTER, &catalog.indexes(), rows).unwrap();
    true
}

fn random_command(random: &mut fastrand::Rng) -> Command {
    if random.u8(..5) > 0 {
        return any_command(random);
    }
    let name = ["a", "b", "c", ""][random.usize(..4)].into();
    let query = Query { id: Uuid::from_u128(random.u128(1..4)), name, ..Query::default() };
    Command::Query(match random.u8(..4) {
        0 => QueryWrite::Delete(query.id),
        _ => QueryWrite::Create(Box::new(query)),
    })
}

#[test]
fn follower_has_the_same_rows_and_indexes() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut catalog, mut journal) = (Catalog::default(), Journal::default());
        let mut followers = [Catalog::default(), Catalog::default()];
        for _ in 0..120 {
            let (_, changes) = catalog.apply(random_command(&mut random));
            journal.add(&changes);
            for follower in &mut followers {
                if random.u8(..5) > 0 {
                    continue;
                }
                if random.u8(..20) == 0 {
                    *follower = copy(&catalog);
                }
                assert!(follow(follower, &catalog, &journal));
                follower.assert_consistent();
                assert_eq!(copied(follower), copied(&catalog), "seed {seed}");
            }
        }
        assert_eq!(copied(&copy(&catalog)), copied(&catalog), "seed {seed}");
    }
}

/// Client agents receive the catalogs of other datacenters from replicas on their servers.
#[test]
fn follower_of_a_replica_has_the_same_rows_and_indexes() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut catalog, mut journal) = (Catalog::default(), Journal::default());
        let (mut replica, mut changes_of_replica) = (Catalog::default(), Journal::default());
        let mut follower = Catalog::default();
        for _ in 0..120 {
            let (_, changes) = catalog.apply(random_command(&mut random));
            journal.add(&changes);
            if random.u8(..3) == 0 {
                let changed = journal.since(replica.index()).unwrap();
                let rows: Vec<_> = changed.iter().filter_map(|key| catalog.replica_row(key)).collect();
                let received = rows.iter().map(ReplicaRow::key).collect::<Vec<_>>();
                let mut update = ReplicaUpdate::new(replica);
                update.add(rows).unwrap();
                let changes;
                (replica, changes) = update.finish(DATACENTER, &catalog.indexes()).unwrap();
                changes_of_replica.add_rows(catalog.index(), [received, changes.rows].concat());
            }
            if random.u8(..5) == 0 {
                assert!(follow(&mut follower, &replica, &changes_of_replica));
                assert_eq!(copied(&follower), copied(&replica), "seed {seed}");
            }
        }
    }
}

#[test]
fn instances_in_a_copy_have_the_same_health() {
    for seed in 0..50 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut catalog = Catalog::default();
        (0..60).for_each(|_| drop(catalog.apply(random_command(&mut random))));
        let health = |catalog: &Catalog| -> Vec<(Key, Health)> {
            let instances = catalog.services().flat_map(|service| service.instances());
            instances.map(|instance| (instance.service.id.clone(), instance.health)).collect()
        };
        assert_eq!(health(&copy(&catalog)), health(&catalog), "seed {seed}");
    }
}

#[test]
fn change_of_an_output_changes_only_indexes() {
    let mut catalog = fixture();
    let failing = |output: &str| {
        let check = Check { output: output.into(), ..check("c-web", "web", "critical") };
        register(node("ash"), Some(service("web", "web")), vec![check])
    };
    let changed = catalog.apply(failing("a")).1;
    assert!(changed.rows.contains(&RowKey::Instance("ash".into(), "web".into())));
    let changed = catalog.apply(failing("b")).1;
    assert!(changed.rows.contains(&RowKey::Service("web".into())));
    assert!(changed.rows.iter().all(RowKey::is_only_index));
}

/// A blocking query at a client agent waits for changes of the replica, also if the replica does not show them.
#[test]
fn change_of_an_output_wakes_readers_of_a_copy() {
    let (mut catalog, mut journal) = (fixture(), Journal::default());
    let check = |output: &str| {
        let check = Check { output: output.into(), ..check("disk", "", "passing") };
        register(node("ash"), None, vec![check])
    };
    catalog.apply(check("a")).0.unwrap();
    let mut follower = copy(&catalog);
    journal.add(&catalog.apply(check("b")).1);
    let rows = journal.since(follower.index()).unwrap();
    let rows = rows.iter().filter_map(|key| catalog.replica_row(key));
    let changes = follower.merge(DATACENTER, &catalog.indexes(), rows).unwrap();
    for topic in [Topic::Checks, Topic::NodeChecks("ash".into()), Topic::State(Status::Passing)] {
        assert!(changes.contains(&topic), "{topic:?}");
    }
}

#[test]
fn journal_forgets_the_oldest_changes() {
    let mut journal = Journal::default();
    let change = |index: u64| {
        let rows = vec![RowKey::Service(index.to_string().into()), RowKey::Service("web".into())];
        Changes { index, rows, ..Changes::default() }
    };
    (1..=70_000).for_each(|index| journal.add(&change(index)));
    // `web` counts once.
    assert_eq!(journal.since(70_000 - 65_535 - 1), None);
    assert_eq!(journal.since(70_000 - 65_535).unwrap().len(), 65_536);
    assert!(journal.since(70_000).unwrap().is_empty());
    let replaced = Changes { index: 70_001, topics: vec![Topic::Everything], ..Changes::default() };
    journal.add(&replaced);
    assert_eq!(journal.since(70_000), None);
    assert!(journal.since(70_001).unwrap().is_empty());
}

#[test]
fn journal_has_fewer_rows_if_names_are_long() {
    let mut journal = Journal::new(100);
    for index in 1..=50 {
        journal.add_rows(index, vec![RowKey::Service(format!("{index:05120}").into())]);
    }
    assert_eq!((journal.since(39), journal.since(40).map(|rows| rows.len())), (None, Some(10)));
}

/// Rows that do not fit are an error and not a panic.
#[test]
fn wrong_rows_are_rejected() {
    let catalog = fixture();
    let (indexes, rows) = copied(&catalog);
    for missing in 0..rows.len() {
        let mut some = rows.clone();
        some.remove(missing);
        let _result = Catalog::default().merge(DATACENTER, &indexes, some);
    }
    let orphan = rows.iter().filter(|row| matches!(row, ReplicaRow::Instance { .. })).cloned();
    assert!(Catalog::default().merge(DATACENTER, &indexes, orphan).is_err());
    let far = Indexes { index: u64::MAX, ..indexes };
    assert!(Catalog::default().merge(DATACENTER, &far, rows).is_err());
}

#[test]
fn node_from_another_catalog_changes_no_indexes() {
    let (mut catalog, mut other) = (copy(&fixture()), Catalog::default());
    for name in ["web", "new"] {
        other.apply(register(node("ash"), Some(service(name, name)), vec![])).0.unwrap();
    }
    let indexes = |catalog: &Catalog| {
        (catalog.indexes(), catalog.node("ash").unwrap().index(), catalog.service("web").unwrap().index())
    };
    let before = indexes(&catalog);
    catalog.copy_node_from(&other, &"ash".into());
    assert_eq!(indexes(&catalog), before);
    assert_eq!(catalog.service("new").unwrap().index(), catalog.index());
    assert!(catalog.service("db").is_none());
}

#[test]
fn instances_of_different_batches_share_equal_texts_and_empty_lists() {
    let mut replica = Catalog::default();
    for name in ["api", "web"] {
        let (node, tags) = (Node { name: name.into(), ..Node::default() }, ["blue".into()].into());
        let service = Service {
            id: name.into(),
            name: name.into(),
            tags,
            socket_path: "".into(),
            ..Service::default()
        };
        let rows = [
            ReplicaRow::Node { node: node.into(), index: 1, checks: vec![] },
            ReplicaRow::Instance { node: name.into(), service: service.into(), checks: vec![], index: 1 },
        ];
        // An agent applies each batch to a clone.
        replica = replica.clone();
        replica.merge(Uuid::nil(), &crate::Indexes::default(), rows).unwrap();
    }
    let [api, web] = ["api", "web"].map(|name| replica.node(name).unwrap().instance(name).unwrap());
    assert!(std::sync::Arc::ptr_eq(&api.service.tags[0], &web.service.tags[0]));
    assert!(std::sync::Arc::ptr_eq(&api.service.socket_path, &web.service.socket_path));
    assert!(std::sync::Arc::ptr_eq(&api.checks, &web.checks));
    assert_eq!(replica.row_count(), 6);
}
