//! Decides when this server becomes a candidate, whom it supports, and whether it may act as the leader. This file
//! does no I/O; `election_task` sends the messages.
//!
//! ```text
//!                 no sign of life              a majority would vote for this server,
//!                 from the leader              and their leases have ended
//! ┌─> following ──────────────────> asking ───────────────────────────────────> candidate
//! │                                   │ refused, or no majority                     │
//! └────────── after a pause ──────────┴────────────────<────────────────────────────┤ not elected
//!                                                                                   v
//!     silent <── no answers from a majority for `lost` ── leading <──────────── elected
//! ```
//!
//! Before it becomes a candidate, a server asks the others whether they would vote for it (a pre-vote). So a server
//! that has lost its connection to the leader, but not to the others, causes no election.
//!
//! A leader that cannot commit becomes silent, too; `progress` decides that.
//!
//! openraft counts the votes and replicates the log. Its own timers are off.

mod leading;
mod timing;
mod voters;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use self::leading::Leading;
pub use self::{timing::Timing, voters::Voters};
use super::progress::{StallHandovers, Standby};
use crate::ServerId;
use lictor_io::backoff::Backoff;

/// Number of attempts to be elected that need a free file descriptor and large packets. Later ones need neither,
/// because no other server has won.
const STRICT_ATTEMPTS: u32 = 3;

/// What openraft reports about this server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub voters: Voters,
    /// Servers without a vote. They receive heartbeats, too.
    pub learners: BTreeSet<ServerId>,
    /// The term in which this server leads according to openraft.
    pub leads_in: Option<u64>,
    /// Leader and term of the vote that this server has accepted, if that server was elected.
    pub leader: Option<(ServerId, u64)>,
}

/// Position of a log entry for comparisons: the term of its leader, the leader, and the index.
pub type Position = Option<(u64, ServerId, u64)>;

/// Answer to a server that asks whether this one would vote for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreVote {
    /// The server would vote for the other one when this time has passed.
    Granted {
        lease_left: Duration,
    },
    Refused,
}

/// What `election_task` must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a heartbeat to this server, as the leader of this term.
    Heartbeat(ServerId, u64),
    /// Ask this server whether it can be reached. Unlike a heartbeat, this does not renew its lease.
    Ping(ServerId),
    /// Ask this server whether it would vote for this one. A strict attempt must fail if this one could not commit.
    AskForVote { server: ServerId, is_strict: bool },
    /// Sync a small write, because a leader with a slow disk would slow down all writes.
    TestDisk,
    /// Become a candidate. The election is slow if this server or one of its supporters has a slow disk.
    Elect { is_slow: bool },
    /// Check whether this server can commit, as the leader of this term.
    CheckProgress(u64),
    /// Test within this time whether this server could commit instead of the leader.
    Trial(Duration),
}

/// Numbers of elections on this server since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ElectionCounts {
    /// Attempts to be elected, including those that fail in the pre-vote.
    pub attempts: u64,
    pub won: u64,
}

/// State of elections on this server.
pub struct Election {
    id: ServerId,
    timing: Timing,
    random: fastrand::Rng,
    status: Status,
    started: Instant,
    /// When the last heartbeat or log entries of a leader arrived.
    heard: Option<Instant>,
    /// When openraft last accepted a heartbeat or log entries. It is before `heard` while the disk is busy.
    accepted_at: Option<Instant>,
    /// The leader and term of the last heartbeat, if openraft could not accept it yet.
    announced: Option<(ServerId, u64)>,
    /// When a majority last confirmed an earlier leadership of this server.
    led_until: Option<Instant>,
    /// Whether the leader's port has refused a connection since its last heartbeat, so its process has ended.
    is_leader_dead: bool,
    /// The leader has closed a connection, so this server must check whether its process has ended.
    must_check_leader: bool,
    campaign: Campaign,
    /// Number of failed attempts to be elected since a leader was last heard.
    failures: u32,
    /// Whether a test write is in progress.
    is_testing_disk: bool,
    /// Whether a slow test write has ended between two attempts. It counts for the next one, because slow servers would
    /// otherwise keep taking the support of the others from each other.
    has_slow_test: bool,
    promise: Option<Promise>,
    /// The last leader that has resigned in favor of this server, and its term.
    predecessor: Option<(ServerId, u64)>,
    leading: Leading,
    pub standby: Standby,
    stall_handovers: StallHandovers,
    counts: ElectionCounts,
}

