//! Tests of leaving the pool, of `force-leave`, and of forgetting departed members.

use std::time::Duration;

use super::{Sim, has, nodes};
use crate::{PoolEvent, Presence, Status, Timing, UnknownMember};

#[test]
fn leaving_member_is_shown_as_left() {
    for (count, loss, within) in [(100, 0.0, 1.0), (nodes(200), 0.0, 1.5), (50, 0.2, 20.0)] {
        let mut sim = Sim::pool(count, 31, Timing::lan());
        sim.net.loss = loss;
        sim.watch(has("node-4", Status::Left));
        let begun = sim.now;
        sim.with(4, |machine, now| machine.leave(now));
        assert_eq!(sim.run_until_met(Duration::from_secs(40)), count, "{count}, {loss}");
        let took = sim.latencies(begun);
        println!("leave, {count}, {loss}: {took:?}");
        assert!(took.max <= within, "{count}: {took:?}");
        sim.run(Duration::from_secs(9));
        assert!(
            sim.nodes[4].pool_events.iter().any(|(_, it)| *it == PoolEvent::Left),
            "the agent is informed that it may stop"
        );
        sim.kill(4);
        sim.run(Duration::from_secs(40));
        for at in sim.alive() {
            assert_eq!(sim.members(at)["node-4"].status, Status::Left);
        }
        assert_eq!(sim.false_failures, []);
        assert_eq!(sim.nodes[4].saved_state.peers.len(), 0, "the node will not contact its former peers");
    }
}

#[test]
fn single_member_leaves_at_once() {
    let mut sim = Sim::new(32, Timing::lan());
    sim.add();
    sim.with(0, |machine, now| machine.leave(now));
    sim.run(Duration::from_millis(100));
    assert!(matches!(sim.nodes[0].pool_events[..], [(_, PoolEvent::Left)]));
}

#[test]
fn failed_member_can_be_forced_to_leave() {
    let mut sim = Sim::pool(30, 33, Timing::lan());
    sim.lose_host(3);
    sim.run(Duration::from_secs(20));
    let unknown = sim.with(0, |machine, now| machine.force_leave("unknown", false, now));
    assert_eq!(unknown, Err(UnknownMember("unknown".into())));
    sim.watch(has("node-3", Status::Left));
    sim.with(0, |machine, now| machine.force_leave("NODE-3", false, now)).unwrap();
    assert_eq!(sim.run_until_met(Duration::from_secs(2)), 29);

    sim.watch(|members| !members.contains_key("node-3"));
    sim.with(1, |machine, now| machine.force_leave("node-3", true, now)).unwrap();
    assert_eq!(sim.run_until_met(Duration::from_secs(2)), 29);
    let forgotten = sim.with(1, |machine, now| machine.force_leave("node-3", true, now));
    assert!(forgotten.is_err(), "the member was removed");
    // Neither comparisons nor new members bring the removed member back.
    let new = sim.add();
    sim.join(new, 7);
    sim.run(Duration::from_secs(60));
    for at in sim.alive() {
        assert!(!sim.members(at).contains_key("node-3"), "{at} remembers it");
    }
    // The removed member can return.
    sim.nodes[3].host_up = true;
    sim.start(3);
    sim.watch(has("node-3", Status::Alive));
    assert_eq!(sim.run_until_met(Duration::from_secs(20)), 31);
}

#[test]
fn partitioned_member_also_forgets_a_pruned_member() {
    let mut sim = Sim::pool(30, 34, Timing::lan());
    sim.lose_host(3);
    sim.run(Duration::from_secs(20));
    sim.net.blocked = Box::new(|from, to| (from == 9) != (to == 9));
    sim.run(Duration::from_secs(1));
    sim.with(1, |machine, now| machine.force_leave("node-3", true, now)).unwrap();
    sim.run(Duration::from_secs(4));
    assert!(sim.members(9).contains_key("node-3"));
    sim.net.blocked = Box::new(|_, _| false);
    sim.watch(|members| !members.contains_key("node-3"));
    sim.run(Duration::from_secs(60));
    assert!(sim.alive().iter().all(|at| !sim.members(*at).contains_key("node-3")));
}

