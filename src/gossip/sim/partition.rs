//! Tests of network partitions, and of failures and restarts of many members at once.

use std::time::Duration;

use super::{Sim, nodes};
use crate::{Members, Status, Timing};

fn all_alive(count: usize) -> impl Fn(&Members) -> bool {
    move |members| members.len() == count && members.values().all(|it| it.status == Status::Alive)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn pool_merges_after_a_partition() {
    for (count, timing, apart, within) in [
        (100, Timing::lan(), 60, 4.0),
        (nodes(100), Timing::lan(), 120, 20.0),
        (30, Timing::wan(), 180, 10.0),
    ] {
        let mut sim = Sim::pool(count, 21, timing);
        sim.net.blocked = Box::new(move |from, to| (from < count / 2) != (to < count / 2));
        sim.run(Duration::from_secs(apart));
        let gone = sim.members(0).values().filter(|it| it.status == Status::Failed).count();
        assert_eq!(gone, count - count / 2, "each half declares the other one failed");
        sim.net.blocked = Box::new(|_, _| false);
        sim.watch(all_alive(count));
        let healed = sim.now;
        // The halves find each other when a member next contacts a failed one.
        assert_eq!(sim.run_until_met(Duration::from_secs(60)), count);
        let took = sim.latencies(healed);
        println!("healed, {count}: {took:?}");
        assert!(took.max <= within + 10.0, "{count}: {took:?}");
    }
}

#[test]
fn one_way_packet_loss_causes_no_false_failures() {
    let mut sim = Sim::pool(50, 22, Timing::lan());
    // Packets from the first ten members do not reach the next ten.
    sim.net.blocked = Box::new(|from, to| from < 10 && (10..20).contains(&to));
    sim.run(Duration::from_secs(120));
    assert_eq!(sim.false_failures, []);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn loss_of_a_third_of_the_hosts_is_detected() {
    let count = nodes(200);
    let mut sim = Sim::pool(count, 23, Timing::lan());
    let gone = count * 3 / 10;
    (0..gone).for_each(|at| sim.lose_host(at));
    let begun = sim.now;
    sim.watch(move |members| members.values().filter(|it| it.status == Status::Failed).count() == gone);
    assert_eq!(sim.run_until_met(Duration::from_secs(90)), count - gone);
    let took = sim.latencies(begun);
    println!("a third of the hosts lost, {count}: {took:?}");
    assert!(took.median <= 24.0 && took.max <= 35.0, "{took:?}");
    assert_eq!(sim.false_failures, []);
}

#[test]
fn pool_forms_again_after_all_members_restart() {
    let count = nodes(100);
    let mut sim = Sim::pool(count, 24, Timing::lan());
    (0..count).for_each(|at| sim.kill(at));
    sim.run(Duration::from_secs(3));
    let begun = sim.now;
    sim.watch(all_alive(count));
    for at in 0..count {
        sim.start(at);
        sim.run(Duration::from_secs(2) / count as u32);
    }
    assert_eq!(
        sim.run_until_met(Duration::from_secs(60)),
        count,
        "the nodes find each other from their saved members"
    );
    let took = sim.latencies(begun);
    println!("all restarted, {count}: {took:?}");
    assert!(took.max <= 15.0, "{took:?}");
}
