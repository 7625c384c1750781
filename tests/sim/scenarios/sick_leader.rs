//! Leaders that still send heartbeats but cannot commit, and servers that are only slow.

use std::time::Duration;

use crate::{
    simulator::{disk::Syncs, links::links},
    site::sleep,
    support::{
        run,
        system::{Instant, say},
    },
    world::{PRIMARY, World},
};

scenarios![
    leader_whose_disk_hangs_is_replaced_and_can_lead_again,
    former_leader_whose_disk_hangs_still_writes_its_failed_checks,
    leader_whose_sync_fails_is_replaced,
    idle_leader_without_descriptors_is_replaced,
    leader_whose_large_entries_are_lost_is_replaced,
    leader_that_receives_no_large_requests_is_replaced,
    leader_that_receives_no_large_requests_of_its_client_agent_is_replaced,
    leader_that_cannot_open_connections_is_replaced,
    handovers_become_rare_if_no_server_does_better,
    sick_follower_does_not_win_an_election,
    leader_stays_and_reports_if_no_other_server_can_commit,
    sole_server_whose_disk_hangs_keeps_leading,
    leader_with_a_slow_disk_causes_at_most_one_election,
    slow_leader_hands_over_only_to_much_faster_servers,
    equally_slow_servers_keep_their_leader_and_can_elect_another,
    slow_servers_replace_a_leader_whose_disk_hangs,
];

const REPLACEMENT_MAX: Duration = Duration::from_secs(15);
const SLOW: Syncs = Syncs::Take(3_000);
/// Size of a value that does not fit into a small packet.
const LARGE_BYTES: usize = 4_000;

fn leader_whose_disk_hangs_is_replaced_and_can_lead_again() {
    World::run(&[(3, 1)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        set_syncs(world, &[sick], Syncs::Hang);
        let next = check_replacement(world, sick, follower, 1);
        wait_for_problem(world, 3, "the disk of this server hangs");
        let forwarded = world.api(sick).put("/v1/kv/forwarded", "");
        assert!(forwarded.is_ok(), "the sick server does not follow the new leader: {forwarded:?}");
        assert_eq!(world.leader(PRIMARY), next);

        set_syncs(world, &[sick], Syncs::Work);
        wait_until_green(world);
        // The third server can vote, but is too slow to be the first candidate.
        set_syncs(world, &[3 - sick - next], SLOW);
        world.kill(next);
        assert_eq!(world.leader(PRIMARY), sick);
    });
}

/// Found by the seed 810305 of `random::faults`. The server waited until it had caught up with the new leader.
fn former_leader_whose_disk_hangs_still_writes_its_failed_checks() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        let job = r#"{"Name": "job", "Check": {"TTL": "20s", "Status": "passing"}}"#;
        world.api(sick).put("/v1/agent/service/register", job).unwrap();
        set_syncs(world, &[sick], Syncs::Hang);
        check_replacement(world, sick, follower, 1);
        world.wait("the failure in the catalog", |world| {
            match world.api(follower).get("/v1/health/checks/job")? {
                checks if checks[0]["Status"] == "critical" => Ok(()),
                checks => Err(checks.to_string()),
            }
        });
    });
}

/// The server stops, because it cannot know what its disk has stored.
fn leader_whose_sync_fails_is_replaced() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        set_syncs(world, &[sick], Syncs::Fail);
        let start = Instant::now();
        while world.api(follower).put("/v1/kv/key", "").is_err() {
            assert!(start.elapsed() < REPLACEMENT_MAX, "no write was confirmed");
        }
        assert_eq!(world.hosts[sick].process.as_mut().unwrap().exit_code(), Some(1));
        set_syncs(world, &[sick], Syncs::Work);
        world.start(sick);
        wait_until_green(world);
    });
}

