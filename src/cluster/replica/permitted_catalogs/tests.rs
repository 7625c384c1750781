//! Tests of a server whose agents all have different rights.

use futures_util::future::join_all;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use uuid::Uuid;

use super::*;
use lictor_catalog::{
    AclRow, Catalog, Command, Links, Node, Policy, Register, ReplicaRow, RowKey, Service, Token,
    acl::{DefaultPolicy, node_identity_rules},
};
use lictor_raft::{NoPeers, Proposer, Settings};
use lictor_rpc::{ReplicaParts, ReplicaRequest, unpack_rows};

const DEADLINE: Duration = Duration::from_secs(60);

fn register(number: usize, port: u16) -> Command {
    let node = Node { name: format!("n{number}").into(), ..Node::default() };
    let service = Some(Service { name: format!("s{number}").into(), port, ..Service::default() });
    Command::Register(Box::new(Register { node, service, ..Register::default() }))
}

/// Starts a server with this many nodes, each with its own service.
async fn start(nodes: usize, stop: &CancellationToken) -> (Raft, PermittedCatalogs) {
    let settings = Settings::in_memory(([127, 0, 0, 1], 8300), 64 << 20);
    let (raft, _task) = Raft::open(settings, Arc::new(NoPeers), stop.clone()).await.unwrap();
    raft.lead().await.unwrap();
    raft.propose(Command::SetDatacenterId(Uuid::from_u128(7)), Proposer::Agent).await.unwrap().unwrap();
    for first in (0..nodes).step_by(100) {
        let replies =
            join_all((first..first + 100).map(|number| raft.propose(register(number, 80), Proposer::Agent)))
                .await;
        assert!(replies.iter().all(|reply| matches!(reply, Ok(Ok(_)))));
    }
    let feed = Feed::new(Arc::new(raft.clone()), Arc::default());
    (raft.clone(), PermittedCatalogs::new(raft, feed, stop.clone()))
}

fn authorization(rules: &str) -> Authorization {
    let policy =
        Policy { id: Uuid::from_u128(7), name: "p".into(), rules: rules.into(), ..Policy::default() };
    let token = Token { links: Links { policies: vec![policy.id], ..Links::default() }, ..Token::default() };
    let rows = [AclRow::Policy(Arc::new(policy)), AclRow::Token(Arc::new(token))];
    Authorization::from_rows(&rows, &"dc1".into(), DefaultPolicy::Deny).unwrap()
}

/// Receives the next batch, and asserts that it has only rows of the node with this number. Returns the port of its
/// service, if the batch has it.
async fn receive(parts: &mut ReplicaParts, number: usize) -> Option<u16> {
    let part = timeout(DEADLINE, parts.next()).await.unwrap().unwrap();
    let mut port = None;
    for row in unpack_rows(&part.rows).unwrap().0 {
        match row.key() {
            RowKey::Node(node) | RowKey::Instance(node, _) => assert_eq!(*node, format!("n{number}")),
            key => assert_eq!(key, RowKey::Service(format!("s{number}").into())),
        }
        if let ReplicaRow::Instance { service, .. } = row {
            port = Some(service.port);
        }
    }
    port
}

#[tokio::test(start_paused = true)]
async fn change_wakes_one_of_five_thousand_node_identities() {
    const AGENTS: usize = 5000;
    let stop = CancellationToken::new();
    let (raft, catalogs) = start(AGENTS, &stop).await;
    let mut followers = Vec::new();
    for number in 0..AGENTS {
        let readable =
            catalogs.for_replica(&authorization(&node_identity_rules(&format!("n{number}")))).unwrap();
        assert_eq!(readable.catalog().await.row_count(), 3, "a node, an instance and a service");
        let mut parts = readable.feed.serve(&ReplicaRequest::default()).unwrap();
        assert_eq!(receive(&mut parts, number).await, Some(80));
        followers.push((readable, parts));
    }
    for number in (0..AGENTS).step_by(50) {
        let woken = raft.waiters().woken();
        raft.propose(register(number, 81), Proposer::Agent).await.unwrap().unwrap();
        while receive(&mut followers[number].1, number).await != Some(81) {}
        let woken = raft.waiters().woken() - woken;
        assert!(woken <= 2, "one change has woken {woken} tasks");
    }
    let (unchanged, index) = (&followers[1].0, raft.catalog().index());
    let caught_up = timeout(Duration::from_millis(1), unchanged.catalog_since(index)).await;
    assert!(caught_up.is_ok(), "an agent that comes from another server gets the newest index at once");
    stop.cancel();
}

#[tokio::test(start_paused = true)]
async fn sets_of_rights_for_many_nodes_are_limited_by_their_size() {
    let stop = CancellationToken::new();
    let (raft, catalogs) = start(300, &stop).await;
    let of_service = |number| {
        let rules = format!(
            r#"node_prefix "n{number}" {{ policy = "read" }} service "s{number}" {{ policy = "read" }}"#
        );
        catalogs.for_dns(&authorization(&rules))
    };
    let parts: Vec<Readable> = (0..300).map(|number| of_service(number).unwrap()).collect();
    let ports = |catalog: &Catalog| -> Vec<u16> {
        catalog
            .services()
            .flat_map(|service| service.instances())
            .map(|instance| instance.service.port)
            .collect()
    };
    assert_eq!(ports(&*parts[299].catalog().await), [80]);
    let index = raft.propose(register(299, 81), Proposer::Agent).await.unwrap().unwrap().index;
    assert_eq!(ports(&*parts[299].catalog_since(index).await), [81]);
    assert_eq!(ports(&*parts[298].catalog_since(index).await), [80]);
    lock(&catalogs.parts).values().next().unwrap().source.wide_rows.store(WIDE_ROWS_MAX, Ordering::Relaxed);
    assert_eq!(of_service(300).err(), Some(TooManyParts));
    assert!(of_service(0).is_ok() && catalogs.for_dns(&authorization(&node_identity_rules("n0"))).is_ok());
    stop.cancel();
}
