//! Tests of the leader's tasks: registration of servers, restoring snapshots, and expiry.

mod duties;
mod members;
mod outages;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    sync::{oneshot, watch},
    time::{error::Elapsed, timeout_at},
};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    expiry_task::ExpiryTask, member_sync::MemberSync, reconcile::reconcile_own, restore::give_up, *,
};
use crate::time::clock::now;
use lictor_catalog::{
    ANONYMOUS, AclWrite, Catalog, Check, Command, Health, Map, Node, Register, Restore, SERF_HEALTH, Secret,
    Service, Session, SessionWrite, Status, Subscribe, Table, Target, TokenWrite, Topic, WakeReason,
};
use lictor_gossip::{self as gossip, Members};
use lictor_raft::{self as raft, Proposer, Raft};

#[test]
fn new_server_is_registered_once() {
    let catalog = catalog_with_server();
    let entry = catalog.node("oak").unwrap();
    let node = entry.node();
    assert_eq!((&*node.address, &*node.datacenter, node.id), ("10.0.0.1", "north", member().id));
    assert_eq!(node.meta.as_ref().unwrap(), &Map::from_iter([("consul-version", "1.16.4".into())]));
    assert_eq!(node.tagged_addresses, None);
    let consul = entry.instance("consul").unwrap();
    assert_eq!(
        (&*consul.service.name, consul.service.port, consul.health),
        ("consul", 8300, Health::Passing)
    );
    let meta = consul.service.meta.as_ref().unwrap();
    assert_eq!(meta.len(), 7);
    assert_eq!(meta.get("serf_protocol_max").map(|max| &**max), Some("5"));
    let check = &entry.checks()[0];
    assert_eq!(
        (&*check.id, &*check.name, &*check.output, &*check.service_id),
        ("serfHealth", "Serf Health Status", "Agent alive and reachable", "")
    );
    assert_eq!(reconcile_own(&catalog, &member()), None, "a registered server writes nothing");
}

/// One command repairs any change by others.
#[test]
fn changes_by_others_are_repaired() {
    let oak = || Node { name: "oak".into(), ..Node::default() };
    let register = |register: Register| Command::Register(Box::new(register));
    let deregister = |target| Command::Deregister { node: "oak".into(), target };
    let critical = Check { id: "serfHealth".into(), status: Status::Critical, ..Check::default() };
    let tagged = Service { name: "consul".into(), tags: Arc::new(["mine".into()]), ..Service::default() };
    let (skip_node_update, node) = (true, oak());
    let damages = [
        deregister(Target::Node),
        deregister(Target::Service("consul".into())),
        deregister(Target::Check("serfHealth".into())),
        register(Register {
            node: node.clone(),
            skip_node_update,
            checks: vec![critical],
            ..Register::default()
        }),
        register(Register { node, skip_node_update, service: Some(tagged), ..Register::default() }),
        register(Register { node: Node { address: "10.0.0.9".into(), ..oak() }, ..Register::default() }),
    ];
    for damage in damages {
        let mut catalog = catalog_with_server();
        assert!(catalog.apply(damage.clone()).0.unwrap().changed);
        let repair =
            reconcile_own(&catalog, &member()).unwrap_or_else(|| panic!("{damage:?} was not repaired"));
        assert!(catalog.apply(repair).0.unwrap().changed);
        assert_eq!(reconcile_own(&catalog, &member()), None, "after {damage:?}");
        assert_eq!(catalog.service("consul").unwrap().instances().next().unwrap().health, Health::Passing);
    }
}

#[test]
fn tagged_addresses_and_metadata_of_the_agent_are_kept() {
    let mut catalog = catalog_with_server();
    let node = Node {
        name: "Oak".into(),
        id: member().id,
        address: "10.0.0.1".into(),
        datacenter: "north".into(),
        tagged_addresses: Some(Map::from_iter([("lan", "10.0.0.1".into())])),
        meta: Some(Map::from_iter([("rack", "r7".into())])),
        ..Node::default()
    };
    let register = Register { node, ..Register::default() };
    catalog.apply(Command::Register(Box::new(register))).0.unwrap();
    assert_eq!(reconcile_own(&catalog, &member()), None);
    let moved = Member { address: [10, 0, 0, 2].into(), ..member() };
    catalog.apply(reconcile_own(&catalog, &moved).unwrap()).0.unwrap();
    let node = catalog.node("oak").unwrap().node();
    assert_eq!(&*node.address, "10.0.0.2");
    assert_eq!(node.meta.as_ref().unwrap().get("rack").map(|rack| &**rack), Some("r7"));
    assert!(node.tagged_addresses.is_some());
}

