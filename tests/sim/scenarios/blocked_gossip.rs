//! Servers whose port 8301 is blocked, while Raft works. Without gossip, a leader cannot know which hosts live.

use std::time::Duration;

use crate::{
    api::Api,
    simulator::seed,
    site::{Site, sleep},
    support::{
        run,
        system::{Instant, thread},
    },
    world::World,
};

scenarios![
    leader_without_gossip_takes_no_host_out_of_dns,
    leader_with_few_client_agents_takes_no_host_out_of_dns,
    leader_that_reaches_most_client_agents_removes_a_dead_server: 0..3,
    dead_server_leaves_dns_although_no_leader_reaches_most_client_agents,
    leader_without_gossip_hands_over_to_the_server_that_has_it: 0..2,
    dead_host_does_not_return_after_the_handover: 0..2,
    responses_are_stale_while_no_server_has_gossip,
    only_server_is_stale_until_it_has_declared_its_silent_members_failed,
    only_server_keeps_the_hosts_of_a_mass_failure,
    only_server_is_current_while_its_only_client_agent_restarts,
    survivor_of_an_outage_does_not_doubt_its_gossip: 8..16,
    leader_that_reaches_one_server_keeps_leading_after_many_deaths: 0..2,
];

/// The time in which a dead host must leave the responses that are not marked as stale.
const LIMIT: Duration = Duration::from_secs(30);

/// With port 8301 blocked, the gossip of a leader reports all other members as failed. It must hand over, and not write that.
fn leader_without_gossip_takes_no_host_out_of_dns() {
    World::run(&[(3, 2)], "", |world| {
        let leader = world.leader("dc1");
        world.network.block_port(leader, 8301);
        expect_lasting_instances(world, 4, &world.others(&[leader]));
        world.kill(3);
        world.wait_for_web(&[4], "dc1", &world.others(&[leader, 3]));
    });
}

/// A leader whose gossip reaches only one of three client agents, and no server, must also hand over.
fn leader_with_few_client_agents_takes_no_host_out_of_dns() {
    World::run(&[(3, 3)], "", |world| {
        let rack = [world.leader("dc1"), 3];
        let others = world.others(&rack);
        world.network.block_port_between(&rack, &others, 8301);
        expect_lasting_instances(world, 4, &others);
    });
}

/// Checks that the agent `asked` returns the instances of these hosts for 70 s.
pub fn expect_lasting_instances(world: &World, asked: usize, hosts: &[usize]) {
    for second in 0..70 {
        sleep(1);
        let answer = world.api(asked).resolve("web.service.consul").unwrap();
        let has_all = hosts.iter().all(|at| answer.addresses.contains(&world.hosts[*at].address));
        assert!(has_all, "after {second} s: {answer:?}");
    }
}

/// Found by the seed 2701042048 of `random::faults`. The leader handed over to the server without gossip, which handed back.
fn leader_that_reaches_most_client_agents_removes_a_dead_server() {
    World::run(&[(3, 1)], "", |world| {
        let leader = world.leader("dc1");
        world.network.block_port((leader + 1) % 3, 8301);
        world.switch_off(&[(leader + 2) % 3]);
        world.deadline = LIMIT;
        world.wait_for_web(&[leader, 3], "dc1", &[leader, 3]);
        assert!(!world.hosts[leader].log().contains("lets another one lead"));
    });
}

/// Found by the seed 810529 of `random::faults`. Both remaining servers doubted their own gossip for five minutes.
fn dead_server_leaves_dns_although_no_leader_reaches_most_client_agents() {
    World::run(&[(3, 2)], "", |world| {
        let leader = world.leader("dc1");
        world.network.block_port((leader + 1) % 3, 8301);
        world.switch_off(&[(leader + 2) % 3, 4]);
        world.wait_for_web(&[leader, 3], "dc1", &[leader, 3]);
    });
}

/// Two of three servers have no gossip, and a host dies at the same moment.
fn leader_without_gossip_hands_over_to_the_server_that_has_it() {
    World::run(&[(3, 3)], "", |world| {
        let leader = world.leader("dc1");
        let able = (leader + 1 + seed() as usize % 2) % 3;
        (0..3).filter(|at| *at != able).for_each(|at| world.network.block_port(at, 8301));
        world.switch_off(&[5]);
        sleep(LIMIT.as_secs());
        assert_eq!(world.leader("dc1"), able);
        let answer = world.api(3).resolve("web.service.consul").unwrap();
        assert!(!answer.addresses.contains(&world.hosts[5].address), "{answer:?}");
        world.wait_for_web(&[able, 3, 4], "dc1", &[able, 3, 4]);
    });
}

/// The handover makes the other servers stale for a moment, and the new leader waits before it records the failure.
fn dead_host_does_not_return_after_the_handover() {
    World::run(&[(3, 3)], "", |world| {
        let leader = world.leader("dc1");
        world.network.block_port(leader, 8301);
        world.switch_off(&[5]);
        let has_dead_host = |world: &World| {
            let answer = world.api((leader + 1) % 3).resolve("web.service.consul").unwrap();
            answer.addresses.contains(&world.hosts[5].address)
        };
        let end = Instant::now() + LIMIT;
        while has_dead_host(world) {
            assert!(Instant::now() < end, "the dead host stays");
            thread::park_timeout(Duration::from_millis(5));
        }
        for second in 0..20 {
            sleep(1);
            assert!(!has_dead_host(world), "it is back after {second} s");
        }
    });
}

