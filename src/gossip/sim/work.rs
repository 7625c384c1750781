//! Tests that the work of a member does not grow with the pool, except for the repetitions of a change.

use std::time::Duration;

use super::{Node, Sim};
use crate::Timing;

type Change = fn(&mut Sim);

/// Averages for one member in two seconds.
#[derive(Debug)]
struct Work {
    packets: f64,
    bytes: f64,
    wakeups: f64,
}

/// Returns the work that follows an action.
fn work_after(sim: &mut Sim, action: impl FnOnce(&mut Sim)) -> Work {
    for node in &mut sim.nodes {
        (node.packets, node.packet_bytes, node.stream_bytes, node.wakeups) = (0, 0, 0, 0);
    }
    action(sim);
    sim.run(Duration::from_secs(2));
    let each = |of: fn(&Node) -> u64| sim.nodes.iter().map(of).sum::<u64>() as f64 / sim.nodes.len() as f64;
    Work {
        packets: each(|it| it.packets),
        bytes: each(|it| it.packet_bytes + it.stream_bytes),
        wakeups: each(|it| it.wakeups),
    }
}

/// A member repeats each change 8 times among 50 members and 12 times among 500, so that it reaches all of them.
#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn change_of_one_member_costs_another_only_its_repetitions() {
    let changes: [(&str, Change); 3] = [
        ("tag", |sim| {
            let tags = [("role".into(), "consul".into())].into();
            sim.with(5, |machine, now| machine.set_tags(tags, now)).unwrap();
        }),
        ("join", |sim| {
            let at = sim.add();
            sim.join(at, 3);
        }),
        ("restart", |sim| {
            sim.kill(7);
            sim.start(7);
        }),
    ];
    let [small, large] = [50, 500].map(|count| {
        let mut sim = Sim::pool(count, 21, Timing::lan());
        let idle = work_after(&mut sim, |_| {});
        assert!(idle.wakeups <= 4.6, "only probes and maintenance wake one of {count} members: {idle:?}");
        let repetitions = f64::from(Timing::lan().transmissions(count));
        changes.map(|(name, change)| {
            let work = work_after(&mut sim, change);
            assert!(sim.is_connected(), "{name}, {count} members");
            let added = [work.packets - idle.packets, work.bytes - idle.bytes, work.wakeups - idle.wakeups];
            (name, added.map(|it| it / repetitions))
        })
    });
    for ((name, small), (_, large)) in small.into_iter().zip(large) {
        println!("packets, bytes and wakeups for a repetition of a {name}: {small:.1?} and {large:.1?}");
        assert!(small.iter().zip(large).all(|(small, large)| large <= 1.25 * small), "{name}");
    }
}
