//! Tests the ping with which the leader checks a failure before it writes it.

use std::time::Duration;

use super::{Sim, has};
use crate::{PoolEvent, Status, Timing};

const LEADER: usize = 0;
const HOST: usize = 4;
const HOST_NAME: &str = "node-4";

/// Creates a pool whose first members are servers.
fn datacenter(members: usize, servers: usize, seed: u64) -> Sim {
    let mut sim = Sim::pool(members, seed, Timing::lan());
    for server in 0..servers {
        sim.with(server, |machine, now| machine.set_tag("role".into(), Some("consul".into()), now)).unwrap();
    }
    sim.run(Duration::from_millis(2000 + seed * 137 % 4000));
    sim
}

/// Runs until the leader lists the host as failed.
fn wait_for_failure(sim: &mut Sim) {
    sim.time_until("the host fails", 60, |sim| has(HOST_NAME, Status::Failed)(sim.members(LEADER)));
}

/// Pings the host from the leader. Returns whether it responds, and how long the outcome takes.
fn ping(sim: &mut Sim) -> (bool, Duration) {
    let start = sim.now;
    sim.with(LEADER, |machine, now| machine.ping(1, HOST_NAME, now));
    sim.run(Duration::from_secs(1));
    let outcome = sim.nodes[LEADER].pool_events.drain(..).find_map(|(at, event)| match event {
        PoolEvent::PingFinished { outcome, .. } => Some((outcome.responds(), at - start)),
        _ => None,
    });
    outcome.expect("the ping has an outcome")
}

#[test]
fn ping_has_a_short_timeout_just_after_a_silent_host_has_failed() {
    for seed in 0..20 {
        let mut sim = datacenter(5 + seed as usize, 3, seed);
        sim.lose_host(HOST);
        wait_for_failure(&mut sim);
        assert_eq!(ping(&mut sim), (false, Duration::from_millis(25)), "seed {seed}");
        sim.run(Duration::from_secs(1));
        assert_eq!(ping(&mut sim), (false, Duration::from_secs(1)), "seed {seed}");
    }
}

#[test]
fn ping_reaches_a_failed_host_whose_network_has_just_recovered() {
    for seed in 0..10 {
        let mut sim = datacenter(5, 3, seed);
        sim.net.blocked = Box::new(|from, to| from == HOST || to == HOST);
        wait_for_failure(&mut sim);
        sim.net.blocked = Box::new(|_, _| false);
        assert!(ping(&mut sim).0, "seed {seed}");
    }
}

#[test]
fn host_stays_alive_during_a_pause_of_almost_five_seconds() {
    for seed in 0..20 {
        let mut sim = datacenter(5, 3, seed);
        sim.watch(has(HOST_NAME, Status::Failed));
        sim.pause(HOST, Duration::from_millis(4900));
        assert_eq!(sim.run_until_met(Duration::from_secs(15)), 0, "seed {seed}");
    }
}
