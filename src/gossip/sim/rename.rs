//! Tests of agents that return with another name or node ID, and of when an agent counts as admitted.

use std::time::Duration;

use uuid::Uuid;

use super::Sim;
use crate::{PoolEvent, SavedState, Status, Timing};

fn has_stopped(sim: &Sim, at: usize) -> bool {
    sim.nodes[at].pool_events.iter().any(|(_, event)| matches!(event, PoolEvent::Conflict(_)))
}

#[test]
#[cfg_attr(debug_assertions, ignore = "it needs the optimization of the second tier")]
fn renamed_agent_is_admitted_once_its_old_name_has_failed() {
    for (count, moves, down_secs) in
        [(2, false, 0), (6, false, 0), (6, true, 0), (6, false, 60), (40, true, 0)]
    {
        let times = (0..8).map(|seed| {
            let case = format!("{count} members, new address {moves}, down for {down_secs} s, seed {seed}");
            let mut sim = Sim::pool(count, seed, Timing::lan());
            sim.kill(1);
            sim.run(Duration::from_secs(down_secs));
            sim.nodes[1].name = "renamed".into();
            if moves {
                sim.move_to(1, ([10, 7, 0, 1], 8301).into());
            }
            sim.start(1);
            let mut took = sim.time_until(&case, 20, |sim| sim.is_admitted(1));
            let has_failed = |at: usize| at != 1 && sim.members(at)["node-1"].status == Status::Failed;
            assert!((0..count).any(has_failed), "{case}: admitted too early");
            took += sim.time_until(&case, 20, Sim::is_connected);
            sim.run(Duration::from_secs(60));
            assert!(sim.is_connected() && sim.is_admitted(1) && !has_stopped(&sim, 1), "{case}");
            took
        });
        println!("renamed, {count} members, new address {moves}, down for {down_secs} s: {:?}", times.max());
    }
}

#[test]
fn agent_without_its_data_is_admitted_with_its_old_name() {
    let id = Uuid::from_u128(77);
    for (seed, moves) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut sim = Sim::pool(6, seed, Timing::lan());
        sim.kill(1);
        sim.nodes[1].saved_state = SavedState::default();
        if moves {
            sim.move_to(1, ([10, 7, 0, 1], 8301).into());
        }
        let mut settings = sim.settings(1);
        settings.id = id;
        sim.start_with(1, settings);
        for expected in [!moves, true] {
            sim.join(1, 0);
            sim.run(Duration::from_secs(5));
            assert_eq!(sim.is_admitted(1), expected, "seed {seed}, new address {moves}");
        }
        assert!(sim.is_connected(), "seed {seed}, new address {moves}");
        assert!((0..6).all(|at| **sim.members(at)["node-1"].tag("id").unwrap() == *id.to_string()));
    }
}

/// The copy has the address of a failed member, so the others contact it, and it learns about them.
#[test]
fn copy_of_a_living_agent_is_never_admitted() {
    for seed in 0..8 {
        let mut sim = Sim::pool(6, seed, Timing::lan());
        sim.kill(5);
        sim.run(Duration::from_secs(20));
        sim.nodes[5].name = "copy".into();
        let mut settings = sim.settings(5);
        settings.id = sim.settings(1).id;
        sim.start_with(5, settings);
        for _ in 0..1200 {
            sim.run(Duration::from_millis(100));
            assert!(!sim.is_admitted(5), "seed {seed}");
        }
        assert!((0..5).all(|at| sim.is_admitted(at)), "seed {seed}");
        assert!(sim.false_failures.iter().all(|(_, name)| name != "node-1"), "seed {seed}");
    }
}

#[test]
fn copy_that_joined_while_the_original_was_cut_off_stops() {
    for seed in 0..8 {
        let mut sim = Sim::pool(6, seed, Timing::lan());
        sim.net.blocked = Box::new(|from, to| from == 1 || to == 1);
        sim.run(Duration::from_secs(30));
        let copy = sim.add();
        let mut settings = sim.settings(copy);
        settings.id = sim.settings(1).id;
        sim.start_with(copy, settings);
        sim.join(copy, 0);
        sim.time_until("the copy joins", 5, |sim| sim.is_admitted(copy));
        sim.net.blocked = Box::new(|_, _| false);
        sim.time_until(&format!("seed {seed}: the copy stops"), 60, |sim| has_stopped(sim, copy));
        assert!(!sim.is_admitted(copy));
        sim.kill(copy);
        sim.time_until(&format!("seed {seed}: the original is back"), 60, |sim| {
            sim.is_connected() && sim.is_admitted(1)
        });
    }
}

#[test]
fn first_member_is_admitted_when_another_one_joins_it() {
    let mut sim = Sim::new(1, Timing::lan());
    let (first, second) = (sim.add(), sim.add());
    sim.join(second, first);
    sim.run(Duration::from_millis(20));
    assert!(sim.is_admitted(first) && sim.is_admitted(second));
}

#[test]
fn refusal_by_another_pool_does_not_end_the_admission() {
    let mut sim = Sim::pool(3, 1, Timing::lan());
    let other = sim.add();
    let mut settings = sim.settings(other);
    settings.datacenter = "dc2".into();
    sim.start_with(other, settings);
    sim.join(0, other);
    sim.run(Duration::from_millis(20));
    assert!(sim.is_admitted(0) && !sim.is_admitted(other));
}
