//! Tests that the parts of a pool find each other after restarts, new addresses and the loss of data.

use std::{net::SocketAddr, ops::Range, time::Duration};

use uuid::Uuid;

use super::Sim;
use crate::{DATACENTER_ID, Kind, SavedState, Timing};

const SEEDS: Range<u64> = 0..4;

fn new_address(at: usize) -> SocketAddr {
    ([10, 7, 0, at as u8], 8301).into()
}

/// Starts the servers of a datacenter in the pool of all datacenters, and makes them join each other.
fn start_datacenter(sim: &mut Sim, servers: Range<usize>, name: &str, id: u128) {
    for at in servers.clone() {
        let mut settings = sim.settings(at);
        (settings.kind, settings.datacenter) = (Kind::Wan, name.into());
        settings.id = Uuid::from_u128(id * 100 + at as u128);
        settings.tags =
            [("role".into(), "consul".into()), (DATACENTER_ID.into(), id.to_string().into())].into();
        sim.start_with(at, settings);
    }
    servers.clone().skip(1).for_each(|at| sim.join(at, servers.start));
    sim.run(Duration::from_secs(1));
}

/// Returns the connected datacenters north and south. South has three servers, which come last.
fn two_datacenters(north: usize, seed: u64) -> Sim {
    let mut sim = Sim::new(seed, Timing::wan());
    for _ in 0..north + 3 {
        let at = sim.add();
        sim.kill(at);
    }
    start_datacenter(&mut sim, 0..north, "north", 1);
    start_datacenter(&mut sim, north..north + 3, "south", 2);
    sim.join(0, north);
    sim.time_until("the first join", 30, Sim::is_connected);
    sim.run(Duration::from_secs(30));
    sim
}

/// Joins, and returns the outcome.
fn join(sim: &mut Sim, at: usize, seed: usize) -> Result<usize, String> {
    sim.nodes[at].pool_events.clear();
    sim.join_for(at, seed, Duration::from_secs(1))
}

#[test]
fn servers_with_new_addresses_find_their_client_agents() {
    for (clients, down_secs) in [(1, 1), (3, 1), (3, 120), (30, 1)] {
        let times = SEEDS.map(|seed| {
            let mut sim = Sim::pool(3 + clients, seed, Timing::lan());
            for at in 0..3 {
                sim.kill(at);
                sim.move_to(at, new_address(at));
            }
            sim.run(Duration::from_secs(down_secs));
            (0..3).for_each(|at| sim.start(at));
            (1..3).for_each(|at| sim.join(at, 0));
            sim.time_until(&format!("{clients} client agents, seed {seed}"), 60, Sim::is_connected)
        });
        println!("servers moved, {clients} client agents, down for {down_secs} s: {:?}", times.max());
    }
}

#[test]
fn datacenter_with_new_addresses_finds_the_other_one() {
    for north in [1, 3] {
        let times = SEEDS.map(|seed| {
            let mut sim = two_datacenters(north, seed);
            for at in north..north + 3 {
                sim.kill(at);
                sim.move_to(at, new_address(at));
            }
            start_datacenter(&mut sim, north..north + 3, "south", 2);
            sim.time_until(&format!("{north} servers, seed {seed}"), 60, Sim::is_connected)
        });
        println!("datacenter moved, {north} servers in the other one: {:?}", times.max());
    }
}

#[test]
fn datacenters_that_restart_during_a_cut_find_each_other() {
    for (north, before_secs, after_secs) in [(3, 5, 60), (3, 300, 60), (3, 300, 330), (1, 300, 330)] {
        let times = SEEDS.map(|seed| {
            let mut sim = two_datacenters(north, seed);
            sim.net.blocked = Box::new(move |from, to| (from < north) != (to < north));
            sim.run(Duration::from_secs(before_secs));
            for _ in 0..2 {
                (0..north + 3).for_each(|at| sim.kill(at));
                start_datacenter(&mut sim, 0..north, "north", 1);
                start_datacenter(&mut sim, north..north + 3, "south", 2);
                sim.run(Duration::from_secs(after_secs));
            }
            sim.net.blocked = Box::new(|_, _| false);
            sim.time_until(&format!("cut of {before_secs} s, seed {seed}"), 60, Sim::is_connected)
        });
        println!("restarts {before_secs} s into a cut, {north} + 3 servers: {:?}", times.max());
    }
}

