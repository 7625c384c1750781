//! Tests of how fast information reaches all members.

use std::time::Duration;

use super::{Latencies, Sim, nodes};
use crate::{Settings, Status, Timing, wire::item::ITEM_BYTES_MAX};

fn known(name: &str, status: Status) -> impl Fn(&crate::Members) -> bool + use<> {
    let name = name.to_owned();
    move |members| members.get(name.as_str()).is_some_and(|it| it.status == status)
}

#[test]
fn new_member_and_pool_learn_about_each_other() {
    for (count, p99, max) in [(100, 0.25, 0.3), (nodes(200), 0.25, 0.5)] {
        let mut sim = Sim::pool(count, 1, Timing::lan());
        let at = sim.add();
        let name = sim.nodes[at].name.clone();
        sim.watch(known(&name, Status::Alive));
        let begun = sim.now;
        sim.join(at, 3);
        assert_eq!(sim.run_until_met(Duration::from_secs(10)), count + 1);
        sim.met_at[at] = None;
        let took = sim.latencies(begun);
        assert!(took.p99 <= p99 && took.max <= max, "{count}: {took:?}");
        assert_eq!(sim.members(at).len(), count + 1);
        println!("join, {count}: {took:?}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn many_members_can_join_within_a_second() {
    for (count, max) in [(100, 2.5), (nodes(500), 5.0)] {
        let mut sim = Sim::new(2, Timing::lan());
        sim.add();
        sim.watch(move |members| members.len() == count);
        let begun = sim.now;
        for _ in 1..count {
            sim.run(Duration::from_secs(1) / count as u32);
            let at = sim.add();
            sim.join(at, 0);
        }
        assert_eq!(sim.run_until_met(Duration::from_secs(60)), count);
        let took = sim.latencies(begun);
        println!("bulk join, {count}: {took:?}");
        assert!(took.max <= max, "{count}: {took:?}");
        let bytes: u64 = sim.nodes.iter().map(|it| it.packet_bytes + it.stream_bytes).sum();
        println!("bulk join, {count}: {} bytes a member", bytes / count as u64);
    }
}

#[test]
fn event_reaches_each_member_once() {
    for (count, p99, max) in [(100, 0.25, 0.3), (nodes(200), 0.25, 0.5)] {
        let mut sim = Sim::pool(count, 3, Timing::lan());
        let begun = sim.now;
        sim.with(7, |machine, now| machine.fire("deploy".into(), vec![7; 200], now)).unwrap();
        sim.run(Duration::from_secs(5));
        let times: Vec<_> = sim.nodes.iter().flat_map(|it| &it.events).map(|(at, _)| *at - begun).collect();
        assert_eq!(times.len(), count);
        let took = Latencies::new(times);
        println!("event, {count}: {took:?}");
        assert!(took.p99 <= p99 && took.max <= max, "{count}: {took:?}");
    }
}

#[test]
fn changed_tags_reach_all_members() {
    let count = nodes(200);
    let mut sim = Sim::pool(count, 4, Timing::lan());
    sim.watch(|members| members["node-5"].tag("role").is_some_and(|role| &**role == "consul"));
    let begun = sim.now;
    sim.with(5, |machine, now| machine.set_tags([("role".into(), "consul".into())].into(), now)).unwrap();
    assert_eq!(sim.run_until_met(Duration::from_secs(10)), count);
    let took = sim.latencies(begun);
    println!("tags, {count}: {took:?}");
    assert!(took.max <= 0.5, "{took:?}");
}

/// A member that missed an update gets it when it compares its table with another one.
#[test]
fn comparison_repairs_missed_updates() {
    let mut sim = Sim::pool(30, 5, Timing::lan());
    sim.net.blocked = Box::new(|from, to| from == 9 || to == 9);
    sim.watch(|members| members["node-5"].tag("role").is_some_and(|role| &**role == "consul"));
    sim.with(5, |machine, now| machine.set_tags([("role".into(), "consul".into())].into(), now)).unwrap();
    sim.run(Duration::from_secs(3));
    assert_eq!(sim.met_at.iter().filter(|it| it.is_none()).count(), 1);
    sim.net.blocked = Box::new(|_, _| false);
    assert_eq!(sim.run_until_met(Duration::from_secs(21)), 30);
    assert_eq!(sim.false_failures, []);
}

/// Members compute distances from the round trips of probes.
#[test]
fn coordinates_estimate_the_round_trips() {
    let mut sim = Sim::pool(10, 6, Timing { probe_timeout: Duration::from_millis(500), ..Timing::lan() });
    sim.net.latency = Duration::from_millis(20);
    sim.run(Duration::from_secs(300));
    let place = |at: usize| sim.nodes[at].machine.as_ref().expect("the process runs").coordinate();
    for at in 1..10 {
        let estimated = place(0).distance(&place(at));
        assert!(
            (0.03..0.05).contains(&estimated),
            "the estimated round trip to {at} is {estimated} s instead of 40 ms"
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn information_reaches_a_thousand_members_as_fast() {
    let count = nodes(1000);
    let mut sim = Sim::pool(count, 12, Timing::lan());
    let at = sim.add();
    sim.watch(known(&sim.nodes[at].name.clone(), Status::Alive));
    let begun = sim.now;
    sim.join(at, 3);
    sim.run_until_met(Duration::from_secs(2));
    sim.run(Duration::from_secs(2));
    let took = sim.latencies(begun);
    println!("join, {count}: {took:?}");
    assert!(took.p99 <= 0.25 && took.max <= 0.5, "{took:?}");
    assert_eq!(sim.members(at).len(), count + 1);
    let begun = sim.now;
    sim.with(7, |machine, now| machine.fire("deploy".into(), vec![7; 200], now)).unwrap();
    sim.run(Duration::from_secs(2));
    let times: Vec<_> = sim.nodes.iter().flat_map(|it| &it.events).map(|(at, _)| *at - begun).collect();
    assert_eq!(times.len(), count + 1);
    let took = Latencies::new(times);
    println!("event, {count}: {took:?}");
    assert!(took.p99 <= 0.25 && took.max <= 0.5, "{took:?}");
    assert_eq!(sim.false_failures, []);
}

/// Events that are sent at the same time have the same Lamport time.
#[test]
fn simultaneous_events_reach_all_members() {
    let mut sim = Sim::pool(60, 91, Timing::lan());
    for at in 0..60 {
        let name = format!("cron-{at}");
        sim.with(at, |machine, now| machine.fire(name.as_str().into(), vec![], now)).unwrap();
    }
    sim.run(Duration::from_secs(10));
    assert!(sim.nodes.iter().all(|node| node.events.len() == 60));
}

#[test]
fn full_packets_fit_the_mtu_of_a_tunnel() {
    // Encryption, UDP and IPv6 need 96 bytes.
    const PACKET_BYTES_MAX: usize = 1280 - 96;
    let mut sim = Sim::pool(10, 92, Timing::lan());
    for number in 0..100 {
        let name = format!("job-{number}");
        sim.with(0, |machine, now| machine.fire(name.as_str().into(), vec![7; number], now)).unwrap();
    }
    sim.run(Duration::from_secs(30));
    assert!(sim.nodes.iter().all(|node| node.events.len() == 100));
    let largest = sim.nodes.iter().map(|node| node.packet_bytes_max).max().unwrap();
    assert!((1000..=PACKET_BYTES_MAX).contains(&largest), "the largest packet has {largest} bytes");
}

#[test]
fn largest_event_reaches_all_members() {
    let mut sim = Sim::pool(10, 93, Timing::lan());
    let at = sim.add();
    sim.start_with(at, Settings { event_bytes_max: usize::MAX, ..sim.settings(at) });
    sim.join(at, 0);
    sim.run(Duration::from_secs(2));
    let payload = vec![7; ITEM_BYTES_MAX - 65];
    sim.with(at, |machine, now| machine.fire("x".into(), payload, now)).unwrap();
    sim.run(Duration::from_secs(1));
    assert!(sim.nodes.iter().all(|node| node.events.len() == 1));
}
