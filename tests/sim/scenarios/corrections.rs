//! DNS leaves out what has failed according to gossip, while a current catalog still has it as healthy.

use std::time::Duration;

use serde_json::json;

use crate::{
    simulator::{disk::Syncs, seed},
    support::{
        run,
        system::{Instant, thread},
    },
    world::{Host, World, accessor, token},
};

scenarios![
    host_that_died_in_an_outage_stays_out_when_the_servers_return: 0..6,
    host_that_the_leader_keeps_is_out_until_gossip_finds_it: 0..2,
    server_keeps_its_own_instance_when_it_finds_a_leader: 0..4,
    failure_on_a_host_without_port_8300_reaches_the_others,
    failure_reaches_the_others_if_its_host_hears_the_leader_but_cannot_write,
    write_that_arrives_late_is_corrected,
    write_from_before_a_restart_is_corrected: 0..3,
    write_whose_repetition_finds_no_leader_is_corrected: 0..4,
    instance_that_died_in_a_partition_does_not_return_with_its_host: 0..4,
    report_puts_no_instance_in_while_there_is_a_leader,
    report_ends_when_the_servers_have_contact_and_deny_the_write,
];

const WEB: &str = "web.service.consul";
const PAUSE: Duration = Duration::from_millis(50);
/// Time in which an agent that starts gets the list of members.
const JOIN_TIME: Duration = Duration::from_millis(500);

fn has_host(world: &World, at: usize, host: usize) -> Result<bool, String> {
    Ok(world.api(at).resolve(WEB)?.addresses.contains(&world.hosts[host].address))
}

fn wait_until_left_out(world: &mut World, asked: &[usize], host: usize) {
    world.wait("responses without the host", |world| {
        match asked.iter().find(|at| has_host(world, **at, host) != Ok(false)) {
            Some(at) => Err(format!("{} returns it", world.hosts[*at].name)),
            None => Ok(()),
        }
    });
}

/// Checks for some seconds that no agent returns a host.
fn stays_out(world: &World, asked: &[usize], host: usize, secs: u64) {
    let start = Instant::now();
    while start.elapsed().as_secs() < secs {
        for at in asked {
            let name = &world.hosts[*at].name;
            assert_eq!(has_host(world, *at, host), Ok(false), "at {name} after {:?}", start.elapsed());
        }
        thread::park_timeout(PAUSE);
    }
}

/// Returns whether the catalog has the instance of `web` on a host as passing.
fn is_passing(world: &World, at: usize, host: usize) -> bool {
    let passing = world.api(at).get("/v1/health/service/web?passing").unwrap();
    passing.as_array().unwrap().iter().any(|entry| entry["Node"]["Node"] == *world.hosts[host].name)
}

/// Waits until `lictor status` has this text, or until it is green if there is none.
fn wait_for_status(world: &mut World, at: usize, text: Option<&str>) {
    world.wait("the status", |world| {
        let output = run(&mut world.cli(at, &["status"]));
        let is_right =
            text.map_or(output.is_success(), |text| !output.is_success() && output.stdout.contains(text));
        is_right.then_some(()).ok_or(format!("{output:?}"))
    });
}

/// One server returns with the majority, and one while the new leader waits.
fn host_that_died_in_an_outage_stays_out_when_the_servers_return() {
    World::run(&[(3, 2)], "", |world| {
        let (client, dead, living) = (3, 4, &[0, 1, 2, 3]);
        thread::park_timeout(Duration::from_secs(10));
        world.kill(1);
        world.kill(2);
        world.switch_off(&[dead]);
        wait_until_left_out(world, &[0, client], dead);
        stays_out(world, &[0, client], dead, 20);

        world.start(1);
        thread::park_timeout(JOIN_TIME);
        stays_out(world, &[0, 1, client], dead, 6);
        world.start(2);
        thread::park_timeout(JOIN_TIME);
        stays_out(world, living, dead, 4);
        assert!(is_passing(world, 0, dead), "the new leader waits");
        for at in living {
            assert!(world.api(*at).resolve(WEB).unwrap().is_stale);
            assert!(
                !world.api(*at).resolve("dc1-c1.node.consul").unwrap().is_stale,
                "other names are current"
            );
        }
        stays_out(world, living, dead, 20);
        assert!(!is_passing(world, 0, dead));
        world.wait_for_web(living, "dc1", living);
    });
}

