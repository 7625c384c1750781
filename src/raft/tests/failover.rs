//! What clients of a simulated cluster notice when servers, connections or disks fail.

use tokio::time::sleep;

use super::{
    cluster::{Cluster, peer, wait_for},
    *,
};
use crate::storage::sim_disk::SimDisk;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn write_is_replicated_to_all_servers() {
    let cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn killed_leader_is_replaced_within_a_third_of_a_second() {
    for seed in 0..60 {
        let mut cluster = Cluster::start(seed, 3 + 2 * (seed as usize % 2)).await;
        cluster.write("ash", 80).await;
        sleep(5 * SECOND).await;
        cluster.kill(cluster.leader().await).await;
        let pause = cluster.write("ash", 81).await;
        assert!(pause < SECOND / 3, "seed {seed}: no write was confirmed for {pause:?}");
    }
}

/// All packets of the old leader are lost, so the others notice only that heartbeats are missing.
#[tokio::test(start_paused = true)]
async fn unreachable_leader_is_replaced_within_a_second() {
    for seed in 0..20 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        sleep(5 * SECOND).await;
        let old = cluster.leader().await;
        cluster.network.isolate(old, true);
        let start = Instant::now();
        let new = wait_for("another leader", || {
            cluster.servers.iter().find(|(number, server)| **number != old && server.is_leader())
        });
        let (_, new) = new.await;
        new.propose(register("ash", 81), Proposer::Agent).await.unwrap().unwrap();
        let pause = start.elapsed();
        assert!(pause < SECOND, "seed {seed}: no write was confirmed for {pause:?}");
        assert!(!cluster.servers[&old].may_read(), "seed {seed}: the old leader returns an old value");
        assert!(cluster.servers[&old].propose(register("ash", 82), Proposer::Agent).await.is_err());
        cluster.network.isolate(old, false);
        cluster.converge().await;
    }
}

/// A paused process does nothing, so only the time can end its lease.
#[tokio::test(start_paused = true)]
async fn paused_leader_returns_no_old_value() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        sleep(SECOND).await;
        let old = cluster.leader().await;
        let raft = &cluster.servers[&old];
        assert!(raft.may_read());
        assert!(!raft.network.election().may_read(Instant::now() + 10 * SECOND), "seed {seed}");
        cluster.network.isolate(old, true);
        sleep(10 * SECOND).await;
        let (_, new) =
            cluster.servers.iter().find(|(number, server)| **number != old && server.is_leader()).unwrap();
        new.propose(register("ash", 81), Proposer::Agent).await.unwrap().unwrap();
        cluster.network.isolate(old, false);
        for _ in 0..1_000 {
            let catalog = raft.catalog();
            assert!(!raft.may_read() || catalog.index() == 2, "seed {seed}: an old value was read");
            sleep(Duration::from_millis(1)).await;
        }
        cluster.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_leader_confirms_no_leadership() {
    let cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    let leader = cluster.leader().await;
    cluster.network.isolate(leader, true);
    let (raft, shutdown) = (cluster.servers[&leader].raft.clone(), &cluster.servers[&leader].shutdown);
    let confirmed = tokio::spawn(async move { raft.confirm_leadership().await });
    sleep(Duration::from_millis(10)).await;
    shutdown.cancel();
    assert_eq!(confirmed.await.unwrap(), Err(ProposeError::NoLeader));
}

#[tokio::test(start_paused = true)]
async fn leader_that_receives_nothing_is_replaced() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        let old = cluster.leader().await;
        (1..=3).filter(|other| *other != old).for_each(|other| cluster.network.cut(other, old, true));
        let start = Instant::now();
        wait_for("another leader", || {
            cluster.servers.iter().find(|(number, server)| **number != old && server.is_leader())
        })
        .await;
        assert!(start.elapsed() < 2 * SECOND, "seed {seed}: {:?}", start.elapsed());
    }
}

/// Without pre-votes, the returning server would force an election.
#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn returning_follower_does_not_disturb_writes() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        let leader = cluster.leader().await;
        let follower = 1 + leader % 3;
        cluster.network.isolate(follower, true);
        sleep(60 * SECOND).await;
        cluster.network.isolate(follower, false);
        let mut longest = Duration::ZERO;
        for port in 0..1_000 {
            longest = longest.max(cluster.write("ash", port).await);
            sleep(Duration::from_millis(3)).await;
        }
        assert!(longest <= Duration::from_millis(50), "seed {seed}: a write took {longest:?}");
        assert_eq!(cluster.leader().await, leader);
        cluster.converge().await;
    }
}

