//! Remembers the instances that this leader has removed because their checks stayed critical. It does no I/O.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use lictor_catalog::{Catalog, Check, Command, Op, RowVerb, fold};

#[derive(Default)]
pub struct Removals(VecDeque<(Check, Instant)>);

/// Maximum number of removed instances that are a problem. Older ones are only in the log.
const REMOVALS_MAX: usize = 10;
const PROBLEM_TIME: Duration = Duration::from_secs(24 * 60 * 60);

impl Removals {
    pub fn add(&mut self, check: Check, now: Instant) {
        self.0.retain(|(former, _)| (&former.node, &former.service_id) != (&check.node, &check.service_id));
        self.0.push_front((check, now));
        self.0.truncate(REMOVALS_MAX);
    }

    /// Returns the checks of the instances that are still missing from their nodes, and forgets the others.
    pub fn missing(&mut self, catalog: &Catalog, now: Instant) -> impl Iterator<Item = &Check> {
        self.0.retain(|(check, time)| {
            let node = catalog.node(&fold(&check.node));
            now < *time + PROBLEM_TIME
                && node.is_some_and(|node| node.instance(&fold(&check.service_id)).is_none())
        });
        self.0.iter().map(|(check, _)| check)
    }
}

/// Returns the check because of which a command of the schedule removes an instance.
pub fn cause_of_removal(command: &Command) -> Option<Check> {
    let Command::Txn(ops) = command else { return None };
    ops.iter().find_map(|op| match op {
        Op::Check { verb: RowVerb::DeleteCas, check } => Some(Check::clone(check)),
        _ => None,
    })
}
