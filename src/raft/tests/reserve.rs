//! Simulated clusters whose disks are almost full. The required minimum is 1,000 bytes.

use tokio::time::sleep;

use super::{
    cluster::{Cluster, wait_for},
    *,
};
use lictor_catalog::{Status as Health, Target};

const SECOND: Duration = Duration::from_secs(1);

fn health(node: &str, status: Health) -> Command {
    let check = Check { id: "serfHealth".into(), status, ..Check::default() };
    Command::Register(Box::new(Register { checks: vec![check], ..registration(node) }))
}

#[tokio::test(start_paused = true)]
async fn reserve_is_used_for_changes_of_health_and_for_removals() {
    // All servers have little space, or all except the leader; then the leader is killed.
    for seed in 0..6 {
        let mut cluster = Cluster::start(seed, 3).await;
        for node in ["ash", "oak"] {
            cluster.write(node, 80).await;
        }
        cluster.converge().await;
        let first = cluster.leader().await;
        let full = cluster.disks.iter().filter(|(number, _)| seed % 2 == 0 || **number != first);
        full.for_each(|(_, disk)| disk.set_free_bytes(900));
        sleep(SECOND).await;
        for node in ["ash", "oak"] {
            let number = cluster.leader().await;
            let leader = &cluster.servers[&number];
            assert_eq!(
                leader.propose(register("elm", 80), Proposer::Agent).await,
                Err(ProposeError::DiskFull),
                "seed {seed}"
            );
            let removal = Command::Deregister { node: node.into(), target: Target::Node };
            for command in [health(node, Health::Critical), health(node, Health::Passing), removal] {
                assert!(
                    leader.propose(command, Proposer::Agent).await.unwrap().unwrap().changed,
                    "seed {seed}"
                );
            }
            cluster.converge().await;
            if number == first {
                cluster.kill(first).await;
            }
        }
        cluster.disks.values().for_each(|disk| disk.set_free_bytes(10));
        let leader = &cluster.servers[&cluster.leader().await];
        let removal = Command::Deregister { node: "ash".into(), target: Target::Node };
        assert_eq!(
            leader.propose(removal, Proposer::Agent).await,
            Err(ProposeError::DiskFull),
            "nothing is left"
        );
        cluster.disks.values().for_each(|disk| disk.set_free_bytes(u64::MAX));
        assert!(cluster.write("elm", 80).await < SECOND, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn minority_without_space_stops_no_write_and_catches_up() {
    for seed in 0..6 {
        let cluster = Cluster::start(seed, 3 + 2 * (seed as usize % 2)).await;
        cluster.write("ash", 80).await;
        for port in 81..85 {
            cluster.converge().await;
            let full = cluster.leader().await;
            cluster.disks[&full].set_free_bytes(10);
            if port % 2 == 0 {
                wait_for("another leader without a write", || {
                    (!cluster.servers[&full].is_leader()).then_some(())
                })
                .await;
            }
            let start = Instant::now();
            loop {
                match cluster.servers[&cluster.leader().await]
                    .propose(register("ash", port), Proposer::Agent)
                    .await
                {
                    Ok(_) => break,
                    Err(error) => assert_eq!(error, ProposeError::NoLeader, "seed {seed}"),
                }
            }
            assert!(start.elapsed() < SECOND / 2, "seed {seed}: {:?}", start.elapsed());
            cluster.disks[&full].set_free_bytes(u64::MAX);
        }
        cluster.converge().await;
    }
}
