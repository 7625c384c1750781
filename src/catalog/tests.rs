//! Tests of which indexes each command raises, and of the rules for registrations.

mod model;
mod overview;
pub(super) mod permitted;
mod ports;
mod replica;
mod restore;
mod restore_rules;
mod scaling;
mod state;

use super::*;

fn catalog(commands: impl IntoIterator<Item = Command>) -> Catalog {
    let mut catalog = Catalog::default();
    for command in commands {
        catalog.apply(command).0.expect("commands of the fixture are valid");
        catalog.assert_consistent();
    }
    catalog
}

fn node(name: &str) -> Node {
    Node { name: name.into(), address: "10.0.0.1".into(), datacenter: "dc1".into(), ..Node::default() }
}

fn service(id: &str, name: &str) -> Service {
    Service { id: id.into(), name: name.into(), ..Service::default() }
}

/// A proxy that accepts mesh connections for `destination`.
fn proxy(id: &str, destination: &str) -> Service {
    let proxy = Proxy { destination: destination.into(), ..Proxy::default() };
    Service { kind: "connect-proxy".into(), proxy: Some(Arc::new(proxy)), ..service(id, "proxies") }
}

fn check(id: &str, service_id: &str, status: &str) -> Check {
    Check { id: id.into(), service_id: service_id.into(), status: status.into(), ..Check::default() }
}

fn register(node: Node, service: Option<Service>, checks: Vec<Check>) -> Command {
    Command::Register(Box::new(Register { node, skip_node_update: false, service, checks }))
}

fn deregister(node: &str, target: Target) -> Command {
    Command::Deregister { node: node.into(), target }
}

fn with_id(name: &str, id: u128) -> Node {
    Node { id: Some(Uuid::from_u128(id)), ..node(name) }
}

/// Two nodes: `ash` with the services `web` and `db`, and `birch` with `web`. `ash` has one node check and
/// one service check.
fn fixture() -> Catalog {
    catalog([
        register(node("ash"), Some(service("web", "web")), vec![check("c-web", "web", "passing")]),
        register(node("ash"), Some(service("db", "db")), vec![check("c-node", "", "passing")]),
        register(node("birch"), Some(service("web", "web")), vec![]),
    ])
}

/// Returns all indexes by name.
fn indexes(catalog: &Catalog) -> Vec<(String, u64)> {
    let mut all = vec![
        ("nodes".into(), catalog.table_index(Table::Nodes)),
        ("services".into(), catalog.table_index(Table::Services)),
        ("checks".into(), catalog.table_index(Table::Checks)),
        ("service gone".into(), catalog.service_gone()),
        ("node gone".into(), catalog.node_gone()),
    ];
    all.extend(
        catalog.nodes().map(|node_entry| (format!("node {}", node_entry.node().name), node_entry.index())),
    );
    all.extend(
        catalog
            .services()
            .map(|service_entry| (format!("service {}", service_entry.name()), service_entry.index())),
    );
    all
}

/// Applies a command and returns the names of the indexes that it raised, in the order of `indexes`. Indexes
/// of deleted records are not listed.
fn raised(catalog: &mut Catalog, command: Command) -> String {
    let before = indexes(catalog);
    let (reply, changes) = catalog.apply(command);
    reply.expect("accepted");
    catalog.assert_consistent();
    let rose = indexes(catalog).into_iter().filter(|entry| !before.contains(entry));
    let rose: Vec<_> =
        rose.inspect(|(_, index)| assert_eq!(*index, catalog.index())).map(|(name, _)| name).collect();
    assert_eq!(
        changes.topics.is_empty(),
        rose.is_empty(),
        "topics must be reported exactly if an index rises"
    );
    rose.join(", ")
}

