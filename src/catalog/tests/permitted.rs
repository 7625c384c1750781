//! Tests of the part of a catalog that a token may read.

use std::collections::BTreeSet;

use super::{model::any_command, *};
use crate::acl::{DefaultPolicy, Resource, Right};

const SECRET: &str = "11111111-0000-4000-8000-000000000000";

/// Returns what a token with these rules may do.
pub(crate) fn authorization(rules: &str) -> Authorization {
    let policy =
        Policy { id: Uuid::from_u128(1), name: "p".into(), rules: rules.into(), ..Policy::default() };
    let token = TokenWrite {
        accessor: Uuid::from_u128(1 << 100),
        secret: Secret(SECRET.into()),
        policies: vec![Link::Id(policy.id)],
        ..TokenWrite::default()
    };
    let writes = [AclWrite::CreatePolicy(Box::new(policy)), AclWrite::CreateToken(Box::new(token))];
    let catalog = catalog(writes.map(Command::Acl));
    let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
    authorizers.authorize_token(&catalog, catalog.resolve_token(SECRET, 0).unwrap()).unwrap()
}

/// Returns the nodes, instances and prepared queries of a catalog.
fn rows(catalog: &Catalog) -> Vec<ReplicaRow> {
    let keys: BTreeSet<RowKey> = catalog.row_keys().collect();
    let is_object = |key: &&RowKey| !matches!(key, RowKey::Service(_) | RowKey::MeshService(_));
    keys.iter().filter(is_object).filter_map(|key| catalog.replica_row(key)).collect()
}

#[test]
fn permitted_catalog_has_all_visible_rows_after_each_change() {
    let all = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
    let hidden = [
        "",
        r#"query_prefix "" { policy = "read" } query "a" { policy = "deny" }"#,
        r#"query "a" { policy = "read" } node "a" { policy = "deny" }"#,
        r#"node "a" { policy = "deny" }"#,
        r#"service "a" { policy = "deny" } node "b" { policy = "deny" }"#,
        r#"node "B" { policy = "deny" } service "B" { policy = "deny" }"#,
    ];
    let named_nodes = [
        r#"node "a" { policy = "write" } service_prefix "" { policy = "read" }"#,
        r#"node "b" { policy = "read" } service "a" { policy = "read" } query "a" { policy = "read" }"#,
        r#"node "a" { policy = "read" } node "B" { policy = "read" } node "b" { policy = "read" } acl = "write"
           service_prefix "" { policy = "read" }"#,
    ];
    for hidden in
        hidden.map(|hidden| format!("{all} {hidden}")).into_iter().chain(named_nodes.map(String::from))
    {
        let authorization = authorization(&hidden);
        let may_read = |resource, name: &str| {
            authorization.may(&Right::new(resource, crate::acl::Operation::Read, name))
        };
        for seed in 0..60 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut original, mut journal) = (Catalog::default(), Journal::default());
            let mut permitted = PermittedCatalog::new(authorization.clone(), authorization.read_scope());
            let (mut known, mut visible, mut replica) = (None, Catalog::default(), Catalog::default());
            let (own_topics, mut is_woken) = (permitted.own_topics(), false);
            assert_eq!(own_topics.is_some(), !hidden.starts_with(all));
            for _ in 0..100 {
                let (_, changes) = original.apply(any_command(&mut random));
                journal.add(&changes);
                is_woken |= own_topics
                    .as_ref()
                    .is_none_or(|own| own.iter().any(|topic| changes.topics.contains(topic)));
                if random.u8(..3) > 0 {
                    continue;
                }
                let changed = known.and_then(|index| journal.since(index));
                if changed.is_none() {
                    replica = Catalog::default();
                }
                let former = visible;
                let visible_changes;
                (visible, visible_changes) = permitted.update(&original, changed).unwrap();
                visible.assert_consistent();
                let is_woken = std::mem::take(&mut is_woken);
                assert!(
                    is_woken || rows(&former) == rows(&visible),
                    "seed {seed}, {hidden}: a topic is missing"
                );
                known = Some(original.index());
                let is_known =
                    |key: &RowKey| [&former, &visible].iter().any(|it| it.row_keys().any(|it| it == *key));
                let is_object = |key: &&RowKey| !matches!(key, RowKey::NodeChecks(_) | RowKey::State(_));
                // A token that may read all nodes and services also receives the rows of removed ones.
                let is_secret = |key: &&RowKey| {
                    (matches!(key, RowKey::Query(_)) || !authorization.may_read_services()) && !is_known(key)
                };
                let secret = visible_changes.iter().filter(is_object).find(is_secret);
                assert_eq!(secret, None, "seed {seed}, {hidden}: the change of a hidden object is visible");
                // Replicas receive these rows.
                let changed: BTreeSet<RowKey> = visible_changes.into_iter().collect();
                let sent = changed.iter().filter_map(|key| visible.replica_row(key));
                replica.merge(Uuid::nil(), &visible.indexes(), sent).unwrap();
                assert_eq!(rows(&replica), rows(&visible), "seed {seed}, {hidden}");
                let node_of = |name: &Key| original.node(name).unwrap().node().name.clone();
                let expected = rows(&original).into_iter().filter(|row| match row {
                    ReplicaRow::Node { node, .. } => may_read(Resource::Node, &node.name),
                    ReplicaRow::Instance { node, service, .. } => {
                        may_read(Resource::Node, &node_of(node)) && may_read(Resource::Service, &service.name)
                    }
                    ReplicaRow::Query(query) => authorization.may_list_query(query),
                    _ => true,
                });
                assert_eq!(rows(&visible), expected.collect::<Vec<_>>(), "seed {seed}, {hidden}");
                assert_eq!(visible.index(), original.index());
            }
        }
    }
}

#[test]
fn tokens_with_the_same_digest_may_read_the_same_objects() {
    let readable = |rules: &str| authorization(rules).read_scope().services;
    let all = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "write" }"#;
    assert!(readable(all).is_nil());
    let web = readable(r#"service "web" { policy = "read" }"#);
    assert_eq!(readable(r#"service "web" { policy = "write" } key "a" { policy = "write" }"#), web);
    let others = [
        "",
        r#"node "web" { policy = "read" }"#,
        r#"service_prefix "web" { policy = "read" }"#,
        r#"service "web" { policy = "deny" } service_prefix "" { policy = "read" }"#,
    ];
    for other in others {
        assert!(![web, Uuid::nil()].contains(&readable(other)), "{other}");
    }
    let queries = |rules: &str| authorization(rules).read_scope().queries;
    let reads_queries = r#"query_prefix "" { policy = "read" }"#;
    assert_eq!(queries(r#"query "web" { policy = "deny" } node "a" { policy = "read" }"#), queries(""));
    assert!(queries(&format!(r#"{reads_queries} acl = "write""#)).is_nil());
    assert!(
        ![queries(""), Uuid::nil()].contains(&queries(reads_queries)),
        "queries without a name are hidden"
    );
    let denied = authorization("");
    let (none, _) =
        PermittedCatalog::new(denied.clone(), denied.read_scope()).update(&fixture(), None).unwrap();
    assert_eq!((rows(&none), none.services().count()), (vec![], 0));
}
