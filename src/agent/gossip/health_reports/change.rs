//! Decides whether the health of an own instance is a change that other agents may not know. It does no I/O.

use lictor_catalog::Health;

pub(super) struct InstanceFacts {
    /// What its checks find now. `None` if it is no longer registered.
    pub current: Option<Health>,
    /// The last recorded health. It is `Unknown` before the first result, and `Critical` after a removal.
    pub last: Health,
    /// Whether this agent cannot write to the catalog.
    pub in_outage: bool,
    /// Whether the instance was registered during this outage, so that no catalog has it.
    pub is_new: bool,
    /// Whether this agent's copy of the catalog has the instance.
    pub is_stored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Nothing is recorded.
    None,
    /// The health is recorded, but not as a change, because it can be compared with the catalog.
    FirstResult,
    /// A first result that counts as a change. This agent's token may lack the right to read the instance, so the catalog may
    /// have any health for it.
    Hidden,
    /// The result differs from the last one.
    Health,
    /// The instance counts as critical from now on.
    Removal,
}

pub(super) fn classify(facts: &InstanceFacts) -> Change {
    let Some(current) = facts.current else {
        return if facts.last == Health::Critical { Change::None } else { Change::Removal };
    };
    // A check without a result, for example after a restart, leaves the last health in place.
    if current == Health::Unknown || current == facts.last {
        return Change::None;
    }
    if facts.last != Health::Unknown {
        return Change::Health;
    }
    let may_be_hidden = facts.in_outage && !facts.is_new && !facts.is_stored;
    if may_be_hidden { Change::Hidden } else { Change::FirstResult }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a check still passes                    | was-passing passing             | None
        a check fails                           | was-passing critical            | Health
        a new instance recovers                 | was-critical passing outage new | Health
        a check starts again                    | was-passing                     | None
        the agent has started                   | passing                         | FirstResult
        it has started in an outage             | passing outage stored           | FirstResult
        its replica lacks the instance          | passing outage                  | Hidden
        the instance is registered in an outage | critical outage new             | FirstResult
        an instance is removed                  | was-passing removed             | Removal
        it was removed before a restart         | removed outage stored           | Removal
        a failed instance is removed            | was-critical removed            | None
    ";

    #[test]
    fn first_result_is_a_change_only_if_the_catalog_may_hide_the_instance() {
        check_cases(CASES, |case| {
            let health = |passing, critical| match (case.has(passing), case.has(critical)) {
                (true, _) => Health::Passing,
                (_, true) => Health::Critical,
                _ => Health::Unknown,
            };
            classify(&InstanceFacts {
                current: (!case.has("removed")).then(|| health("passing", "critical")),
                last: health("was-passing", "was-critical"),
                in_outage: case.has("outage"),
                is_new: case.has("new"),
                is_stored: case.has("stored"),
            })
        });
    }
}