#[tokio::test(start_paused = true)]
async fn follower_that_cannot_hear_the_leader_causes_no_election() {
    let cluster = Cluster::start(3, 3).await;
    cluster.write("ash", 80).await;
    let leader = cluster.leader().await;
    let follower = 1 + leader % 3;
    cluster.network.cut(leader, follower, true);
    let term = cluster.servers[&leader].stats().term;
    for port in 0..100 {
        assert!(cluster.write("ash", port).await < Duration::from_millis(50));
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cluster.servers[&leader].stats().term, term);
    assert_eq!(*cluster.servers[&follower].leadership().borrow(), Leadership::None);
}

/// The leader and one follower cannot reach each other, but both reach the third server.
#[tokio::test(start_paused = true)]
async fn leader_in_a_chain_of_servers_stays() {
    for seed in 0..5 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        let leader = cluster.leader().await;
        let last = 1 + leader % 3;
        cluster.network.cut(leader, last, true);
        cluster.network.cut(last, leader, true);
        let term = cluster.servers[&leader].stats().term;
        for port in 0..100 {
            let pause = cluster.write("ash", port).await;
            assert!(pause < Duration::from_millis(50), "seed {seed}: a write took {pause:?}");
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(cluster.servers[&leader].stats().term, term, "seed {seed}");
        assert_eq!(*cluster.servers[&last].leadership().borrow(), Leadership::None, "seed {seed}");
    }
}

/// A third server may still have the replaced entry. If it leads later, the write happens after all.
#[tokio::test(start_paused = true)]
async fn result_of_a_replaced_write_is_unknown() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        sleep(SECOND).await;
        let old = cluster.leader().await;
        let new = &cluster.servers[&(1 + old % 3)];
        cluster.network.isolate(old, true);
        let raft = cluster.servers[&old].raft.clone();
        let replaced = tokio::spawn(async move { raft.propose(register("ash", 81), Proposer::Agent).await });
        // The others elect a leader before the old one notices that they are gone.
        while new.consensus.server_metrics().borrow().state != openraft::ServerState::Leader {
            new.consensus.trigger().elect().await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
        cluster.network.isolate(old, false);
        assert_eq!(replaced.await.unwrap(), Err(ProposeError::Unknown), "seed {seed}");
    }
}