/// A promise to support only this server for a moment, so that votes are not split.
#[derive(Clone, Copy, Debug)]
struct Promise {
    to: ServerId,
    until: Instant,
    /// Whether this server has already voted for `to`, so that it cannot support a third one in the same election.
    has_voted: bool,
}

/// An attempt to become the leader.
#[derive(Debug)]
enum Campaign {
    /// Starts at this time, unless a leader is heard before.
    Waiting { until: Instant },
    Asking {
        until: Instant,
        granted: BTreeMap<ServerId, Instant>,
        /// Whether the test write has finished.
        is_disk_tested: bool,
        /// Whether this server or one that would vote for it has a slow disk.
        is_slow: bool,
    },
    /// This server has asked openraft to start an election.
    Standing { until: Instant },
}

impl Election {
    pub fn new(id: ServerId, timing: Timing, seed: u64, now: Instant) -> Election {
        let mut random = fastrand::Rng::with_seed(seed);
        let until = now + timing.lease + random_part(&mut random, timing.spread());
        Election {
            id,
            timing,
            random,
            status: Status::default(),
            started: now,
            heard: None,
            accepted_at: None,
            announced: None,
            led_until: None,
            is_leader_dead: false,
            must_check_leader: false,
            campaign: Campaign::Waiting { until },
            failures: 0,
            is_testing_disk: false,
            has_slow_test: false,
            promise: None,
            predecessor: None,
            leading: Leading::default(),
            standby: Standby::default(),
            stall_handovers: StallHandovers::default(),
            counts: ElectionCounts::default(),
        }
    }

    pub fn counts(&self) -> ElectionCounts {
        self.counts
    }

    pub fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Stores the new status from openraft. Returns whether this server begins to lead.
    pub fn update(&mut self, status: Status, now: Instant) -> bool {
        let is_new_term = status.leads_in != self.leading.term;
        if is_new_term {
            self.led_until = self.last_led(now);
            let since = status.leads_in.map(|_| now);
            self.leading = Leading {
                term: status.leads_in,
                since,
                lease_from: since,
                next: since,
                ..Leading::default()
            };
            if status.leads_in.is_some() {
                self.counts.won += 1;
                // openraft starts the first election of a new datacenter by itself.
                self.counts.attempts = self.counts.attempts.max(self.counts.won);
                self.failures = 0;
                self.announced = None;
            } else {
                // The next leader sends a heartbeat soon.
                self.wait_for_leader(now);
            }
        }
        let was_alone = self.is_alone();
        self.status = status;
        if self.is_alone() && !was_alone && self.leading.term.is_none() {
            self.campaign = Campaign::Waiting { until: now };
        }
        is_new_term && self.leading.term.is_some()
    }

    /// Whether this server is the only voter.
    pub fn is_alone(&self) -> bool {
        self.status.voters.contains(self.id) && self.status.voters.others(self.id).is_empty()
    }

    /// Records that openraft has accepted a heartbeat or entries from the leader. Returns whether there was no leader
    /// before.
    pub fn leader_heard(&mut self, now: Instant) -> bool {
        let was_lost = self.leader(now).is_none();
        self.accepted_at = Some(now);
        self.announced = None;
        self.leader_is_alive(now);
        was_lost
    }

    /// Records a heartbeat of this leader and term that openraft cannot accept, because it waits for the disk. This
    /// server follows that leader meanwhile, so it forwards requests and starts no election.
    pub fn heartbeat_postponed(&mut self, leader: (ServerId, u64), now: Instant) {
        // A candidate may be saving its own vote, which openraft reports only afterwards.
        if !self.is_candidate() && self.announced.is_none_or(|(_, term)| term <= leader.1) {
            self.announced = Some(leader);
            self.leader_is_alive(now);
        }
    }