#[test]
fn commands_raise_only_the_indexes_of_changed_records() {
    let moved = Node { address: "10.0.0.9".into(), ..node("ash") };
    let retagged = Service { port: 81, ..service("web", "web") };
    let skip = |checks| {
        Command::Register(Box::new(Register {
            node: node("ash"),
            skip_node_update: true,
            service: None,
            checks,
        }))
    };
    let rows: Vec<(&str, Command, &str)> = vec![
        ("node inserted", register(node("cedar"), None, vec![]), "nodes, node cedar"),
        ("node changed", register(moved, None, vec![]), "nodes, node ash, service db, service web"),
        (
            "service inserted",
            register(node("birch"), Some(service("db", "db")), vec![]),
            "nodes, services, node birch, service db",
        ),
        (
            "service changed",
            register(node("birch"), Some(retagged), vec![]),
            "nodes, services, node birch, service web",
        ),
        ("service check inserted", skip(vec![check("new", "web", "passing")]), "checks, service web"),
        ("service check changed", skip(vec![check("c-web", "web", "critical")]), "checks, service web"),
        ("node check inserted", skip(vec![check("new", "", "passing")]), "checks, service db, service web"),
        ("node check changed", skip(vec![check("c-node", "", "warning")]), "checks, service db, service web"),
        ("service check deleted", deregister("ash", Target::Check("C-WEB".into())), "checks, service web"),
        (
            "node check deleted",
            deregister("ash", Target::Check("c-node".into())),
            "services, checks, service db, service web",
        ),
        (
            "service deleted, others remain",
            deregister("ASH", Target::Service("WEB".into())),
            "nodes, services, checks, node ash, service web",
        ),
        (
            "last instance deleted",
            deregister("ash", Target::Service("db".into())),
            "nodes, services, checks, service gone, node ash",
        ),
        (
            "node deleted",
            deregister("ash", Target::Node),
            "nodes, services, checks, service gone, node gone, service web",
        ),
        ("bare node deleted", deregister("bare", Target::Node), "nodes, node gone"),
        (
            "same id, other name: the old name loses its instance",
            register(node("ash"), Some(service("db", "sql")), vec![]),
            "nodes, services, service gone, node ash, service sql",
        ),
        ("identical node", register(node("ash"), None, vec![]), ""),
        ("identical service", register(node("ash"), Some(service("web", "web")), vec![]), ""),
        ("identical check", skip(vec![check("c-web", "web", "passing")]), ""),
        ("absent node", deregister("nope", Target::Node), ""),
        ("absent service", deregister("ash", Target::Service("nope".into())), ""),
        ("absent check", deregister("ash", Target::Check("nope".into())), ""),
    ];
    for (row, command, expected) in rows {
        let mut catalog = fixture();
        catalog.apply(register(node("bare"), None, vec![])).0.unwrap();
        assert_eq!(raised(&mut catalog, command), expected, "{row}");
    }
}

#[test]
fn changes_report_the_topics_of_changed_records() {
    let mut catalog = fixture();
    let wakes = |catalog: &mut Catalog, command| {
        let mut topics: Vec<_> =
            catalog.apply(command).1.topics.iter().map(|topic| format!("{topic:?}")).collect();
        topics.sort();
        topics.dedup();
        topics.join(" ")
    };
    let tagged = Service { port: 1, ..service("web", "web") };
    assert_eq!(
        wakes(&mut catalog, register(node("ash"), Some(tagged), vec![])),
        r#"Node("ash") Service("web") Services"#,
        "a service change raises the index of the nodes table, but does not report `Topic::Nodes`"
    );
    let critical = Command::Register(Box::new(Register {
        node: node("ash"),
        skip_node_update: true,
        service: None,
        checks: vec![check("c-web", "web", "critical")],
    }));
    assert_eq!(
        wakes(&mut catalog, critical),
        r#"Checks NodeChecks("ash") Service("web") State(Critical) State(Passing)"#
    );
    assert_eq!(
        wakes(&mut catalog, deregister("ash", Target::Service("db".into()))),
        r#"Node("ash") Service("db") ServiceGone Services"#
    );
}

