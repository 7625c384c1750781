//! Hosts that lose power leave DNS long before the servers mark them as failed, and stale responses have a reason.

use std::time::Duration;

use serde_json::json;

use crate::{
    grpc_client::GrpcClient,
    simulator::{links::Quality, seed},
    site::sleep,
    support::{
        run,
        system::{Instant, thread},
    },
    world::World,
};

scenarios![
    dead_host_leaves_dns_and_grpc_within_about_two_seconds: 0..4,
    client_agent_checks_only_the_hosts_of_the_services_that_it_has_returned,
    host_that_falls_silent_for_a_moment_returns_and_keeps_its_session,
    killed_agent_stays_until_it_has_failed,
    packet_loss_removes_no_host,
    mass_failure_leaves_stale_responses_but_keeps_the_locks: 0..2,
    crash_of_most_agents_leaves_their_programs_in_responses: 0..2,
    all_readers_name_the_blocked_port_of_gossip,
];

const WEB: &str = "web.service.consul";
const ALL_ADDRESSES: &str = "dns_config { udp_answer_limit = 20, a_record_limit = 20 }";

/// Returns the hosts in the response of an agent, and whether it is stale.
fn answer(world: &World, at: usize) -> (Vec<usize>, bool) {
    let answer = world.api(at).resolve(WEB).unwrap();
    let hosts = world.all().into_iter().filter(|host| answer.addresses.contains(&world.hosts[*host].address));
    (hosts.collect(), answer.is_stale)
}

fn passing_in_catalog(world: &World, at: usize) -> usize {
    world.api(at).get("/v1/health/service/web?passing").unwrap().as_array().unwrap().len()
}

/// Calls `check` every 100 ms for some seconds, with the time since the start.
fn watch(secs: u64, mut check: impl FnMut(Duration)) {
    let start = Instant::now();
    while start.elapsed().as_secs() < secs {
        check(start.elapsed());
        thread::park_timeout(Duration::from_millis(100));
    }
}

fn create_session(world: &World, at: usize) -> String {
    world.api(at).put("/v1/session/create", "{}").unwrap()["ID"].as_str().unwrap().into()
}

fn has_session(world: &World, at: usize, id: &str) -> bool {
    world.api(at).get(&format!("/v1/session/info/{id}")).unwrap() != json!([])
}

fn dead_host_leaves_dns_and_grpc_within_about_two_seconds() {
    World::run(&[(3, 3)], "ports { grpc = 8502 }", |world| {
        let living = world.others(&[5]);
        world.wait_for_web(&living, "dc1", &world.all());
        let endpoints = |hosts: &[usize]| {
            hosts
                .iter()
                .fold("0 100%".to_owned(), |text, at| format!("{text} {}:80", world.hosts[*at].address))
        };
        let (before, after) = (endpoints(&world.all()), endpoints(&living));
        let mut client = GrpcClient::follow(world.api(3).0, &[WEB]);
        client.wait_for(WEB, &before);
        thread::park_timeout(Duration::from_millis(3000 + seed() % 16 * 270));

        world.switch_off(&[5]);
        let time = client.wait_for(WEB, &after);
        assert!(time <= Duration::from_millis(2300), "{time:?}");
        thread::park_timeout(Duration::from_millis(300));
        assert_eq!(passing_in_catalog(world, 3), 6, "HTTP is unchanged");
        let explanation = run(&mut world.cli(3, &["explain", WEB])).text();
        assert!(explanation.contains("has stopped responding to pings"), "{explanation}");
        watch(45, |time| {
            for at in &living {
                assert_eq!(answer(world, *at), (living.clone(), false), "host {at} after {time:?}");
            }
        });
        assert_eq!(passing_in_catalog(world, 3), 5);
    });
}

fn client_agent_checks_only_the_hosts_of_the_services_that_it_has_returned() {
    World::run(&[(3, 3)], "", |world| {
        // A change of the service ends its earlier uses.
        let node = json!({"Node": "other", "Address": "192.0.2.1", "Service": {"Service": "web"}});
        world.api(0).put("/v1/catalog/register", &node.to_string()).unwrap();
        sleep(3);
        answer(world, 3);
        world.switch_off(&[5]);
        sleep(3);
        let has_dead_host = |world: &World, at| answer(world, at).0.contains(&5);
        assert_eq!([3, 4].map(|at| has_dead_host(world, at)), [false, true]);
        thread::park_timeout(Duration::from_millis(1500));
        assert!(!has_dead_host(world, 4));
        assert_eq!(passing_in_catalog(world, 4), 7);
    });
}

