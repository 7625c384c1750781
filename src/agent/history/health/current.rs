//! Lists the checks that fail or flap now, with the time of their last change. It does no I/O.

use std::collections::BTreeMap;

use super::checks::Checks;
use lictor_api::http::HistoryQuery;
use lictor_catalog::{Text, fold};
use lictor_client::routes::{CheckHistory, Time};

/// Maximum number of checks in a response. The services of a request share it equally.
const CHECKS_MAX: usize = 2000;

pub fn list(checks: &Checks, query: &HistoryQuery, now: Time) -> Vec<CheckHistory> {
    let share = CHECKS_MAX / query.services.len().max(1);
    let (mut listed, mut counts) = (Vec::new(), BTreeMap::<Text, usize>::new());
    for tracked in checks.iter() {
        let (last, flaps) = (&tracked.last, tracked.flaps(now.0));
        let is_notable = last.is_failure() || flaps > 0 && last.health[1].is_some();
        if !is_notable {
            continue;
        }
        let mut add = |service: &Text, instance: &Text| {
            let count = counts.entry(service.clone()).or_default();
            if *count < share && listed.len() < CHECKS_MAX {
                *count += 1;
                listed.push(CheckHistory {
                    node: last.node.clone(),
                    service: service.clone(),
                    instance: instance.clone(),
                    check: last.check.clone(),
                    status: last.status[1].unwrap_or_default(),
                    since: Time(last.time),
                    is_approximate: last.is_approximate,
                    flaps,
                });
            }
        };
        if (!last.service.is_empty() || query.services.is_empty()) && query.selects(&last.node, &last.service)
        {
            add(&last.service, &last.instance);
        }
        if last.service.is_empty()
            && let Some(entry) = query.view.unfiltered().node(&fold(&last.node))
        {
            let selected =
                entry.instances().filter(|instance| query.selects(&last.node, &instance.service.name));
            selected.for_each(|instance| add(&instance.service.name, &instance.service.id));
        }
    }
    listed
}
