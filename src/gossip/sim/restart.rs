//! Tests of restarts, and of problems that foca alone would have with them.

use std::time::Duration;

use super::{Sim, has};
use crate::{Counters, PoolEvent, Status, Timing};

fn counted(sim: &Sim, at: usize, of: fn(&Counters) -> &lictor_io::telemetry::Counter) -> u64 {
    of(sim.nodes[at].machine.as_ref().expect("the process runs").counters()).get()
}

#[test]
fn quick_restart_is_not_shown_as_failure() {
    let mut sim = Sim::pool(20, 51, Timing::lan());
    let before = sim.members(0)["node-3"].generation;
    sim.kill(3);
    // Meanwhile, the host refuses connections. A member is not declared failed for that before 5 s.
    sim.run(Duration::from_secs(5));
    sim.start(3);
    sim.watch(move |members| members["node-3"].generation > before);
    assert_eq!(sim.run_until_met(Duration::from_secs(5)), 20);
    sim.run(Duration::from_secs(60));
    assert_eq!(sim.false_failures, [], "the member returned before it was declared failed");
    assert!((0..20).all(|at| has("node-3", Status::Alive)(sim.members(at))));
}

#[test]
fn failed_member_rejoins_with_its_saved_members() {
    let mut sim = Sim::pool(20, 52, Timing::lan());
    sim.kill(3);
    sim.watch(has("node-3", Status::Failed));
    assert_eq!(sim.run_until_met(Duration::from_secs(30)), 19);
    sim.run(Duration::from_secs(120));
    sim.start(3);
    sim.watch(has("node-3", Status::Alive));
    assert_eq!(
        sim.run_until_met(Duration::from_secs(6)),
        20,
        "the node contacted the members that it had saved"
    );
    assert_eq!(sim.members(3).len(), 20);
}

#[test]
fn isolated_member_keeps_contacting_its_saved_members() {
    let mut sim = Sim::pool(5, 53, Timing::lan());
    (0..5).for_each(|at| sim.lose_host(at));
    sim.nodes[0].host_up = true;
    sim.start(0);
    sim.run(Duration::from_secs(120));
    assert_eq!(sim.members(0).len(), 1, "saved members are not listed before they respond");
    sim.nodes[4].host_up = true;
    sim.nodes[4].saved_state.peers.clear();
    sim.start(4);
    sim.watch(|members| members.len() == 2);
    assert_eq!(sim.run_until_met(Duration::from_secs(40)), 2);
}

/// A host was restored from a backup, so its saved generation is older than the pool's.
#[test]
fn outdated_generation_is_corrected_in_one_step() {
    let mut sim = Sim::pool(20, 54, Timing::lan());
    sim.kill(3);
    sim.run(Duration::from_secs(1));
    let mut settings = sim.settings(3);
    settings.generation = 1_000;
    sim.start_with(3, settings);
    sim.join(3, 0);
    let before = sim.members(0)["node-3"].generation;
    sim.watch(move |members| members.get("node-3").is_some_and(|it| it.generation > before));
    assert_eq!(sim.run_until_met(Duration::from_secs(10)), 20);
    sim.run(Duration::from_secs(30));
    assert!(counted(&sim, 3, |it| &it.renewed) <= 2, "the generation increases in one step");
    assert_eq!(sim.false_failures, []);
    assert!((0..20).all(|at| has("node-3", Status::Alive)(sim.members(at))));
}

/// After a refuted suspicion, foca's timer would still tell the suspected member that it is dead.
#[test]
fn refuted_suspicion_does_not_remove_the_member() {
    let mut sim = Sim::pool(2, 55, Timing { suspicion_mult: 12, ..Timing::lan() });
    sim.net.blocked = Box::new(|_, _| true);
    sim.run(Duration::from_millis(3500));
    sim.net.blocked = Box::new(|_, _| false);
    sim.run(Duration::from_secs(60));
    assert!(counted(&sim, 0, |it| &it.suspected) > 0, "the member was suspected");
    assert!(counted(&sim, 0, |it| &it.cleared) > 0, "the suspicion was refuted");
    assert_eq!(sim.false_failures, []);
    assert_eq!((counted(&sim, 0, |it| &it.renewed), counted(&sim, 1, |it| &it.renewed)), (0, 0));
}

