//! The rules for the history of health that each server keeps.

use std::collections::BTreeSet;

use serde_json::Value;

use super::fault::Fault;
use crate::{exceptions::Exception, world::World};
use lictor_client::routes::{EventList, HistoryEvent};

/// Two servers may record the same change this many milliseconds apart.
const DELAY: i64 = 20_000;

/// Checks that the history of each server ends with the failing checks of the catalog. Unless data was lost or clocks
/// were wrong, it must also have each change that another server has, or a gap at that time.
pub fn check_histories(world: &mut World, faults: &[Fault]) {
    let is_comparable = faults.iter().all(|fault| {
        fault.keeps_data()
            && fault.loses_writes(world).is_none()
            && !matches!(fault, Fault::StepClock { .. } | Fault::Storm(_))
            // A change that is applied late could be outside the gap that a second fault causes at another server.
            && (faults.len() == 1 || !matches!(fault, Fault::Syncs(..) | Fault::SlowDisk(..)))
    });
    for datacenter in world.datacenters() {
        world.wait("complete histories of health", |world| {
            let mut histories = Vec::new();
            for at in world.servers(&datacenter) {
                let (api, name) = (world.api(at), &world.hosts[at].name);
                let known = failing(&api.get("/v1/health/history/checks?stale")?["Checks"]);
                let mut actual = failing(&api.get("/v1/health/state/any?stale")?);
                // The history must not list the standby of `solo.rs` as failing.
                actual.retain(|check| !check.contains("service:standby"));
                if known != actual {
                    return Err(format!("the history of {name} has {known:?}, expected {actual:?}"));
                }
                let list = api.get("/v1/health/history?stale&local&limit=5000")?;
                histories.push((name, serde_json::from_value::<EventList>(list).unwrap()));
            }
            for (name, history) in &histories {
                if let Some(event) = histories.iter().find_map(|(_, other)| find_missing(history, other))
                    && !Exception::IncomparableHistories.excuses(!is_comparable)
                {
                    return Err(format!("{name} lacks {event:?}, and has the gaps {:?}", history.gaps));
                }
            }
            Ok(())
        });
    }
}

/// Returns an event of another server that a history lacks without an excuse.
pub fn find_missing<'a>(history: &EventList, other: &'a EventList) -> Option<&'a HistoryEvent> {
    let start =
        history.events.first().filter(|_| !history.next.is_empty()).map_or(history.since, |it| it.time);
    let is_excused = |time: i64| {
        time < start.0 + DELAY
            || history.gaps.iter().any(|gap| (gap.from.0 - DELAY..gap.until.0 + DELAY).contains(&time))
    };
    let is_due =
        |event: &&HistoryEvent| !event.is_approximate && event.changes.is_none() && !is_excused(event.time.0);
    let due = Vec::from_iter(other.events.iter().filter(is_due));
    // A server with a slow disk applies changes late, so events are counted, and not compared by their times.
    let is_lacking = |event: &&HistoryEvent| {
        let is_of_check = |it: &&HistoryEvent| {
            (&it.node, &it.instance, &it.check) == (&event.node, &event.instance, &event.check)
        };
        let own = || history.events.iter().filter(is_of_check);
        let expected = due.iter().copied().filter(is_of_check).filter(|it| it.text == event.text).count();
        own().all(|it| it.changes.is_none()) && own().filter(|it| it.text == event.text).count() < expected
    };
    due.iter().copied().find(is_lacking)
}

fn failing(checks: &Value) -> BTreeSet<String> {
    let all = checks.as_array().into_iter().flatten().filter(|check| check["Status"] != "passing");
    all.map(|check| format!("{} {} {}", check["Node"], check["CheckID"], check["Status"])).collect()
}
