//! The times that decide when an instance leaves an answer or returns to it. They depend on each other, although they
//! apply on different hosts, so the compiler checks their order.

use std::time::Duration;

/// The time within which a failure is gone for every consumer that can know of it.
const PROMISE: Duration = Duration::from_secs(30);

// When a catalog is stale.

/// A server sends a batch at least at this interval, even if nothing has changed. Clients rely on it, so later versions
/// must not raise it.
pub const REPLICA_REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// Longest delay of an expected message or confirmation, for example because of an election. After that, a catalog or
/// replica is stale.
pub const REPLICA_LAG_MAX: Duration = Duration::from_secs(4);
/// Lowest `max_stale` while a server is connected.
pub const MAX_STALE_MIN: Duration = Duration::from_secs(15);
/// Time for which the trials of a leader may fail. After that, another server replaces it if that one can commit.
pub const LEADER_TRIAL_WAIT: Duration = Duration::from_secs(5);
/// Time for which entries may wait while none is committed. The leader then hands over, whatever the cause is.
pub const STALL_WAIT: Duration = Duration::from_secs(10);
/// A leader whose gossip gets no response for this long hands over. Until it has, the catalog is stale.
pub const GOSSIP_SILENCE_MAX: Duration = Duration::from_secs(8);

// Reports by gossip.

/// Time without a leader after which an agent reports by gossip. An election or a change of the server takes less.
pub const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// Changes in this time before an outage was noticed may be missing in the replicas of other agents.
pub const RECENT: Duration = Duration::from_secs(15);
/// Interval at which an agent updates its report, and the evidence in its responses. It limits the cost of a flapping check.
pub const EVIDENCE_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which the report of a host must differ from the catalog before the leader writes it. It is also the shortest
/// time between two such writes for one host.
pub const REPORT_WAIT: Duration = Duration::from_secs(4);
/// Longest time for which reports still apply after a leader has returned, while the catalog does not have their changes.
pub const WRITE_WAIT: Duration = Duration::from_secs(10);

// What the leader writes about hosts.

/// Time after which a node's health check becomes critical if gossip does not know the node's agent. After a
/// restart, servers and living agents find each other within this time.
pub const UNKNOWN_CRITICAL_AFTER: Duration = Duration::from_secs(15);
/// Time after which a node is removed if gossip does not know its agent.
pub const UNKNOWN_REMOVED_AFTER: Duration = Duration::from_secs(180);
/// Delay before a new leader writes that a member has failed or left, if the catalog has it as healthy. This server may
/// have been cut off until a moment ago. Gossip then corrects its list of members within this time.
pub const DOUBT_DELAY: Duration = Duration::from_secs(15);
/// Longest delay before a failed member is written as alive, while it reports health that the catalog lacks. Its failed
/// instances would return until its agent has written them.
pub const REPORT_DELAY: Duration = Duration::from_secs(5);
/// Delay before a node is removed again that was registered after its agent had left. It may be a late write,
/// or the agent may have rejoined, which gossip reports later.
pub const REMOVE_AGAIN_AFTER: Duration = Duration::from_secs(5);

const _: () = {
    // An agent may need this long to notice that its replica is stale.
    let notice = REPLICA_REPORT_INTERVAL.saturating_add(REPLICA_LAG_MAX);
    assert!(fit_into(&[notice], MAX_STALE_MIN), "an idle replica would be too old to use");
    assert!(fit_into(&[notice, notice], RECENT), "a report would lack changes that a replica has missed");
    assert!(
        fit_into(&[OUTAGE_MIN, EVIDENCE_INTERVAL], REPLICA_LAG_MAX),
        "responses would be stale before reports begin"
    );
    assert!(
        fit_into(&[LEADER_TRIAL_WAIT], STALL_WAIT),
        "a leader would hand over before its trials have a result"
    );
    assert!(
        fit_into(&[REPLICA_LAG_MAX], LEADER_TRIAL_WAIT),
        "the catalog of a stuck leader would count as current"
    );
    assert!(fit_into(&[REPORT_WAIT], REPORT_DELAY), "a host would return before its failures are written");
    assert!(fit_into(&[REPORT_DELAY], WRITE_WAIT), "a report would end before its host has returned");
    assert!(
        fit_into(&[UNKNOWN_CRITICAL_AFTER], UNKNOWN_REMOVED_AFTER),
        "a node would vanish without failing"
    );
    assert!(
        fit_into(&[notice, OUTAGE_MIN, EVIDENCE_INTERVAL, REPORT_WAIT, notice], PROMISE),
        "a report would be late"
    );
    assert!(
        fit_into(&[STALL_WAIT, notice, OUTAGE_MIN], PROMISE),
        "agents would believe a stalled leader for too long"
    );
    assert!(
        fit_into(&[GOSSIP_SILENCE_MAX, REPLICA_LAG_MAX, DOUBT_DELAY], PROMISE),
        "a leader without gossip would hand over too late"
    );
    assert!(fit_into(&[DOUBT_DELAY, notice], PROMISE), "a new leader would keep a dead host for too long");
};

/// Returns whether these times together are shorter than `limit`.
const fn fit_into(times: &[Duration], limit: Duration) -> bool {
    match times {
        [] => !limit.is_zero(),
        [first, rest @ ..] => fit_into(rest, limit.saturating_sub(*first)),
    }
}
