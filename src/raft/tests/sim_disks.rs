//! Tests of servers on the simulated disk that needs no threads. All of them run in simulated time.

use std::collections::BTreeMap;

use super::*;
use crate::storage::sim_disk::SimDisk;

/// Starts a server on this disk.
async fn start(disk: &SimDisk, log_bytes_max: usize) -> TestServer {
    let shutdown = CancellationToken::new();
    let settings = Settings::in_memory(ADDRESS, log_bytes_max);
    let storage = Storage::simulated(disk, 1_000);
    let (raft, task) = Raft::open_with(settings, storage, Arc::new(NoPeers), shutdown.clone()).await.unwrap();
    raft.lead().await.unwrap();
    TestServer { raft, task, shutdown }
}

/// Returns the port of the service on each node.
fn ports(catalog: &Catalog) -> BTreeMap<String, u16> {
    let port = |node: &lictor_catalog::NodeEntry| node.instance("web").unwrap().service.port;
    catalog.nodes().map(|node| (node.node().name.to_string(), port(node))).collect()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn simulated_disk_passes_the_openraft_tests() {
    struct Simulated;
    impl StoreBuilder<Types, log::Log, state_machine::StateMachine> for Simulated {
        async fn build(&self) -> Result<((), log::Log, state_machine::StateMachine), StorageError<u64>> {
            let storage = Storage::simulated(&SimDisk::new(1), 0);
            let machine = storage.state_machine(Published::default(), Arc::default()).await;
            Ok(((), storage.log, machine.expect("the disk is empty")))
        }
    }
    Suite::test_all(Simulated).unwrap();
}

#[tokio::test(start_paused = true)]
async fn confirmed_writes_survive_a_simulated_crash() {
    for seed in 0..20 {
        let (mut random, disk) = (fastrand::Rng::with_seed(seed), SimDisk::new(7));
        let mut acknowledged = BTreeMap::new();
        for round in 0..5 {
            disk.set_sync_delay(Duration::from_millis(random.u64(1..20)));
            let raft = start(&disk, 4 << 10).await;
            assert_eq!(raft.id(), 7);
            let found = ports(&raft.catalog());
            for (node, port) in &acknowledged {
                assert!(found[node] >= *port, "seed {seed}, round {round}: {node} has port {}", found[node]);
            }
            let mut writers = tokio::task::JoinSet::new();
            for writer in 0..4 {
                let raft = raft.raft.clone();
                writers.spawn(async move {
                    let mut last = None;
                    for turn in 0..1_000 {
                        let (node, port) = (format!("node-{writer}"), round * 1_000 + turn);
                        if raft.propose(register(&node, port), Proposer::Agent).await.is_err() {
                            break;
                        }
                        last = Some((node, port));
                    }
                    last
                });
            }
            tokio::time::sleep(Duration::from_millis(random.u64(..200))).await;
            disk.crash(&mut random);
            acknowledged.extend(writers.join_all().await.into_iter().flatten());
            raft.stop().await;
        }
        assert!(!acknowledged.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn simulated_disk_can_be_slow_full_and_set_back() {
    let disk = SimDisk::new(7);
    let raft = start(&disk, 1 << 20).await;
    raft.propose(register("ash", 1), Proposer::Agent).await.unwrap().unwrap();
    let before = disk.contents();
    disk.set_sync_delay(Duration::from_secs(2));
    let start_time = tokio::time::Instant::now();
    raft.propose(register("ash", 2), Proposer::Agent).await.unwrap().unwrap();
    assert_eq!(start_time.elapsed().as_secs(), 2);
    disk.set_sync_delay(Duration::ZERO);
    disk.set_free_bytes(999);
    assert_eq!(raft.propose(register("ash", 3), Proposer::Agent).await, Err(ProposeError::DiskFull));
    disk.set_free_bytes(1_000);
    raft.propose(register("ash", 4), Proposer::Agent).await.unwrap().unwrap();
    raft.stop().await;

    let raft = start(&disk, 1 << 20).await;
    assert_eq!(ports(&raft.catalog()), [("ash".into(), 4)].into());
    raft.stop().await;
    disk.replace(before);
    let raft = start(&disk, 1 << 20).await;
    assert_eq!(ports(&raft.catalog()), [("ash".into(), 1)].into());
    raft.stop().await;
}