/// Starts a server with Raft in memory that leads. Its task ends after `shutdown`.
async fn start_raft(shutdown: &CancellationToken) -> (Raft, tokio::task::JoinHandle<()>) {
    let settings = raft::Settings::in_memory(([127, 0, 0, 1], 8300), 1 << 20);
    let (raft, task) = Raft::open(settings, Arc::new(raft::NoPeers), shutdown.clone()).await.unwrap();
    raft.lead().await.unwrap();
    (raft, task)
}

#[tokio::test]
async fn leader_restores_its_removed_node() {
    let shutdown = CancellationToken::new();
    let (raft, raft_task) = start_raft(&shutdown).await;
    let (ready, is_ready) = oneshot::channel();
    let (_members, known) = watch::channel(Members::new());
    let every = Duration::from_millis(1);
    let leader_task = tokio::spawn(member_sync().run_with_interval(
        Term::current(&raft).unwrap(),
        known,
        every,
        ready,
        shutdown.clone(),
    ));
    is_ready.await.unwrap();
    let index = raft.catalog().index();

    raft.propose(Command::Deregister { node: "oak".into(), target: Target::Node }, Proposer::Agent)
        .await
        .unwrap()
        .unwrap();
    let repaired =
        wait_until(&raft, Topic::Service("consul".into()), |catalog| catalog.service("consul").is_some());
    repaired.await.expect("the node is restored");
    assert_eq!(raft.catalog().index(), index + 2, "one command removed the node, one restored it");
    shutdown.cancel();
    leader_task.await.unwrap();
    raft_task.await.unwrap();
}

/// Waits until the catalog fulfils a condition, which is checked after each change of `topic`.
async fn wait_until(raft: &Raft, topic: Topic, is_done: fn(&Catalog) -> bool) -> Result<(), Elapsed> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        let changed = raft.subscribe(vec![topic.clone()]);
        if is_done(&raft.catalog()) {
            return Ok(());
        }
        timeout_at(deadline, changed).await?;
    }
}

fn member() -> Member {
    Member {
        name: "oak".into(),
        id: Some(uuid::Uuid::from_u128(7)),
        address: [10, 0, 0, 1].into(),
        datacenter: "north".into(),
        port: Some(8300),
        is_read_replica: false,
        version: "1.16.4".into(),
        status: gossip::Status::Alive,
    }
}

fn member_sync() -> MemberSync {
    let suspicion = Suspicion { multiplier: 4, probe_interval: Duration::from_secs(1) };
    MemberSync::new(member(), MassFailure::default(), suspicion, None, Default::default())
}

/// Returns a catalog that contains only this server.
fn catalog_with_server() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(reconcile_own(&catalog, &member()).expect("a new server must be registered")).0.unwrap();
    catalog.assert_consistent();
    catalog
}

/// After a restore, the catalog has the rows of the snapshot and those of this server.
#[tokio::test]
async fn restore_replaces_the_whole_catalog() {
    let mut archive = Catalog::default();
    for at in 0..2_000 {
        let service = Service { name: "web".into(), port: 80, ..Service::default() };
        let node = Node { name: format!("n{at}").into(), address: "x".repeat(500).into(), ..Node::default() };
        let register = Register { node, service: Some(service), ..Register::default() };
        archive.apply(Command::Register(Box::new(register))).0.unwrap();
    }
    let shutdown = CancellationToken::new();
    let (raft, raft_task) = start_raft(&shutdown).await;
    let (ready, is_ready) = oneshot::channel();
    let (_members, known) = watch::channel(Members::new());
    let term = Term::current(&raft).unwrap();
    let leader_task = tokio::spawn(member_sync().run(term.clone(), known, ready, shutdown.clone()));
    is_ready.await.unwrap();
    raft.propose(Command::Restore(Restore::Begin { id: uuid::Uuid::nil() }), Proposer::Agent)
        .await
        .unwrap()
        .unwrap();
    assert!(raft.catalog().restoring().is_some());
    give_up(&term).await;
    assert!(raft.catalog().restoring().is_none());

    let returned =
        wait_until(&raft, Topic::Service("consul".into()), |catalog| catalog.node_count() == 2_001);
    let waiting = raft.subscribe(vec![Topic::Node("nobody".into())]);
    let (restored, returned) = tokio::join!(restore(&term, &archive, None), returned);
    restored.unwrap();
    returned.expect("the server registers itself again");
    assert_eq!(waiting.await, WakeReason::Replacement, "subscribers are woken");
    let catalog = raft.catalog();
    catalog.assert_consistent();
    assert!(catalog.restoring().is_none() && catalog.service("consul").is_some());
    assert_eq!(catalog.service("web").unwrap().instances().count(), 2_000);
    shutdown.cancel();
    leader_task.await.unwrap();
    raft_task.await.unwrap();
}

