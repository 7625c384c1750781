//! The pause of writes when the leader stops in order.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use serde_json::json;

use crate::{
    api::Api,
    simulator::STEP,
    support::{
        SetOnDrop, run,
        system::{Instant, say, thread},
    },
    world::World,
};

scenarios![
    writes_wait_for_no_timer_when_the_leader_is_stopped,
    writes_wait_for_no_timer_when_the_leader_leaves
];

/// Longest time for a write. A round trip takes a whole step here, also each one of the TLS handshakes of the next leader.
/// So this limits the round trips, and is too short for a lease, a heartbeat or the pause of a client between two rounds.
const WRITE_TIME_MAX: Duration = Duration::from_millis(25 * STEP);

fn writes_wait_for_no_timer_when_the_leader_is_stopped() {
    // Of five servers, a follower must vote before its lease has ended.
    World::run(&[(5, 1)], "", |world| {
        for round in 0..3 {
            let leader = check_writes(world, round, |world, leader| {
                let process = world.hosts[leader].process.as_mut().unwrap();
                process.signal("TERM");
                assert_eq!(process.exit_code(), Some(1), "a server that does not leave ends as in Consul");
            });
            world.start(leader);
        }
    });
}

fn writes_wait_for_no_timer_when_the_leader_leaves() {
    World::run(&[(3, 1)], "", |world| {
        let leader = check_writes(world, 0, |world, leader| {
            run(&mut world.cli(leader, &["leave"])).success();
            assert_eq!(world.hosts[leader].process.as_mut().unwrap().exit_code(), Some(0));
        });
        world.kill(leader);
    });
}

/// Stops the leader while a client writes through each other agent. Returns the former leader.
fn check_writes(world: &mut World, round: usize, stop: impl FnOnce(&mut World, usize)) -> usize {
    let servers = world.servers("dc1").len();
    world.wait("healthy voters", |world| match world.api(0).get("/v1/operator/autopilot/state")? {
        state if state["FailureTolerance"] == servers / 2 => Ok(()),
        state => Err(state.to_string()),
    });
    let (leader, end) = (world.leader("dc1"), AtomicBool::new(false));
    thread::scope(|scope| {
        let end = SetOnDrop(&end);
        let writers = Vec::from_iter(world.others(&[leader]).into_iter().map(|at| {
            let (api, end) = (world.api(at), end.0);
            (at, scope.spawn(move || write_keys(api, &format!("{round}-{at}"), end)))
        }));
        thread::park_timeout(Duration::from_millis(300));
        stop(world, leader);
        thread::park_timeout(Duration::from_millis(700));
        drop(end);
        for (at, writer) in writers {
            let (name, longest) = (&world.hosts[at].name, writer.join().unwrap());
            say(&format!("the longest write through {name} took {longest:?}"));
            assert!(longest <= WRITE_TIME_MAX, "{name}: {longest:?}");
        }
    });
    leader
}

/// Creates keys until `end` is set, and checks that each was written exactly once. Returns the longest time for one.
fn write_keys(api: Api, prefix: &str, end: &AtomicBool) -> Duration {
    let (mut count, mut longest) = (0, Duration::ZERO);
    while !end.load(Relaxed) {
        let start = Instant::now();
        // A second execution would return `false`.
        assert_eq!(
            api.put(&format!("/v1/kv/{prefix}/{count}?cas=0"), ""),
            Ok(json!(true)),
            "{prefix}/{count}"
        );
        (count, longest) = (count + 1, longest.max(start.elapsed()));
    }
    let keys = api.get(&format!("/v1/kv/{prefix}/?keys&consistent")).unwrap();
    assert_eq!(keys.as_array().map(Vec::len), Some(count), "{prefix}");
    longest
}