fn idle_leader_without_descriptors_is_replaced() {
    World::run(&[(3, 1)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        world.network.machine(sick).set_descriptors_free(false);
        sleep(REPLACEMENT_MAX.as_secs());
        assert!(leader_known_to(world, follower).is_some_and(|leader| leader != sick));
        world.api(follower).put("/v1/kv/key", &"x".repeat(100_000)).unwrap();
        let warning = "cannot accept connections, because no file descriptors are free";
        let warnings = world.hosts[sick].log().matches(warning).count();
        assert!((1..=5).contains(&warnings), "each listener warns once, but there are {warnings} warnings");

        world.network.machine(sick).set_descriptors_free(true);
        wait_until_green(world);
    });
}

fn leader_whose_large_entries_are_lost_is_replaced() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        world.network.lose_large_packets(sick);
        let start = Instant::now();
        world.api(sick).put("/v1/kv/lost", &"x".repeat(LARGE_BYTES)).unwrap_err();
        let next = check_replacement(world, sick, follower, LARGE_BYTES);
        assert!(start.elapsed() < REPLACEMENT_MAX, "{:?}", start.elapsed());
        sleep(30);
        assert_eq!(leader_known_to(world, follower), Some(next));
        assert_ne!(leader_known_to(world, sick), Some(sick), "it has not learned that it was replaced");

        world.network.heal();
        wait_until_green(world);
    });
}

/// The log of the leader has no entry that waits.
fn leader_that_receives_no_large_requests_is_replaced() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        world.network.lose_large_packets(sick);
        check_replacement(world, sick, follower, LARGE_BYTES);
    });
}

fn leader_that_receives_no_large_requests_of_its_client_agent_is_replaced() {
    World::run(&[(3, 1)], "", |world| {
        let [sick, ..] = settled_servers(world);
        // A busy client agent sends its requests to the leader directly.
        for _ in 0..20 {
            world.api(3).put("/v1/kv/key", "").unwrap();
        }
        world.network.lose_large_packets(sick);
        check_replacement(world, sick, 3, LARGE_BYTES);
    });
}

/// A large entry needs a connection of its own.
fn leader_that_cannot_open_connections_is_replaced() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, follower, _] = settled_servers(world);
        links().without_new_connections.insert((world.hosts[sick].address.into(), 8300));
        let start = Instant::now();
        world.api(sick).put("/v1/kv/large", &"x".repeat(300_000)).unwrap_err();
        check_replacement(world, sick, follower, 300_000);
        assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
    });
}

fn handovers_become_rare_if_no_server_does_better() {
    World::run(&[(3, 0)], "", |world| {
        // A former leader has the connections for elections and for small entries.
        for at in world.all().repeat(2) {
            let [leader, ..] = settled_servers(world);
            let id = world.api(at).get("/v1/agent/self").unwrap()["Config"]["NodeID"].take();
            if at != leader {
                run(&mut world.cli(at, &["operator", "raft", "transfer-leader", "-id", id.as_str().unwrap()])).success();
            }
        }
        settled_servers(world);
        links().without_new_connections.extend(world.hosts.iter().map(|host| (host.address.into(), 8300)));
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(400) {
            let leader = world.leader(PRIMARY);
            world.api(leader).put("/v1/kv/large", &"x".repeat(300_000)).unwrap_err();
        }
        let handovers = Vec::from_iter(
            world.hosts.iter().map(|host| host.log().matches("this server cannot commit").count()),
        );
        assert!(matches!(handovers.iter().max(), Some(2..=3)), "{handovers:?}");

        links().without_new_connections.clear();
        world.wait("a write", |world| world.api(0).put("/v1/kv/key", ""));
    });
}