/// This happens after a restore of a snapshot from a server with the same name.
#[test]
fn server_takes_over_the_name_of_a_failed_server() {
    let mut catalog = catalog_with_server();
    let web = Service { name: "web".into(), ..Service::default() };
    let node = Node { name: "oak".into(), ..Node::default() };
    let register = Register { node, skip_node_update: true, service: Some(web), ..Register::default() };
    catalog.apply(Command::Register(Box::new(register))).0.unwrap();
    for (number, status) in [(8, Status::Passing), (9, Status::Warning)] {
        let check = Check { id: SERF_HEALTH.into(), status, ..Check::default() };
        let node = Node { name: "oak".into(), ..Node::default() };
        let register = Register { node, skip_node_update: true, checks: vec![check], ..Register::default() };
        catalog.apply(Command::Register(Box::new(register))).0.unwrap();
        let successor = Member { id: Some(uuid::Uuid::from_u128(number)), ..member() };
        for _ in 0..2 {
            catalog.apply(reconcile_own(&catalog, &successor).expect("the rows must be updated")).0.unwrap();
        }
        assert_eq!(reconcile_own(&catalog, &successor), None);
        let entry = catalog.node("oak").unwrap();
        assert_eq!((entry.node().id, entry.instance("web").unwrap().health), (successor.id, Health::Passing));
    }
}

/// The restore that began last succeeds, and the client of the other one gets an error.
#[tokio::test]
async fn later_of_two_simultaneous_restores_succeeds() {
    let (first, second) = (catalog_with_server(), with_session(1, 0));
    let shutdown = CancellationToken::new();
    let (raft, raft_task) = start_raft(&shutdown).await;
    let term = Term::current(&raft).unwrap();
    let (earlier, later) = tokio::join!(restore(&term, &first, None), restore(&term, &second, None));
    assert_eq!(earlier.unwrap_err(), "the restore was cancelled or replaced by another one; start it again");
    later.unwrap();
    assert!(raft.catalog().restoring().is_none());
    assert_eq!(raft.catalog().sessions().count(), 1);
    shutdown.cancel();
    raft_task.await.unwrap();
}

/// Returns a catalog with a node and a session on it.
fn with_session(id: u128, ttl_nanos: u64) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(registered("ash")).0.unwrap();
    catalog.apply(session(id, ttl_nanos)).0.unwrap();
    catalog
}

fn registered(node: &str) -> Command {
    let node = Node { name: node.into(), ..Node::default() };
    Command::Register(Box::new(Register { node, ..Register::default() }))
}

fn session(id: u128, ttl_nanos: u64) -> Command {
    let id = uuid::Uuid::from_u128(id);
    let session = Session { id, node: "ash".into(), ttl_nanos, ..Session::default() };
    Command::Session(SessionWrite::Create(session.into()))
}

/// The sessions expire even if the restored catalog has the same indexes as the one before.
#[tokio::test]
async fn sessions_of_a_restored_catalog_expire() {
    let archive = with_session(2, 1_000_000);
    let shutdown = CancellationToken::new();
    let (raft, raft_task) = start_raft(&shutdown).await;
    for command in [registered("ash"), session(1, 0)] {
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
    }
    assert_eq!(raft.catalog().table_index(Table::Sessions), archive.table_index(Table::Sessions));
    let expiry = ExpiryTask::default();
    expiry.timers().follow(&raft.catalog(), now());
    let term = Term::current(&raft).unwrap();
    let leader_task = tokio::spawn(expiry.clone().run(term.clone(), shutdown.clone()));
    tokio::task::yield_now().await;
    restore(&term, &archive, None).await.unwrap();
    let ended = wait_until(&raft, Topic::Sessions, |catalog| catalog.sessions().count() == 0);
    ended.await.expect("the session expires without renewal");
    shutdown.cancel();
    leader_task.await.unwrap();
    raft_task.await.unwrap();
}
