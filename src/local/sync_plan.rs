//! Decides what one round of anti-entropy compares and writes. It does no I/O.

/// The catalog with which this agent would compare its registrations.
#[derive(Clone, Copy)]
pub enum OwnCopy {
    /// A server follows the leader, or a client agent has read its node from a server.
    Current,
    /// This server has a full or hanging disk, so it does not see what the leader has stored or removed.
    Stuck { is_leader: bool },
    /// A server has rejected the token with which this client agent reads its node.
    TokenRejected,
    /// A server has responded to that read with another error.
    ReadFailed,
    /// No server has answered that read.
    NoServer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Write the local changes since the last round.
    Changes,
    /// Write all differences between the registrations and the own copy.
    Everything,
    /// Write all differences, and then all registrations again. With `asks_other_server`, compare with that server's catalog.
    Rewrite { asks_other_server: bool },
    /// Write the local changes, and repeat the full comparison after a long pause, because the token will probably stay invalid.
    ChangesAndRetryLater,
    /// Write the local changes, and repeat the full comparison soon.
    ChangesAndRetrySoon,
    /// Send nothing, and repeat the full comparison soon. Only this agent sees the local changes meanwhile.
    OnlyRetry,
}

/// `is_full` says whether a full comparison is due. Other rounds read nothing, and trust the own copy.
pub fn plan(is_full: bool, copy: OwnCopy) -> Plan {
    if !is_full {
        return Plan::Changes;
    }
    match copy {
        OwnCopy::Current => Plan::Everything,
        // No other server has a newer catalog than the leader.
        OwnCopy::Stuck { is_leader } => Plan::Rewrite { asks_other_server: !is_leader },
        // The tokens of the services may still work.
        OwnCopy::TokenRejected => Plan::ChangesAndRetryLater,
        OwnCopy::ReadFailed => Plan::ChangesAndRetrySoon,
        OwnCopy::NoServer => Plan::OnlyRetry,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a check has changed                |                   | Changes
        it has changed on a full disk      | stuck             | Changes
        the period is over                 | full              | Everything
        a follower has a full disk         | full stuck        | Rewrite { asks_other_server: true }
        the leader has a full disk         | full stuck leader | Rewrite { asks_other_server: false }
        the token of the agent was deleted | full forbidden    | ChangesAndRetryLater
        a server refuses the read          | full refused      | ChangesAndRetrySoon
        all servers are down               | full no-server    | OnlyRetry
    ";

    #[test]
    fn round_writes_what_its_copy_of_the_catalog_permits() {
        check_cases(CASES, |case| {
            let faults = [
                ("stuck", OwnCopy::Stuck { is_leader: case.has("leader") }),
                ("forbidden", OwnCopy::TokenRejected),
                ("refused", OwnCopy::ReadFailed),
                ("no-server", OwnCopy::NoServer),
            ];
            let fault = faults.into_iter().find(|(word, _)| case.has(word));
            plan(case.has("full"), fault.map_or(OwnCopy::Current, |(_, copy)| copy))
        });
    }
}