#[test]
fn live_member_refutes_force_leave() {
    for prune in [false, true] {
        let mut sim = Sim::pool(30, 35, Timing::lan());
        let before = sim.members(5)["node-5"].generation;
        sim.watch(|members| !has("node-5", Status::Alive)(members));
        sim.with(0, |machine, now| machine.force_leave("node-5", prune, now)).unwrap();
        let gone = sim.run_until_met(Duration::from_secs(30));
        assert_eq!(gone, 0, "prune: {prune}: some members do not see it as alive");
        sim.watch(move |members| members["node-5"].generation > before);
        assert_eq!(sim.run_until_met(Duration::from_secs(15)), 30, "prune: {prune}");
        assert_eq!(
            sim.nodes[5].saved_state.generation,
            sim.members(5)["node-5"].generation,
            "the new generation is saved"
        );
    }
}

/// After a `force-leave`, a member that has just stopped counts as left, and not as failed.
#[test]
fn stopped_member_counts_as_left_after_force_leave() {
    for (prune, expected) in [(false, Some(Status::Left)), (true, None)] {
        let mut sim = Sim::pool(30, 37, Timing::lan());
        sim.lose_host(5);
        sim.with(0, |machine, now| machine.force_leave("node-5", prune, now)).unwrap();
        sim.watch(has("node-5", Status::Failed));
        let failed = sim.run_until_met(Duration::from_secs(30));
        assert_eq!(failed, 0, "prune: {prune}");
        for at in sim.alive() {
            assert_eq!(sim.members(at).get("node-5").map(|it| it.status), expected, "prune: {prune}");
        }
    }
}

#[test]
fn permanent_host_that_has_failed_is_never_forgotten() {
    let mut sim = Sim::pool(4, 37, Timing { reconnect_timeout: Duration::from_secs(60), ..Timing::lan() });
    let mut own = sim.settings(3);
    own.tags.insert(Presence::TAG.into(), Presence::Running.as_str().into());
    sim.kill(3);
    sim.start_with(3, own);
    sim.join(3, 0);
    sim.run(Duration::from_secs(5));
    [2, 3].into_iter().for_each(|at| sim.lose_host(at));
    sim.run(Duration::from_secs(300));
    let status = |name| sim.members(0).get(name).map(|member| member.status);
    assert_eq!([status("node-2"), status("node-3")], [None, Some(Status::Failed)]);
}

/// Members forget a departed member at slightly different times. They must not learn about it again from each
/// other.
#[test]
fn departed_member_is_forgotten_after_its_timeout() {
    let timing = Timing {
        reconnect_timeout: Duration::from_secs(240),
        tombstone_timeout: Duration::from_secs(120),
        ..Timing::lan()
    };
    let mut sim = Sim::pool(20, 36, timing);
    let mut own = sim.settings(8);
    own.tags.insert("rc_tm".into(), "0h3m0s".into());
    sim.kill(8);
    sim.start_with(8, own);
    sim.join(8, 0);
    sim.run(Duration::from_secs(5));
    [7, 8].into_iter().for_each(|at| sim.lose_host(at));
    sim.with(9, |machine, now| machine.leave(now));
    sim.run(Duration::from_secs(10));
    sim.kill(9);
    let known =
        |sim: &Sim, name: &str| sim.alive().iter().filter(|at| sim.members(**at).contains_key(name)).count();
    sim.run(Duration::from_secs(100));
    assert_eq!((known(&sim, "node-7"), known(&sim, "node-8"), known(&sim, "node-9")), (17, 17, 17));
    sim.run(Duration::from_secs(40));
    assert_eq!((known(&sim, "node-7"), known(&sim, "node-8"), known(&sim, "node-9")), (17, 17, 0));
    sim.run(Duration::from_secs(60));
    assert_eq!((known(&sim, "node-7"), known(&sim, "node-8"), known(&sim, "node-9")), (17, 0, 0));
    sim.run(Duration::from_secs(70));
    assert_eq!((known(&sim, "node-7"), known(&sim, "node-8"), known(&sim, "node-9")), (0, 0, 0));
    let new = sim.add();
    sim.join(new, 0);
    sim.run(Duration::from_secs(300));
    assert_eq!((known(&sim, "node-7"), known(&sim, "node-8"), known(&sim, "node-9")), (0, 0, 0));
}