#[test]
fn mesh_services_have_native_instances_and_proxies() {
    let mut catalog = fixture();
    let mut apply = |command| {
        let (reply, changes) = catalog.apply(command);
        reply.unwrap();
        catalog.assert_consistent();
        let again = Catalog::from_rows(catalog.rows().map(Ok::<_, Mismatch>)).unwrap();
        again.assert_consistent();
        let describe = |catalog: &Catalog, name: &str| match catalog.service_by(Access::Mesh, name) {
            Some(service_entry) => {
                let ids: Vec<&str> =
                    service_entry.instances().map(|instance| &*instance.service.id).collect();
                assert!(service_entry.index() <= catalog.index());
                format!("{name}: {}", ids.join(" "))
            }
            None => format!("{name} gone at {}", catalog.mesh_service_gone()),
        };
        let both = ["web", "db"].map(|name| describe(&catalog, name));
        assert_eq!(
            both,
            ["web", "db"].map(|name| describe(&again, name)),
            "a catalog restored from its rows has the same mesh services"
        );
        for name in ["web", "db"] {
            let index =
                |catalog: &Catalog| catalog.service_by(Access::Mesh, name).map(|service| service.index());
            assert!(index(&again) >= index(&catalog), "a blocking query for {name} misses no change");
        }
        let woken = changes.topics.iter().filter_map(|topic| match topic {
            Topic::MeshService(name) => Some(&**name),
            _ => None,
        });
        (
            both.join(", "),
            woken.collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" "),
        )
    };
    let is = |services: &str, woken: &str| (services.to_string(), woken.to_string());
    let native = Service { connect_native: true, ..service("web", "web") };
    assert_eq!(
        apply(register(node("ash"), Some(proxy("p", "Web")), vec![])),
        is("web: p, db gone at 0", "web")
    );
    assert_eq!(apply(register(node("birch"), Some(native), vec![])), is("web: p web, db gone at 0", "web"));
    let critical = register(node("ash"), None, vec![check("c", "p", "critical")]);
    assert_eq!(apply(critical), is("web: p web, db gone at 0", "web"));
    assert_eq!(apply(register(node("ash"), Some(proxy("p", "db")), vec![])), is("web: web, db: p", "db web"));
    let plain = register(node("birch"), Some(service("web", "web")), vec![]);
    assert_eq!(apply(plain), is("web gone at 8, db: p", "web"));
    assert_eq!(apply(deregister("ash", Target::Node)), is("web gone at 9, db gone at 9", "db"));
}

#[test]
fn node_with_known_id_is_renamed() {
    let mut catalog = catalog([
        register(with_id("ash", 1), Some(service("web", "web")), vec![]),
        register(with_id("ash", 1), None, vec![check(SERF_HEALTH, "", "passing")]),
    ]);
    let created = catalog.node("ash").unwrap().node().created;
    catalog.apply(register(with_id("Fir", 1), None, vec![])).0.unwrap();
    catalog.assert_consistent();
    assert!(
        catalog.node("ash").is_none() && catalog.service("web").is_none(),
        "a rename removes the services of the old node"
    );
    assert_eq!(catalog.node("fir").unwrap().node().created, created);
    catalog.apply(register(with_id("FIR", 1), None, vec![])).0.unwrap();
    assert_eq!(
        &*catalog.node("fir").unwrap().node().name,
        "Fir",
        "a name that differs only in case is not a rename"
    );
}

#[test]
fn healthy_node_keeps_its_name() {
    let alive = |status: &str| {
        let mut catalog = fixture();
        let checks = vec![check(SERF_HEALTH, "", status)];
        catalog.apply(register(with_id("ash", 1), None, checks)).0.unwrap();
        catalog.apply(register(with_id("oak", 3), None, vec![])).0.unwrap();
        catalog
    };
    let refused = |catalog: &mut Catalog, node: Node| {
        let before = indexes(catalog);
        let (reply, changes) = catalog.apply(register(node, Some(service("new", "new")), vec![]));
        assert!(
            changes.topics.is_empty() && before == indexes(catalog),
            "a rejected command changes nothing"
        );
        reply.expect_err("refused").to_string()
    };
    for status in ["passing", "warning"] {
        assert_eq!(
            refused(&mut alive(status), with_id("ash", 2)),
            "failed inserting node: Error while renaming Node ID: \"00000000-0000-0000-0000-000000000002\": Node name \
             ash is reserved by node 00000000-0000-0000-0000-000000000001 with name ash (10.0.0.1)"
        );
        assert_eq!(
            refused(&mut alive(status), with_id("ash", 3)),
            "failed inserting node: Error while renaming Node ID: \"00000000-0000-0000-0000-000000000003\" (10.0.0.1): \
             Node name ash is reserved by node 00000000-0000-0000-0000-000000000001 with name ash (10.0.0.1)"
        );
    }
    let mut catalog = alive("critical");
    catalog
        .apply(register(with_id("ash", 2), None, vec![]))
        .0
        .expect("the ID of a failed node can be replaced");
    catalog.assert_consistent();
    assert!(catalog.node_by_id(Uuid::from_u128(1)).is_none());
    assert!(
        catalog.node("ash").unwrap().instance("web").is_some(),
        "services registered under the name are kept"
    );
}

