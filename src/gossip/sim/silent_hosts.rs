//! Tests which hosts the members find silent, how soon they do so, and what it costs.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Sim, has, nodes};
use crate::{PoolEvent, Presence, Status, Timing};

const HOST: usize = 4;
const HOST_NAME: &str = "node-4";

type Fault = fn(&mut Sim);

/// Creates a pool in which every member has returned every host. The seed also shifts the time of the next event.
fn pool(count: usize, seed: u64) -> Sim {
    let mut sim = Sim::pool(count, seed, Timing::lan());
    for member in 0..count {
        sim.with(member, |machine, _| machine.set_returned_hosts(Box::new(|_| true)));
    }
    sim.run(Duration::from_millis(seed * 137 % 1000));
    sim
}

/// Returns each set of silent hosts that a member has reported, with its time.
fn reports(sim: &Sim, member: usize) -> impl Iterator<Item = (Instant, BTreeSet<String>)> {
    sim.nodes[member].pool_events.iter().filter_map(|(at, event)| match event {
        PoolEvent::SilentHosts(names) => Some((*at, names.iter().map(|name| name.to_string()).collect())),
        _ => None,
    })
}

fn silent_now(sim: &Sim, member: usize) -> BTreeSet<String> {
    reports(sim, member).last().map(|(_, names)| names).unwrap_or_default()
}

/// Returns the hosts that any member has ever found silent.
fn ever_silent(sim: &Sim) -> BTreeSet<String> {
    (0..sim.nodes.len()).flat_map(|member| reports(sim, member)).flat_map(|(_, names)| names).collect()
}

/// Returns the share of the other running members that avoid the host.
fn share_avoiding(sim: &Sim) -> f64 {
    let others: Vec<usize> = sim.alive().into_iter().filter(|member| *member != HOST).collect();
    let avoiding = others.iter().filter(|member| silent_now(sim, **member).contains(HOST_NAME));
    avoiding.count() as f64 / others.len() as f64
}

fn isolate_host(sim: &mut Sim) {
    sim.net.blocked = Box::new(|from, to| from == HOST || to == HOST);
}

/// Returns the sorted times in seconds after which 90 % avoid a dead host, and after which the first member lists it as failed.
fn times_after_power_loss(count: usize, seeds: u64) -> (Vec<f64>, Vec<f64>) {
    let run = |seed| {
        let mut sim = pool(count, seed);
        sim.lose_host(HOST);
        let avoided = sim.time_until("the host is avoided", 10, |sim| share_avoiding(sim) >= 0.9);
        let has_failed = |sim: &Sim| {
            sim.alive().into_iter().any(|member| has(HOST_NAME, Status::Failed)(sim.members(member)))
        };
        let failed = avoided + sim.time_until("the host fails", 60, has_failed);
        assert_eq!(ever_silent(&sim), [HOST_NAME.to_owned()].into(), "seed {seed}");
        (avoided.as_secs_f64(), failed.as_secs_f64())
    };
    let (mut avoided, mut failed): (Vec<f64>, Vec<f64>) = (0..seeds).map(run).unzip();
    avoided.sort_by(f64::total_cmp);
    failed.sort_by(f64::total_cmp);
    let middle = avoided.len() / 2;
    println!(
        "{count} members avoid a dead host after {:.1} s, and it fails after {:.1} s",
        avoided[middle], failed[middle]
    );
    (avoided, failed)
}

#[test]
fn small_pool_avoids_a_dead_host_within_about_two_seconds() {
    let (avoided, _) = times_after_power_loss(8, 11);
    assert!(avoided[5] <= 1.8 && avoided[10] <= 2.4, "{avoided:?}");
}

/// The limits of the failure are half a second below the median without pings of the neighbour.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn dead_host_is_avoided_soon_but_fails_no_sooner() {
    for (count, seeds, failed_min) in [(8, 101, 5.2), (40, 41, 7.6), (nodes(500), 7, 12.2)] {
        let (avoided, failed) = times_after_power_loss(count, seeds);
        let middle = avoided.len() / 2;
        assert!(avoided[middle] <= 2.5, "{count} members: {avoided:?}");
        assert!(failed[middle] >= failed_min, "{count} members: {failed:?}");
    }
}

