//! Tests with a real openraft and a log in memory. The module `disks` has those with a log on disk.

mod archive;
mod chaos;
mod cluster;
mod command_versions;
mod disks;
mod failover;
mod formats;
mod formats_access;
mod formats_federation;
mod formats_mesh;
mod formats_restore;
mod formats_secrets;
mod reserve;
mod sim_disks;
mod simulated;
mod small_writes;
mod snapshots;

use std::{future::Future, pin::pin, task::Poll};

use openraft::{
    StorageError,
    testing::{StoreBuilder, Suite},
};

use super::*;
use lictor_catalog::{Check, Command, Node, Register, Service, Topic, msgpack::bytes_of};

#[tokio::test]
async fn command_is_applied_and_published() {
    let raft = TestServer::new().await;
    assert!(raft.is_leader() && raft.leader() == Some(ADDRESS.into()), "a single server becomes the leader");
    assert!(raft.published().load().is_none(), "nothing is published before the first apply");
    let reply = raft.propose(register("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    assert!(reply.changed);
    assert_eq!((raft.catalog().index(), reply.index), (1, 1));
    raft.stop().await;
}

/// Requests wait for a leader with this receiver. Without a pause between reports, they would use a whole core.
#[tokio::test]
async fn leadership_is_reported_only_when_it_changes() {
    let raft = TestServer::new().await;
    let leadership = raft.leadership();
    assert!(leadership.borrow().leads() && !leadership.has_changed().unwrap());
    raft.stop().await;
}

#[tokio::test]
async fn single_leader_has_no_timers() {
    let raft = TestServer::new().await;
    assert_eq!(raft.network.election().due(Instant::now()), None);
    raft.stop().await;
}

#[tokio::test]
async fn only_changes_are_published_and_wake_waiters() {
    let raft = TestServer::new().await;
    raft.propose(register("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    let wait = raft.waiters().register(vec![Topic::Service("web".into()), Topic::Nodes, Topic::Checks]);
    let mut changed = Box::pin(wait.changed());
    let before = raft.catalog();

    let same = raft.propose(register("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    assert!(!same.changed && same.index == 1, "an equal registration does not raise the index");
    let refused = raft.propose(register("", 80), Proposer::Agent).await.unwrap();
    assert_eq!(refused.unwrap_err().to_string(), "Must provide node");
    let other = Command::Register(Box::new(Register {
        service: Some(Service { name: "other".into(), ..Service::default() }),
        ..registration("ash")
    }));
    assert!(Arc::ptr_eq(&before, &raft.catalog()), "commands without changes publish no catalog");
    assert!(raft.propose(other, Proposer::Agent).await.unwrap().unwrap().changed);
    assert_eq!(poll_once(changed.as_mut()).await, None, "changes to other topics wake no waiters");

    raft.propose(register("ash", 81), Proposer::Agent).await.unwrap().unwrap();
    changed.await;
    assert_eq!(raft.catalog().index(), 3);
    assert_eq!(raft.waiters().topics(), 0);
    raft.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_commands_share_a_log_entry() {
    let raft = TestServer::new().await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..64 {
        let raft = raft.raft.clone();
        writers.spawn(async move {
            for turn in 0..50u16 {
                let name = if turn % 5 == 4 { String::new() } else { format!("node-{writer}") };
                let reply = raft.propose(register(&name, turn), Proposer::Agent).await.unwrap();
                assert_eq!(reply.is_err(), name.is_empty(), "every caller gets its own reply");
            }
        });
    }
    while let Some(done) = writers.join_next().await {
        done.unwrap();
    }
    raft.catalog().assert_consistent();
    assert_eq!(raft.catalog().index(), 64 * 40);
    assert!(last_log_index(&raft) < 64 * 50 / 2, "{} entries for 3,200 commands", last_log_index(&raft));
    raft.stop().await;
}

/// 512 commands of 4 kB would fit into one entry by number, but not by size.
#[tokio::test]
async fn size_of_a_log_entry_is_limited() {
    let raft = TestServer::new().await;
    let before = last_log_index(&raft);
    let mut all: Vec<_> = (0..512)
        .map(|_| Box::pin(raft.propose(register_with_output("ash", 4096), Proposer::Agent)))
        .collect();
    for proposal in &mut all {
        assert_eq!(poll_once(proposal).await, None);
    }
    for proposal in all {
        proposal.await.unwrap().unwrap();
    }
    assert!(last_log_index(&raft) >= before + 2);
    raft.stop().await;
}

#[tokio::test]
async fn log_size_is_bounded() {
    const BYTES_MAX: usize = 64 << 10;
    let raft = TestServer::with(BYTES_MAX).await;
    let (mut most, mut written) = (0, 0);
    for turn in 0..2_000 {
        let command = register_with_output(&format!("node-{}", turn % 3), 1_000 + turn);
        written += bytes_of(&command);
        raft.propose(command, Proposer::Agent).await.unwrap().unwrap();
        most = most.max(raft.stats().log_bytes);
    }
    assert!(
        most < 2 * BYTES_MAX && written > 20 * BYTES_MAX,
        "the log had {most} bytes after writing {written}"
    );
    raft.stop().await;
}

#[tokio::test]
async fn excess_proposals_fail_immediately() {
    let raft = TestServer::new().await;
    let mut all: Vec<_> = (0..writes::queue::HOST_COMMANDS_MAX)
        .map(|_| Box::pin(raft.propose(register("ash", 80), Proposer::Agent)))
        .collect();
    for proposal in &mut all {
        assert_eq!(poll_once(proposal).await, None);
    }
    assert_eq!(
        poll_once(raft.propose(register("ash", 81), Proposer::Agent)).await,
        Some(Err(ProposeError::Overloaded))
    );
    for proposal in all {
        proposal.await.unwrap().unwrap();
    }
    raft.stop().await;
}

#[tokio::test]
async fn waiting_proposals_fail_when_the_server_stops() {
    let raft = TestServer::new().await;
    let mut all: Vec<_> =
        (0..100).map(|_| Box::pin(raft.propose(register("ash", 80), Proposer::Agent))).collect();
    for proposal in &mut all {
        assert_eq!(poll_once(proposal).await, None);
    }
    raft.shutdown.cancel();
    for proposal in all {
        assert_eq!(proposal.await, Err(ProposeError::Stopped));
    }
    assert_eq!(raft.propose(register("ash", 82), Proposer::Agent).await, Err(ProposeError::Stopped));
    assert!(raft.published().load().is_none(), "no command was applied");
    raft.stop().await;
}

/// Readers can still use an old catalog, and the publisher frees it when they are done.
#[tokio::test]
async fn publisher_frees_old_catalogs() {
    let raft = TestServer::new().await;
    raft.propose(register("ash", 80), Proposer::Agent).await.unwrap().unwrap();
    let read = raft.catalog();
    let weak = Arc::downgrade(&read);
    raft.propose(register("ash", 81), Proposer::Agent).await.unwrap().unwrap();
    assert_eq!(read.index(), 1);
    drop(read);
    assert!(weak.upgrade().is_some(), "dropping the last reader does not free the catalog");
    raft.propose(register("ash", 82), Proposer::Agent).await.unwrap().unwrap();
    assert!(weak.upgrade().is_none(), "the next publication frees it");
    raft.stop().await;
}

/// Otherwise a large command would delay the heartbeats of all servers at the same time.
#[test]
fn large_commands_are_applied_outside_the_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
    runtime.block_on(apply_while_the_only_blocking_thread_is_busy());
}

async fn apply_while_the_only_blocking_thread_is_busy() {
    use lictor_catalog::Restore;
    use openraft::{
        EntryPayload,
        storage::{RaftLogStorageExt, RaftStateMachine},
    };
    let mut storage = Storage::in_memory();
    let mut machine = storage.state_machine(Published::default(), Arc::default()).await.unwrap();
    let id = uuid::Uuid::nil();
    let end_restore = Command::Restore(Restore::End { id, rows: 0 });
    let cases = [
        (vec![register("ash", 80)], true),
        ((0..1_000).map(|port| register("ash", port)).collect(), false),
        (vec![Command::Restore(Restore::Begin { id })], true),
        (vec![end_restore], false),
    ];
    for (index, (commands, is_immediate)) in (0..).zip(cases) {
        let length = commands.len();
        let log_id = openraft::testing::log_id(1, 0, index);
        let entry = openraft::Entry { log_id, payload: EntryPayload::Normal(commands) };
        storage.log.blocking_append([entry.clone()]).await.unwrap();
        let (release, busy) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || busy.recv());
        let mut applied = Box::pin(machine.apply([entry]));
        let first = poll_once(&mut applied).await;
        drop(release);
        assert_eq!(first.is_some(), is_immediate, "entry {index}");
        let replies = if let Some(replies) = first { replies } else { applied.await };
        assert_eq!(replies.unwrap()[0].len(), length);
    }
}

/// openraft's own tests for implementations of its storage traits.
#[test]
fn memory_storage_passes_the_openraft_tests() {
    struct InMemory;
    impl StoreBuilder<Types, log::Log, state_machine::StateMachine> for InMemory {
        async fn build(&self) -> Result<((), log::Log, state_machine::StateMachine), StorageError<u64>> {
            let storage = Storage::in_memory();
            let machine = storage.state_machine(Published::default(), Arc::default()).await;
            Ok(((), storage.log, machine.expect("memory contains no damaged data")))
        }
    }
    Suite::test_all(InMemory).unwrap();
}

const ADDRESS: ([u8; 4], u16) = ([127, 0, 0, 1], 8300);

#[tokio::test]
async fn commands_that_other_servers_do_not_understand_are_rejected() {
    let server = TestServer::new().await;
    let new = || Command::SetDatacenterId(uuid::Uuid::from_u128(1));
    server.set_command_version(2);
    let (rejected, written) = tokio::join!(
        server.propose(new(), Proposer::Agent),
        server.propose(register("ash", 80), Proposer::Agent)
    );
    assert_eq!(rejected, Err(ProposeError::Unsupported));
    written.unwrap().unwrap();
    server.set_command_version(3);
    server.propose(new(), Proposer::Agent).await.unwrap().unwrap();
    server.stop().await;
}

struct TestServer {
    raft: Raft,
    task: JoinHandle<()>,
    shutdown: CancellationToken,
}

impl TestServer {
    async fn new() -> Self {
        Self::with(1 << 20).await
    }

    async fn with(log_bytes_max: usize) -> Self {
        let shutdown = CancellationToken::new();
        let settings = Settings::in_memory(ADDRESS, log_bytes_max);
        let (raft, task) = Raft::open(settings, Arc::new(NoPeers), shutdown.clone()).await.unwrap();
        raft.lead().await.unwrap();
        TestServer { raft, task, shutdown }
    }

    async fn stop(self) {
        self.shutdown.cancel();
        self.task.await.unwrap();
    }
}

impl std::ops::Deref for TestServer {
    type Target = Raft;

    fn deref(&self) -> &Raft {
        &self.raft
    }
}

/// Returns the index of the last log entry.
fn last_log_index(raft: &Raft) -> u64 {
    raft.log.last().map_or(0, |last| last.index)
}

/// Polls a future once. Returns `None` if it is not ready.
async fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| {
        Poll::Ready(match future.as_mut().poll(context) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        })
    })
    .await
}

fn registration(node: &str) -> Register {
    Register {
        node: Node { name: node.into(), address: "10.0.0.1".into(), ..Node::default() },
        ..Register::default()
    }
}

fn register(node: &str, port: u16) -> Command {
    let service = Service { name: "web".into(), port, ..Service::default() };
    Command::Register(Box::new(Register { service: Some(service), ..registration(node) }))
}

/// Registers a check whose output has this many bytes.
fn register_with_output(node: &str, bytes: usize) -> Command {
    let check = Check { id: "c".into(), output: "x".repeat(bytes).into(), ..Check::default() };
    Command::Register(Box::new(Register { checks: vec![check], ..registration(node) }))
}