fn sick_follower_does_not_win_an_election() {
    World::run(&[(5, 0)], "", |world| {
        for round in 0..6 {
            // A former leader has connections to all servers, so it needs no new ones for an election.
            let [sick, ..] = settled_servers(world);
            run(&mut world.cli(sick, &["operator", "raft", "transfer-leader"])).success();
            sleep(1);
            let leader = world.leader(PRIMARY);
            let healthy = world.others(&[sick, leader])[0];
            // The other servers need longer for their test write, so they become candidates later.
            set_syncs(world, &world.others(&[sick]), Syncs::Take(200));
            match round % 3 {
                0 => world.network.machine(sick).set_descriptors_free(false),
                1 => world.network.lose_large_packets(sick),
                _ => set_syncs(world, &[sick], Syncs::Hang),
            }
            world.switch_off(&[leader]);
            // With a hanging disk, all three healthy servers must agree, which can take several elections.
            let start = Instant::now();
            sleep(4);
            while leader_known_to(world, healthy).is_none() && start.elapsed() < REPLACEMENT_MAX {
                sleep(1);
            }
            let next = leader_known_to(world, healthy);
            assert!(next.is_some_and(|next| next != sick && next != leader), "round {round}: {next:?}");

            world.network.machine(sick).set_descriptors_free(true);
            world.network.heal();
            set_syncs(world, &world.all(), Syncs::Work);
            world.start(leader);
        }
    });
}

fn leader_stays_and_reports_if_no_other_server_can_commit() {
    World::run(&[(3, 0)], "", |world| {
        let [leader, first, second] = settled_servers(world);
        let before = term(world, leader);
        world.network.lose_large_packets(first);
        world.network.lose_large_packets(second);
        for _ in 0..4 {
            world.api(leader).put("/v1/kv/key", &"x".repeat(LARGE_BYTES)).unwrap_err();
        }
        wait_for_problem(world, leader, "the leader cannot commit, and no other server can replace it");
        wait_for_problem(world, leader, "writes through this server keep failing");
        assert_eq!(term(world, first), before);

        // A follower may pass its trial before the leader does, and then replaces it. The votes may be split once.
        world.network.heal();
        world.wait("a write", |world| world.api(first).put("/v1/kv/key", ""));
        wait_until_green(world);
        assert!(term(world, first) <= before + 2, "there were several elections");
    });
}

fn sole_server_whose_disk_hangs_keeps_leading() {
    World::run(&[(1, 1)], "", |world| {
        let before = term(world, 0);
        set_syncs(world, &[0], Syncs::Hang);
        world.api(1).put("/v1/kv/key", "").unwrap_err();
        wait_for_problem(world, 1, "the disk of this server hangs");
        sleep(30);
        assert_eq!(leader_known_to(world, 0), Some(0));

        set_syncs(world, &[0], Syncs::Work);
        world.api(1).put("/v1/kv/key", "").unwrap();
        wait_until_green(world);
        assert_eq!(term(world, 0), before);
    });
}

fn leader_with_a_slow_disk_causes_at_most_one_election() {
    World::run(&[(3, 0)], "", |world| {
        let [leader, follower, _] = settled_servers(world);
        let before = term(world, follower);
        set_syncs(world, &[leader], SLOW);
        let failures = write_repeatedly(world, follower, 40);
        // One write is in the log of the former leader, and the next one is on its way there.
        assert!(failures <= 2, "{failures} writes have failed");
        assert!(term(world, follower) <= before + 1);
    });
}

/// Such a leader passes its trials, but a request with several writes times out.
fn slow_leader_hands_over_only_to_much_faster_servers() {
    World::run(&[(3, 0)], "", |world| {
        let [leader, first, second] = settled_servers(world);
        let before = term(world, first);
        set_syncs(world, &[leader], Syncs::Take(1_500));
        assert_eq!(write_repeatedly(world, first, 1), 0);
        set_syncs(world, &[leader], Syncs::Work);
        sleep(30);
        assert_eq!(term(world, first), before, "one slow write has caused an election");

        set_syncs(world, &[leader], Syncs::Take(1_500));
        set_syncs(world, &[first, second], Syncs::Take(600));
        assert_eq!(write_repeatedly(world, first, 20), 0);
        assert_eq!(term(world, first), before, "the others are not much faster");
        sleep(10);
        assert!(
            !world.api(first).resolve("web.service.consul").unwrap().is_stale,
            "the leader still commits"
        );

        set_syncs(world, &[first, second], Syncs::Work);
        sleep(REPLACEMENT_MAX.as_secs());
        let start = Instant::now();
        assert_eq!(write_repeatedly(world, first, 1), 0);
        assert!(start.elapsed() < Duration::from_secs(1), "the write took {:?}", start.elapsed());
    });
}

