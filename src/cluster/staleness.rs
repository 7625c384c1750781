//! Decides whether the answers from a catalog are stale, and why. DNS, replicas, the web UI, `explain` and `status` all read
//! this result. It does no I/O.

use std::time::Duration;

use lictor_io::health_timers::REPLICA_LAG_MAX;
use lictor_rpc::StaleReason;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staleness {
    Current,
    Stale(StaleReason),
}

/// What an agent knows about one of its catalogs.
pub(crate) enum Facts {
    Server(ServerFacts),
    Replica(ReplicaFacts),
}

pub(crate) struct ServerFacts {
    /// Whether the catalog has had all confirmed writes since the start.
    pub is_complete: bool,
    /// Whether this server follows another one.
    pub follows: bool,
    /// Whether the catalog has all writes that were confirmed before this server found its current leader.
    pub is_fresh: bool,
    /// Time since the catalog had all confirmed writes.
    pub age: Option<Duration>,
    pub leader_cannot_commit: bool,
    pub leader_lacks_gossip: bool,
    /// Whether the leader has not written the failures of hosts that are silent over TCP, too.
    pub leader_holds_back_failures: bool,
}

pub(crate) struct ReplicaFacts {
    /// Whether a server sends changes.
    pub is_followed: bool,
    /// Whether the last confirmation is older than working servers would allow.
    pub is_overdue: bool,
    /// Why the catalog of that server was stale when it sent its last batch.
    pub reason_of_server: Option<StaleReason>,
    /// Whether an outage of another datacenter has ended, and its new leader has not written the failed hosts yet.
    pub awaits_failures: bool,
}

pub(crate) fn judge(facts: &Facts) -> Staleness {
    let reason = match facts {
        Facts::Server(server) => of_server(server),
        Facts::Replica(replica) => of_replica(replica),
    };
    reason.map_or(Staleness::Current, Staleness::Stale)
}

fn of_server(facts: &ServerFacts) -> Option<StaleReason> {
    let is_recent = facts.age.is_some_and(|age| age <= REPLICA_LAG_MAX);
    let reasons = [
        (!facts.is_complete, StaleReason::Starting),
        (facts.follows && !is_recent, StaleReason::Lags),
        (!is_recent || !facts.is_fresh, StaleReason::NoLeader),
        (facts.leader_cannot_commit, StaleReason::LeaderCannotCommit),
        (facts.leader_lacks_gossip, StaleReason::LeaderWithoutGossip),
        (facts.leader_holds_back_failures, StaleReason::FailuresHeldBack),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Most reasons of the server only explain why the replica is overdue. An election must not make all replicas stale.
fn of_replica(facts: &ReplicaFacts) -> Option<StaleReason> {
    let is_held_back = facts.reason_of_server == Some(StaleReason::FailuresHeldBack);
    let of_delay = facts.reason_of_server.filter(|reason| reason.may_lack_writes());
    let reasons = [
        (!facts.is_followed, StaleReason::NoServer),
        (facts.is_overdue, of_delay.unwrap_or(StaleReason::NoServer)),
        (is_held_back, StaleReason::FailuresHeldBack),
        (facts.awaits_failures, StaleReason::FailuresNotWritten),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

impl Staleness {
    pub fn reason(self) -> Option<StaleReason> {
        match self {
            Staleness::Current => None,
            Staleness::Stale(reason) => Some(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_test_features::check_cases;

    const SERVERS: &str = "
        a leader works                       | complete fresh age=0                      | Current
        a follower is a little behind        | complete fresh follows age=4              | Current
        a server has just started            | follows                                   | Stale(Starting)
        it has started without a quorum      |                                           | Stale(Starting)
        the leader has died                  | complete age=0                            | Stale(NoLeader)
        a new leader has sent no heartbeat   | complete follows age=1                    | Stale(NoLeader)
        a leader has lost its majority       | complete fresh age=5                      | Stale(NoLeader)
        the disk of a follower is full       | complete fresh follows age=5              | Stale(Lags)
        the disks of all servers are full    | complete fresh age=0 stuck                | Stale(LeaderCannotCommit)
        port 8301 is blocked                 | complete fresh follows age=0 deaf holding | Stale(LeaderWithoutGossip)
        most client agents have lost power   | complete fresh age=0 holding              | Stale(FailuresHeldBack)
        a follower lags during that          | complete follows age=9 holding            | Stale(Lags)
    ";

    const REPLICAS: &str = "
        a server confirms the replica        | followed                  | Current
        that server is in an election        | followed election         | Current
        the election lasts                   | followed election overdue | Stale(NoLeader)
        the leader has no gossip             | followed deaf overdue     | Stale(LeaderWithoutGossip)
        the connection is dead               | followed overdue          | Stale(NoServer)
        the connection is closed             | election                  | Stale(NoServer)
        the leader holds back failures       | followed holding          | Stale(FailuresHeldBack)
        the connection dies during that      | followed holding overdue  | Stale(NoServer)
        another datacenter has a new leader  | followed awaiting         | Stale(FailuresNotWritten)
    ";

    #[test]
    fn catalog_of_a_server_is_stale_for_the_first_reason_that_applies() {
        check_cases(SERVERS, |case| {
            judge(&Facts::Server(ServerFacts {
                is_complete: case.has("complete"),
                follows: case.has("follows"),
                is_fresh: case.has("fresh"),
                age: case.number("age").map(Duration::from_secs),
                leader_cannot_commit: case.has("stuck"),
                leader_lacks_gossip: case.has("deaf"),
                leader_holds_back_failures: case.has("holding"),
            }))
        });
    }

    #[test]
    fn replica_has_the_reason_of_its_server_once_that_lasts() {
        check_cases(REPLICAS, |case| {
            let reasons = [
                ("election", StaleReason::NoLeader),
                ("deaf", StaleReason::LeaderWithoutGossip),
                ("holding", StaleReason::FailuresHeldBack),
            ];
            judge(&Facts::Replica(ReplicaFacts {
                is_followed: case.has("followed"),
                is_overdue: case.has("overdue"),
                reason_of_server: reasons
                    .into_iter()
                    .find(|(word, _)| case.has(word))
                    .map(|(_, reason)| reason),
                awaits_failures: case.has("awaiting"),
            }))
        });
    }
}