#[test]
fn host_without_a_route_is_silent() {
    for seed in 0..5 {
        let mut sim = pool(8, seed);
        sim.net.reports_unreachable = true;
        sim.lose_host(HOST);
        sim.run(Duration::from_millis(2400));
        assert_eq!(share_avoiding(&sim), 1.0, "seed {seed}");
    }
}

#[test]
fn dead_host_stays_silent_until_the_leader_has_had_time_to_write_its_failure() {
    let mut sim = pool(8, 1);
    sim.lose_host(HOST);
    sim.time_until("the host fails", 20, |sim| has(HOST_NAME, Status::Failed)(sim.members(0)));
    sim.run(Duration::from_secs(29));
    let sizes = |sim: &Sim| reports(sim, 0).map(|(_, names)| names.len()).collect::<Vec<_>>();
    assert_eq!(sizes(&sim), [1]);
    sim.run(Duration::from_secs(2));
    assert_eq!(sizes(&sim), [1, 0]);
}

#[test]
fn host_returns_within_a_second_after_its_network() {
    for (count, seed) in [(8, 0), (8, 1), (8, 2), (120, 3)] {
        let mut sim = pool(count, seed);
        isolate_host(&mut sim);
        sim.time_until("the host is avoided", 4, |sim| share_avoiding(sim) == 1.0);
        sim.net.blocked = Box::new(|_, _| false);
        sim.run(Duration::from_millis(1200));
        assert_eq!(share_avoiding(&sim), 0.0, "{count} members, seed {seed}");
        sim.run(Duration::from_secs(15));
        assert_eq!(sim.false_failures, []);
    }
}