/// Deletes the data of the datacenter south, and starts it again with a new ID.
fn wipe_south(sim: &mut Sim, down_secs: u64, prepare: impl FnOnce(&mut Sim)) {
    for at in 3..6 {
        sim.kill(at);
        sim.nodes[at].saved_state = SavedState::default();
    }
    sim.run(Duration::from_secs(down_secs));
    prepare(sim);
    start_datacenter(sim, 3..6, "south", 3);
}

fn force_leave_south(sim: &mut Sim) {
    for at in 3..6 {
        sim.with(0, |machine, now| machine.force_leave(&format!("node-{at}"), false, now)).unwrap();
    }
    sim.run(Duration::from_secs(1));
}

fn knows_new_south(sim: &Sim) -> bool {
    let is_new = |at: usize, of: usize| {
        let member = sim.members(at).get(&*sim.nodes[of].name);
        member.is_some_and(|member| member.tag(DATACENTER_ID).is_some_and(|id| &**id == "3"))
    };
    sim.is_connected() && (0..6).all(|at| (3..6).all(|of| is_new(at, of)))
}

#[test]
fn datacenter_without_its_data_can_join_at_its_old_addresses() {
    for (seed, down_secs) in SEEDS.flat_map(|seed| [(seed, 1), (seed, 120)]) {
        for (forces, joins) in
            [(false, Some((3, 1))), (true, Some((3, 1))), (true, Some((1, 4))), (false, None)]
        {
            let case = format!("seed {seed}, down for {down_secs} s, force-leave {forces}, join {joins:?}");
            let mut sim = two_datacenters(3, seed);
            wipe_south(&mut sim, down_secs, if forces { force_leave_south } else { |_: &mut Sim| {} });
            if let Some((at, through)) = joins {
                assert_eq!(join(&mut sim, at, through), Ok(6), "{case}");
            }
            sim.time_until(&case, if joins.is_some() { 30 } else { 180 }, knows_new_south);
        }
    }
}

#[test]
fn datacenter_without_its_data_can_join_with_new_addresses_after_force_leave() {
    for seed in SEEDS {
        let mut sim = two_datacenters(3, seed);
        wipe_south(&mut sim, 120, |sim| (3..6).for_each(|at| sim.move_to(at, new_address(at))));
        let refusal = join(&mut sim, 3, 1).expect_err("the old servers may only be cut off");
        assert!(refusal.contains("force-leave -wan"), "{refusal}");
        force_leave_south(&mut sim);
        assert_eq!(join(&mut sim, 3, 1), Ok(6), "seed {seed}");
        sim.time_until(&format!("seed {seed}"), 60, knows_new_south);
    }
}

#[test]
fn one_server_with_a_datacenter_of_its_own_does_not_replace_the_others() {
    let mut sim = two_datacenters(3, 1);
    sim.kill(5);
    sim.nodes[5].saved_state = SavedState::default();
    start_datacenter(&mut sim, 5..6, "south", 3);
    assert!(join(&mut sim, 5, 0).is_err_and(|text| text.contains("two datacenters")));
}

#[test]
fn force_leave_forgets_a_member_of_the_previous_run() {
    let mut sim = Sim::pool(3, 1, Timing::lan());
    (0..3).for_each(|at| sim.kill(at));
    (0..2).for_each(|at| sim.start(at));
    sim.run(Duration::from_secs(5));
    sim.with(0, |machine, now| machine.force_leave("node-2", false, now)).unwrap();
    assert_eq!(sim.nodes[0].saved_state.peers.len(), 1);
}
