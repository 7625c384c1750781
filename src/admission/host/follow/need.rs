//! Decides why an invited agent asks the servers for its secrets. It does no I/O.

pub(super) struct NeedFacts {
    /// Whether a server has announced newer secrets, or the credential of this host is outdated.
    pub is_behind: bool,
    /// Whether this agent has not asked since its start, or reaches no server, leader or primary datacenter.
    pub is_lost: bool,
    /// Whether this agent wants to know if it is still a valid host, and not removed or a copy.
    pub doubts_validity: bool,
    /// Whether a server has just rejected its certificate.
    pub is_rejected: bool,
    /// Whether gossip has just received packets with an unknown key.
    pub has_unreadable_packets: bool,
    /// Whether the datacenter is so large that its hosts must spread their requests.
    pub is_in_fleet: bool,
    /// Whether servers have secrets, but not the current description of this agent.
    pub has_news: bool,
}

/// The reason for a request. Only the most urgent one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// This agent may be locked out. It asks all servers at once, without any pause.
    Alarm,
    /// It fetches the new secrets, without waiting for its turn. It asks one server, unless it also has a reason to search.
    Update {
        asks_all: bool,
    },
    /// It asks all servers, when it is its turn.
    Search,
    /// It sends its description to one server, when it is its turn, and retries only slowly.
    Report,
    Nothing,
}

pub(super) fn decide(facts: &NeedFacts) -> Need {
    // A host that is behind expects packets with the new key. In a fleet they are no alarm, or all would skip their pauses.
    let expects_new_key = facts.is_behind && facts.is_in_fleet;
    if facts.has_unreadable_packets && !expects_new_key {
        return Need::Alarm;
    }
    // An agent without doubts already knows why it is rejected, or has no server to ask.
    if facts.is_rejected && facts.doubts_validity {
        return Need::Alarm;
    }
    let must_search = facts.is_lost || facts.doubts_validity;
    if facts.is_behind {
        Need::Update { asks_all: must_search }
    } else if must_search {
        Need::Search
    } else if facts.has_news {
        Need::Report
    } else {
        Need::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const CASES: &str = "
        an idle host                        |                               | Nothing
        the host was upgraded               | news                          | Report
        a rotation has begun                | behind news                   | Update { asks_all: false }
        it has begun while the host was off | behind lost                   | Update { asks_all: true }
        a host that is behind has doubts    | behind inquiry                | Update { asks_all: true }
        no server responds                  | lost news                     | Search
        the members do not accept the host  | inquiry                       | Search
        the members use another key         | unreadable                    | Alarm
        a few hosts are late for a new key  | unreadable behind             | Alarm
        a fleet is late for a new key       | unreadable behind fleet       | Update { asks_all: false }
        a host of a fleet expects no key    | unreadable fleet              | Alarm
        the host may have been removed      | rejected inquiry              | Alarm
        it may have been removed in a fleet | rejected inquiry behind fleet | Alarm
        the host knows of its removal       | rejected                      | Nothing
    ";

    #[test]
    fn agent_asks_for_its_most_urgent_reason() {
        check_cases(CASES, |case| {
            decide(&NeedFacts {
                is_behind: case.has("behind"),
                is_lost: case.has("lost"),
                doubts_validity: case.has("inquiry"),
                is_rejected: case.has("rejected"),
                has_unreadable_packets: case.has("unreadable"),
                is_in_fleet: case.has("fleet"),
                has_news: case.has("news"),
            })
        });
    }
}