#[test]
fn registration_replaces_the_node_unless_update_is_skipped() {
    let mut catalog = catalog([register(
        Node { meta: Some([("rack", "r7".into())].into_iter().collect()), ..with_id("ash", 1) },
        None,
        vec![],
    )]);
    let skip = |name: &str| {
        Command::Register(Box::new(Register {
            node: Node { name: name.into(), ..Node::default() },
            skip_node_update: true,
            service: Some(service("web", "web")),
            checks: vec![],
        }))
    };
    catalog.apply(skip("ash")).0.unwrap();
    assert!(catalog.node("ash").unwrap().node().meta.is_some());
    catalog.apply(skip("new")).0.unwrap();
    assert_eq!(
        &*catalog.node("new").unwrap().node().address,
        "",
        "a missing node is created even if updates are skipped"
    );
    catalog.apply(register(node("ash"), None, vec![])).0.unwrap();
    let ash = catalog.node("ash").unwrap().node();
    assert!(
        ash.meta.is_none() && ash.id.is_none(),
        "an ID and metadata that are missing in the request are removed"
    );
    catalog.assert_consistent();
}

#[test]
fn rejections_have_the_same_texts_as_in_consul() {
    let meta = Service { meta: Some([("a b", "1".into())].into_iter().collect()), ..service("S", "s") };
    let cases = [
        (register(node(""), None, vec![]), "Must provide node"),
        (
            register(node("n"), Some(service("s", "")), vec![]),
            "Must provide service name (Service.Service) when service ID is provided",
        ),
        (
            register(node("n"), None, vec![check("c", "S", "passing")]),
            "Unknown service ID 'S' for check ID 'c'",
        ),
        (
            register(node("N"), None, vec![Check { node: "O".into(), ..check("c", "", "passing") }]),
            "Node 'O' for check 'c' doesn't match register request node 'N'",
        ),
        (
            register(node("N"), Some(meta), vec![]),
            "failed inserting service: Invalid Service Meta for node N and serviceID S: Couldn't load metadata pair \
             ('a b', '1'): Key contains invalid characters",
        ),
        (
            register(node("n"), None, vec![check("", "", "passing")]),
            "failed inserting check on node \"n\": failed health check lookup: index error: object is missing a value \
             for this index",
        ),
    ];
    for (command, text) in cases {
        assert_eq!(Catalog::default().apply(command).0.unwrap_err().to_string(), text);
    }
}

#[test]
fn check_copies_service_fields_and_can_move_to_another_service() {
    let mut catalog = fixture();
    let tagged = Service { tags: ["blue".into()].into(), ..service("web", "web") };
    catalog.apply(register(node("ash"), Some(tagged), vec![])).0.unwrap();
    let found = |catalog: &Catalog| {
        let node_entry = catalog.node("ash").unwrap();
        let check =
            node_entry.all_checks().filter(|check| &*check.id == "c-web").cloned().collect::<Vec<_>>();
        assert_eq!(check.len(), 1);
        check[0].clone()
    };
    assert!(found(&catalog).service_tags.is_empty(), "a change to a service does not update its checks");
    catalog.apply(register(node("ash"), None, vec![check("c-web", "WEB", "warning")])).0.unwrap();
    assert_eq!(found(&catalog).service_tags.len(), 1);
    assert_eq!(catalog.service("web").unwrap().instances().next().unwrap().health, Health::Warning);
    catalog.apply(register(node("ash"), None, vec![check("c-web", "db", "critical")])).0.unwrap();
    catalog.assert_consistent();
    assert_eq!(&*found(&catalog).service_name, "db");
    assert_eq!(catalog.service("web").unwrap().instances().next().unwrap().health, Health::Passing);
    catalog.apply(register(node("ash"), Some(service("db", "sql")), vec![])).0.unwrap();
    catalog.assert_consistent();
    assert_eq!(&*found(&catalog).service_name, "sql", "checks stay with a service that changes its name");
}