/// Server 1 reaches all others, which reach only server 1.
#[tokio::test(start_paused = true)]
async fn only_server_that_reaches_a_majority_leads() {
    for seed in 0..10 {
        let cluster = Cluster::start(seed, 5).await;
        cluster.write("ash", 80).await;
        for from in 2..=5 {
            (2..=5).filter(|to| *to != from).for_each(|to| cluster.network.cut(from, to, true));
        }
        let start = Instant::now();
        wait_for("server 1 to lead", || cluster.servers[&1].is_leader().then_some(())).await;
        assert!(start.elapsed() < 2 * SECOND, "seed {seed}: {:?}", start.elapsed());
        cluster.servers[&1].propose(register("ash", 81), Proposer::Agent).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_start_together_elect_a_leader_within_a_second() {
    for seed in 0..20 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        for number in 1..=3 {
            cluster.kill(number).await;
        }
        for number in 1..=3 {
            cluster.launch(number).await;
        }
        let start = Instant::now();
        let leader = cluster.leader().await;
        assert!(start.elapsed() < SECOND, "seed {seed}: {:?}", start.elapsed());
        assert_eq!(cluster.servers[&leader].catalog().index(), 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_of_the_leadership_interrupts_writes_briefly() {
    // Of five servers, a follower must vote before its lease has ended.
    for (seed, servers) in (0..20).zip([3, 5].into_iter().cycle()) {
        let cluster = Cluster::start(seed, servers).await;
        cluster.write("ash", 80).await;
        // Each leader resigns directly after its election, and after a write.
        for port in 81..84 {
            let old = &cluster.servers[&cluster.leader().await];
            let start = Instant::now();
            old.transfer_leadership(None).await.unwrap();
            assert!(!old.may_read(), "seed {seed}");
            cluster.write("ash", port).await;
            assert!(start.elapsed() <= SECOND / 20, "seed {seed}: {:?}", start.elapsed());
            assert!(!old.is_leader(), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn late_resignation_does_not_end_the_lease_of_the_next_leader() {
    let cluster = Cluster::start(1, 3).await;
    let old = &cluster.servers[&cluster.leader().await];
    let vote = |raft: &Raft| raft.consensus.server_metrics().borrow().vote;
    let resigned = vote(old);
    old.transfer_leadership(None).await.unwrap();
    sleep(SECOND).await;
    let next = vote(old);
    for raft in cluster.servers.values() {
        crate::elections::resignation::end_leadership(&raft.consensus, raft.id(), resigned).await.unwrap();
    }
    sleep(SECOND).await;
    assert!(next.committed && cluster.servers.values().all(|raft| vote(raft) == next));
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_for_a_later_vote_for_itself() {
    let cluster = Cluster::start(1, 3).await;
    let leader = &cluster.servers[&cluster.leader().await];
    let term = || leader.consensus.server_metrics().borrow().vote.leader_id.term;
    let later = openraft::Vote::new(term() + 1, leader.id());
    crate::elections::resignation::yield_to(&leader.consensus, leader.id(), later).await.unwrap();
    sleep(5 * SECOND).await;
    cluster.write("ash", 80).await;
    assert!(term() > later.leader_id.term, "the servers have held an election");
}

#[tokio::test(start_paused = true)]
async fn servers_are_added_and_removed() {
    let mut cluster = Cluster::start(4, 1).await;
    cluster.write("ash", 80).await;
    for number in 2..=3 {
        cluster.launch(number).await;
        let id = cluster.servers[&number].id();
        let leader = &cluster.servers[&1];
        leader.change_configuration(Change::AddLearner(id, peer(number)), None).await.unwrap();
        leader.change_configuration(Change::Promote(id), None).await.unwrap();
    }
    cluster.write("ash", 81).await;
    cluster.converge().await;
    cluster.kill(1).await;
    cluster.write("ash", 82).await;
    let leader = cluster.leader().await;
    let first = cluster.disks[&1].id();
    cluster.servers[&leader].change_configuration(Change::Remove(first), None).await.unwrap();
    assert_eq!(cluster.servers[&leader].servers().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn new_server_gets_a_snapshot_instead_of_a_long_log() {
    let mut cluster = Cluster::start(4, 1).await;
    // No snapshot is due yet.
    cluster.log_bytes_max = 1 << 30;
    cluster.kill(1).await;
    cluster.launch(1).await;
    cluster.write("ash", 80).await;
    for number in 0..5 {
        let large = register_with_output(&format!("large-{number}"), 256 << 10);
        cluster.servers[&1].propose(large, Proposer::Agent).await.unwrap().unwrap();
    }
    assert_eq!(cluster.servers[&1].stats().snapshot.0, 0);
    cluster.launch(2).await;
    let id = cluster.servers[&2].id();
    cluster.servers[&1].prepare_for_new_server().await;
    cluster.servers[&1].change_configuration(Change::AddLearner(id, peer(2)), None).await.unwrap();
    cluster.converge().await;
    assert!(cluster.servers[&2].stats().snapshot.0 > 5);

    // Only the receiver has loaded a snapshot. The sender loads its own one when it restarts.
    let loads = |server: &Raft| {
        (server.counters().install_snapshot.read().count > 0, server.counters().last_restore().is_some())
    };
    assert_eq!((loads(&cluster.servers[&1]), loads(&cluster.servers[&2])), ((false, false), (true, true)));
    cluster.kill(1).await;
    cluster.launch(1).await;
    assert_eq!(loads(&cluster.servers[&1]), (false, true));
}

#[tokio::test(start_paused = true)]
async fn elections_and_silent_voters_are_measured() {
    let mut cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    let counts = |cluster: &Cluster, number| cluster.servers[&number].election_counts();
    let contacts = |cluster: &Cluster, number| cluster.servers[&number].counters().last_contact.take();

    // Without a fault, no election starts, and the contact is far below the usual threshold of 200 ms.
    let first = cluster.leader().await;
    let before = [1, 2, 3].map(|number| counts(&cluster, number));
    assert!(counts(&cluster, first).won == 1 && counts(&cluster, first).attempts >= 1);
    contacts(&cluster, first);
    sleep(10 * SECOND).await;
    assert_eq!([1, 2, 3].map(|number| counts(&cluster, number)), before);
    let healthy = contacts(&cluster, first);
    assert!(healthy.count > 90 && healthy.max < 50e6, "{healthy:?}");

    // The successor counts its election, and the silence of the former leader.
    cluster.kill(first).await;
    cluster.write("ash", 81).await;
    let second = cluster.leader().await;
    let (former, current) = (before[second - 1], counts(&cluster, second));
    assert!(current.won == former.won + 1 && current.attempts > former.attempts, "{former:?}, {current:?}");
    sleep(5 * SECOND).await;
    assert!(contacts(&cluster, second).max > 4e9);

    // The last server cannot win, but its attempts count.
    let last = 6 - first - second;
    let former = counts(&cluster, last);
    cluster.kill(second).await;
    sleep(5 * SECOND).await;
    let current = counts(&cluster, last);
    assert!(current.won == former.won && current.attempts > former.attempts + 2, "{former:?}, {current:?}");
}

#[tokio::test(start_paused = true)]
async fn large_entry_over_a_slow_connection_causes_no_election() {
    let cluster = Cluster::start(5, 3).await;
    cluster.write("ash", 80).await;
    let leader = cluster.leader().await;
    cluster.network.set_bytes_per_sec(5 << 20);
    let large = register_with_output("ash", 3 << 19);
    cluster.servers[&leader].propose(large, Proposer::Agent).await.unwrap().unwrap();
    cluster.converge().await;
    assert_eq!(cluster.leader().await, leader);
}

/// The entry waits for longer than a leader may fail its trials, but the trials pass.
#[tokio::test(start_paused = true)]
async fn entry_that_takes_many_seconds_to_send_causes_no_election() {
    let cluster = Cluster::start(5, 3).await;
    cluster.write("ash", 80).await;
    let leader = &cluster.servers[&cluster.leader().await];
    let term = leader.stats().term;
    cluster.network.set_bytes_per_sec(64 << 10);
    for node in ["elm", "oak", "yew"] {
        let start = Instant::now();
        leader.propose(register_with_output(node, 520 << 10), Proposer::Agent).await.unwrap().unwrap();
        assert!(start.elapsed() > 8 * SECOND, "{:?}", start.elapsed());
    }
    assert_eq!(leader.stats().term, term);
}

#[tokio::test(start_paused = true)]
async fn idle_servers_run_no_trials() {
    let cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    sleep(3 * SECOND).await;
    let before = cluster.network.state().requests[&lictor_rpc::Lane::Log];
    sleep(20 * SECOND).await;
    assert_eq!(cluster.network.state().requests[&lictor_rpc::Lane::Log], before);
}

/// A server whose large packets are lost thus leads if no other one can.
#[test]
fn only_the_first_attempts_to_be_elected_are_strict() {
    use crate::elections::election::{Action, Election, Status, Voters};
    let mut now = Instant::now();
    let mut election = Election::new(1, Timing::new(1), 0, now);
    election.update(Status { voters: Voters(vec![[1, 2].into()]), ..Status::default() }, now);
    let mut attempts = Vec::new();
    while attempts.len() < 5 {
        now = election.due(now).unwrap();
        for action in election.next(now) {
            if let Action::AskForVote { is_strict, .. } = action {
                attempts.push(is_strict);
            }
        }
    }
    assert_eq!(attempts, [true, true, true, false, false]);
}

/// Sending the missing data takes about 8 seconds.
#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn follower_far_behind_catches_up_over_a_slow_connection() {
    let mut cluster = Cluster::start(7, 3).await;
    cluster.write("ash", 80).await;
    let leader = cluster.leader().await;
    let follower = 1 + leader % 3;
    cluster.kill(follower).await;
    for number in 0..40 {
        let large = register_with_output(&format!("large-{number}"), 256 << 10);
        cluster.servers[&leader].propose(large, Proposer::Agent).await.unwrap().unwrap();
    }
    cluster.network.set_bytes_per_sec(1_200_000);
    let term = cluster.servers[&leader].stats().term;
    cluster.launch(follower).await;
    let start = Instant::now();
    let mut port = 0;
    while cluster.servers[&follower].catalog().index() + 5 < cluster.servers[&leader].catalog().index() {
        assert!(start.elapsed() < 30 * SECOND, "the follower does not catch up");
        port += 1;
        let pause = cluster.write("ash", port).await;
        assert!(pause < Duration::from_millis(100), "a write took {pause:?}");
        sleep(Duration::from_millis(10)).await;
    }
    assert!(start.elapsed() > 5 * SECOND, "the follower was not far behind");
    cluster.converge().await;
    assert_eq!(cluster.servers[&leader].stats().term, term);
}

#[tokio::test(start_paused = true)]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
async fn server_killed_while_it_installs_a_snapshot_continues() {
    for seed in 0..40 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.log_bytes_max = 2_000;
        for number in 1..=3 {
            cluster.kill(number).await;
            cluster.launch(number).await;
        }
        cluster.write("ash", 80).await;
        let follower = 1 + cluster.leader().await % 3;
        cluster.kill(follower).await;
        for port in 0..100 {
            cluster.write("ash", port).await;
        }
        cluster.disks[&follower].set_sync_delay(Duration::from_millis(20));
        for _ in 0..3 {
            cluster.launch(follower).await;
            sleep(Duration::from_millis(cluster.random.u64(..200))).await;
            cluster.kill(follower).await;
        }
        cluster.launch(follower).await;
        cluster.write("ash", 100).await;
        cluster.converge().await;
        assert!(cluster.servers[&follower].stats().snapshot.0 > 0, "seed {seed}: no snapshot was sent");
    }
}

/// An earlier vote could elect another leader while the old one still answers reads.
#[tokio::test(start_paused = true)]
async fn voter_killed_within_its_lease_does_not_vote_before_the_end() {
    for seed in 0..20 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        sleep(SECOND).await;
        let old = cluster.leader().await;
        let (voter, candidate) = (1 + old % 3, 1 + (old + 1) % 3);
        cluster.network.isolate(old, true);
        cluster.kill(voter).await;
        cluster.launch(voter).await;
        assert!(cluster.servers[&old].may_read());
        let mut was_elected = false;
        for _ in 0..100 {
            // This skips the pre-vote.
            if !was_elected {
                cluster.servers[&candidate].consensus.trigger().elect().await.unwrap();
            }
            sleep(Duration::from_millis(10)).await;
            let metrics = cluster.servers[&candidate].consensus.server_metrics().borrow().clone();
            was_elected |= metrics.state == openraft::ServerState::Leader;
            assert!(!was_elected || !cluster.servers[&old].may_read(), "seed {seed}: there are two leaders");
        }
        assert!(was_elected, "seed {seed}");
    }
}

/// This server must not vote any more, because it might vote for a server that lacks the same entries.
#[tokio::test(start_paused = true)]
async fn server_whose_disk_was_set_back_learns_this_from_the_leader() {
    let mut cluster = Cluster::start(6, 3).await;
    cluster.write("ash", 80).await;
    cluster.converge().await;
    let follower = 1 + cluster.leader().await % 3;
    let copy = cluster.disks[&follower].contents();
    for port in 0..100 {
        cluster.write("ash", port).await;
    }
    cluster.converge().await;
    cluster.kill(follower).await;
    cluster.disks[&follower].replace(copy);
    cluster.launch(follower).await;
    let failed = timeout(5 * SECOND, cluster.servers[&follower].failed()).await;
    assert_eq!(failed.as_deref(), Ok("the log lacks entries that this server has confirmed"));
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_full_disk_is_replaced() {
    for seed in 0..10 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        cluster.converge().await;
        let full = cluster.leader().await;
        cluster.disks[&full].set_free_bytes(500);
        let pause = cluster.write("ash", 81).await;
        assert!(pause < SECOND / 2, "seed {seed}: no write was confirmed for {pause:?}");
        assert_ne!(cluster.leader().await, full, "seed {seed}");

        // Another server could lead, but not write.
        let leader = cluster.leader().await;
        cluster.disks[&leader].set_free_bytes(500);
        let result = cluster.servers[&leader].propose(register("ash", 82), Proposer::Agent).await;
        assert_eq!(result, Err(ProposeError::DiskFull), "seed {seed}");
        assert!(cluster.servers[&leader].may_read(), "seed {seed}");

        // All disks are full, and the leader is killed.
        cluster.disks.values().for_each(|disk| disk.set_free_bytes(u64::MAX));
        cluster.converge().await;
        cluster.disks.values().for_each(|disk| disk.set_free_bytes(500));
        cluster.kill(leader).await;
        let leader = cluster.leader().await;
        let result = cluster.servers[&leader].propose(register("ash", 83), Proposer::Agent).await;
        assert_eq!(result, Err(ProposeError::DiskFull), "seed {seed}");
        assert!(cluster.servers[&leader].may_read(), "seed {seed}");
        cluster.disks.values().for_each(|disk| disk.set_free_bytes(u64::MAX));
        cluster.write("ash", 84).await;
    }
}

/// The votes of the server and of its copy would both count.
#[tokio::test(start_paused = true)]
async fn copy_of_a_running_server_stops() {
    for seed in 0..5 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        cluster.converge().await;
        let original = 1 + cluster.random.usize(..3);
        let copy = SimDisk::new(cluster.disks[&original].id());
        copy.replace(cluster.disks[&original].contents());
        cluster.disks.insert(4, copy);
        cluster.launch(4).await;
        let failed = timeout(5 * SECOND, cluster.servers[&4].failed()).await.unwrap();
        let expected = format!("the server at {} runs with the same data", peer(original).address);
        assert!(failed.starts_with(&expected), "seed {seed}: {failed}");
        cluster.kill(4).await;
        cluster.write("ash", 81).await;
        cluster.converge().await;
    }
}

/// The Raft configuration has a former address of this server, at which it still responds.
#[tokio::test(start_paused = true)]
async fn server_with_two_addresses_is_not_taken_for_a_copy() {
    for seed in 0..10 {
        let mut cluster = Cluster::start(seed, 3).await;
        cluster.write("ash", 80).await;
        let old = 1 + cluster.leader().await % 3;
        let disk = cluster.disks[&old].clone();
        cluster.kill(old).await;
        cluster.disks.insert(4, disk);
        cluster.launch(4).await;
        let raft = cluster.servers[&4].raft.clone();
        cluster.network.state().running.insert(old, raft);
        cluster.write("ash", 81).await;
        cluster.kill(cluster.leader().await).await;
        cluster.write("ash", 82).await;
        let failed = timeout(SECOND, cluster.servers[&4].failed()).await;
        assert!(failed.is_err(), "seed {seed}: {failed:?}");
    }
}

/// Until the change is completed, decisions also need a majority of the old voters.
#[tokio::test(start_paused = true)]
async fn interrupted_change_of_the_voters_can_be_completed() {
    let mut cluster = Cluster::start(1, 3).await;
    cluster.write("ash", 80).await;
    cluster.launch(4).await;
    let leader = cluster.servers[&cluster.leader().await].raft.clone();
    let new = cluster.servers[&4].id();
    leader.change_configuration(Change::AddLearner(new, peer(4)), None).await.unwrap();
    let voter_sets = || {
        let metrics = leader.consensus.server_metrics();
        metrics.borrow().membership_config.membership().get_joint_config().len()
    };
    let promotion = async {
        let _not_finished = leader.change_configuration(Change::Promote(new), None).await;
    };
    tokio::select! {
        () = promotion => panic!("the change was completed"),
        () = wait_for("both sets of voters", || (voter_sets() == 2).then_some(())) => {}
    }
    sleep(SECOND).await;
    assert_eq!(voter_sets(), 2);
    leader.complete_change().await.unwrap();
    assert_eq!(voter_sets(), 1);
    assert!(leader.servers().iter().all(|server| server.votes));
}

#[tokio::test(start_paused = true)]
async fn server_that_was_only_restarted_continues() {
    for seed in 0..5 {
        let mut cluster = Cluster::start(seed, 3).await;
        for round in 0..5 {
            let follower = 1 + cluster.leader().await % 3;
            cluster.kill(follower).await;
            cluster.write("ash", round).await;
            cluster.launch(follower).await;
            cluster.write("ash", 100 + round).await;
            cluster.converge().await;
            assert!(timeout(SECOND, cluster.servers[&follower].failed()).await.is_err(), "seed {seed}");
        }
    }
}