/// Found by the seed 2701047113 of `random::faults`. Dead hosts stayed in unmarked responses for five minutes.
fn responses_are_stale_while_no_server_has_gossip() {
    World::run(&[(3, 2), (1, 0)], "", |world| {
        let leader = world.leader("dc1");
        let [follower, dead] = [1, 2].map(|step| (leader + step) % 3);
        // The client agent 3, and the server of the other datacenter.
        let asked = [leader, follower, 3, 5];
        world.wait_for_web(&asked, "dc1", &[0, 1, 2, 3, 4]);
        world.network.block_port(leader, 8301);
        world.network.block_port(follower, 8301);
        world.switch_off(&[dead, 4]);
        sleep(LIMIT.as_secs());
        let status = run(&mut world.cli(follower, &["status", "-format=json"])).stdout;
        assert!(status.contains("leader_without_gossip"), "{status}");
        for second in 0..60 {
            for at in asked {
                let answer = world.api(at).resolve("web.service.dc1.consul").unwrap();
                assert!(answer.is_stale, "host {at} after {second} s: {answer:?}");
                assert!(!answer.addresses.is_empty(), "host {at} after {second} s: {answer:?}");
            }
            sleep(1);
        }
        world.api(follower).put("/v1/kv/key", "1").unwrap();

        world.network.heal();
        world.wait_for_web(&asked, "dc1", &[leader, follower, 3]);
    });
}

/// Gossip alone can need more than 30 s, because it gets no confirmation of its suspicions.
fn only_server_is_stale_until_it_has_declared_its_silent_members_failed() {
    World::run(&[(1, 10)], "", |world| {
        // Members that have left cannot be part of a mass failure.
        (5..11).for_each(|at| world.kill(at));
        world.wait_for_web(&[0], "dc1", &[0, 1, 2, 3, 4]);
        for host in &world.hosts[5..] {
            world.api(0).put(&format!("/v1/agent/force-leave/{}", host.name), "").unwrap();
        }
        world.switch_off(&[1, 2, 3, 4]);
        sleep(15);
        for second in 15..70 {
            let answer = world.api(0).resolve("web.service.consul").unwrap();
            assert!(answer.is_stale || answer.addresses.len() == 1, "after {second} s: {answer:?}");
            sleep(1);
        }
        world.wait_for_web(&[0], "dc1", &[0]);
    });
}

fn only_server_keeps_the_hosts_of_a_mass_failure() {
    World::run(&[(1, 10)], "dns_config { udp_answer_limit = 20, a_record_limit = 20 }", |world| {
        world.network.block_port(0, 8301);
        expect_lasting_instances(world, 1, &world.others(&[0]));
        let passing = world.api(0).get("/v1/health/service/web?passing").unwrap();
        assert_eq!(passing.as_array().unwrap().len(), 11);
        assert!(world.api(0).resolve("web.service.consul").unwrap().is_stale);
    });
}

fn only_server_is_current_while_its_only_client_agent_restarts() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    sleep(10);
    ash.stop();
    for second in 0..14 {
        sleep(1);
        let answer = Api(oak.address).resolve("web.service.consul").unwrap();
        assert!(!answer.is_stale && answer.addresses.len() == 2, "after {second} s: {answer:?}");
    }
}

/// The survivor has had no response to its gossip for a minute, but only because the other servers were dead.
fn survivor_of_an_outage_does_not_doubt_its_gossip() {
    World::run(&[(3, 0)], "", |world| {
        world.kill(1);
        world.switch_off(&[2]);
        // The seeds start the server at different moments of the survivor's pings.
        thread::park_timeout(Duration::from_millis(60_000 + seed() % 8 * 250));
        world.start(1);
        world.leader("dc1");
        sleep(1);
        for tenth in 11..60 {
            thread::park_timeout(Duration::from_millis(100));
            for at in [0, 1] {
                // Responses that leave out the dead server are stale for another reason.
                let answer = world.api(at).resolve("dc1-s1.node.consul").unwrap();
                assert!(!answer.is_stale, "host {at} after {tenth}00 ms: {answer:?}");
            }
        }
    });
}

/// Most probes of the two survivors fail, although their gossip works.
fn leader_that_reaches_one_server_keeps_leading_after_many_deaths() {
    World::run(&[(3, 6)], "", |world| {
        let leader = world.leader("dc1");
        world.switch_off(&world.others(&[leader, (leader + 1) % 3]));
        for second in 0..40 {
            sleep(1);
            let answer = world.api(leader).resolve("web.service.consul").unwrap();
            assert!(!answer.is_stale, "after {second} s: {answer:?}");
        }
        assert!(!world.hosts[leader].log().contains("lets another one lead"));
    });
}
