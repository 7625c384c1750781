//! Small writes need few messages and few threads, and followers still learn of each commit.

use openraft::{
    Entry, EntryPayload,
    storage::{RaftLogStorageExt, RaftStateMachine},
};
use tokio::time::sleep;

use super::{cluster::Cluster, *};
use crate::writes::commit_delay::COMMIT_DELAY;
use lictor_catalog::{KvOp, KvVerb, KvWrite, Op};
use lictor_rpc::Lane;

/// Simulated time in which a message arrives, but a delayed one does not.
const DELIVERY: Duration = Duration::from_millis(6);

fn write_key(verb: KvVerb, key: &str, value_bytes: usize) -> Command {
    Command::Kv(KvWrite { verb, key: key.into(), value: "x".repeat(value_bytes).as_str().into(), flags: 0 })
}

/// Returns a transaction with these verbs, each for a key of its own.
fn transaction(verbs: &[&str]) -> Command {
    let operation =
        |verb: &&str| Op::Kv(KvOp { verb: (*verb).into(), key: (*verb).into(), ..KvOp::default() });
    Command::Txn(verbs.iter().map(operation).collect())
}

/// Writes keys one after the other.
async fn write_keys(leader: &Raft, count: usize) {
    for length in 1..=count {
        leader.propose(write_key(KvVerb::Set, "a", length), Proposer::Agent).await.unwrap().unwrap();
    }
}

async fn idle_cluster() -> (Cluster, usize, Raft) {
    let cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    sleep(Duration::from_secs(1)).await;
    let number = cluster.leader().await;
    let leader = cluster.servers[&number].raft.clone();
    (cluster, number, leader)
}

fn all_have_index(cluster: &Cluster, index: u64) -> bool {
    cluster.servers.values().all(|server| server.catalog().index() == index)
}

#[tokio::test(start_paused = true)]
async fn next_entry_reports_the_commit_of_a_key() {
    let (cluster, _, leader) = idle_cluster().await;
    let before = cluster.network.state().requests[&Lane::Log];
    write_keys(&leader, 50).await;
    sleep(COMMIT_DELAY + DELIVERY).await;
    assert!(all_have_index(&cluster, leader.catalog().index()), "the last commit has a message of its own");
    let requests = cluster.network.state().requests[&Lane::Log] - before;
    assert!(requests <= 2 * (50 + 2), "{requests} requests for 50 writes and two followers");
}

#[tokio::test(start_paused = true)]
async fn single_key_and_other_changes_are_reported_at_once() {
    let (cluster, _, leader) = idle_cluster().await;
    let cases = [
        (0, write_key(KvVerb::Set, "b", 1)),
        (5, register("ash", 81)),
        (5, write_key(KvVerb::DeleteTree, "a", 0)),
        (5, transaction(&["set", "delete-tree"])),
    ];
    for (keys_before, command) in cases {
        write_keys(&leader, keys_before).await;
        let index = leader.propose(command.clone(), Proposer::Agent).await.unwrap().unwrap().index;
        sleep(DELIVERY).await;
        assert!(all_have_index(&cluster, index), "{command:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn commit_is_reported_although_the_next_entry_is_stuck() {
    for is_rejected in [false, true] {
        let (cluster, number, leader) = idle_cluster().await;
        write_keys(&leader, 5).await;
        let index = leader.catalog().index();
        if is_rejected {
            cluster
                .disks
                .iter()
                .filter(|(own, _)| **own != number)
                .for_each(|(_, disk)| disk.set_free_bytes(1));
        } else {
            cluster.disks[&number].set_sync_delay(Duration::from_secs(5));
        }
        let next =
            timeout(COMMIT_DELAY + DELIVERY, leader.propose(write_key(KvVerb::Set, "b", 1), Proposer::Agent))
                .await;
        assert!(next.is_err() && all_have_index(&cluster, index), "is_rejected: {is_rejected}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_entry_is_sent_over_the_connection_of_the_worker_threads() {
    let (cluster, _, leader) = idle_cluster().await;
    for (value_bytes, requests) in [(30 << 10, None), (40 << 10, Some(2))] {
        leader.propose(write_key(KvVerb::Set, "a", value_bytes), Proposer::Agent).await.unwrap().unwrap();
        cluster.converge().await;
        assert_eq!(cluster.network.state().requests.get(&Lane::Snapshot).copied(), requests);
    }
}

/// The worker threads never run in this test, so only work on the calling thread ends.
#[tokio::test]
async fn only_small_writes_of_unwatched_keys_are_applied_without_the_workers() {
    let cases = [
        (write_key(KvVerb::Set, "a/b", 1), None, true),
        (write_key(KvVerb::Set, "a/b", 1), Some(Topic::Kv("other".into())), true),
        (write_key(KvVerb::Set, "a/b", 1), Some(Topic::Kv("a/b".into())), false),
        (write_key(KvVerb::Set, "a/b", 1), Some(Topic::KvTree("a/".into())), false),
        (write_key(KvVerb::Set, "a/b", 40 << 10), None, false),
        (write_key(KvVerb::DeleteTree, "a", 0), None, false),
        (register("ash", 80), None, false),
        (transaction(&["set", "cas", "delete"]), None, true),
        (transaction(&["set", "delete-tree"]), None, false),
        (transaction(&["set", "get-tree"]), None, false),
    ];
    for (number, (command, topic, is_quick)) in cases.into_iter().enumerate() {
        let idle = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let workers = {
            let _context = idle.enter();
            Executor::current()
        };
        let (mut storage, published) = (Storage::in_memory(), Published::default());
        let waiters = Arc::new(Waiters::default());
        let _waiter = waiters.register(topic.into_iter().collect());
        let machine = storage.state_machine(published.clone(), waiters).await.unwrap();
        let mut machine = on_workers::OnWorkers::new(machine, workers);
        let entry = Entry {
            log_id: openraft::testing::log_id(1, 0, 0),
            payload: EntryPayload::Normal(vec![command]),
        };
        storage.log.blocking_append([entry.clone()]).await.unwrap();
        let is_applied = poll_once(tokio::task::unconstrained(machine.apply([entry]))).await.is_some();
        idle.shutdown_background();
        assert_eq!((is_applied, published.load().is_some()), (is_quick, is_quick), "case {number}");
    }
}