fn equally_slow_servers_keep_their_leader_and_can_elect_another() {
    World::run(&[(3, 0)], "", |world| {
        let [leader, follower, _] = settled_servers(world);
        let before = term(world, follower);
        set_syncs(world, &world.all(), SLOW);
        let failures = write_repeatedly(world, follower, 50);
        assert_eq!(term(world, follower), before);
        // A write that waits for another one, or that needs two syncs, can exceed its time limit.
        assert!(failures < 50, "no write was confirmed");

        world.kill(leader);
        wait_for_slow_write(world, follower);
        // The votes can be split several times, but the new leader must stay.
        let elected = term(world, follower);
        write_repeatedly(world, follower, 10);
        assert_eq!(term(world, follower), elected);
    });
}

fn slow_servers_replace_a_leader_whose_disk_hangs() {
    World::run(&[(3, 0)], "", |world| {
        let [sick, first, second] = settled_servers(world);
        set_syncs(world, &[first, second], SLOW);
        set_syncs(world, &[sick], Syncs::Hang);
        let before = term(world, first);
        wait_for_slow_write(world, first);
        assert_eq!(term(world, first), before + 1);
    });
}

/// Waits until all servers are healthy voters and idle. Returns the leader and two others.
fn settled_servers(world: &mut World) -> [usize; 3] {
    let servers = world.servers(PRIMARY);
    world.wait("healthy voters", |world| match world.api(0).get("/v1/operator/autopilot/state")? {
        state if state["FailureTolerance"] == servers.len() / 2 => Ok(()),
        state => Err(state.to_string()),
    });
    sleep(3);
    let leader = world.leader(PRIMARY);
    [0, 1, 2].map(|offset| (leader + offset) % servers.len())
}

fn set_syncs(world: &World, hosts: &[usize], syncs: Syncs) {
    hosts.iter().for_each(|at| world.network.machine(*at).disk.set_syncs(syncs));
}

/// Writes a value through an agent until that succeeds, which must be soon and at another leader. Returns that leader.
fn check_replacement(world: &mut World, sick: usize, through: usize, value_bytes: usize) -> usize {
    let start = Instant::now();
    world.wait("a write", |world| world.api(through).put("/v1/kv/key", &"x".repeat(value_bytes)));
    assert!(start.elapsed() < REPLACEMENT_MAX, "the write took {:?}", start.elapsed());
    leader_known_to(world, through).filter(|leader| *leader != sick).expect("another server leads")
}

/// Writes one key after the other, and returns the number of failures.
fn write_repeatedly(world: &World, through: usize, count: usize) -> usize {
    let write = |number: usize| world.api(through).put("/v1/kv/key", &number.to_string());
    (0..count).filter_map(|number| write(number).err()).inspect(|error| say(error)).count()
}

/// Waits until a new key is committed. With slow disks, that may be after its request has timed out.
fn wait_for_slow_write(world: &mut World, through: usize) {
    world.wait("a write", |world| {
        let api = world.api(through);
        api.put("/v1/kv/slow", "").or_else(|_| api.get("/v1/kv/slow?stale"))
    });
}

fn leader_known_to(world: &World, at: usize) -> Option<usize> {
    let leader = world.api(at).get("/v1/status/leader").unwrap();
    world.all().into_iter().find(|host| leader == format!("{}:8300", world.hosts[*host].address))
}

fn term(world: &World, at: usize) -> u64 {
    let own = world.api(at).get("/v1/agent/self").unwrap();
    own["Stats"]["raft"]["term"].as_str().unwrap().parse().unwrap()
}

fn wait_for_problem(world: &mut World, at: usize, text: &str) {
    world.wait(text, |world| match run(&mut world.cli(at, &["status"])) {
        status if status.code == Some(1) && status.stdout.contains(text) => Ok(()),
        status => Err(status.text()),
    });
}

fn wait_until_green(world: &mut World) {
    for at in world.all() {
        world.wait("a green status", |world| match run(&mut world.cli(at, &["status"])) {
            status if status.is_success() => Ok(()),
            status => Err(status.text()),
        });
    }
}
