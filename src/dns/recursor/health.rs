//! Decides in which order recursors are queried. Those that fail repeatedly come last.
//!
//! A failed recursor is probed with copies of normal queries, at growing intervals, so that no client waits
//! for it. If all recursors for a name are down, no client waits for them if it can get an expired response.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::settings::{Recursor, Strategy};
use lictor_io::backoff::Backoff;

/// The health of the recursors that were queried, including the name servers of delegations.
#[derive(Default)]
pub struct Health {
    recursors: HashMap<Recursor, RecursorHealth, ahash::RandomState>,
}

#[derive(Default)]
struct RecursorHealth {
    has_responded: bool,
    /// Number of failures since the last response.
    failures: u32,
    last_failure: Option<Instant>,
    next_probe: Option<Instant>,
    /// Time at which the last query was sent for which no client waited.
    last_refresh: Option<Instant>,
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
pub const FAILURES_MAX: u32 = 3;
/// Pauses before the probes of a failed recursor.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(60));
/// Number of failures in a row after which a recursor is down. One query without a response causes this many.
const DOWN_FAILURES: u32 = 2;
/// Time after its last failure for which a recursor is known to be down. After that, clients wait for it again.
const DOWN_FOR: Duration = Duration::from_secs(120);
/// Minimum time between two queries for which no client waits, to the same recursors.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);

impl Health {
    /// Returns how to query the recursors for a name.
    pub fn plan(
        &mut self,
        recursors: &[Recursor],
        strategy: Strategy,
        random: &mut fastrand::Rng,
        now: Instant,
    ) -> QueryPlan {
        let mut order = recursors.to_vec();
        if strategy == Strategy::Random {
            random.shuffle(&mut order);
        }
        let is_failing = |it: &Recursor| self.recursors.get(it).is_some_and(RecursorHealth::is_failing);
        order.sort_by_key(is_failing);
        let has_healthy = order.first().is_some_and(|first| !is_failing(first));
        let probe = order.iter().filter(|_| has_healthy).find_map(|recursor| {
            let health = self.recursors.get_mut(recursor)?;
            health.next_probe.filter(|at| *at <= now)?;
            health.schedule_probe(now);
            Some(recursor.clone())
        });
        QueryPlan { order, probe }
    }

    /// Returns whether all of these recursors are known to be down.
    pub fn are_down(&self, recursors: &[Recursor], now: Instant) -> bool {
        let is_down = |health: &RecursorHealth| {
            health.failures >= DOWN_FAILURES && health.last_failure.is_some_and(|at| now < at + DOWN_FOR)
        };
        recursors.iter().all(|recursor| self.recursors.get(recursor).is_some_and(is_down))
    }

    /// Returns whether a query may be sent now to recursors that are down, to find out whether they respond again.
    pub fn take_refresh(&mut self, recursors: &[Recursor], now: Instant) -> bool {
        let Some(health) = recursors.first().and_then(|first| self.recursors.get_mut(first)) else {
            return false;
        };
        let is_due = health.last_refresh.is_none_or(|at| at + REFRESH_PAUSE <= now);
        if is_due {
            health.last_refresh = Some(now);
        }
        is_due
    }

    /// Returns the recursors that have not responded to a whole query, nor to any since.
    pub fn failing(&self) -> Vec<Recursor> {
        let failing = self.recursors.iter().filter(|(_, health)| health.failures >= DOWN_FAILURES);
        failing.map(|(recursor, _)| recursor.clone()).collect()
    }

    /// Returns whether a recursor has ever responded, and the number of its failures since then.
    pub fn status(&self, recursor: &Recursor) -> (bool, u32) {
        self.recursors.get(recursor).map_or((false, 0), |health| (health.has_responded, health.failures))
    }

    /// Records a response. Returns a change if the recursor had failed before.
    pub fn record_response(&mut self, recursor: &Recursor) -> Option<HealthChange> {
        let health = self.recursors.entry(recursor.clone()).or_default();
        let was_failing = health.is_failing();
        *health = RecursorHealth { has_responded: true, ..RecursorHealth::default() };
        was_failing.then_some(HealthChange::Recovered)
    }

    /// Records a query without response. Returns a change if the recursor counts as failed from now on.
    pub fn record_failure(&mut self, recursor: &Recursor, now: Instant) -> Option<HealthChange> {
        let health = self.recursors.entry(recursor.clone()).or_default();
        let was_failing = health.is_failing();
        health.failures = health.failures.saturating_add(1);
        health.last_failure = Some(now);
        if health.is_failing() {
            health.schedule_probe(now);
        }
        (health.is_failing() && !was_failing).then_some(HealthChange::Failing)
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
        let mut health = Health::default();
        let mut random = fastrand::Rng::with_seed(1);
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        let mut turn =
            |health: &mut Health, at| health.plan(&[addr(1), addr(2)], Strategy::Sequential, &mut random, at);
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
        let mut health = Health::default();
        let mut random = fastrand::Rng::with_seed(1);
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        for last in [1, 1, 1, 2, 2, 2] {
            health.record_failure(&addr(last), start);
        }
        let turn = health.plan(&[addr(1), addr(2)], Strategy::Sequential, &mut random, start + RETRY.max);
        assert_eq!(turn, QueryPlan { order: vec![addr(1), addr(2)], probe: None });
    }

    #[test]
    fn recursors_are_down_for_a_while_after_all_have_failed() {
        let both = [addr(1), addr(2)];
        let mut health = Health::default();
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let start = Instant::now();
        for last in [1, 1, 2, 2] {
            assert!(!health.are_down(&both, start));
            health.record_failure(&addr(last), start);
        }
        assert!(health.are_down(&both, start) && !health.are_down(&both, start + DOWN_FOR));
        let times = [start, start + REFRESH_PAUSE / 2, start + REFRESH_PAUSE];
        assert_eq!(times.map(|now| health.take_refresh(&both, now)), [true, false, true]);
        health.record_response(&addr(2));
        assert!(!health.are_down(&both, start) && health.are_down(&both[..1], start));
    }

    #[test]
    fn random_strategy_distributes_queries() {
        let mut health = Health::default();
        let mut random = fastrand::Rng::with_seed(1);
        #[expect(clippy::disallowed_methods, reason = "the test needs any point in time")]
        let now = Instant::now();
        let firsts: Vec<_> = (0..200)
            .map(|_| health.plan(&[addr(1), addr(2)], Strategy::Random, &mut random, now).order[0].clone())
            .collect();
        let of_first = firsts.iter().filter(|first| **first == addr(1)).count();
        assert!((50..150).contains(&of_first), "{of_first}");
    }
}
