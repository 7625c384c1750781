//! Tests that the log and the snapshots of released versions stay readable.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{
    disks::{lead, register_with_check, settings},
    formats_access::access_commands,
    formats_mesh::{mesh_commands, zone_settings},
    formats_secrets::{check_secrets, secrets_commands},
    *,
};
use lictor_catalog::{
    AclWrite, AgentsAuthority, AnyRecord, AuthMethod, Autopilot, BindingRule, Bootstrap, COMMAND_VERSION,
    Coordinate, ExternalPolicy, HostRole, HostWrite, Indexes, Invitation, KubernetesName, KvOp, KvVerb,
    KvWrite, Link, NamedPort, NewHost, NodeCoordinate, Op, OwnedRight, Policy, Ports, Query, QueryWrite,
    Restore, RoleWrite, Row, Secret, ServiceQuery, Session, SessionCheck, SessionWrite, SetAutopilot, TABLES,
    Text, TokenWrite,
    acl::{Operation, Resource},
};

/// Number of times that the commands were written, each time with other names.
pub(super) const TURNS: u16 = 12;

/// Files of released versions must stay readable. If the files of the current version are missing, this test
/// writes them.
#[tokio::test]
async fn files_of_released_versions_are_readable() {
    let only_address = Peer { address: ADDRESS.into(), ..Peer::default() };
    let (id, peers, first) = state_of_version("v1").await;
    assert_eq!((id, peers), (1, [(1, only_address.clone())].into()), "versions 1 and 2 contain no IDs");
    first.assert_consistent();
    assert_eq!((first.index(), first.node_count()), (12, 12));
    let instance = first.node("node-7").unwrap().instance("web").unwrap().clone();
    assert_eq!((instance.service.port, &*instance.checks[0].output), (7, "7"));

    let (id, peers, second) = state_of_version("v2").await;
    assert_eq!((id, peers), (1, [(1, only_address.clone())].into()));
    check_rows_of_every_kind(&second, &[]);

    let (id, peers, third) = state_of_version("v3").await;
    let own_id = 4_228_530_526_284_563_052;
    assert_eq!((id, peers), (own_id, [(own_id, only_address), (2, learner())].into()));
    check_rows_of_every_kind(&third, &["DatacenterId"]);
    assert_eq!(third.datacenter_id(), Some(uuid::Uuid::from_u128(13)));

    let (_, _, fourth) = state_of_version("v4").await;
    check_rows_of_every_kind(&fourth, &["Acl", "DatacenterId"]);
    let token = fourth.token_by_secret("00000004-0000-4000-8000-000000000000").unwrap();
    let role = fourth.role(token.roles[0]).unwrap();
    assert_eq!((&*role.name, &*fourth.policy(role.links.policies[0]).unwrap().name), ("role", "policy"));
    assert_eq!((token.is_local, token.expires_at), (true, Some(u64::MAX)));
    assert_eq!(&*fourth.binding_rules().next().unwrap().auth_method, "ci");

    let (_, _, fifth) = state_of_version("v5").await;
    check_rows_of_every_kind(&fifth, &["Acl", "DatacenterId", "Record", "ZoneSerial"]);
    let zone = fifth.zone_version().unwrap();
    assert_eq!((zone.serial, &*zone.settings), (1_800_000_001, &zone_settings()));
    let mut expected = Catalog::default();
    for turn in 0..TURNS {
        for command in [commands_of_every_kind(turn), mesh_commands(turn, &expected)].concat() {
            expected.apply(command).0.unwrap();
        }
    }
    for table in TABLES.iter().filter(|table| table.version == 5) {
        let records: Vec<_> = (table.records)(&fifth).collect();
        assert!(!records.is_empty(), "the files have no record of {}", table.id);
        assert_eq!(records, (table.records)(&expected).collect::<Vec<_>>());
    }
    assert_eq!(fifth.ca_state().unwrap().settings.concurrent_requests_max, 11);

    let (_, _, sixth) = state_of_version("v6").await;
    check_rows_of_every_kind(&sixth, &["Acl", "DatacenterId", "Record", "ZoneSerial"]);
    assert_eq!(&*sixth.agents_authority().unwrap().key.0, "key");
    assert!(sixth.invitations().map(|it| it.uses_left).eq([1; 8]));
    let host = sixth.host_tokens("dc1", "host-7").next().unwrap().host.clone().unwrap();
    assert!(host.is_server && host.may_register("web") && !host.may_register("api"));
    assert_eq!(sixth.removed_hosts().len(), 4);

    let (_, _, seventh) = state_of_version("v7").await;
    check_rows_of_every_kind(&seventh, &["Acl", "DatacenterId", "Record", "ZoneSerial"]);
    let ports = seventh.service("ports").unwrap().instances().map(|it| it.service.ports.clone());
    assert_eq!(Vec::from_iter(ports), Vec::from_iter((0..TURNS).map(named_ports)));
    assert_eq!(seventh.kubernetes_names().filter(|it| &*it.namespace == "shop").count(), usize::from(TURNS));
    assert!(seventh.tokens().any(|token| !token.links.templated.is_empty()));

    let (_, _, eighth) = state_of_version("v8").await;
    check_rows_of_every_kind(&eighth, &["Acl", "DatacenterId", "Record", "ZoneSerial"]);
    let hosts = eighth.hosts("dc8").map(|(_, host)| (host.is_ephemeral, host.may_register("db")));
    assert_eq!(Vec::from_iter(hosts), [(true, true); 4]);
    let retired = eighth.removed_hosts().iter().filter_map(|id| eighth.token(*id)?.expires_at);
    assert_eq!(Vec::from_iter(retired), [u64::MAX; 4]);
    check_secrets(&eighth);

    let (_, _, ninth) = state_of_version("v9").await;
    check_rows_of_every_kind(&ninth, &["Acl", "DatacenterId", "Record", "ZoneSerial"]);
    let policy = ninth.external_policy();
    assert_eq!((policy.networks[0].to_string(), policy.removes_critical), ("10.11.0.0/16".into(), true));
}