#[test]
fn nodes_are_found_by_id_prefix() {
    let id = 0x5e1f_0c2a_0000_4000_8000_0000_0000_0015u128;
    let mut catalog = catalog([register(with_id("elm", id), None, vec![])]);
    let found = |catalog: &Catalog, prefix: &str| catalog.node_by_id_prefix(prefix).is_some();
    assert!(
        found(&catalog, "5e") && found(&catalog, "5E1f0c2a0000400080000000000000") && !found(&catalog, "5f")
    );
    assert!(
        found(&catalog, "5e1f0c2a000040008000000000000015")
            && !found(&catalog, "5e1f0c2a000040008000000000000016")
    );
    assert!(!found(&catalog, "") && !found(&catalog, "5g") && !found(&catalog, &"5".repeat(33)));
    catalog.apply(register(with_id("oak", id + 1), None, vec![])).0.unwrap();
    assert!(!found(&catalog, "5e"), "two nodes match");
}

/// Equal values of neighbouring instances use the same memory.
#[test]
fn equal_values_are_shared() {
    let web = |id: &str| Service {
        tags: ["blue".into(), "v2".into()].into(),
        meta: Some([("team", "shop".into())].into_iter().collect()),
        ..service(id, "web")
    };
    let catalog = catalog([
        register(node("ash"), Some(web("web-1")), vec![check("up", "web-1", "passing")]),
        register(node("birch"), Some(web("web-2")), vec![check("up", "web-2", "passing")]),
    ]);
    let instances: Vec<_> = catalog.service("web").unwrap().instances().collect();
    let [a, b] = [&instances[0].service, &instances[1].service];
    assert!(Arc::ptr_eq(&a.tags, &b.tags) && Arc::ptr_eq(&a.name, &b.name));
    assert!(a.meta.as_ref().unwrap().shares(b.meta.as_ref().unwrap()));
    let [a, b] = [&instances[0].checks[0], &instances[1].checks[0]];
    assert!(Arc::ptr_eq(&a.id, &b.id) && Arc::ptr_eq(&a.service_name, &instances[0].service.name));
    assert!(Arc::ptr_eq(&b.service_tags, &instances[1].service.tags));
}

#[test]
fn equal_addresses_are_shared() {
    let tagged = |address: &str| Some([("lan", address.into())].into_iter().collect());
    let at = |id: &str, address: &str, tags: &[&str]| Service {
        address: address.into(),
        tags: tags.iter().map(|tag| Text::from(*tag)).collect(),
        tagged_addresses: Some(
            [("lan", ServiceAddress { address: address.into(), port: 1 })].into_iter().collect(),
        ),
        ..service(id, "web")
    };
    let catalog = catalog([
        register(
            Node { tagged_addresses: tagged("10.0.0.1"), ..node("ash") },
            Some(at("a", "10.0.0.1", &["x", "y"])),
            vec![],
        ),
        register(node("ash"), Some(at("b", "10.0.0.2", &["y"])), vec![]),
    ]);
    let instances: Vec<_> = catalog.service("web").unwrap().instances().collect();
    let [a, b] = [&instances[0].service, &instances[1].service];
    let lan = |service: &Service| {
        service.tagged_addresses.as_ref().unwrap().iter().next().map(|(k, v)| (k.clone(), v.clone())).unwrap()
    };
    assert!(Arc::ptr_eq(&a.address, &lan(a).1.address) && Arc::ptr_eq(&lan(a).0, &lan(b).0));
    assert!(Arc::ptr_eq(&b.tags[0], &a.tags[1]), "single tags are shared even if the lists differ");
}

