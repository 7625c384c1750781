//! Tests of the stream between a server and its followers. Several servers are simulated by single ones that apply the
//! same commands at different speeds.

mod bad_row;
mod faults;
mod many;
mod versions;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{task::JoinHandle, time::timeout};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{Feed, permitted_catalogs::PermittedCatalogs};
use lictor_catalog::{
    AclWrite, Authorization, Authorizers, COMMAND_VERSION, Catalog, Check, Command, Digester, Indexes, Link,
    Node, Policy, Query, QueryWrite, ReadScope, Register, ReplicaRow, Restore, RowKey, Secret, Service,
    Subscribe, Target, TokenWrite, acl::DefaultPolicy,
};
use lictor_raft::{NoPeers, Proposer, Raft, Settings};
use lictor_rpc::{ReplicaPart, ReplicaRequest, pack_rows, unpack_rows};

const DATACENTER: Uuid = Uuid::from_u128(7);
const DEADLINE: Duration = Duration::from_secs(60);

struct Server {
    raft: Raft,
    feed: Feed,
    stop: CancellationToken,
    tasks: [JoinHandle<()>; 2],
}

impl Server {
    async fn start() -> Server {
        let stop = CancellationToken::new();
        let settings = Settings::in_memory(([127, 0, 0, 1], 8300), 64 << 20);
        let (raft, task) = Raft::open(settings, Arc::new(NoPeers), stop.clone()).await.unwrap();
        raft.lead().await.unwrap();
        raft.propose(Command::SetDatacenterId(DATACENTER), Proposer::Agent).await.unwrap().unwrap();
        let feed = Feed::new(Arc::new(raft.clone()), Arc::default());
        let feeding = tokio::spawn(feed.clone().run(stop.clone()));
        Server { raft, feed, stop, tasks: [task, feeding] }
    }

    async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            timeout(DEADLINE, task).await.expect("the tasks end").unwrap();
        }
    }
}

/// A replica, and the rows that have arrived since its last complete state.
#[derive(Default)]
struct Follower {
    copy: Catalog,
    rows: Vec<ReplicaRow>,
    complete_copies: usize,
    scope: ReadScope,
    digester: Digester,
    /// Number of digests that were equal to that of the replica, and of those that were not.
    digests: (usize, usize),
}

impl Follower {
    fn request(&self) -> ReplicaRequest {
        let known = self.copy.datacenter_id().map(|id| (id, self.copy.index()));
        ReplicaRequest { known, scope: self.scope, compares_digests: true, ..ReplicaRequest::default() }
    }

    fn receive(&mut self, part: ReplicaPart) {
        self.rows.extend(unpack_rows(&part.rows).unwrap().0);
        let Some(end) = part.end else { return };
        self.scope = end.scope;
        if part.is_complete {
            self.copy = Catalog::default();
            self.complete_copies += 1;
        }
        self.copy.merge(end.datacenter_id, &end.indexes, std::mem::take(&mut self.rows)).unwrap();
        match end.digest.map(|expected| expected == self.digester.digest(&self.copy)) {
            Some(true) => self.digests.0 += 1,
            Some(false) => self.digests.1 += 1,
            None => {}
        }
    }
}

/// Returns everything that a replica has.
fn copied(catalog: &Catalog) -> (Indexes, Vec<ReplicaRow>) {
    let mut keys: Vec<RowKey> = catalog.row_keys().collect();
    keys.sort();
    (catalog.indexes(), keys.iter().filter_map(|key| catalog.replica_row(key)).collect())
}

fn register(number: u32, status: &str) -> Command {
    let node = Node { name: format!("node-{}", number % 40).into(), ..Node::default() };
    let id = format!("web-{}", number % 7);
    let service = Service { id: id.as_str().into(), name: "web".into(), ..Service::default() };
    let check =
        Check { id: "c".into(), service_id: service.id.clone(), status: status.into(), ..Check::default() };
    Command::Register(Box::new(Register {
        node,
        service: Some(service),
        checks: vec![check],
        ..Register::default()
    }))
}

fn random_command(random: &mut fastrand::Rng) -> Command {
    match random.u8(..10) {
        0 => Command::Deregister { node: format!("node-{}", random.u8(..40)).into(), target: Target::Node },
        _ => register(random.u32(..1000), if random.bool() { "passing" } else { "critical" }),
    }
}

