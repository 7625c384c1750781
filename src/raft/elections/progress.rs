//! Decides when a leader that still sends heartbeats must be replaced, because it cannot commit. This file does no I/O.
//!
//! In a *trial*, a server tests all that a commit needs, without an entry: a free file descriptor, a sync of its disk,
//! and a large message and a sync at a majority. A healthy datacenter runs none.
//!
//! ```text
//! leader                                                   other voters
//! an entry or the disk waits, no descriptor is free,  <─── a forwarded request waits or fails
//! or another server doubts it: runs trials
//! they have failed for LEADER_TRIAL_WAIT ──── heartbeat ──> run trials with a shorter time limit
//! pauses its heartbeats <──────────────────── response ──── one has passed
//! leads again, unless another one was elected               elect a leader
//! ```
//!
//! So a leader stays if it is only busy with a large entry, or if the others are no better.
//!
//! A trial cannot find every cause. So it also counts as failed once no entry has reached a majority for `STALL_WAIT`.
//!
//! A leader that commits, but whose disk stays slow, is replaced in the same way if a majority is much faster.

use std::{mem::take, time::Duration};

use tokio::time::Instant;

use lictor_io::{
    backoff::Backoff,
    health_timers::{LEADER_TRIAL_WAIT, STALL_WAIT},
};

/// Time limit for the trial of a server that would replace the leader. It is much shorter than that of the leader, so
/// that equally slow servers do not replace each other.
const SUCCESSOR_TRIAL_WAIT: Duration = Duration::from_secs(2);
/// Replaces [`SUCCESSOR_TRIAL_WAIT`] while the disk of the leader hangs, because even a slow server is better then.
const SLOW_SUCCESSOR_TRIAL_WAIT: Duration = Duration::from_secs(4);
/// Duration of a sync above which the disk of a leader is slow.
pub const SLOW_SYNC: Duration = Duration::from_secs(1);
/// Time after which a leader with a slow disk looks for a faster server.
const SLOW_DISK_WAIT: Duration = Duration::from_secs(15);
/// Time limit for the trial of that server.
const FAST_SUCCESSOR_TRIAL_WAIT: Duration = Duration::from_millis(250);
/// Pause between two checks of the leader, and between two trials of another server.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which failing trials of a leader are a problem. If another server can commit, it leads before that.
const PROBLEM_WAIT: Duration = Duration::from_secs(15);
/// Shortest time between two attempts of a leader to let another server be elected.
const STEP_ASIDE_INTERVAL: Duration = Duration::from_secs(20);
/// Pauses between such handovers of one server. It stalls again and again if its successors do no better.
const STALL_PAUSES: Backoff = Backoff::doubling(Duration::from_secs(60), Duration::from_secs(600));
/// Time without such a handover after which the pauses start again with the shortest one.
const STALL_MEMORY: Duration = Duration::from_secs(1800);

/// Why a trial has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("it has no free file descriptors")]
    Descriptors,
    #[error("its disk is too slow or full")]
    Disk,
    #[error("most servers have slow or full disks, or do not receive its large packets")]
    Majority,
    #[error("its entries reach no majority; check that it can open connections to port 8300 of the others")]
    Stalled,
}

/// What a leader sees in one check.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observation {
    /// Log index of the last entry.
    pub last: Option<u64>,
    /// Log index of the last applied entry.
    pub applied: Option<u64>,
    /// Whether a majority has the entry after that one, so that only applying it takes time.
    pub is_next_committed: bool,
    /// How long the current write to the disk has taken so far.
    pub writing_for: Option<Duration>,
    /// Whether the current or the last write has taken longer than [`SLOW_SYNC`].
    pub is_disk_slow: bool,
    pub lacks_descriptors: bool,
}

/// The progress of this server in one term in which it leads.
#[derive(Debug, Default)]
pub struct Progress {
    checks: Schedule,
    /// Log index of the last entry at the previous check.
    awaited: Option<u64>,
    /// The last applied entry while the next one waits for a majority, and since when it does.
    stall: Option<(Option<u64>, Instant)>,
    /// Whether another server has reported since the last check that its requests wait or fail.
    is_doubted: bool,
    /// The start of the first trial that has failed since one has passed, and the latest reason.
    failure: Option<(Instant, Obstacle)>,
    slow_disk_since: Option<Instant>,
    stepped_aside_at: Option<Instant>,
}

/// The recent handovers of this server because of [`Obstacle::Stalled`] or a slow disk, across its terms.
#[derive(Debug, Default)]
pub struct StallHandovers {
    /// The time of the last one, and the number of those before it.
    last: Option<(Instant, u32)>,
}

/// What this server contributes to judging another leader.
#[derive(Debug, Default)]
pub struct Standby {
    trials: Schedule,
    /// Time limit of the trial that the last heartbeat has asked for, until the trial begins.
    requested: Option<Duration>,
    has_passed: bool,
    has_doubt: bool,
}

/// Repeats work with a pause of [`CHECK_INTERVAL`], and never twice at once.
#[derive(Debug, Default)]
struct Schedule {
    is_running: bool,
    ended_at: Option<Instant>,
}

/// Returns whether a leader that asks for a trial with this time limit cannot commit. Otherwise it is only slow.
pub fn is_of_stuck_leader(limit: Duration) -> bool {
    limit > FAST_SUCCESSOR_TRIAL_WAIT
}

impl Progress {
    /// Returns whether a check is due. The caller must then report its end with [`Progress::check_ended`].
    pub fn begin_check(&mut self, now: Instant) -> bool {
        self.checks.begin(now)
    }

