//! Tests that failed members are detected, and no others, in spite of packet loss and pauses.

use std::time::Duration;

use super::{Sim, nodes};
use crate::{Status, Timing};

fn timing(floor: u64) -> Timing {
    Timing { refused_floor: Some(Duration::from_secs(floor)), ..Timing::lan() }
}

fn detection_time(count: usize, seed: u64, host: bool) -> super::Latencies {
    let mut sim = Sim::pool(count, seed, timing(2));
    let name = sim.nodes[9].name.clone();
    sim.watch(move |members| members[name.as_str()].status == Status::Failed);
    let begun = sim.now;
    if host {
        sim.lose_host(9)
    } else {
        sim.kill(9)
    }
    let met_at = sim.run_until_met(Duration::from_secs(60));
    assert_eq!(met_at, count - 1, "{:?}", sim.latencies(begun));
    assert_eq!(sim.false_failures, []);
    sim.latencies(begun)
}

#[test]
fn lost_host_is_detected_in_time() {
    let took = detection_time(100, 5, true);
    println!("host lost, 100: {took:?}");
    assert!(took.max <= 14.0 && took.median >= 8.0, "{took:?}");
}

#[test]
fn stopped_process_is_detected_sooner_than_a_lost_host() {
    let took = detection_time(100, 6, false);
    println!("process dead, 100: {took:?}");
    assert!(took.max <= 6.5 && took.median >= 2.0, "{took:?}");
}