/// Returns the commands that replace the catalog by one with a single node.
fn restore() -> [Command; 3] {
    let mut other = Catalog::default();
    other.apply(register(1, "passing")).0.unwrap();
    let (id, rows) = (Uuid::from_u128(9), other.rows().collect::<Vec<_>>());
    let count = rows.len() as u64;
    [Restore::Begin { id }, Restore::Rows { id, rows: rows.into() }, Restore::End { id, rows: count }]
        .map(Command::Restore)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_changes_its_server_has_the_same_data() {
    let mut random = fastrand::Rng::with_seed(5);
    let mut commands: Vec<Command> = (0..3_000).map(|_| random_command(&mut random)).collect();
    commands.splice(1_500..1_500, restore());
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let writers = servers.each_ref().map(|server| {
        let (raft, commands) = (server.raft.clone(), commands.clone());
        tokio::spawn(async move {
            for command in commands {
                let _rejected_or_not = raft.propose(command, Proposer::Agent).await.unwrap();
            }
        })
    });
    let (mut follower, mut moves) = (Follower::default(), 0);
    while moves < 100 || !writers.iter().all(JoinHandle::is_finished) {
        moves += 1;
        let server = &servers[random.usize(..3)];
        let mut parts = server.feed.serve(&follower.request()).unwrap();
        for _ in 0..random.u8(1..4) {
            // A server that is behind the follower sends nothing.
            let Ok(Some(part)) = timeout(Duration::from_millis(50), parts.next()).await else { break };
            let before = follower.copy.index();
            follower.receive(part);
            assert!(follower.copy.index() >= before, "the index went back from {before}");
            let catalog = server.raft.catalog();
            if catalog.index() == follower.copy.index() && follower.rows.is_empty() {
                assert_eq!(copied(&follower.copy), copied(&catalog));
            }
        }
        follower.rows.clear();
    }
    let last = &servers[0];
    let mut parts = last.feed.serve(&follower.request()).unwrap();
    while follower.copy.index() < last.raft.catalog().index() {
        follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
    }
    assert_eq!(copied(&follower.copy), copied(&last.raft.catalog()));
    assert_eq!(follower.digests.1, 0, "all servers have the same digests");
    assert!(follower.complete_copies <= 3, "{} complete copies", follower.complete_copies);
    drop(parts);
    for server in servers {
        server.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn follower_that_reads_nothing_does_not_disturb_others() {
    let server = Server::start().await;
    let mut reading = server.feed.serve(&ReplicaRequest::default()).unwrap();
    // As many as can receive complete copies at the same time.
    let mut silent: Vec<_> =
        (0..32).map(|_| server.feed.serve(&ReplicaRequest::default()).unwrap()).collect();
    for number in 0..2_000 {
        server.raft.propose(register(number, "passing"), Proposer::Agent).await.unwrap().unwrap();
    }
    for silent in &mut silent {
        let _first = silent.next().await.unwrap();
    }
    let mut follower = Follower::default();
    while follower.copy.index() < server.raft.catalog().index() {
        follower.receive(timeout(DEADLINE, reading.next()).await.unwrap().unwrap());
    }
    assert_eq!(server.feed.followers(), 33);
    drop((reading, silent));
    assert_eq!(server.feed.followers(), 0);
    server.stop().await;
}

/// A complete copy for a new follower consists of an earlier one and the changes since.
#[tokio::test(start_paused = true)]
async fn later_followers_receive_the_current_catalog_at_once() {
    let server = Server::start().await;
    let write = async |command| drop(server.raft.propose(command, Proposer::Agent).await.unwrap());
    for number in 0..100 {
        write(register(number, "passing")).await;
    }
    for number in 0..4 {
        let mut parts = server.feed.serve(&ReplicaRequest::default()).unwrap();
        let mut follower = Follower::default();
        while follower.complete_copies == 0 {
            follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
        }
        assert_eq!(copied(&follower.copy), copied(&server.raft.catalog()));
        write(register(number, "critical")).await;
        write(Command::Deregister { node: format!("node-{}", number + 1).into(), target: Target::Node })
            .await;
    }
    server.stop().await;
}

/// Creates a policy with these rules, and a token that has it.
async fn create_token(raft: &Raft, number: u128, rules: &str) -> Secret {
    let id = Uuid::from_u128(number << 64);
    let (secret, name) = (Secret(id.to_string().into()), format!("p{number}").into());
    let policy = Policy { id, name, rules: rules.into(), ..Policy::default() };
    let policies = vec![Link::Id(id)];
    let token = TokenWrite { accessor: id, secret: secret.clone(), policies, ..TokenWrite::default() };
    for write in [AclWrite::CreatePolicy(Box::new(policy)), AclWrite::CreateToken(Box::new(token))] {
        raft.propose(Command::Acl(write), Proposer::Agent).await.unwrap().unwrap();
    }
    secret
}

/// Returns what the owner of a secret may do.
fn authorize(authorizers: &mut Authorizers, catalog: &Catalog, secret: &Secret) -> Authorization {
    let token = catalog.resolve_token(&secret.0, 0).unwrap();
    authorizers.authorize_token(catalog, token).unwrap()
}

#[tokio::test(start_paused = true)]
async fn follower_receives_only_what_its_token_may_read() {
    let server = Server::start().await;
    server.raft.set_command_version(COMMAND_VERSION);
    let catalogs = PermittedCatalogs::new(server.raft.clone(), server.feed.clone(), server.stop.clone());
    let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
    let mut readable_by = async |number, rules| {
        let secret = create_token(&server.raft, number, rules).await;
        catalogs.for_replica(&authorize(&mut authorizers, &server.raft.catalog(), &secret)).unwrap()
    };
    let services = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }"#;
    let all = format!(r#"{services} query_prefix "" {{ policy = "read" }} acl = "write""#);
    let whole = readable_by(1, &all).await;
    let nodes = r#"node_prefix "node-1" { policy = "read" } service_prefix "" { policy = "read" }"#;
    let (part, same_part) = (readable_by(2, nodes).await, readable_by(3, nodes).await);
    assert!(Arc::ptr_eq(&part.source, &same_part.source), "tokens with the same rights share a part");

    let (mut random, mut follower) = (fastrand::Rng::with_seed(8), Follower::default());
    for _ in 0..40 {
        part.catalog().await;
        let mut parts = part.feed.serve(&follower.request()).unwrap();
        let mut last = 0;
        for _ in 0..random.u8(1..60) {
            let reply = server.raft.propose(random_command(&mut random), Proposer::Agent).await.unwrap();
            last = reply.ok().filter(|applied| applied.changed).map_or(last, |applied| applied.index);
        }
        // The part is updated by another thread, so it may pass `last`.
        let mut current = part.catalog().await;
        while follower.complete_copies == 0 || follower.copy.index() < last.max(current.index()) {
            follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
            let is_secret = |row: &&ReplicaRow| match row.key() {
                RowKey::Node(node) | RowKey::Instance(node, _) => !node.starts_with("node-1"),
                _ => false,
            };
            assert_eq!(follower.rows.iter().find(is_secret), None);
            current = part.catalog().await;
        }
        assert_eq!(copied(&follower.copy), copied(&current));
        let visible = |catalog: &Catalog| catalog.nodes().map(|entry| entry.node().name.clone()).collect();
        let mut expected: Vec<_> = visible(&server.raft.catalog());
        expected.retain(|name| name.starts_with("node-1"));
        assert_eq!(visible(&follower.copy), expected);
    }
    assert_eq!(follower.complete_copies, 1);
    assert!(matches!(follower.digests, (1.., 0)), "equal and other digests: {:?}", follower.digests);

    // With other rights, the replica is replaced although its index is the same.
    let mut parts = whole.feed.serve(&follower.request()).unwrap();
    while follower.complete_copies == 1 {
        follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
    }
    assert_eq!(copied(&follower.copy), copied(&server.raft.catalog()));
    assert!(follower.scope == ReadScope::default());
    server.stop().await;
}

/// Most tokens for DNS may read all nodes and services, but no prepared queries.
#[tokio::test(start_paused = true)]
async fn follower_receives_only_prepared_queries_that_its_token_may_read() {
    let server = Server::start().await;
    server.raft.set_command_version(COMMAND_VERSION);
    let catalogs = PermittedCatalogs::new(server.raft.clone(), server.feed.clone(), server.stop.clone());
    let rules = r#"node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }
        query "shown" { policy = "read" }"#;
    let secret = create_token(&server.raft, 1, rules).await;
    let mut authorizers = Authorizers::new("dc1".into(), DefaultPolicy::Deny);
    let authorization = authorize(&mut authorizers, &server.raft.catalog(), &secret);
    let create = async |id: u128, name: &str| {
        let query = Query { id: Uuid::from_u128(id), name: name.into(), ..Query::default() };
        server
            .raft
            .propose(Command::Query(QueryWrite::Create(query.into())), Proposer::Agent)
            .await
            .unwrap()
            .unwrap();
    };
    let names = |catalog: &Catalog| catalog.queries().map(|query| query.name.clone()).collect::<Vec<_>>();
    create(1, "hidden").await;
    create(2, "shown").await;
    server.raft.propose(register(1, "critical"), Proposer::Agent).await.unwrap().unwrap();

    let part = catalogs.for_replica(&authorization).unwrap();
    part.catalog().await;
    let (mut parts, mut follower) =
        (part.feed.serve(&ReplicaRequest::default()).unwrap(), Follower::default());
    for id in 3..6 {
        while follower.copy.index() < server.raft.catalog().index() {
            follower.receive(timeout(DEADLINE, parts.next()).await.unwrap().unwrap());
        }
        assert_eq!((names(&follower.copy), follower.copy.nodes().count()), (vec!["shown".into()], 1));
        let is_of_hidden =
            |row: &ReplicaRow| matches!(row.key(), RowKey::Query(id) if id != Uuid::from_u128(2));
        assert!(!follower.rows.iter().any(is_of_hidden), "not even the ID of a hidden query is sent");
        create(id, &format!("hidden-{id}")).await;
    }
    // Clients may execute all of them, so the server needs them.
    let own = catalogs.for_dns(&authorization).unwrap().catalog().await;
    assert_eq!(names(&own).len(), 5);
    server.stop().await;
}

/// A check that fails all the time with another output must not cause a message each time.
#[tokio::test(start_paused = true)]
async fn changes_of_outputs_are_sent_once_a_second() {
    let server = Server::start().await;
    let failing = |output: u32| {
        let Command::Register(mut register) = register(1, "critical") else { unreachable!() };
        register.checks[0].output = output.to_string().into();
        Command::Register(register)
    };
    server.raft.propose(failing(0), Proposer::Agent).await.unwrap().unwrap();
    let mut parts = server.feed.serve(&ReplicaRequest::default()).unwrap();
    let count = tokio::spawn(async move {
        let (mut follower, mut ends) = (Follower::default(), 0);
        while let Some(part) = parts.next().await {
            ends += usize::from(part.end.is_some());
            follower.receive(part);
        }
        (ends, follower)
    });
    for output in 1..=300 {
        server.raft.propose(failing(output), Proposer::Agent).await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let catalog = server.raft.catalog();
    tokio::time::sleep(Duration::from_secs(2)).await;
    server.stop().await;
    let (ends, follower) = count.await.unwrap();
    assert!((3..=7).contains(&ends), "{ends} batches in 5 s");
    assert_eq!(copied(&follower.copy), copied(&catalog));
}

#[test]
fn damaged_or_unknown_rows_are_errors() {
    let mut catalog = Catalog::default();
    (0..50).for_each(|number| drop(catalog.apply(register(number, "critical"))));
    let (indexes, rows) = copied(&catalog);
    let packed = pack_rows(rows.clone()).unwrap();
    assert_eq!(unpack_rows(&packed[0]).unwrap().0, rows);
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..2_000 {
        let mut bytes = packed[0].to_vec();
        for _ in 0..random.u8(1..4) {
            let at = random.usize(..bytes.len());
            bytes[at] = random.u8(..);
        }
        bytes.truncate(random.usize(..=bytes.len()));
        if let Ok((rows, _)) = unpack_rows(&bytes) {
            let _result = Catalog::default().merge(DATACENTER, &indexes, rows);
        }
    }
    // Rows that are missing or in the wrong order must not cause a panic.
    for _ in 0..2_000 {
        let mut rows = rows.clone();
        let (from, to) = (random.usize(..rows.len()), random.usize(..rows.len()));
        rows.swap(from, to);
        rows.truncate(random.usize(..=rows.len()));
        let _result = Catalog::default().merge(DATACENTER, &indexes, rows);
    }
    assert!(unpack_rows(&Bytes::from_static(b"not compressed")).is_err());
}