    fn leader_is_alive(&mut self, now: Instant) {
        self.heard = Some(now);
        self.has_slow_test = false;
        (self.is_leader_dead, self.must_check_leader, self.failures) = (false, false, 0);
        self.wait_for_leader(now);
    }

    /// Records that another server has closed a connection to this one. Returns whether it is the leader, whose process
    /// may have ended.
    pub fn connection_closed(&mut self, server: ServerId) -> bool {
        let was_leader = self.leads_now(server);
        self.must_check_leader |= was_leader;
        was_leader
    }

    /// Whether this server follows the given one.
    fn leads_now(&self, server: ServerId) -> bool {
        self.leading.term.is_none() && self.status.leader.is_some_and(|(leader, _)| leader == server)
    }

    fn wait_for_leader(&mut self, now: Instant) {
        let until = now + self.timing.lost + random_part(&mut self.random, self.timing.lost / 2);
        self.campaign = Campaign::Waiting { until };
    }

    /// Records that the port of another server refuses connections, so its process has ended.
    pub fn server_refused(&mut self, server: ServerId, now: Instant) {
        if self.leads_now(server) && !self.is_leader_dead {
            self.is_leader_dead = true;
            let lease_end = self.heard.map_or(now, |heard| (heard + self.timing.vote_wait()).max(now));
            let until = lease_end + random_part(&mut self.random, self.timing.spread());
            self.campaign = Campaign::Waiting { until };
        }
    }

    /// Returns the leader that this server follows, and its term. `None` if it was not heard for too long.
    pub fn leader(&self, now: Instant) -> Option<(ServerId, u64)> {
        let is_alive = self.heard.is_some_and(|heard| now - heard < self.timing.lost) && !self.is_leader_dead;
        self.announced.or(self.status.leader.filter(|_| self.leading.term.is_none())).filter(|_| is_alive)
    }

    /// Returns the time since a leader was last heard. If this server led itself, returns the time since a majority
    /// last confirmed it.
    pub fn last_contact(&self, now: Instant) -> Option<Duration> {
        self.accepted_at.max(self.last_led(now)).map(|last| now - last)
    }

    /// Returns when a majority last confirmed that this server led and had all confirmed writes.
    pub fn last_led(&self, now: Instant) -> Option<Instant> {
        self.confirmed_at(now).filter(|_| self.leading.is_ready).max(self.led_until)
    }

    /// Answers another server that asks whether this one would vote for it.
    pub fn pre_vote(
        &mut self,
        from: ServerId,
        its_last: Position,
        own_last: Position,
        now: Instant,
    ) -> PreVote {
        let silence = self.heard.map_or(now - self.started, |heard| now - heard);
        let lease_left = self.timing.vote_wait().saturating_sub(silence);
        let has_lost_leader = match self.heard {
            _ if self.status.leads_in.is_some() => self.leading.is_silent,
            _ if self.is_leader_dead => true,
            Some(_) => silence >= self.timing.lost.mul_f64(0.6),
            // A restart forgets the last heartbeat.
            None => lease_left.is_zero(),
        };
        // If several servers ask at the same time, all others support the one with the highest ID. A server with a
        // shorter log cannot win, so it supports another one.
        let is_free = self.promise.is_none_or(|promise| {
            let gives_way = from > promise.to || (promise.to == self.id && its_last > own_last);
            promise.to == from || promise.until <= now || (gives_way && !promise.has_voted)
        });
        if !has_lost_leader || its_last < own_last || !is_free {
            return PreVote::Refused;
        }
        self.promise = Some(Promise { to: from, until: now + self.timing.pre_vote_wait(), has_voted: false });
        if let Campaign::Asking { .. } = self.campaign {
            self.retry_later(now);
        }
        PreVote::Granted { lease_left }
    }

    /// Records the answer of another server to a pre-vote.
    pub fn pre_vote_answered(&mut self, server: ServerId, answer: PreVote, now: Instant) {
        if let (Campaign::Asking { granted, .. }, PreVote::Granted { lease_left }) =
            (&mut self.campaign, answer)
        {
            granted.insert(server, now + lease_left);
        }
    }

