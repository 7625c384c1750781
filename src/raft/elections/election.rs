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

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::progress::{Obstacle, Progress, Standby};
use crate::ServerId;
use lictor_io::backoff::Backoff;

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
    fn spread(&self) -> Duration {
        self.lease / 10
    }

    /// Returns the time limit for an election.
    pub fn election_wait(&self) -> Duration {
        self.lease
    }

    /// Returns the duration of a write from which a server may not save its vote within `election_wait`.
    pub(crate) fn slow_write(&self) -> Duration {
        self.election_wait() / 2
    }

    /// Returns how long the response to a heartbeat waits for the disk. It then arrives before the next one is due.
    pub(crate) fn heartbeat_answer_wait(&self) -> Duration {
        self.heartbeat.mul_f64(0.75)
    }

    /// Returns how long a leader that cannot commit sends no heartbeats. This suffices for several elections, or
    /// for the test write of a slow disk.
    fn step_aside_wait(&self) -> Duration {
        self.lost * 4 + Duration::from_secs(6)
    }
}

/// Number of attempts to be elected that need a free file descriptor and large packets. Later ones need neither,
/// because no other server has won.
const STRICT_ATTEMPTS: u32 = 3;

/// The voters of the Raft configuration. While they change, there are two sets, and a decision needs a majority of
/// each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters(pub Vec<BTreeSet<ServerId>>);

impl Voters {
    pub fn contains(&self, server: ServerId) -> bool {
        self.0.iter().any(|voters| voters.contains(&server))
    }

    /// Returns whether these servers can decide.
    pub fn is_majority(&self, servers: &[ServerId]) -> bool {
        self.reached_by_majority(|id| servers.contains(&id).then_some(())).is_some()
    }

    /// Returns all voters except this server.
    fn others(&self, own: ServerId) -> BTreeSet<ServerId> {
        self.0.iter().flatten().copied().filter(|id| *id != own).collect()
    }

    /// Returns the highest value that a majority has reached. Servers without a value count as lower.
    fn reached_by_majority<T: Ord + Copy>(&self, value: impl Fn(ServerId) -> Option<T>) -> Option<T> {
        let reached = self.0.iter().map(|voters| {
            let mut values: Vec<Option<T>> = voters.iter().map(|id| value(*id)).collect();
            values.sort_unstable_by(|a, b| b.cmp(a));
            values.get(voters.len() / 2).copied().flatten()
        });
        reached.min().flatten()
    }
}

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