fn host_that_falls_silent_for_a_moment_returns_and_keeps_its_session() {
    World::run(&[(3, 2)], "", |world| {
        world.wait_for_web(&[3], "dc1", &world.all());
        let session = create_session(world, 4);
        sleep(3);
        world.cut_off(&[4]);
        sleep(3);
        assert_eq!(answer(world, 3), (world.others(&[4]), false));
        world.network.heal();
        thread::park_timeout(Duration::from_millis(1300));
        watch(20, |time| assert_eq!(answer(world, 3), (world.all(), false), "after {time:?}"));
        assert!(has_session(world, 3, &session));
    });
}

/// Its host refuses connections, so the programs there may still run.
fn killed_agent_stays_until_it_has_failed() {
    World::run(&[(3, 2)], "", |world| {
        world.wait_for_web(&[3], "dc1", &world.all());
        sleep(3);
        world.kill(4);
        watch(15, |time| {
            let is_answered = answer(world, 3).0.contains(&4);
            assert!(is_answered || passing_in_catalog(world, 3) == 4, "after {time:?}");
        });
        assert_eq!(answer(world, 3).0, world.others(&[4]));
    });
}

fn packet_loss_removes_no_host() {
    World::run(&[(3, 3)], "", |world| {
        let all = world.all();
        world.wait_for_web(&all, "dc1", &all);
        world.network.degrade(&all, Quality { loss_percent: 5, ..Quality::default() });
        watch(120, |time| {
            [0, 4].iter().for_each(|at| assert_eq!(answer(world, *at).0, all, "after {time:?}"))
        });
    });
}

/// Odd seeds cut the hosts off instead, so that they can return with their sessions.
fn mass_failure_leaves_stale_responses_but_keeps_the_locks() {
    World::run(&[(3, 11)], ALL_ADDRESSES, |world| {
        let living = [0, 1, 2, 3];
        let lost = world.others(&living);
        world.wait_for_web(&living, "dc1", &world.all());
        let session = create_session(world, 13);
        let is_cut = seed() % 2 == 1;
        if is_cut {
            world.cut_off(&lost)
        } else {
            world.switch_off(&lost)
        }
        sleep(30);
        for second in 30..90 {
            for at in living {
                assert_eq!(answer(world, at), (living.to_vec(), true), "host {at} after {second} s");
            }
            sleep(1);
        }
        assert!(has_session(world, 3, &session) && passing_in_catalog(world, 3) == 14);
        for at in living {
            expect_reason(world, at, "holds back the failures of many hosts");
        }

        if is_cut {
            world.network.heal();
            world.wait_for_web(&living, "dc1", &world.all());
            assert!(has_session(world, 3, &session));
        } else {
            run(&mut world.cli(3, &["operator", "confirm-failed"])).success();
            world.wait_for_web(&living, "dc1", &living);
        }
        let is_current = |world: &World| living.iter().all(|at| !answer(world, *at).1);
        world.wait("current responses", |world| is_current(world).then_some(()).ok_or_else(String::new));
    });
}

/// The hosts refuse connections, so they are not silent. With odd seeds, only one server remains.
fn crash_of_most_agents_leaves_their_programs_in_responses() {
    let (size, asked) = if seed() % 2 == 1 { ((1, 10), 0) } else { ((3, 11), 3) };
    World::run(&[size], ALL_ADDRESSES, |world| {
        world.wait_for_web(&[asked], "dc1", &world.all());
        (asked + 1..world.hosts.len()).for_each(|at| world.kill(at));
        for second in 0..90 {
            assert_eq!(answer(world, asked), (world.all(), false), "after {second} s");
            sleep(1);
        }
    });
}

fn all_readers_name_the_blocked_port_of_gossip() {
    World::run(&[(3, 1)], "", |world| {
        world.wait_for_web(&world.all(), "dc1", &world.all());
        // The client agent keeps the token in its cache.
        run(&mut world.cli(3, &["status"]));
        world.all().into_iter().for_each(|at| world.network.block_port(at, 8301));
        sleep(40);
        for at in world.all() {
            assert!(answer(world, at).1, "host {at}");
            expect_reason(world, at, "port 8301");
            let status = run(&mut world.cli(at, &["status"])).text();
            assert!(status.contains("8301") && !status.contains("port 8300"), "host {at}: {status}");
        }
    });
}

/// Checks that the data of the web UI and `lictor explain` say why the responses of an agent are stale.
fn expect_reason(world: &World, at: usize, words: &str) {
    let overview = world.api(at).get("/v1/agent/overview").unwrap();
    let catalog = &overview["Catalogs"]["dc1"];
    assert!(
        catalog["Current"] == false && catalog["Reason"].to_string().contains(words),
        "host {at}: {catalog}"
    );
    let explanation = run(&mut world.cli(at, &["explain", WEB])).text();
    assert!(
        Vec::from_iter(explanation.split_whitespace()).join(" ").contains(words),
        "host {at}: {explanation}"
    );
}