/// foca announces a new identity only once, to three members. If those packets are lost, the members continue
/// to ping the former identity, and foca ignores these pings.
#[test]
fn renewed_identity_spreads_although_its_first_packets_are_lost() {
    let mut sim = Sim::pool(20, 56, Timing::lan());
    let before = sim.members(0)["node-3"].generation;
    sim.net.blocked = Box::new(|from, _| from == 3);
    let key = sim.nodes[3].machine.as_ref().unwrap().own_entry().id;
    sim.with(3, |machine, now| machine.renew_for_test(key.generation, now));
    sim.run(Duration::from_millis(150));
    sim.net.blocked = Box::new(|_, _| false);
    sim.watch(move |members| members["node-3"].generation > before);
    assert_eq!(sim.run_until_met(Duration::from_secs(2)), 20);
    sim.run(Duration::from_secs(30));
    assert_eq!(sim.false_failures, []);
}

/// Members that a new node learned when it joined are not forwarded, because foca processes all updates for
/// each packet.
#[test]
fn members_learned_by_joining_are_not_forwarded() {
    let mut sim = Sim::pool(200, 57, Timing::lan());
    let at = sim.add();
    sim.join(at, 0);
    sim.run(Duration::from_millis(3));
    assert_eq!(sim.members(at).len(), 201);
    let backlog = sim.nodes[at].machine.as_ref().unwrap().backlog();
    assert!(backlog < 10, "{backlog} updates wait to be sent");
}

/// foca's own broadcasts are never sent nor dropped if they do not fit into a packet, for example while many
/// members join.
#[test]
fn event_reaches_all_members_while_many_join() {
    let mut sim = Sim::pool(50, 58, Timing::lan());
    for at in 50..150 {
        sim.add();
        sim.join(at, 0);
        sim.run(Duration::from_millis(5));
    }
    let fired = sim.now;
    let too_large = sim.with(7, |machine, now| machine.fire("big".into(), vec![0; 600], now));
    let text = too_large.map_err(|it| it.to_string());
    assert_eq!(text, Err("user event exceeds configured limit of 512 bytes before encoding".into()));
    sim.with(7, |machine, now| machine.fire("deploy".into(), vec![0; 500], now)).unwrap();
    sim.run(Duration::from_secs(5));
    let delays: Vec<_> = sim.nodes.iter().flat_map(|it| &it.events).map(|(at, _)| *at - fired).collect();
    assert_eq!(delays.len(), 150);
    assert!(delays.iter().max().is_some_and(|last| *last < Duration::from_secs(3)), "{delays:?}");
}

#[test]
fn all_members_respond_to_a_query() {
    let mut sim = Sim::pool(30, 59, Timing::lan());
    sim.with(4, |machine, now| machine.query(17, "ring".into(), b"list".to_vec(), now)).unwrap();
    let end = sim.now + Duration::from_secs(3);
    while sim.now < end {
        sim.run(Duration::from_millis(5));
        for at in 0..30 {
            let query_position =
                sim.nodes[at].pool_events.iter().position(|(_, it)| matches!(it, PoolEvent::Query(_)));
            if let Some(place) = query_position
                && let (_, PoolEvent::Query(query)) = sim.nodes[at].pool_events.remove(place)
            {
                assert_eq!((&*query.name, &*query.payload), ("ring", &b"list"[..]));
                sim.with(at, |machine, now| machine.respond(&query, vec![at as u8], now));
            }
        }
    }
    sim.run(Duration::from_secs(5));
    let mut answers: Vec<_> = sim.nodes[4]
        .pool_events
        .iter()
        .filter_map(|(_, it)| match it {
            PoolEvent::Response { id: 17, from, payload } => Some((payload[0], from.to_string())),
            _ => None,
        })
        .collect();
    answers.sort();
    let expected: Vec<_> = (0..30).map(|at| (at, format!("node-{at}"))).collect();
    assert_eq!(answers, expected);
    assert!(matches!(sim.nodes[4].pool_events.last(), Some((_, PoolEvent::QueryFinished { id: 17 }))));
}