/// Returns the commands of version 9.
fn external_commands(turn: u16) -> Vec<Command> {
    let networks = vec![format!("10.{turn}.0.0/16").parse().unwrap()];
    let policy = ExternalPolicy { networks, removes_critical: true, ..ExternalPolicy::default() };
    vec![Command::Records { deleted: vec![], records: vec![AnyRecord::ExternalPolicy(policy.into())] }]
}

fn named_ports(turn: u16) -> Ports {
    let port = |name: &str, port, default| NamedPort { name: name.into(), port, default };
    vec![port("http", 80, true), port("grpc", 9000 + turn, false)].into()
}

/// Returns the commands of version 8.
fn ephemeral_commands(turn: u16) -> Vec<Command> {
    if turn < 4 {
        return Vec::new(); // access control is not bootstrapped yet
    }
    let id = uuid::Uuid::from_u128((u128::from(turn) + 1) << 110);
    let invitation = Invitation {
        id,
        datacenter: "dc8".into(),
        is_ephemeral: true,
        uses_left: 1,
        expires_at: 9,
        ..Default::default()
    };
    let (node, secret) = (format!("box-{turn}").into(), Secret(id.to_string().into()));
    let host = NewHost { node, accessor: id, secret, ..NewHost::default() };
    let mut writes = vec![
        HostWrite::Invite { invitation, now: 1 },
        HostWrite::Join { invitation: id, host, is_name_taken: false },
        HostWrite::SetServices { accessor: id, services: ["db".into()].into() },
    ];
    writes.extend(turn.is_multiple_of(2).then_some(HostWrite::Retire { accessor: id, forget_at: u64::MAX }));
    writes.into_iter().map(|write| Command::Host(write.into())).collect()
}

/// Returns the commands of version 7.
fn port_commands(turn: u16) -> Vec<Command> {
    let node = Node { name: format!("ports-{turn:02}").into(), ..Node::default() };
    let service = Service { name: "ports".into(), port: 80, ports: named_ports(turn), ..Service::default() };
    let name = KubernetesName {
        name: node.name.clone(),
        cluster: "prod".into(),
        namespace: "shop".into(),
        ..Default::default()
    };
    vec![
        Command::Register(Register { node, service: Some(service), ..Register::default() }.into()),
        Command::Records { deleted: vec![], records: vec![AnyRecord::KubernetesNames(name.into())] },
    ]
}

/// Returns the commands of version 6.
fn host_commands(turn: u16) -> Vec<Command> {
    if turn < 4 {
        return Vec::new(); // access control is not bootstrapped yet
    }
    let (id, node) =
        (uuid::Uuid::from_u128((u128::from(turn) + 1) << 100), Text::from(format!("host-{turn}")));
    let (datacenter, services, role) = (Text::from("dc1"), ["web".into()].into(), HostRole::Server);
    let invitation = Invitation {
        id,
        role,
        datacenter: datacenter.clone(),
        services,
        uses_left: 2,
        expires_at: 9,
        ..Default::default()
    };
    let host = NewHost {
        node: node.clone(),
        accessor: id,
        secret: Secret(id.to_string().into()),
        ..NewHost::default()
    };
    let mut writes = vec![
        HostWrite::CreateAuthority(AgentsAuthority { key: Secret("key".into()), ..Default::default() }),
        HostWrite::SetGossipKey(Secret(node.clone())),
        HostWrite::Invite { invitation, now: 1 },
        HostWrite::Join { invitation: id, host, is_name_taken: false },
    ];
    writes.extend(turn.is_multiple_of(2).then_some(HostWrite::Remove {
        datacenter,
        node,
        returns_use: false,
    }));
    writes.into_iter().map(|write| Command::Host(write.into())).collect()
}

