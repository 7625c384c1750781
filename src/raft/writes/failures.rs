//! Reports to operators why this server cannot write, and to the leader that requests to it fail.

use std::{fmt, time::Duration};

use tokio::time::Instant;

use crate::{Raft, elections::progress::Obstacle, storage::activity::HANG_TIME};
use lictor_io::health_timers::LEADER_TRIAL_WAIT;

/// Why this server has been unable to write for so long that an operator must act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall(Cause);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    DiskHangs,
    Leader(Obstacle),
}

impl Raft {
    /// Returns whether this server cannot store the entries of its leader, because its disk is full or hangs.
    pub fn cannot_follow(&self) -> bool {
        self.is_disk_exhausted() || self.log.activity().hangs() && !self.is_leader()
    }

    /// Returns why this server cannot write, if its disk hangs, or if it leads and no other server could replace it.
    pub fn stall(&self) -> Option<Stall> {
        if self.log.activity().hangs() {
            return Some(Stall(Cause::DiskHangs));
        }
        self.network.election().obstacle(Instant::now()).map(|obstacle| Stall(Cause::Leader(obstacle)))
    }

    /// Returns for how long the leader has been unable to commit. The catalog then has all confirmed writes, but lacks the
    /// changes of health since. `None` if it works, or has only just begun to fail.
    pub fn stuck_for(&self) -> Option<Duration> {
        // The only voter has no timer for trials, and needs nothing but its disk.
        if self.network.election().is_alone() {
            let hangs = self.log.activity().writing_for() >= Some(LEADER_TRIAL_WAIT);
            self.freshness.set_stuck(hangs || self.is_disk_exhausted(), Instant::now());
        }
        self.freshness.stuck_for()
    }

    /// Records that this leader has no space even for changes of health. It then tests whether it can still commit.
    pub(crate) fn reserve_is_exhausted(&self) {
        let mut election = self.network.election();
        if let Some(progress) = election.leads_in().and_then(|term| election.progress(term)) {
            progress.doubted();
        }
    }

    /// Records that a request to the leader takes long. The leader then tests whether it can still commit.
    pub fn leader_is_slow(&self) {
        self.network.election().standby.doubt();
    }

    /// Records the end of a request to the leader. `error` says why the leader did not receive or answer it.
    pub fn leader_called(&self, error: Option<String>) {
        if error.is_some() {
            self.leader_is_slow();
        }
        self.failed_writes.attempted(String::new, error);
    }
}

impl Stall {
    /// Returns whether this says only that servers are slow, which an overload also explains.
    pub fn is_slowness(self) -> bool {
        matches!(self.0, Cause::Leader(Obstacle::Disk | Obstacle::Majority | Obstacle::Stalled))
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Cause::DiskHangs => write!(
                f,
                "the disk of this server hangs: a write of the Raft log has not returned for over {} s",
                HANG_TIME.as_secs()
            ),
            Cause::Leader(obstacle) => {
                write!(f, "the leader cannot commit, and no other server can replace it: {obstacle}")
            }
        }
    }
}