    /// Records that another server has sent requests to this one that wait or have failed.
    pub fn doubted(&mut self) {
        self.is_doubted = true;
    }

    /// Returns whether this check needs a trial.
    pub fn needs_trial(&mut self, seen: Observation, now: Instant) -> bool {
        let stall = self.stall.filter(|(applied, _)| *applied == seen.applied).unwrap_or((seen.applied, now));
        self.stall = (seen.applied < seen.last && !seen.is_next_committed).then_some(stall);
        let entry_waits = seen.applied < self.awaited;
        self.awaited = seen.last;
        let disk_waits = seen.writing_for >= Some(CHECK_INTERVAL);
        self.slow_disk_since = seen.is_disk_slow.then(|| self.slow_disk_since.unwrap_or(now));
        take(&mut self.is_doubted)
            || seen.is_disk_slow
            || entry_waits
            || disk_waits
            || seen.lacks_descriptors
            || self.failure.is_some()
    }

    /// Records the result of a check that began at `start`.
    pub fn check_ended(&mut self, result: Result<(), Obstacle>, start: Instant, now: Instant) {
        self.checks.end(now);
        let since = self.failure.map_or(start, |(since, _)| since);
        let stalled_since = self.stall.map(|(_, since)| since).filter(|since| *since + STALL_WAIT <= start);
        self.failure = match result {
            Ok(()) => stalled_since.map(|since| (since, Obstacle::Stalled)),
            Err(obstacle) => Some((since, obstacle)),
        };
    }

    /// Forgets failed trials, because no majority responds at all. The other servers then need no request to elect.
    pub fn majority_lost(&mut self) {
        self.failure = None;
        self.stall = None;
    }

    /// Returns the time limit for the trials of the other voters, if this leader should be replaced.
    pub fn successor_trial(&self, disk_hangs: bool, now: Instant) -> Option<Duration> {
        let limit = if disk_hangs { SLOW_SUCCESSOR_TRIAL_WAIT } else { SUCCESSOR_TRIAL_WAIT };
        match self.is_stuck(now) {
            true => Some(limit),
            false => self.stays_slow(now).then_some(FAST_SUCCESSOR_TRIAL_WAIT),
        }
    }

    /// Returns whether this leader cannot commit.
    pub fn is_stuck(&self, now: Instant) -> bool {
        self.failed_for(LEADER_TRIAL_WAIT, now).is_some()
    }

    /// Handles the report that another voter has passed its trial. Returns the reason if this leader must let it be
    /// elected now.
    pub fn successor_found(&mut self, earlier: &mut StallHandovers, now: Instant) -> Option<Obstacle> {
        let is_due = self.stepped_aside_at.is_none_or(|last| now - last >= STEP_ASIDE_INTERVAL);
        let failure = self.failed_for(LEADER_TRIAL_WAIT, now);
        let obstacle = failure.or(self.stays_slow(now).then_some(Obstacle::Disk)).filter(|_| is_due)?;
        if matches!(failure, None | Some(Obstacle::Stalled)) && !earlier.admit(now) {
            return None;
        }
        self.stepped_aside_at = Some(now);
        Some(obstacle)
    }

    /// Returns why this leader cannot commit, if that has lasted so long that an operator must act.
    pub fn problem(&self, now: Instant) -> Option<Obstacle> {
        self.failed_for(PROBLEM_WAIT, now)
    }

    fn stays_slow(&self, now: Instant) -> bool {
        self.slow_disk_since.is_some_and(|since| now - since >= SLOW_DISK_WAIT)
    }

    fn failed_for(&self, time: Duration, now: Instant) -> Option<Obstacle> {
        self.failure.filter(|(since, _)| now - *since >= time).map(|(_, obstacle)| obstacle)
    }
}

impl StallHandovers {
    /// Returns whether a further handover is due, and then counts it.
    fn admit(&mut self, now: Instant) -> bool {
        let recent = self.last.filter(|(time, _)| now - *time < STALL_MEMORY);
        let is_due = recent.is_none_or(|(time, earlier)| now - time >= STALL_PAUSES.pause(earlier));
        if is_due {
            self.last = Some((now, recent.map_or(0, |(_, earlier)| earlier + 1)));
        }
        is_due
    }
}

impl Standby {
    /// Records that a request to the leader waits or has failed.
    pub fn doubt(&mut self) {
        self.has_doubt = true;
    }

    /// Returns whether there is a doubt to report to the leader, and forgets it.
    pub fn take_doubt(&mut self) -> bool {
        take(&mut self.has_doubt)
    }

    /// Handles a heartbeat, which may ask for a trial with this time limit. Returns whether the last trial has passed.
    pub fn heartbeat(&mut self, trial: Option<Duration>) -> bool {
        self.requested = trial;
        self.has_passed &= trial.is_some();
        self.has_passed
    }

    /// Returns the time limit of a trial that is due. The caller must then call [`Standby::trial_ended`].
    pub fn begin_trial(&mut self, now: Instant) -> Option<Duration> {
        self.requested.take().filter(|_| self.trials.begin(now))
    }

    pub fn trial_ended(&mut self, has_passed: bool, now: Instant) {
        self.trials.end(now);
        self.has_passed = has_passed;
    }
}

impl Schedule {
    /// Returns whether the work begins now.
    fn begin(&mut self, now: Instant) -> bool {
        let is_due = !self.is_running && self.ended_at.is_none_or(|ended| now - ended >= CHECK_INTERVAL);
        self.is_running |= is_due;
        is_due
    }

    fn end(&mut self, now: Instant) {
        *self = Schedule { is_running: false, ended_at: Some(now) };
    }
}
