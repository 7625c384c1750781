//! Decides whether a host that has asked all servers waits for further answers. It does no I/O.

/// One answer, and the host that has received it.
pub(super) struct AnswerFacts {
    /// Whether the server says that this host is removed, or a copy.
    pub has_objection: bool,
    pub has_secrets: bool,
    /// Whether the secrets of this host list the key of the server.
    pub is_known: bool,
    /// Whether this host is a server that takes its secrets from the primary datacenter, and the answer is from its own one.
    pub is_from_neighbour: bool,
    /// Whether the answer has only the secrets that this host has.
    pub has_same_secrets: bool,
    /// Whether an operator has recently named other servers than this one.
    pub is_overruled: bool,
    pub host_has_secrets: bool,
    pub host_has_gossip: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weight {
    /// The host stops waiting at once.
    Objection,
    /// The answer is good enough, so the host waits only briefly for the others.
    Sufficient,
    /// The host keeps waiting for the others.
    Insufficient,
}

pub(super) fn weigh(facts: &AnswerFacts) -> Weight {
    if facts.has_objection {
        return Weight::Objection;
    }
    // Without gossip, only objections matter, and any server may have one.
    if !facts.host_has_gossip || !facts.has_secrets || facts.is_overruled {
        return Weight::Insufficient;
    }
    // A new host knows no server yet.
    if !facts.host_has_secrets {
        return Weight::Sufficient;
    }
    // Neighbours answer sooner than the primary datacenter, but may have the same outdated secrets.
    let may_be_outdated = facts.is_from_neighbour && facts.has_same_secrets;
    if facts.is_known && !may_be_outdated { Weight::Sufficient } else { Weight::Insufficient }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        a known server sends secrets        |                              | Sufficient
        they are those that the host has    | no-news                      | Sufficient
        a server has no leader              | empty                        | Insufficient
        a stranger may answer first         | unknown                      | Insufficient
        a new host knows no server          | unknown new-host             | Sufficient
        a neighbour has nothing new         | neighbour no-news            | Insufficient
        a neighbour has newer secrets       | neighbour                    | Sufficient
        an operator has named other servers | neighbour overruled new-host | Insufficient
        the members have refused the host   | no-gossip                    | Insufficient
        the host was removed                | objects empty no-gossip      | Objection
        an overruled server objects         | objects overruled unknown    | Objection
    ";

    #[test]
    fn host_waits_until_a_known_server_has_answered() {
        check_cases(CASES, |case| {
            weigh(&AnswerFacts {
                has_objection: case.has("objects"),
                has_secrets: !case.has("empty"),
                is_known: !case.has("unknown"),
                is_from_neighbour: case.has("neighbour"),
                has_same_secrets: case.has("no-news"),
                is_overruled: case.has("overruled"),
                host_has_secrets: !case.has("new-host"),
                host_has_gossip: !case.has("no-gossip"),
            })
        });
    }
}