#[test]
fn events_are_not_repeated_after_a_restart() {
    let mut sim = Sim::pool(5, 60, Timing::lan());
    let time = sim.with(1, |machine, now| machine.fire("one".into(), vec![], now)).unwrap();
    sim.run(Duration::from_secs(2));
    sim.kill(1);
    sim.start(1);
    sim.run(Duration::from_secs(10));
    let later = sim.with(1, |machine, now| machine.fire("two".into(), vec![], now)).unwrap();
    assert!(later > time, "the Lamport clock does not go back");
    sim.run(Duration::from_secs(2));
    for node in &sim.nodes {
        let names: Vec<_> = node.events.iter().map(|(_, it)| &*it.name).collect();
        assert_eq!(names, ["one", "two"], "{}", node.name);
    }
}

#[test]
fn wan_pool_meets_its_time_limits() {
    let mut sim = Sim::pool(30, 61, Timing::wan());
    let at = sim.add();
    let begun = sim.now;
    sim.watch(has("node-30", Status::Alive));
    sim.join(at, 3);
    assert_eq!(sim.run_until_met(Duration::from_secs(5)), 31);
    assert!(sim.latencies(begun).max <= 0.8, "{:?}", sim.latencies(begun));
    sim.net.loss = 0.2;
    sim.run(Duration::from_secs(600));
    assert_eq!(sim.false_failures, []);
    sim.net.loss = 0.0;
    sim.watch(has("node-9", Status::Failed));
    let begun = sim.now;
    sim.lose_host(9);
    assert_eq!(sim.run_until_met(Duration::from_secs(120)), 30);
    println!("WAN host lost, 31: {:?}", sim.latencies(begun));
    assert!(sim.latencies(begun).max <= 75.0, "{:?}", sim.latencies(begun));
}

/// Test setups often use probe timeouts as long as the probe interval, which foca alone would treat as an
/// error.
#[test]
fn contradictory_timeouts_are_adjusted() {
    let hasty = Duration::from_millis(100);
    let timing = Timing {
        probe_interval: hasty,
        probe_timeout: hasty,
        gossip_interval: hasty,
        suspicion_mult: 3,
        ..Timing::lan()
    };
    let mut sim = Sim::pool(5, 62, timing);
    sim.net.loss = 0.02;
    sim.run(Duration::from_secs(60));
    assert_eq!(sim.false_failures, []);
    let faults: u64 = (0..5).map(|at| counted(&sim, at, |it| &it.malformed)).sum();
    assert_eq!(faults, 0);
    sim.watch(has("node-3", Status::Failed));
    sim.lose_host(3);
    assert_eq!(sim.run_until_met(Duration::from_secs(3)), 4);
}

/// A saved list of members that no longer exist does not cause requests forever.
#[test]
fn node_stops_contacting_saved_members_that_are_gone() {
    let mut sim = Sim::pool(10, 92, Timing::lan());
    sim.kill(9);
    let gone = (0..40_u8).map(|at| (format!("gone-{at}").as_str().into(), ([10, 50, 0, at], 8301).into()));
    sim.nodes[9].saved_state.peers = gone.chain([("node-0".into(), sim.nodes[0].address)]).collect();
    sim.run(Duration::from_secs(1));
    let mut settings = sim.settings(9);
    settings.timing.reconnect_timeout = Duration::from_secs(300);
    sim.start_with(9, settings);
    sim.join(9, 0);
    sim.run(Duration::from_secs(310));
    let before = sim.nodes[9].stream_bytes;
    sim.run(Duration::from_secs(60));
    assert_eq!(sim.members(9).len(), 10);
    assert_eq!(sim.nodes[9].stream_bytes - before, 0, "the node sends no more requests");
    assert_eq!(sim.nodes[9].saved_state.peers.len(), 9, "the next run does not contact them either");
}