/// State of a leader.
#[derive(Debug, Default)]
struct Leading {
    term: Option<u64>,
    since: Option<Instant>,
    /// Whether this server has applied the first entry of its term.
    is_ready: bool,
    /// When the last accepted heartbeat to each server was sent. It has renewed that server's lease.
    accepted: BTreeMap<ServerId, Instant>,
    /// When the last answered message of any kind to each server was sent.
    answered: BTreeMap<ServerId, Instant>,
    /// The shortest lease of the servers that have answered. Leases differ while an operator changes `raft_multiplier`.
    shortest_lease: Option<Duration>,
    /// Heartbeats sent before this time do not extend the read lease.
    lease_from: Option<Instant>,
    /// When the unanswered heartbeat or ping to each server was sent.
    sent: BTreeMap<ServerId, Instant>,
    next: Option<Instant>,
    /// Whether this server sends neither heartbeats nor log entries, because no majority answers or the leadership is
    /// being transferred.
    is_silent: bool,
    /// The leadership is being transferred until this time.
    transfer_until: Option<Instant>,
    /// Whether this server has let the others elect a leader, and none has accepted a heartbeat since.
    has_stepped_aside: bool,
    /// Whether another server has a later vote. openraft may not know it yet, because it waits for the disk.
    is_replaced: bool,
    progress: Progress,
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
        }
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
    fn is_alone(&self) -> bool {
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
        if self.may_read(now) {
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
            self.predecessor = Some(leader);
            self.campaign = Campaign::Standing { until: now + self.timing.election_wait() };
        }
        may_lead
    }

    /// Returns the leader, with its term, that has resigned so that this server is elected in `term`.
    pub fn predecessor(&self, term: u64) -> Option<(ServerId, u64)> {
        self.predecessor.filter(|(_, resigned_in)| resigned_in + 1 == term)
    }

    /// Records the answer to a heartbeat or ping. `lease` is the lease of the other server, or `None` if it has not
    /// accepted a heartbeat.
    pub fn answered(&mut self, server: ServerId, lease: Option<Duration>) {
        let Some(sent) = self.leading.sent.remove(&server) else { return };
        self.leading.answered.insert(server, sent);
        if lease.is_some() {
            self.leading.accepted.insert(server, sent);
            self.leading.has_stepped_aside &= self.leading.transfer_until.is_some();
            self.leading.shortest_lease = self.leading.shortest_lease.min(lease).or(lease);
        }
    }

    /// Records that a heartbeat or ping has failed.
    pub fn not_answered(&mut self, server: ServerId) {
        self.leading.sent.remove(&server);
    }

    /// Records that this server has applied the first entry of its term, so that it has all confirmed writes.
    pub fn first_entry_applied(&mut self, term: u64) {
        self.leading.is_ready |= self.leading.term == Some(term);
    }

    /// Returns the term in which this server leads, has all confirmed writes, and reaches a majority.
    pub fn leads_in(&self) -> Option<u64> {
        let Leading { term, is_ready, is_silent, has_stepped_aside, .. } = self.leading;
        term.filter(|_| is_ready && !is_silent && !has_stepped_aside)
    }

    /// Returns whether this server may send heartbeats and log entries.
    pub fn may_replicate(&self) -> bool {
        !self.leading.is_silent
    }

    /// Returns when the last heartbeat was sent that a majority has accepted.
    pub fn confirmed_at(&self, now: Instant) -> Option<Instant> {
        self.leading.term.and_then(|_| self.reached_at(&self.leading.accepted, now))
    }

    fn reached_at(&self, times: &BTreeMap<ServerId, Instant>, now: Instant) -> Option<Instant> {
        let time = |id| if id == self.id { Some(now) } else { times.get(&id).copied() };
        self.status.voters.reached_by_majority(time)
    }

    /// Whether this server leads, and no other one can have been elected yet.
    pub fn may_read(&self, now: Instant) -> bool {
        let is_recent = |confirmed: Instant| {
            self.leading.lease_from.is_some_and(|from| from <= confirmed)
                && now < confirmed + self.read_lease()
        };
        self.leads_in().is_some() && self.confirmed_at(now).is_some_and(is_recent)
    }

    /// Returns how long the leader may answer reads after it has sent a heartbeat to a majority. This is shorter than
    /// the lease, because the clocks of two servers do not run at exactly the same speed.
    fn read_lease(&self) -> Duration {
        let lease = self.leading.shortest_lease.unwrap_or(self.timing.lease).min(self.timing.lease);
        lease.mul_f64(0.9)
    }

    /// Schedules the next heartbeats now if more than half of the read lease has passed. Returns whether it did.
    pub fn renew_early(&mut self, now: Instant) -> bool {
        let ends_soon =
            self.confirmed_at(now).is_some_and(|confirmed| now - confirmed > self.read_lease() / 2);
        let is_due =
            ends_soon && self.leading.sent.is_empty() && self.leading.next.is_some_and(|next| next > now);
        if is_due {
            self.confirm_soon(now);
        }
        is_due
    }

    /// Sends the next heartbeats at once, because a caller waits for their answers.
    pub fn confirm_soon(&mut self, now: Instant) {
        self.leading.next = self.leading.next.map(|next| next.min(now));
    }

    /// Stops heartbeats and reads, because this server is about to resign. If it has not done that within `lease` and
    /// `lost` together, it leads again.
    pub fn begin_transfer(&mut self, now: Instant) {
        self.leading.transfer_until = Some(now + self.timing.lease + self.timing.lost);
        self.leading.is_silent = true;
    }

    /// Returns the progress of this server, if it leads in this term.
    pub fn progress(&mut self, term: u64) -> Option<&mut Progress> {
        (self.leading.term == Some(term)).then_some(&mut self.leading.progress)
    }

    /// Returns why this server cannot commit, if it has led like that for long.
    pub fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        self.leading.progress.problem(now).filter(|_| !self.leading.is_replaced)
    }

    /// Handles the report that another voter could commit. If this leader cannot, it stops heartbeats and reads for a
    /// while, and returns the reason. It writes nothing for that, because its disk may hang.
    pub fn step_aside(&mut self, term: u64, now: Instant) -> Option<Obstacle> {
        let obstacle = self.progress(term)?.successor_found(now)?;
        self.leading.transfer_until = Some(now + self.timing.step_aside_wait());
        self.leading.is_silent = true;
        self.leading.has_stepped_aside = true;
        Some(obstacle)
    }

    /// Ends the leadership of this term, because another server has a later vote. Returns whether that is new.
    pub fn replaced(&mut self, term: u64) -> bool {
        let is_new = self.leading.term == Some(term) && !self.leading.is_replaced;
        self.leading.is_replaced |= is_new;
        self.leading.is_silent |= is_new;
        is_new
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

    fn next_as_leader(&mut self, now: Instant) -> Vec<Action> {
        if self.leading.next.is_some_and(|next| next > now) {
            return vec![];
        }
        self.leading.next = Some(now + self.timing.heartbeat);
        match self.leading.transfer_until {
            _ if self.leading.is_replaced => return vec![],
            Some(until) if now < until => return vec![],
            _ => self.leading.transfer_until = None,
        }
        let answered = self.reached_at(&self.leading.answered, now).max(self.leading.since);
        self.leading.is_silent = answered.is_none_or(|answered| now - answered > self.timing.lost);
        let (is_silent, sent) = (self.leading.is_silent, &mut self.leading.sent);
        // A leader can lose its vote, if it was elected during its own removal.
        let learners = self.status.learners.iter().copied().filter(|learner| *learner != self.id);
        let peers = self.status.voters.others(self.id).into_iter().chain(learners);
        let free: Vec<ServerId> = peers.filter(|peer| !sent.contains_key(peer)).collect();
        sent.extend(free.iter().map(|peer| (*peer, now)));
        let term = self.leading.term.unwrap_or_default();
        let message = |peer| if is_silent { Action::Ping(peer) } else { Action::Heartbeat(peer, term) };
        let mut actions: Vec<Action> = free.into_iter().map(message).collect();
        if is_silent {
            self.leading.progress.majority_lost();
        } else if !self.is_alone() && self.leading.progress.begin_check(now) {
            actions.push(Action::CheckProgress(term));
        }
        actions
    }
}

fn random_part(random: &mut fastrand::Rng, of: Duration) -> Duration {
    of.mul_f64(random.f64())
}