    /// Records that a server which would vote for this one has a slow disk.
    pub fn supporter_is_slow(&mut self) {
        if let Campaign::Asking { is_slow, .. } = &mut self.campaign {
            *is_slow = true;
        }
    }

    /// Gives a slow election more time. Returns `false` if this server is no longer a candidate.
    pub fn extend_candidacy(&mut self, now: Instant) -> bool {
        let is_candidate = self.is_candidate();
        if is_candidate {
            self.stand_until(now + self.timing.lost);
        }
        is_candidate
    }

    fn is_candidate(&self) -> bool {
        self.leading.term.is_none() && matches!(self.campaign, Campaign::Standing { .. })
    }

    fn stand_until(&mut self, until: Instant) {
        self.campaign = Campaign::Standing { until };
        self.promise = Some(Promise { to: self.id, until, has_voted: true });
    }

    /// Records how long the test write took. If it was slow, the first attempt is postponed, so that a faster server
    /// can be elected.
    pub fn disk_tested(&mut self, took: Duration, now: Instant) {
        self.is_testing_disk = false;
        match &mut self.campaign {
            Campaign::Asking { is_disk_tested, is_slow, .. }
                if took <= self.timing.lease || self.failures > 0 =>
            {
                *is_disk_tested = true;
                *is_slow |= took > self.timing.slow_write();
            }
            Campaign::Asking { .. } => self.retry_later(now),
            Campaign::Waiting { .. } => self.has_slow_test = self.failures > 0 && took > self.timing.lease,
            Campaign::Standing { .. } => {}
        }
    }

    /// Returns whether to pass the vote request of another server to openraft. If so, the read lease ends, because
    /// openraft may vote for the other server.
    pub fn vote_requested(&mut self, now: Instant) -> bool {
        // The only voter may be an old image, which has forgotten what it has confirmed to the candidate.
        if self.may_read(now) || self.is_alone() {
            return false;
        }
        self.leading.lease_from = Some(now);
        true
    }

    /// Records that this server has voted for another one, which now has time to send its first heartbeat.
    pub fn voted(&mut self, server: ServerId, now: Instant) {
        self.promise =
            Some(Promise { to: server, until: now + self.timing.pre_vote_wait(), has_voted: true });
        self.wait_for_leader(now);
    }

    /// Handles the request of the leader to replace it. Returns whether this server becomes a candidate.
    pub fn take_over(&mut self, now: Instant) -> bool {
        // The request is outdated if the leader has sent heartbeats since.
        let is_silent = self.heard.is_none_or(|heard| now - heard >= self.timing.lease);
        let may_lead = is_silent && self.status.voters.contains(self.id) && self.status.leads_in.is_none();
        if may_lead {
            self.counts.attempts += 1;
            self.campaign = Campaign::Standing { until: now + self.timing.election_wait() };
        }
        may_lead
    }

    /// Handles the report that the leader of a term has resigned in favor of this server. Returns whether this server
    /// becomes a candidate.
    pub fn leader_resigned(&mut self, leader: (ServerId, u64), now: Instant) -> bool {
        // The report is outdated if this server has voted since.
        let may_lead = self.status.leader == Some(leader) && self.status.voters.contains(self.id);
        if may_lead {
            self.counts.attempts += 1;
            self.predecessor = Some(leader);
            self.campaign = Campaign::Standing { until: now + self.timing.election_wait() };
        }
        may_lead
    }

    /// Returns the leader, with its term, that has resigned so that this server is elected in `term`.
    pub fn predecessor(&self, term: u64) -> Option<(ServerId, u64)> {
        self.predecessor.filter(|(_, resigned_in)| resigned_in + 1 == term)
    }