/// The leader doubts the failures, because it reaches no client agent. With odd seeds, their hosts are silent, so the
/// catalog is stale. Otherwise they refuse connections.
fn host_that_the_leader_keeps_is_out_until_gossip_finds_it() {
    World::run(&[(3, 2)], "lictor { mass_failure_guard { members_min = 2 } }", |world| {
        let (clients, all) = (&[3, 4], &world.all());
        thread::park_timeout(Duration::from_secs(10));
        world.kill(1);
        world.kill(2);
        let are_silent = seed() % 2 == 1;
        if are_silent {
            world.cut_off(clients)
        } else {
            clients.iter().for_each(|client| world.kill(*client))
        }
        clients.iter().for_each(|client| wait_until_left_out(world, &[0], *client));
        world.start(1);
        world.start(2);
        stays_out(world, &[0], clients[0], 40);
        assert!(is_passing(world, 0, clients[0]));
        assert_eq!(
            world.api(0).get("/v1/agent/overview").unwrap()["Catalogs"]["dc1"]["Current"],
            !are_silent
        );
        let problem = if are_silent {
            "the leader doubts"
        } else {
            "leaves out hosts that have failed according to its gossip"
        };
        wait_for_status(world, 0, Some(problem));

        if are_silent {
            world.network.heal()
        } else {
            clients.iter().for_each(|client| world.start(*client))
        }
        world.wait_for_web(all, "dc1", all);
        wait_for_status(world, 0, None);
    });
}

/// Found by the seed 20782 of the short storms. The new leader still has the other servers as failed, so they must not pass
/// on its responses.
fn server_keeps_its_own_instance_when_it_finds_a_leader() {
    World::run(&[(3, 0)], "", |world| {
        thread::park_timeout(Duration::from_secs(10));
        world.all().iter().for_each(|at| world.cut_off(&[*at]));
        thread::park_timeout(Duration::from_secs(40));
        world.network.heal();
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(10) {
            for at in world.all() {
                let name = &world.hosts[at].name;
                assert_eq!(has_host(world, at, at), Ok(true), "at {name} after {:?}", start.elapsed());
            }
            thread::park_timeout(PAUSE);
        }
        world.wait_for_web(&world.all(), "dc1", &world.all());
    });
}

/// Adds the passing check `up` to the instance of `web` on a host.
fn add_check(world: &World, at: usize) {
    let check = json!({"Name": "up", "ServiceID": "web", "TTL": "1h", "Status": "passing"}).to_string();
    let secret = &world.hosts[at].token;
    world.api(at).send_as(secret, "PUT", "/v1/agent/check/register", check.as_bytes()).unwrap();
    thread::park_timeout(Duration::from_secs(20));
}

/// Sets the status of that check. Without a server, the change takes effect at once, but the response may come too late.
fn set_check(world: &World, at: usize, verb: &str) {
    let response =
        world.api(at).exchange(&world.hosts[at].token, "PUT", &format!("/v1/agent/check/{verb}/up"), b"");
    assert!(matches!(response, Ok((200, _)) | Err(_)), "{response:?}");
}

/// Waits until `lictor status` at each of these agents names a host, and checks that it has no other such problem.
fn wait_until_named(world: &mut World, asked: &[usize], host: usize) {
    for at in asked {
        wait_for_status(world, *at, Some("host_cut_off"));
        let output = run(&mut world.cli(*at, &["status"])).stdout;
        let lines = output.lines().filter_map(|line| line.strip_prefix("host_cut_off"));
        let named = Vec::from_iter(lines.filter_map(|line| line.split_whitespace().next()));
        assert_eq!(named, [&world.hosts[host].name], "{output}");
    }
}