/// Checks that the catalog has rows of every kind: those of version 2, and `newer` ones.
fn check_rows_of_every_kind(catalog: &Catalog, newer: &[&str]) {
    catalog.assert_consistent();
    let rows: Vec<Row> = catalog.rows().collect();
    let kinds: BTreeSet<String> =
        rows.iter().map(|row| format!("{row:?}").split([' ', '(']).next().unwrap().to_string()).collect();
    let second = [
        "Autopilot",
        "Coordinate",
        "Entry",
        "Group",
        "Indexes",
        "LockDelay",
        "Node",
        "Query",
        "Session",
        "Staged",
        "Tombstone",
    ];
    let all: BTreeSet<String> = second.iter().chain(newer).map(|kind| kind.to_string()).collect();
    assert_eq!(kinds, all);
    let entry = catalog.entry(b"lock/7").unwrap();
    assert_eq!(
        (&*entry.value, entry.flags, entry.session),
        (&b"\x00\xff7"[..], u64::MAX, Some(session_id(7)))
    );
    assert_eq!(catalog.lock_delay(b"lock/1").unwrap().nanos, 15_000_000_000);
}

/// The files are those of a server that was killed after it had confirmed three keys.
#[tokio::test]
async fn write_ahead_file_is_readable() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v5/raft-killed");
    let folder = TempDir::new().unwrap();
    for name in ["log.redb", "log.wal", "log.note"] {
        let mut file = flate2::read::GzDecoder::new(fs::File::open(path.join(format!("{name}.gz"))).unwrap());
        std::io::copy(&mut file, &mut fs::File::create(folder.path().join(name)).unwrap()).unwrap();
    }
    let raft = lead(settings(folder.path())).await;
    let values: Vec<_> = raft.catalog().entries_under(b"").map(|entry| entry.value.to_vec()).collect();
    assert_eq!(values, [b"ash", b"elm", b"oak"]);
    raft.stop().await;
}

/// Returns a server that never answers.
fn learner() -> Peer {
    Peer { node_id: uuid::Uuid::from_u128(2), name: "oak".into(), address: ([127, 0, 0, 1], 1).into() }
}

