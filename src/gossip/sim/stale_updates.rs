//! Tests of late or outdated information about departed members.

use std::time::Duration;

use foca::{Header, Member, Message, State};

use super::Sim;
use crate::{
    Members, Status, Timing,
    wire::packet::{Body, Packet},
};

fn status(members: &Members, name: &str) -> Option<Status> {
    members.get(name).map(|it| it.status)
}

/// A report that a member is down may arrive before the member itself is known. If it were stored, the new
/// node would never probe that member.
#[test]
fn member_reported_down_before_it_is_known_is_still_probed() {
    let mut sim = Sim::pool(10, 81, Timing::lan());
    let [dead, teller] = [9, 2].map(|at: usize| sim.nodes[at].machine.as_ref().unwrap().own_entry().id);
    let new = sim.add();
    let dst = sim.nodes[new].machine.as_ref().unwrap().own_entry().id;
    let header = Header { src: teller, src_incarnation: 0, dst, message: Message::Gossip };
    let updates = vec![Member::new(dead, 0, State::Down)];
    let bytes = Packet::new(&dst, Body::Swim { header, updates }).encode();
    sim.with(new, |machine, now| machine.on_packet(teller.address, &bytes, now));
    sim.join(new, 0);
    sim.run(Duration::from_millis(20));
    sim.lose_host(9);
    sim.watch(|members| status(members, "node-9") == Some(Status::Failed));
    assert_eq!(sim.run_until_met(Duration::from_secs(60)), 10);
}

/// New members learn about failures in any order, from many members, and despite packet loss.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn new_members_learn_about_simultaneous_failures() {
    for seed in 0..3 {
        let mut sim = Sim::pool(60, 8200 + seed, Timing::lan());
        sim.net.loss = 0.1;
        (42..60).for_each(|at| sim.lose_host(at));
        sim.run(Duration::from_secs(6));
        for number in 0..40 {
            let at = sim.add();
            sim.join(at, (number * 7) % 42);
            sim.run(Duration::from_millis(200));
        }
        sim.net.loss = 0.0;
        sim.run(Duration::from_secs(60));
        for at in sim.alive() {
            let alive = sim.members(at).values().filter(|it| it.status == Status::Alive).count();
            assert_eq!(alive, 82, "seed {seed}: as {at} sees it");
        }
    }
}

/// Members that were cut off know only an earlier generation, and still suspect it when the partition ends.
#[test]
fn earlier_generation_does_not_restore_a_pruned_member() {
    for seed in 0..6 {
        let mut sim = Sim::pool(30, 8300 + seed, Timing::lan());
        sim.net.blocked = Box::new(|from, to| (from < 6) != (to < 6));
        sim.run(Duration::from_millis(500));
        sim.kill(20);
        sim.run(Duration::from_millis(300));
        sim.start(20);
        sim.run(Duration::from_secs(2));
        sim.lose_host(20);
        for _ in 0..300 {
            if status(sim.members(10), "node-20") == Some(Status::Failed) {
                break;
            }
            sim.run(Duration::from_millis(100));
        }
        sim.with(10, |machine, now| machine.force_leave("node-20", true, now)).unwrap();
        sim.run(Duration::from_secs(1));
        sim.net.blocked = Box::new(|_, _| false);
        sim.run(Duration::from_secs(20));
        for _ in 0..300 {
            sim.run(Duration::from_millis(100));
            let back = (6..30).filter(|at| *at != 20 && sim.members(*at).contains_key("node-20")).count();
            assert_eq!(back, 0, "seed {seed}");
        }
    }
}

/// A member that was cut off considers a left member failed, and remembers it longer than the others show it
/// as left.
#[test]
fn partitioned_member_does_not_restore_a_member_that_left() {
    for prune in [false, true] {
        let timing = Timing {
            reconnect_timeout: Duration::from_secs(600),
            tombstone_timeout: Duration::from_secs(200),
            ..Timing::lan()
        };
        let mut sim = Sim::pool(10, 84, timing);
        sim.net.blocked = Box::new(|from, to| (from == 9) != (to == 9));
        sim.run(Duration::from_secs(3));
        if prune {
            sim.lose_host(3);
            sim.run(Duration::from_secs(25));
            sim.with(0, |machine, now| machine.force_leave("node-3", true, now)).unwrap();
        } else {
            sim.with(3, |machine, now| machine.leave(now));
            sim.run(Duration::from_secs(10));
            sim.kill(3);
        }
        sim.run(Duration::from_secs(240));
        assert_eq!(status(sim.members(0), "node-3"), None, "the member has expired");
        assert_eq!(
            status(sim.members(9), "node-3"),
            Some(Status::Failed),
            "the member that was cut off saw a failure"
        );
        sim.net.blocked = Box::new(|_, _| false);
        for second in 0..60 {
            sim.run(Duration::from_secs(1));
            let back = (0..9).filter(|at| *at != 3 && sim.members(*at).contains_key("node-3")).count();
            assert_eq!(back, 0, "prune: {prune}, {second} s");
        }
        assert_eq!(status(sim.members(9), "node-3"), None, "prune: {prune}");
    }
}
