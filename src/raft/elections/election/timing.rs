//! The times of heartbeats, leases and elections.

use std::time::Duration;

/// Times of heartbeats and elections. All of them are multiplied by `raft_multiplier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval at which the leader sends heartbeats.
    pub heartbeat: Duration,
    /// How long after a heartbeat a server refuses to vote for another one.
    pub lease: Duration,
    /// A leader stops leading if no majority has answered for this time. A follower looks for another leader if it has
    /// received nothing from the leader for this time.
    pub lost: Duration,
}

impl Timing {
    pub fn new(multiplier: u32) -> Timing {
        let millis = |millis: u64| Duration::from_millis(millis) * multiplier.max(1);
        Timing { heartbeat: millis(200), lease: millis(250), lost: millis(500) }
    }

    /// Returns how long after the last heartbeat a server votes for another one. This is a little longer than the
    /// lease, because openraft waits a millisecond longer, and a refused vote costs much more time.
    pub fn vote_wait(&self) -> Duration {
        self.lease + Duration::from_millis(2)
    }

    /// Returns the time limit for the answers to a pre-vote.
    pub fn pre_vote_wait(&self) -> Duration {
        self.lease.mul_f64(0.4)
    }

    /// Returns the longest random delay of a candidate, so that several servers rarely become candidates at the same
    /// time.
    pub(super) fn spread(&self) -> Duration {
        self.lease / 10
    }

    /// Returns the time limit for an election.
    pub fn election_wait(&self) -> Duration {
        self.lease
    }

    /// Returns the write duration above which a server might fail to save its vote within `election_wait`.
    pub(crate) fn slow_write(&self) -> Duration {
        self.election_wait() / 2
    }

    /// Returns how long the response to a heartbeat waits for the disk. It then arrives before the next one is due.
    pub(crate) fn heartbeat_answer_wait(&self) -> Duration {
        self.heartbeat.mul_f64(0.75)
    }

    /// Returns how long a leader that cannot commit sends no heartbeats. This suffices for several elections, or
    /// for the test write of a slow disk.
    pub(super) fn step_aside_wait(&self) -> Duration {
        self.lost * 4 + Duration::from_secs(6)
    }
}