/// Reads the files of a format version. Returns the ID of the server, the servers in the Raft configuration, and
/// the catalog. If the files are missing, writes them and fails.
async fn state_of_version(version: &str) -> (ServerId, BTreeMap<ServerId, Peer>, Arc<Catalog>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/formats/{version}/raft"));
    if !path.exists() {
        let raft = lead(Settings { log_bytes_max: 4 << 10, ..settings(&path) }).await;
        raft.set_command_version(COMMAND_VERSION);
        raft.consensus.add_learner(2, learner().into(), false).await.unwrap();
        for turn in 0..TURNS {
            for command in [
                commands_of_every_kind(turn),
                mesh_commands(turn, &raft.catalog()),
                host_commands(turn),
                port_commands(turn),
                access_commands(turn),
                ephemeral_commands(turn),
                secrets_commands(turn, &raft.catalog()),
                external_commands(turn),
            ]
            .concat()
            {
                raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
            }
        }
        raft.stop().await;
        panic!("{} was missing and has been written; check it and commit it", path.display());
    }
    let folder = TempDir::new().unwrap();
    fs::create_dir(folder.path().join("snapshots")).unwrap();
    fs::copy(path.join("log.redb"), folder.path().join("log.redb")).unwrap();
    let snapshots: Vec<PathBuf> =
        fs::read_dir(path.join("snapshots")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(snapshots.len(), 1);
    fs::copy(&snapshots[0], folder.path().join("snapshots").join(snapshots[0].file_name().unwrap())).unwrap();
    let raft = lead(settings(folder.path())).await;
    let membership = raft.consensus.metrics().borrow().membership_config.clone();
    let peers = membership.nodes().map(|(id, stored)| (*id, stored.peer.clone())).collect();
    let state = (raft.id(), peers, raft.catalog());
    raft.stop().await;
    state
}

fn session_id(turn: u16) -> uuid::Uuid {
    uuid::Uuid::from_u128(turn.into())
}

/// Returns commands of every kind. Across all turns, both the snapshot and the log after it contain some of
/// each.
pub(super) fn commands_of_every_kind(turn: u16) -> Vec<Command> {
    let node = Text::from(format!("node-{turn}"));
    let kv = |verb, key: String, value: &[u8]| {
        Command::Kv(KvWrite { verb, key: key.as_str().into(), value: value.into(), flags: u64::MAX })
    };
    let session = Session {
        id: session_id(turn),
        name: "deploy".into(),
        node: node.clone(),
        lock_delay: 15_000_000_000,
        ttl: "1h".into(),
        ttl_nanos: 3_600_000_000_000,
        node_checks: Some(Arc::new([])),
        service_checks: Some(["c".into()].map(|id| SessionCheck { id, namespace: Text::default() }).into()),
        ..Session::default()
    };
    let coordinate = Coordinate { vec: [0.5; 8].into(), error: 0.25, adjustment: -0.125, height: 0.001 };
    let query = Query {
        id: session_id(100 + turn),
        name: format!("query-{turn}").into(),
        service: ServiceQuery {
            service: "web".into(),
            tags: Some(["!old".into()].into()),
            ..Default::default()
        },
        ..Query::default()
    };
    let restoring = session_id(1000);
    let staged = Row::Indexes(Indexes { index: 7, ..Indexes::default() });
    let set = KvOp { verb: "set".into(), key: format!("txn/{turn}").as_str().into(), ..KvOp::default() };
    let mut commands = vec![
        register_with_check(&node, turn),
        Command::Session(SessionWrite::Create(Box::new(session))),
        kv(KvVerb::Lock(session_id(turn)), format!("lock/{turn}"), &[0, 255, b'0' + turn as u8]),
        kv(KvVerb::Set, format!("gone/{turn}"), b"x"),
        kv(KvVerb::Delete, format!("gone/{turn}"), b""),
        Command::Txn(vec![Op::Kv(set)]),
        Command::Coordinates(vec![NodeCoordinate { node, segment: Text::default(), coordinate }]),
        Command::Query(QueryWrite::Create(Box::new(query))),
        Command::Autopilot(SetAutopilot {
            autopilot: Autopilot { min_quorum: turn.into(), ..Autopilot::default() },
            cas: None,
        }),
    ];
    commands.extend(match turn {
        0 => vec![Command::SetDatacenterId(uuid::Uuid::from_u128(13))],
        1 | 10 => vec![Command::Session(SessionWrite::Destroy(session_id(turn)))],
        2 => vec![Command::Restore(Restore::Begin { id: restoring })],
        3 => vec![Command::Restore(Restore::Rows { id: restoring, rows: [staged].into() })],
        4 => acl_commands(),
        9 => {
            let command = Box::new(register_with_check("node-9", 99));
            vec![Command::Permitted {
                command,
                rights: vec![
                    OwnedRight::new(Resource::Node, Operation::Write, "node-9"),
                    OwnedRight::new(Resource::Service, Operation::Write, "web"),
                ],
            }]
        }
        11 => {
            vec![Command::ForgetTombstones { upto: 20 }, Command::EndLockDelays(vec![("lock/9".into(), 1)])]
        }
        _ => vec![],
    });
    commands
}

/// Returns commands that create an object of each kind for access control.
fn acl_commands() -> Vec<Command> {
    let id = |number: u128| uuid::Uuid::from_u128(number << 64);
    let bootstrap =
        Bootstrap { accessor: id(1), secret: Secret("root".into()), now: 1, ..Bootstrap::default() };
    let rules = r#"service "web" { policy = "write" }"#.into();
    let policy = Policy { id: id(2), name: "policy".into(), rules, ..Policy::default() };
    let role =
        RoleWrite { id: id(3), name: "role".into(), policies: vec![Link::Id(id(2))], ..RoleWrite::default() };
    let token = TokenWrite {
        accessor: id(4),
        secret: Secret("00000004-0000-4000-8000-000000000000".into()),
        roles: vec![Link::Id(id(3))],
        is_local: true,
        expires_at: Some(u64::MAX),
        now: 1,
        ..TokenWrite::default()
    };
    let method =
        AuthMethod { name: "ci".into(), kind: "jwt".into(), config: "{}".into(), ..AuthMethod::default() };
    let rule = BindingRule {
        id: id(5),
        auth_method: "ci".into(),
        bind_type: "service".into(),
        bind_name: "web".into(),
        ..BindingRule::default()
    };
    let writes = [
        AclWrite::prepare(1),
        AclWrite::Bootstrap(bootstrap.into()),
        AclWrite::CreatePolicy(policy.into()),
        AclWrite::CreateRole(role.into()),
        AclWrite::CreateToken(token.into()),
        AclWrite::SetAuthMethod(method.into()),
        AclWrite::CreateBindingRule(rule.into()),
    ];
    writes.map(Command::Acl).into()
}