/// One of the others has no replica, so a server answers its queries.
fn failure_on_a_host_without_port_8300_reaches_the_others() {
    let prepare = |host: &mut Host| {
        if host.name == "dc1-c3" {
            host.config = "lictor { replica { bytes_max = 0 } }".into();
        }
    };
    World::run_with(&[(3, 3)], prepare, |world| {
        let (blocked, others) = (3, &world.others(&[3]));
        add_check(world, blocked);
        world.network.block_port(blocked, 8300);
        let start = Instant::now();
        set_check(world, blocked, "fail");
        wait_until_left_out(world, others, blocked);
        assert!(start.elapsed() < Duration::from_secs(15), "{:?}", start.elapsed());
        stays_out(world, others, blocked, 40);
        assert!(is_passing(world, 0, blocked));
        for at in others {
            let answer = world.api(*at).resolve(WEB).unwrap();
            assert_eq!((answer.addresses.len(), answer.is_stale), (others.len(), true), "{answer:?}");
            assert!(
                !world.api(*at).resolve("consul.service.consul").unwrap().is_stale,
                "other names are current"
            );
        }
        wait_until_named(world, others, blocked);

        set_check(world, blocked, "pass");
        world.wait_for_web(others, "dc1", &world.all());
        set_check(world, blocked, "fail");
        wait_until_left_out(world, others, blocked);
        world.network.heal();
        stays_out(world, others, blocked, 20);
        world.wait_for_web(&world.all(), "dc1", others);
        set_check(world, blocked, "pass");
        others.iter().for_each(|at| wait_for_status(world, *at, None));
    });
}

/// The host still receives the small messages of the servers, but the long output of its check does not reach them.
fn failure_reaches_the_others_if_its_host_hears_the_leader_but_cannot_write() {
    World::run(&[(3, 2)], "", |world| {
        let (hampered, others) = (3, &world.others(&[3]));
        add_check(world, hampered);
        world.network.lose_large_packets(hampered);
        let (start, path) = (Instant::now(), format!("/v1/agent/check/fail/up?note={}", "x".repeat(3000)));
        let _may_time_out = world.api(hampered).exchange(&world.hosts[hampered].token, "PUT", &path, b"");
        wait_until_left_out(world, others, hampered);
        assert!(start.elapsed() < Duration::from_secs(30), "{:?}", start.elapsed());
        stays_out(world, others, hampered, 60);
        assert!(is_passing(world, 0, hampered));
        wait_until_named(world, others, hampered);

        world.network.heal();
        set_check(world, hampered, "pass");
        others.iter().for_each(|at| wait_for_status(world, *at, None));
    });
}

/// The agent compares with a catalog that lacks its unconfirmed write, and finds no difference. A sole server stays the
/// leader, so no election causes another comparison.
fn write_that_arrives_late_is_corrected() {
    World::run(&[(1, 0)], "", |world| {
        add_check(world, 0);
        world.network.machine(0).disk.set_syncs(Syncs::Hang);
        set_check(world, 0, "fail");
        set_check(world, 0, "pass");
        thread::park_timeout(Duration::from_secs(15));
        world.network.machine(0).disk.set_syncs(Syncs::Work);
        wait_for_late_failure_and_correction(world, 0);
    });
}

/// Found by the seed 20002 of the short storms. A follower restarts while its write waits for a majority, and the pause is
/// too short for an election.
fn write_from_before_a_restart_is_corrected() {
    World::run(&[(3, 0)], "", |world| {
        let at = (world.leader("dc1") + 1) % 3;
        add_check(world, at);
        let set_syncs = |world: &World, syncs| {
            world.others(&[at]).iter().for_each(|other| world.network.machine(*other).disk.set_syncs(syncs))
        };
        set_syncs(world, Syncs::Hang);
        let (api, secret) = (world.api(at), &world.hosts[at].token.clone());
        thread::scope(|scope| {
            // These requests would wait for the write.
            for path in ["/v1/agent/check/fail/up", "/v1/agent/check/pass/up"] {
                scope.spawn(move || api.exchange(secret, "PUT", path, b""));
                thread::park_timeout(Duration::from_millis(200));
            }
            world.start(at);
        });
        thread::park_timeout(Duration::from_secs(4));
        set_syncs(world, Syncs::Work);
        wait_for_late_failure_and_correction(world, at);
    });
}