    /// Returns the time at which `next` must run again.
    pub fn due(&self, now: Instant) -> Option<Instant> {
        if self.leading.term.is_some() {
            // A server without peers sends no heartbeats.
            let has_peers = !self.is_alone() || !self.status.learners.is_empty();
            return self.leading.next.filter(|_| has_peers || self.leading.is_silent);
        }
        let campaign = match &self.campaign {
            Campaign::Waiting { until } | Campaign::Standing { until } => Some(*until),
            Campaign::Asking { until, granted, is_disk_tested, .. } => match self.votes_ready_at(granted) {
                None => Some(*until),
                // Otherwise `disk_tested` will change the state.
                Some(ready) => is_disk_tested.then_some(ready),
            },
        };
        // The result of `leader` changes at this time.
        let leader_lost = self.heard.map(|heard| heard + self.timing.lost).filter(|lost| *lost > now);
        campaign.filter(|_| self.status.voters.contains(self.id)).into_iter().chain(leader_lost).min()
    }

    /// Returns the time at which a majority would vote for this server, because their leases have ended.
    fn votes_ready_at(&self, granted: &BTreeMap<ServerId, Instant>) -> Option<Instant> {
        let ready = |id| {
            if id == self.id { Some(Reverse(self.started)) } else { granted.get(&id).copied().map(Reverse) }
        };
        self.status.voters.reached_by_majority(ready).map(|Reverse(ready)| ready)
    }

    /// Returns what to do now.
    pub fn next(&mut self, now: Instant) -> Vec<Action> {
        if self.leading.term.is_some() {
            return self.next_as_leader(now);
        }
        let leader = self.status.leader.filter(|_| std::mem::take(&mut self.must_check_leader));
        if let Some((leader, _)) = leader {
            return vec![Action::Ping(leader)];
        }
        if !self.status.voters.contains(self.id) {
            return vec![];
        }
        if let Some(limit) = self.standby.begin_trial(now) {
            return vec![Action::Trial(limit)];
        }
        let others = self.status.voters.others(self.id);
        match &self.campaign {
            Campaign::Waiting { until } if *until <= now => {
                self.counts.attempts += 1;
                let has_slow_test = std::mem::take(&mut self.has_slow_test);
                self.campaign = Campaign::Asking {
                    until: now + self.timing.pre_vote_wait(),
                    granted: BTreeMap::new(),
                    is_disk_tested: has_slow_test,
                    is_slow: has_slow_test,
                };
                let until = now + self.timing.pre_vote_wait();
                self.promise = Some(Promise { to: self.id, until, has_voted: false });
                // If the disk has not finished the last test write, its result counts for this attempt.
                let needs_test = !has_slow_test && !std::mem::replace(&mut self.is_testing_disk, true);
                let test = needs_test.then_some(Action::TestDisk);
                let is_strict = self.failures < STRICT_ATTEMPTS;
                let ask = |server| Action::AskForVote { server, is_strict };
                test.into_iter().chain(others.into_iter().map(ask)).collect()
            }
            Campaign::Asking { until, granted, is_disk_tested, is_slow } => {
                match self.votes_ready_at(granted) {
                    Some(ready) if *is_disk_tested && ready <= now => {
                        let is_slow = *is_slow && !others.is_empty();
                        self.stand_until(now + self.timing.election_wait());
                        vec![Action::Elect { is_slow }]
                    }
                    None if *until <= now => {
                        self.retry_later(now);
                        vec![]
                    }
                    _ => vec![],
                }
            }
            Campaign::Standing { until } if *until <= now => {
                self.retry_later(now);
                vec![]
            }
            Campaign::Waiting { .. } | Campaign::Standing { .. } => vec![],
        }
    }

    /// Schedules the next attempt. The pause grows, so that two servers do not repeatedly become candidates at the same
    /// time.
    fn retry_later(&mut self, now: Instant) {
        let retry = Backoff::doubling(self.timing.lease, self.timing.lease * 4).with_jitter(0.5, 1.5);
        let until = now + retry.random_pause(self.failures, self.random.f64());
        self.failures += 1;
        self.campaign = Campaign::Waiting { until };
    }
}

fn random_part(random: &mut fastrand::Rng, of: Duration) -> Duration {
    of.mul_f64(random.f64())
}
