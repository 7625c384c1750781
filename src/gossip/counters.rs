//! Counters of a gossip pool's state machine.

use lictor_io::telemetry::Counter;

#[derive(Debug, Default)]
pub struct Counters {
    /// Packets and requests that could not be parsed.
    pub malformed: Counter,
    /// Packets and requests of an unknown protocol version.
    pub unknown_version: Counter,
    /// Packets addressed to another identity, for example to an earlier one of this member.
    pub misaddressed: Counter,
    /// Messages that show that another agent has the name of a member.
    pub conflicts: Counter,
    /// Members, events and requests that were dropped because a limit was reached.
    pub over_limit: Counter,
    /// Members rejected because of their datacenter or because another member has their node ID.
    pub rejected_members: Counter,
    pub probes: Counter,
    pub probes_failed: Counter,
    /// Responses to probes and to other pings.
    pub acks: Counter,
    /// Probes that got a response over a stream, after their packets had got none.
    pub probes_by_stream: Counter,
    /// Suspicions that this member raised about others.
    pub suspected: Counter,
    /// Suspicions about other members that were refuted.
    pub cleared: Counter,
    /// Suspicions about other members after which they were declared failed.
    pub failed: Counter,
    /// How often this member was suspected and refuted it.
    pub refuted: Counter,
    /// How often this member was declared failed and returned with a new identity.
    pub renewed: Counter,
    pub syncs: Counter,
    /// Rows that were received in comparisons and were new.
    pub synced_rows: Counter,
    /// How often a timer was so late that the process must have been paused.
    pub pauses: Counter,
}
