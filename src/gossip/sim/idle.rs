//! Tests of the network traffic of an idle pool, and of a pool with the servers of many datacenters.

use std::time::Duration;

use super::{Sim, nodes};
use crate::Timing;

#[test]
fn idle_traffic_does_not_depend_on_the_pool_size() {
    for count in [20, nodes(200)] {
        let mut sim = Sim::pool(count, 11, Timing::lan());
        sim.run(Duration::from_secs(40));
        for node in &mut sim.nodes {
            (node.packets, node.packet_bytes, node.stream_bytes) = (0, 0, 0);
        }
        sim.run(Duration::from_secs(60));
        let each =
            |of: fn(&super::Node) -> u64| sim.nodes.iter().map(of).sum::<u64>() as f64 / count as f64 / 60.0;
        let (packets, bytes, streams) =
            (each(|it| it.packets), each(|it| it.packet_bytes), each(|it| it.stream_bytes));
        println!("idle, {count}: {packets:.2} packets, {bytes:.0} + {streams:.0} bytes a second");
        assert!(packets <= 4.4 && bytes + streams <= 450.0, "{packets} packets, {bytes} + {streams} bytes");
    }
}

#[test]
fn lone_member_wakes_once_a_second() {
    let mut sim = Sim::pool(1, 11, Timing::wan());
    sim.with(0, |machine, now| machine.set_tags([("port".into(), "8300".into())].into(), now)).unwrap();
    sim.run(Duration::from_secs(10));
    let end = sim.now + Duration::from_secs(60);
    let mut wakeups = 0;
    while sim.now < end {
        let due = sim.with(0, |machine, _| machine.next_timer()).expect("maintenance has a timer");
        sim.run(due.saturating_duration_since(sim.now).max(Duration::from_millis(1)));
        wakeups += 1;
    }
    assert!(wakeups <= 75, "{wakeups} wake-ups in a minute");
}

/// Bytes per second that each member sends in an idle pool.
fn idle_bytes_per_sec(sim: &mut Sim) -> f64 {
    for node in &mut sim.nodes {
        (node.packet_bytes, node.stream_bytes) = (0, 0);
    }
    sim.run(Duration::from_secs(120));
    let bytes: u64 = sim.nodes.iter().map(|node| node.packet_bytes + node.stream_bytes).sum();
    bytes as f64 / sim.nodes.len() as f64 / 120.0
}

/// Ten datacenters, and a hundred, with five servers each.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn servers_of_a_hundred_datacenters_form_one_pool() {
    for count in [50, 500] {
        let mut sim = Sim::pool(count, 13, Timing::wan());
        sim.run(Duration::from_secs(60));
        let bytes = idle_bytes_per_sec(&mut sim);
        println!("idle, {count} servers: {bytes:.0} bytes a second");
        assert!(bytes < 150.0, "{bytes} bytes a second with {count} servers");
        sim.watch(|members| members["node-7"].tag("port").is_some_and(|port| &**port == "8300"));
        let begun = sim.now;
        sim.with(7, |machine, now| machine.set_tags([("port".into(), "8300".into())].into(), now)).unwrap();
        assert_eq!(sim.run_until_met(Duration::from_secs(10)), count);
        let took = sim.latencies(begun);
        println!("changed tag, {count} servers: {took:?}");
        assert!(took.max <= 3.0, "{count} servers: {took:?}");
        assert_eq!(sim.false_failures, []);
    }
}