fn run_with_loss(count: usize, seed: u64, loss: f64, time: u64) -> Sim {
    let mut sim = Sim::pool(count, seed, timing(2));
    sim.net.loss = loss;
    sim.run(Duration::from_secs(time));
    sim
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn packet_loss_causes_no_false_failures() {
    for (count, loss, time) in [(100, 0.01, 120), (100, 0.05, 120), (100, 0.2, 200), (nodes(200), 0.2, 60)] {
        let sim = run_with_loss(count, 7, loss, time);
        let sum = |of: fn(&crate::Counters) -> &lictor_io::telemetry::Counter| -> u64 {
            sim.nodes.iter().filter_map(|it| it.machine.as_ref()).map(|it| of(it.counters()).get()).sum()
        };
        println!(
            "loss {loss}, {count}: {} suspicions, {} renewed, {} refuted, {} failed probes of {}",
            sum(|it| &it.suspected),
            sum(|it| &it.renewed),
            sum(|it| &it.refuted),
            sum(|it| &it.probes_failed),
            sum(|it| &it.probes)
        );
        assert_eq!(sim.false_failures, [], "{count} members, {loss} of all packets lost");
        assert_eq!(sum(|it| &it.renewed), 0, "no member had to renew its identity");
        assert_eq!(sum(|it| &it.malformed), 0);
        if loss < 0.1 {
            assert_eq!(sum(|it| &it.suspected), 0);
            // Without repeated pings, a tenth of all probes would need a stream.
            let streams: u64 = sim.nodes.iter().map(|node| node.stream_bytes).sum();
            let bytes = streams / sum(|it| &it.probes);
            println!("loss {loss}, {count}: {bytes} stream bytes per probe");
            assert!(
                bytes < 10,
                "lost pings are repeated instead of using streams: {bytes} stream bytes per probe"
            );
        }
    }
}

/// Repeatedly disturbs one node in `share` with `how` for `disturbed` seconds, then waits for `free` seconds.
fn disturb(
    count: usize,
    share: usize,
    disturbed: u64,
    free: u64,
    time: u64,
    how: fn(&mut Sim, usize, Duration),
) -> Sim {
    let mut sim = Sim::pool(count, 8, timing(2));
    let end = sim.now + Duration::from_secs(time);
    while sim.now < end {
        (0..count.div_ceil(share)).for_each(|at| how(&mut sim, at * share, Duration::from_secs(disturbed)));
        sim.run(Duration::from_secs(disturbed + free));
    }
    sim
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn paused_members_cause_no_false_failures() {
    for (count, time) in [(100, 150), (nodes(200), 60)] {
        let sim = disturb(count, 100, 5, 10, time, Sim::pause);
        assert_eq!(sim.false_failures, [], "{count} members, 1 % pause for 5 s of 15");
        let failed = sim.members(1).values().filter(|it| it.status == Status::Failed).count();
        assert_eq!(failed, 0, "a pause of 5 s is no failure");
    }
}

/// The problem that the Lifeguard paper describes: a member that receives nothing considers all others
/// failed.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn members_with_delayed_packets_cause_no_false_failures() {
    for (count, share, delayed, free, time) in
        [(100, 100, 20, 2, 600), (100, 10, 16, 4, 200), (nodes(200), 100, 20, 2, 88)]
    {
        let sim = disturb(count, share, delayed, free, time, Sim::delay_packets);
        let machines = sim.nodes.iter().filter_map(|it| it.machine.as_ref());
        let failed: u64 = machines.map(|it| it.counters().failed.get()).sum();
        println!(
            "packets delayed {delayed} s of {}, {count}: {failed} suspicions ended in a failure",
            delayed + free
        );
        assert!(failed > 0, "members whose packets are delayed this long are declared failed");
        assert_eq!(
            sim.false_failures,
            [],
            "{count} members, packets of one in {share} delayed {delayed} s of {}",
            delayed + free
        );
    }
}

/// A member whose packets are blocked is still reachable over streams, and stays alive.
#[test]
fn member_reachable_only_over_streams_stays_alive() {
    let mut sim = Sim::pool(20, 9, timing(2));
    sim.net.packets_blocked = Box::new(|from, to| from == 3 || to == 3);
    sim.run(Duration::from_secs(60));
    assert_eq!(sim.false_failures, []);
    let suspected = sim.nodes.iter().filter_map(|it| it.machine.as_ref());
    let suspected: u64 = suspected.map(|it| it.counters().suspected.get()).sum();
    assert_eq!(suspected, 0);
}

/// A member that gets no responses distrusts its own connection, and probes others less often.
#[test]
fn isolated_member_probes_less_often() {
    let mut sim = Sim::pool(20, 10, timing(2));
    let probes = |sim: &Sim| sim.nodes[3].machine.as_ref().expect("the process runs").counters().probes.get();
    let before = probes(&sim);
    sim.net.blocked = Box::new(|from, to| from == 3 || to == 3);
    sim.run(Duration::from_secs(40));
    assert!(probes(&sim) - before <= 12, "{} probes", probes(&sim) - before);
    sim.net.blocked = Box::new(|_, _| false);
    sim.watch(|members| members.values().all(|it| it.status == Status::Alive));
    assert_eq!(sim.run_until_met(Duration::from_secs(15)), 20);
}

/// Members that were asked to probe a failed member report that they got no response. So the requesting
/// member knows that its own connection works.
#[test]
fn failed_member_does_not_worsen_the_local_health_of_others() {
    let mut sim = Sim::pool(30, 10, timing(2));
    sim.lose_host(9);
    for _ in 0..200 {
        sim.run(Duration::from_millis(100));
        for at in sim.alive() {
            assert_eq!(sim.nodes[at].machine.as_ref().map(crate::Machine::local_health), Some(0), "{at}");
        }
    }
    assert!(sim.members(0)["node-9"].status == Status::Failed);
}

/// The paused member suspected others. They have refuted it in the meantime, and it must receive that before
/// it declares them failed.
#[test]
fn paused_member_processes_packets_before_timers() {
    for seed in 0..4 {
        let mut sim = Sim::pool(10, 8500 + seed, timing(2));
        sim.net.blocked = Box::new(|from, to| (from == 4) != (to == 4));
        sim.run(Duration::from_millis(2500));
        let suspected = sim.nodes[4].machine.as_ref().unwrap().counters().suspected.get();
        sim.pause(4, Duration::from_secs(40));
        sim.run(Duration::from_secs(1));
        sim.net.blocked = Box::new(|_, _| false);
        let before = sim.nodes[4].machine.as_ref().unwrap().counters().failed.get();
        sim.run(Duration::from_secs(60));
        let after = sim.nodes[4].machine.as_ref().unwrap().counters().failed.get();
        println!("seed {seed}: {suspected} suspected before the pause, {} failed", after - before);
        assert_eq!(after - before, 0, "seed {seed}");
    }
}

/// The log would blame the sender of the next packet.
#[test]
fn pause_during_a_probe_is_not_counted_as_a_malformed_message() {
    let mut sim = Sim::pool(5, 7, Timing::lan());
    for millis in (300..1000).step_by(20) {
        sim.pause(0, Duration::from_millis(millis));
        sim.run(Duration::from_millis(3130));
    }
    let counters = sim.with(0, |machine, _| machine.counters().clone());
    assert!(counters.pauses.get() > 0);
    assert_eq!(counters.malformed.get(), 0);
}
