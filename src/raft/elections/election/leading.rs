//! Decides what a leader sends, whether it may answer reads, and when it steps aside.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{Action, Election};
use crate::{
    ServerId,
    elections::progress::{Obstacle, Progress},
};

/// State of a leader.
#[derive(Debug, Default)]
pub(super) struct Leading {
    pub term: Option<u64>,
    pub since: Option<Instant>,
    /// Whether this server has applied the first entry of its term.
    pub is_ready: bool,
    /// When the last accepted heartbeat to each server was sent. It has renewed that server's lease.
    pub accepted: BTreeMap<ServerId, Instant>,
    /// When the last answered message of any kind to each server was sent.
    pub answered: BTreeMap<ServerId, Instant>,
    /// The shortest lease of the servers that have answered. Leases differ while an operator changes `raft_multiplier`.
    pub shortest_lease: Option<Duration>,
    /// Heartbeats sent before this time do not extend the read lease.
    pub lease_from: Option<Instant>,
    /// When the unanswered heartbeat or ping to each server was sent.
    pub sent: BTreeMap<ServerId, Instant>,
    pub next: Option<Instant>,
    /// Whether this server sends neither heartbeats nor log entries, because no majority answers or the leadership is
    /// being transferred.
    pub is_silent: bool,
    /// The leadership is being transferred until this time.
    pub transfer_until: Option<Instant>,
    /// Whether this server has let the others elect a leader, and none has accepted a heartbeat since.
    pub has_stepped_aside: bool,
    /// Whether another server has a later vote. openraft may not know it yet, because it waits for the disk.
    pub is_replaced: bool,
    pub progress: Progress,
}

impl Election {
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

    /// Returns the time since this leader has sent the last heartbeat or ping that a voter has answered. `None` if this
    /// server does not lead, or the other one has no vote.
    pub fn time_since_answer(&self, server: ServerId, now: Instant) -> Option<Duration> {
        let since = self.leading.since.filter(|_| self.status.voters.contains(server))?;
        Some(now - self.leading.answered.get(&server).copied().unwrap_or(since))
    }

    /// Returns the other servers that answer the heartbeats of this leader.
    pub fn answering(&self, now: Instant) -> Vec<ServerId> {
        let recent = self.leading.answered.iter().filter(|(_, sent)| now - **sent < self.timing.lost);
        recent.map(|(server, _)| *server).collect()
    }

    /// Returns the voters that accept the heartbeats of this leader, including itself. It is empty without a majority.
    pub fn supporters(&self, now: Instant) -> Vec<ServerId> {
        if !self.may_read(now) {
            return Vec::new();
        }
        let recent = self.leading.accepted.iter().filter(|(_, sent)| now - **sent < self.timing.lost);
        let servers = recent.map(|(server, _)| *server).chain([self.id]);
        servers.filter(|server| self.status.voters.contains(*server)).collect()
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

    /// Returns why this leader cannot commit, if that has lasted long enough to be a problem.
    pub fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        self.leading.progress.problem(now).filter(|_| !self.leading.is_replaced)
    }

    /// Handles the report that another voter could commit. If this leader cannot, it stops heartbeats and reads for a
    /// while, and returns the reason. It writes nothing for that, because its disk may hang.
    pub fn step_aside(&mut self, term: u64, now: Instant) -> Option<Obstacle> {
        if self.leading.term != Some(term) {
            return None;
        }
        let obstacle = self.leading.progress.successor_found(&mut self.stall_handovers, now)?;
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

    pub(super) fn next_as_leader(&mut self, now: Instant) -> Vec<Action> {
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
