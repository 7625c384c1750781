//! Decides when an invited agent writes its registrations again after a client has removed some from the catalog. It does no I/O.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::registry::Local;
use lictor_catalog::{NodeEntry, fold};
use lictor_io::backoff::Backoff;

/// The recent repairs of an agent.
#[derive(Default)]
pub struct Repairs {
    count: u32,
    /// Time for which the last repair was planned.
    last: Option<Instant>,
}

/// Number of repairs before the backoff begins. Further removals suggest a program that will repeat them.
const QUICK_REPAIRS: u32 = 3;
/// Shortest delay of a repair. In this time, the revocation of a removed host's token reaches its datacenter.
const DELAY_MIN: Duration = Duration::from_secs(2);
/// Time over which the quick repairs of many agents are spread.
const SPREAD: Duration = Duration::from_secs(2);
/// Delays of the later repairs. They grow to the period of the regular comparison.
const BACKOFF: Backoff =
    Backoff::doubling(Duration::from_secs(10), Duration::from_secs(60)).with_jitter(1.0, 2.0);
/// Time without a repair after which repairs are quick again.
const QUIET_TIME: Duration = Duration::from_secs(600);

impl Repairs {
    /// Returns when to repair a removal. Removals before that time share the repair. `random` is between 0 and 1.
    pub fn plan(&mut self, now: Instant, random: f64) -> Instant {
        if let Some(planned) = self.last.filter(|planned| now < *planned) {
            return planned;
        }
        let count = self.recent_count(now);
        let delay = match count.checked_sub(QUICK_REPAIRS) {
            None => DELAY_MIN + SPREAD.mul_f64(random),
            Some(retries) => BACKOFF.random_pause(retries, random),
        };
        self.count = count.saturating_add(1);
        *self.last.insert(now + delay)
    }

    /// Returns whether a repair is planned, or was needed recently.
    pub fn is_active(&self, now: Instant) -> bool {
        self.recent_count(now) > 0
    }

    fn recent_count(&self, now: Instant) -> u32 {
        if self.last.is_some_and(|last| now < last + QUIET_TIME) { self.count } else { 0 }
    }
}

/// Returns whether the agent's node has lost something that the agent still has. A replica lacks the checks that pass, so
/// only failing ones count.
pub fn has_loss(former: &NodeEntry, current: Option<&NodeEntry>, local: &Local) -> bool {
    let Some(current) = current else { return true };
    let mut instances = former.instances().map(|instance| fold(&instance.service.id));
    let mut checks = former.all_checks().map(|check| fold(&check.id));
    let remaining = BTreeSet::from_iter(current.all_checks().map(|check| fold(&check.id)));
    instances.any(|id| current.instance(&id).is_none() && local.service(&id).is_some())
        || checks.any(|id| !remaining.contains(&id) && local.check_fails(&id))
}