/// This also works if the Raft log still holds the registered records.
#[test]
fn short_texts_are_shared_by_unrelated_services() {
    let tagged = |name: &str, tags: [&str; 2]| {
        let tags = tags.map(Text::from).into();
        let meta = Some([("team", Text::from("shop"))].into_iter().collect());
        register(node("ash"), Some(Service { tags, meta, ..service(name, name) }), vec![])
    };
    let shares = || {
        let catalog = catalog([tagged("web", ["blue", "v2"]), tagged("db", ["v2", "main"])]);
        let [web, db] = ["web", "db"]
            .map(|name| catalog.service(name).unwrap().instances().next().unwrap().service.clone());
        let team = |service: &Service| service.meta.as_ref().unwrap().get("team").cloned().unwrap();
        Arc::ptr_eq(&web.tags[1], &db.tags[0]) && Arc::ptr_eq(&team(&web), &team(&db))
    };
    // Two texts may hash to the same slot of the cache. This is very unlikely to happen three times.
    assert!((0..3).any(|_| shares()));
}

#[test]
fn invalid_sequences_of_rows_are_rejected() {
    let whole: Vec<Row> =
        catalog([register(node("ash"), Some(service("web", "web")), vec![])]).rows().collect();
    let put = |rows: Vec<Row>| Catalog::from_rows(rows.into_iter().map(Ok::<_, Mismatch>)).map(drop);
    let [indexes, service_entry, node_entry] = &whole[..] else { panic!("{whole:?}") };
    let (indexes, service_entry, node_entry) =
        (|| indexes.clone(), || service_entry.clone(), || node_entry.clone());
    assert_eq!(put(vec![service_entry(), node_entry()]), Err(Mismatch::NoIndexes));
    assert_eq!(put(vec![]), Err(Mismatch::NoIndexes));
    assert_eq!(put(vec![indexes(), node_entry()]), Err(Mismatch::NoGroup("web".into())));
    assert_eq!(put(vec![indexes(), service_entry()]), Err(Mismatch::NoInstance("web".into())));
    assert_eq!(
        put(vec![indexes(), service_entry(), node_entry(), node_entry()]),
        Err(Mismatch::Order("ash".into()))
    );
    assert_eq!(put(vec![indexes(), service_entry(), node_entry()]), Ok(()));
}

/// A restored catalog shares equal texts like the original, so that it needs no more memory.
#[test]
fn restored_catalog_shares_equal_values() {
    let fleet = |number: usize| {
        let tagged = Service { tags: ["blue".into()].into(), ..service("web", "web") };
        let check = Check { output: "fine".into(), ..check("c", "web", "passing") };
        register(node(&format!("n{number:03}")), Some(tagged), vec![check])
    };
    let grown = catalog((0..900).map(fleet));
    let again = Catalog::from_rows(grown.rows().map(|row| {
        // Serialize and read each row, so that it shares no memory with the original.
        let text = serde_json::to_string(&row).expect("a row can be serialized");
        Ok::<Row, Mismatch>(serde_json::from_str(&text).expect("a serialized row can be read"))
    }))
    .unwrap();
    again.assert_consistent();
    let service_entry = again.service("web").unwrap();
    assert!(service_entry.chunks().iter().all(|chunk| chunk.instances().len() <= 512));
    let instances: Vec<_> = service_entry.instances().collect();
    for pair in instances.windows(2) {
        let [one, other] = [&pair[0], &pair[1]];
        assert!(Arc::ptr_eq(&one.service.tags, &other.service.tags));
        assert!(Arc::ptr_eq(&one.service.name, &other.service.name));
        assert!(Arc::ptr_eq(&one.checks[0].output, &other.checks[0].output));
        assert!(Arc::ptr_eq(&one.checks[0].node, &one.node.name));
        assert!(Arc::ptr_eq(&one.checks[0].service_tags, &one.service.tags));
    }
}
