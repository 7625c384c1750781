//! Decides in which order recursors are queried. Those that fail repeatedly come last.
//!
//! A failed recursor is probed with copies of normal queries, at growing intervals, so that no client waits
//! for it.

use std::time::{Duration, Instant};

use crate::{
    backoff::Backoff,
    dns::settings::{Recursor, Strategy},
};

pub struct Health {
    recursors: Vec<RecursorHealth>,
}

struct RecursorHealth {
    recursor: Recursor,
    /// Number of failures since the last response.
    failures: u32,
    next_probe: Option<Instant>,
}

/// Recursors for one query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryPlan {
    /// Recursors in the order in which they are queried until one responds.
    pub order: Vec<Recursor>,
    /// Failed recursor that gets a copy of the query, because its health must be checked.
    pub probe: Option<Recursor>,
}

/// Change in the health of a recursor, which is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthChange {
    Failing,
    Recovered,
}

/// Number of failures in a row after which a recursor counts as failed.
const FAILURES_MAX: u32 = 3;
/// Pauses before the probes of a failed recursor.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(60));

impl Health {
    pub fn new(recursors: &[Recursor]) -> Self {
        let health = |recursor: &Recursor| RecursorHealth {
            recursor: recursor.clone(),
            failures: 0,
            next_probe: None,
        };
        Health { recursors: recursors.iter().map(health).collect() }
    }

    /// Returns the recursors for a query.
    pub fn plan(&mut self, strategy: Strategy, random: &mut fastrand::Rng, now: Instant) -> QueryPlan {
        let mut order: Vec<&mut RecursorHealth> = self.recursors.iter_mut().collect();
        if strategy == Strategy::Random {
            random.shuffle(&mut order);
        }
        order.sort_by_key(|health| health.is_failing());
        let recursors = order.iter().map(|health| health.recursor.clone()).collect();
        let has_healthy = order.first().is_some_and(|health| !health.is_failing());
        let due = order.into_iter().find(|it| it.next_probe.is_some_and(|at| at <= now) && has_healthy);
        let probe = due.map(|health| {
            health.schedule_probe(now);
            health.recursor.clone()
        });
        QueryPlan { order: recursors, probe }
    }

    /// Records a response. Returns a change if the recursor had failed before.
    pub fn record_response(&mut self, recursor: &Recursor) -> Option<HealthChange> {
        let health = self.find(recursor)?;
        let was_failing = health.is_failing();
        (health.failures, health.next_probe) = (0, None);
        was_failing.then_some(HealthChange::Recovered)
    }

    /// Records a query without response. Returns a change if the recursor counts as failed from now on.
    pub fn record_failure(&mut self, recursor: &Recursor, now: Instant) -> Option<HealthChange> {
        let health = self.find(recursor)?;
        let was_failing = health.is_failing();
        health.failures = health.failures.saturating_add(1);
        if health.is_failing() {
            health.schedule_probe(now);
        }
        (health.is_failing() && !was_failing).then_some(HealthChange::Failing)
    }

    fn find(&mut self, recursor: &Recursor) -> Option<&mut RecursorHealth> {
        self.recursors.iter_mut().find(|health| health.recursor == *recursor)
    }
}

impl RecursorHealth {
    fn is_failing(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    fn schedule_probe(&mut self, now: Instant) {
        self.next_probe = Some(now + RETRY.pause(self.failures.saturating_sub(FAILURES_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    fn addr(last: u8) -> Recursor {
        SocketAddr::from(([127, 0, 0, last], 53)).into()
    }

    #[test]
    fn failing_recursor_is_last_and_probed_until_it_responds() {
        let (mut health, mut random) = (Health::new(&[addr(1), addr(2)]), fastrand::Rng::with_seed(1));
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        let mut turn = |health: &mut Health, at| health.plan(Strategy::Sequential, &mut random, at);
        let both = |probe| QueryPlan { order: vec![addr(1), addr(2)], probe };
        assert_eq!(turn(&mut health, start), both(None));
        assert_eq!(health.record_failure(&addr(1), start), None);
        assert_eq!(health.record_failure(&addr(1), start), None);
        assert_eq!(turn(&mut health, start), both(None), "two failures do not count");
        assert_eq!(health.record_failure(&addr(1), start), Some(HealthChange::Failing));
        let turned = |probe| QueryPlan { order: vec![addr(2), addr(1)], probe };
        assert_eq!(turn(&mut health, start), turned(None));
        let due = start + RETRY.first;
        assert_eq!(turn(&mut health, due), turned(Some(addr(1))));
        assert_eq!(turn(&mut health, due), turned(None), "one probe at a time");
        assert_eq!(health.record_failure(&addr(1), due), None);
        assert_eq!(turn(&mut health, due + RETRY.first), turned(None), "the interval has doubled");
        assert_eq!(turn(&mut health, due + RETRY.first * 2), turned(Some(addr(1))));
        assert_eq!(health.record_response(&addr(1)), Some(HealthChange::Recovered));
        assert_eq!(turn(&mut health, due), both(None));
    }

    #[test]
    fn recursors_are_queried_in_order_if_all_fail() {
        let (mut health, mut random) = (Health::new(&[addr(1), addr(2)]), fastrand::Rng::with_seed(1));
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        for last in [1, 1, 1, 2, 2, 2] {
            health.record_failure(&addr(last), start);
        }
        let turn = health.plan(Strategy::Sequential, &mut random, start + RETRY.max);
        assert_eq!(turn, QueryPlan { order: vec![addr(1), addr(2)], probe: None });
    }

    #[test]
    fn random_strategy_distributes_queries() {
        let (mut health, mut random) = (Health::new(&[addr(1), addr(2)]), fastrand::Rng::with_seed(1));
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let now = Instant::now();
        let firsts: Vec<_> =
            (0..200).map(|_| health.plan(Strategy::Random, &mut random, now).order[0].clone()).collect();
        let of_first = firsts.iter().filter(|first| **first == addr(1)).count();
        assert!((50..150).contains(&of_first), "{of_first}");
    }
}