#[test]
fn host_whose_programs_may_still_run_is_not_silent() {
    let faults: [(&str, Fault); 4] = [
        ("killed agent", |sim| sim.kill(HOST)),
        ("blocked UDP", |sim| sim.net.packets_blocked = Box::new(|from, to| from == HOST || to == HOST)),
        ("announced restart", |sim| {
            let restarting = Some(Presence::Restarting.as_str().into());
            sim.with(HOST, |machine, now| machine.set_tag(Presence::TAG.into(), restarting, now)).unwrap();
            sim.run(Duration::from_secs(1));
            sim.lose_host(HOST);
        }),
        ("pause of half a second", |sim| {
            for _ in 0..10 {
                sim.pause(HOST, Duration::from_millis(500));
                sim.run(Duration::from_millis(1130));
            }
        }),
    ];
    for (name, fault) in faults {
        for (count, seed) in [(8, 0), (8, 1), (8, 2), (110, 3)] {
            let mut sim = pool(count, seed);
            fault(&mut sim);
            sim.run(Duration::from_secs(8));
            assert_eq!(ever_silent(&sim), [].into(), "{name}, {count} members, seed {seed}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn loss_or_one_bad_member_removes_no_other_host() {
    let faults: [(&str, Fault); 6] = [
        ("5 % loss", |sim| sim.net.loss = 0.05),
        ("deaf", |sim| sim.net.blocked = Box::new(|_, to| to == HOST)),
        ("mute", |sim| sim.net.blocked = Box::new(|from, _| from == HOST)),
        ("deaf for packets", |sim| sim.net.packets_blocked = Box::new(|_, to| to == HOST)),
        ("starved", |sim| {
            for pause in (0..60).map(|round| Duration::from_millis(100 + round * 370 % 3000)) {
                sim.pause(HOST, pause);
                sim.run(pause + Duration::from_millis(50));
            }
        }),
        ("late packets", |sim| {
            for delay in (0..60).map(|round| Duration::from_millis(100 + round * 370 % 3000)) {
                sim.delay_packets(HOST, delay);
                sim.run(delay + Duration::from_millis(50));
            }
        }),
    ];
    for (name, fault) in faults {
        for (count, seed) in (0..10).map(|seed| (8, seed)).chain([(5, 0), (40, 0), (40, 1), (nodes(200), 0)])
        {
            let mut sim = pool(count, seed);
            fault(&mut sim);
            sim.run(Duration::from_secs(120));
            let mut silent = ever_silent(&sim);
            if sim.net.loss == 0.0 {
                silent.remove(HOST_NAME);
            }
            assert_eq!(silent, [].into(), "{name}, {count} members, seed {seed}");
            sim.false_failures.retain(|(observer, name)| *observer != HOST && name != HOST_NAME);
            assert_eq!(sim.false_failures, [], "{name}, {count} members, seed {seed}");
        }
    }
}

#[test]
fn member_checks_only_the_hosts_that_it_has_returned() {
    let mut sim = pool(8, 5);
    sim.with(0, |machine, _| machine.set_returned_hosts(Box::new(|name| name != HOST_NAME)));
    sim.lose_host(HOST);
    sim.lose_host(HOST + 1);
    sim.run(Duration::from_secs(5));
    assert_eq!(silent_now(&sim, 0), ["node-5".to_owned()].into());
    assert_eq!(silent_now(&sim, 1).len(), 2);
}

#[test]
fn member_checks_at_most_sixteen_hosts_at_once() {
    let mut sim = pool(60, 6);
    (40..60).for_each(|member| sim.lose_host(member));
    sim.run(Duration::from_secs(5));
    let most = (0..40).map(|member| silent_now(&sim, member).len()).max();
    assert_eq!(most, Some(16));
}

#[test]
fn member_without_a_majority_finds_no_host_silent() {
    let mut sim = pool(9, 7);
    (5..9).for_each(|member| sim.kill(member));
    for name in ["node-5", "node-6", "node-7", "node-8"] {
        sim.time_until("the member fails", 60, |sim| has(name, Status::Failed)(sim.members(0)));
    }
    sim.lose_host(HOST);
    sim.run(Duration::from_secs(20));
    assert_eq!(reports(&sim, 0).count(), 0);
}

#[test]
fn silent_host_remains_so_when_the_majority_is_lost() {
    for seed in 0..5 {
        let mut sim = pool(5, seed);
        isolate_host(&mut sim);
        sim.time_until("the host is avoided", 4, |sim| share_avoiding(sim) == 1.0);
        sim.kill(2);
        sim.kill(3);
        sim.run(Duration::from_secs(25));
        for member in 0..2 {
            let sizes: Vec<usize> = reports(&sim, member).map(|(_, names)| names.len()).collect();
            assert_eq!(sizes, [1], "seed {seed}, member {member}");
        }
    }
}

#[test]
fn both_sides_of_a_partition_avoid_no_host_once_it_has_ended() {
    let mut sim = pool(9, 7);
    sim.net.blocked = Box::new(|from, to| (from < 4) != (to < 4));
    sim.run(Duration::from_secs(20));
    for member in 4..9 {
        assert_eq!(silent_now(&sim, member).len(), 4, "member {member}");
    }
    sim.net.blocked = Box::new(|_, _| false);
    sim.time_until("no host is avoided", 10, |sim| (0..9).all(|member| silent_now(sim, member).is_empty()));
}

/// Set `LICTOR_GOSSIP_NODES=5000` for the largest supported pool.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn silent_host_gets_at_most_500_messages_a_second() {
    for count in [100, nodes(1000)] {
        let mut sim = pool(count, 8);
        sim.lose_host(HOST);
        let mut in_next_second = || {
            sim.nodes[HOST].messages_to = 0;
            sim.run(Duration::from_secs(1));
            sim.nodes[HOST].messages_to
        };
        let messages: Vec<u64> = (0..8).map(|_| in_next_second()).collect();
        println!("messages to a dead host among {count} members in each second: {messages:?}");
        assert!(messages.iter().all(|count| *count <= 500), "{count} members: {messages:?}");
        assert!(share_avoiding(&sim) >= 0.99, "{count} members");
    }
}

/// Without the checks and the pings of the neighbour, each member sends 11, 21 and 33 packets a second.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn checks_add_few_packets_to_a_partition() {
    for (count, cut_off, packets_max) in [(40, 13, 18.0), (100, 33, 32.0), (500, 166, 41.0)] {
        let mut sim = pool(count, 9);
        sim.nodes.iter_mut().for_each(|node| node.packets = 0);
        sim.net.blocked = Box::new(move |from, to| (from < cut_off) != (to < cut_off));
        sim.run(Duration::from_secs(30));
        let packets = sim.nodes.iter().map(|node| node.packets).sum::<u64>() as f64 / count as f64 / 30.0;
        println!("partition of {cut_off} among {count} members: {packets:.1} packets a second");
        assert!(packets <= packets_max, "{count} members: {packets}");
    }
}