/// Found by the seed 51212 of the short storms. The leader has the write in its log, but reports that there is no leader. It
/// then leads again in the same term, and its agent compares with the catalog before the slow disks have committed the write.
fn write_whose_repetition_finds_no_leader_is_corrected() {
    World::run(&[(3, 0)], "", |world| {
        let leader = world.leader("dc1");
        let followers = world.others(&[leader]);
        add_check(world, leader);
        followers.iter().for_each(|at| world.set_frozen(*at, true));
        set_check(world, leader, "fail");
        thread::park_timeout(Duration::from_secs(10));
        set_check(world, leader, "pass");
        let set_slowness = |world: &World, millis| {
            followers.iter().for_each(|at| world.network.machine(*at).disk.set_slowness(millis))
        };
        set_slowness(world, 1500);
        followers.iter().for_each(|at| world.set_frozen(*at, false));
        thread::park_timeout(Duration::from_secs(3));
        set_slowness(world, 0);
        thread::park_timeout(Duration::from_secs(12));
        let checks = world.api(leader).get("/v1/health/checks/web").unwrap();
        assert_eq!(checks[0]["Status"], "passing", "{checks}");
    });
}

fn wait_for_late_failure_and_correction(world: &mut World, at: usize) {
    for (what, expected) in [("the late failure", false), ("its correction", true)] {
        let start = Instant::now();
        // The correction can follow within the pause of `World::wait`.
        while is_passing(world, at, at) != expected {
            assert!(start.elapsed() < Duration::from_secs(8), "timeout while waiting for {what}");
            thread::park_timeout(Duration::from_millis(1));
        }
    }
}

/// The catalog still has the check as passing, and the host has sent its report while no other member could hear it.
fn instance_that_died_in_a_partition_does_not_return_with_its_host() {
    World::run(&[(3, 2)], "", |world| {
        let (host, others) = (3, &world.others(&[3]));
        add_check(world, host);
        world.cut_off(&[host]);
        set_check(world, host, "fail");
        world.wait_for_web(others, "dc1", others);
        thread::park_timeout(Duration::from_secs(20));
        world.network.heal();
        let (start, address) = (Instant::now(), world.hosts[host].address);
        let is_back = || {
            let checks = world.api(0).get("/v1/health/node/dc1-c1").unwrap();
            let mut checks = checks.as_array().unwrap().iter();
            checks.any(|check| check["CheckID"] == "serfHealth" && check["Status"] == "passing")
        };
        loop {
            let was_back = is_back();
            assert!(!is_passing(world, 0, host), "the catalog has the instance as healthy");
            for at in others {
                let answer = world.api(*at).resolve("web.service.consul").unwrap();
                assert!(!answer.addresses.contains(&address), "{} returns {answer:?}", world.hosts[*at].name);
            }
            if was_back {
                break;
            }
            assert!(start.elapsed() < Duration::from_secs(60), "the host does not return");
        }
    });
}

fn report_puts_no_instance_in_while_there_is_a_leader() {
    World::run(&[(3, 2)], "", |world| {
        let (blocked, others) = (3, &world.others(&[3]));
        add_check(world, blocked);
        set_check(world, blocked, "fail");
        world.wait_for_web(&world.all(), "dc1", others);
        thread::park_timeout(Duration::from_secs(20));
        world.network.block_port(blocked, 8300);
        set_check(world, blocked, "pass");
        stays_out(world, others, blocked, 30);
        wait_until_named(world, others, blocked);
        world.wait_for_web(others, "dc1", others);
    });
}

fn report_ends_when_the_servers_have_contact_and_deny_the_write() {
    World::run(&[(3, 2)], "", |world| {
        let (blocked, others) = (3, &world.others(&[3]));
        add_check(world, blocked);
        world.network.block_port(blocked, 8300);
        let secret = world.hosts[blocked].token.clone();
        let may_read = token(&secret, json!({"Policies": [{"Name": "nodes"}]})).to_string();
        world.api(0).put(&format!("/v1/acl/token/{}", accessor(&secret)), &may_read).unwrap();
        set_check(world, blocked, "fail");
        wait_until_left_out(world, others, blocked);

        world.network.heal();
        world.deadline = Duration::from_secs(30);
        world.wait_for_web(others, "dc1", &world.all());
        assert!(!run(&mut world.cli(0, &["status"])).stdout.contains("host_cut_off"));
    });
}
