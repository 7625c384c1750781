//! Decides whether the leader believes a failure that gossip reports. It pings the member over TCP, and some client
//! agents that are alive. It doubts the failure only with evidence: the member responds, or almost no client agent
//! does. The member's health check then keeps its status. This file does no I/O.
//!
//! ```text
//! alive ─fails─> unchecked ─pings: no evidence──────────────────────────────────────────> confirmed
//!   ^               └──────pings: evidence─> unconfirmed ─evidence ends, timeout, operator──┘
//!   └────────────────────────recovers────────────┘
//! ```
//!
//! A confirmed failure is never doubted again, so a dead host never returns to DNS.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use lictor_catalog::Key;
use lictor_gossip::PingOutcome;

/// Settings of the detection. It is off if any of them is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MassFailure {
    /// Percentage of the members that must be exceeded for a mass failure.
    pub percent: u32,
    /// Minimum number of failed members for a mass failure.
    pub members_min: usize,
    /// Time without a further failure after which all failures are confirmed.
    pub confirm_after: Duration,
}

/// The leader is cut off if it reaches at most this percentage of the client agents.
const REACHED_PERCENT_MAX: usize = 10;
/// Maximum number of failed members that are pinged in one round. Further ones count as not responding.
const FAILED_PINGS_MAX: usize = 96;
/// Number of living client agents that are pinged in one round, to estimate how many the leader reaches.
const SAMPLE_SIZE: usize = 32;
/// Pause between two rounds of pings while failures are unconfirmed.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// Time for which failures stay unconfirmed after the leader reaches client agents again, so that gossip can find the
/// others.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
/// Failures stay unconfirmed for at most this many times `confirm_after`, even if more members fail.
const UNCONFIRMED_PERIODS_MAX: u32 = 6;

impl Default for MassFailure {
    fn default() -> Self {
        MassFailure { percent: 30, members_min: 10, confirm_after: Duration::from_secs(300) }
    }
}

impl MassFailure {
    fn is_off(&self) -> bool {
        self.percent == 0 || self.members_min == 0 || self.confirm_after.is_zero()
    }

    /// Returns whether `failed` failures are a mass failure, if `alive` members are left.
    fn is_mass_failure(&self, failed: usize, alive: usize) -> bool {
        failed >= self.members_min && failed * 100 > (failed + alive) * self.percent as usize
    }
}

/// Failures that are not confirmed yet.
#[derive(Debug)]
pub struct MassFailureDetector {
    settings: MassFailure,
    failures: BTreeMap<Key, Failure>,
    /// The pings that are in progress.
    round: Option<Round>,
    next_round: Option<Instant>,
    /// When a round last found that the leader is cut off. `None` after all failures of that time have ended.
    cut_off_at: Option<Instant>,
    random: fastrand::Rng,
}

/// The members as gossip and the catalog know them.
#[derive(Debug, Default)]
pub struct Census {
    /// Number of members that are alive.
    pub alive: usize,
    /// The client agents among them.
    pub clients: Vec<Key>,
}

/// Members whose state has changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StatusChanges {
    pub unconfirmed: Vec<Key>,
    /// Failures that are confirmed after they were unconfirmed.
    pub confirmed: Vec<Key>,
    /// Failures that are confirmed by their first round of pings.
    pub certain: Vec<Key>,
}

#[derive(Debug)]
struct Failure {
    is_client: bool,
    /// The outcome of its ping in the last round. `None` if it was not pinged.
    outcome: Option<PingOutcome>,
    /// `None` until the first round of pings has ended.
    doubt: Option<Doubt>,
}

#[derive(Clone, Copy, Debug)]
struct Doubt {
    since: Instant,
    /// Time of the last failure that followed this one closely.
    last_failure: Instant,
}

#[derive(Debug)]
struct Round {
    /// The failures about which this round decides.
    failed: BTreeSet<Key>,
    sample: Vec<Key>,
    /// Number of members that gossip considered alive at the start.
    alive: usize,
    /// Number of client agents among them.
    alive_clients: usize,
}

impl MassFailureDetector {
    pub fn new(settings: MassFailure, seed: u64) -> MassFailureDetector {
        let (failures, random) = (BTreeMap::new(), fastrand::Rng::with_seed(seed));
        MassFailureDetector { settings, failures, round: None, next_round: None, cut_off_at: None, random }
    }

    pub fn settings(&self) -> MassFailure {
        self.settings
    }

    /// Records the failure of a healthy member.
    pub fn member_failed(&mut self, key: &Key, is_client: bool, now: Instant) {
        if !self.settings.is_off() {
            self.failures.insert(key.clone(), Failure { is_client, outcome: None, doubt: None });
            self.next_round = Some(now);
        }
    }

    /// Removes a member that is alive again or has left.
    pub fn member_recovered(&mut self, key: &str) {
        self.failures.remove(key);
        if let Some(round) = &mut self.round {
            round.failed.remove(key);
        }
        if self.failures.is_empty() {
            (self.next_round, self.cut_off_at) = (None, None);
        }
    }

    /// Returns the time at which the next round of pings must start. `None` while one is in progress.
    pub fn due(&self) -> Option<Instant> {
        self.next_round.filter(|_| self.round.is_none())
    }

    /// Starts a round, and returns the members to ping. Its outcome must be passed to
    /// [`MassFailureDetector::finish_round`].
    pub fn start_round(&mut self, mut census: Census) -> Vec<Key> {
        let mut failed: Vec<(&Key, &Failure)> = self.failures.iter().collect();
        self.random.shuffle(&mut failed);
        failed.sort_by_key(|(_, failure)| {
            (failure.outcome != Some(PingOutcome::Responds), failure.doubt.is_some())
        });
        let alive_clients = census.clients.len();
        let may_be_cut_off =
            self.cut_off_at.is_some() || alive_clients + failed.len() >= self.settings.members_min;
        self.random.shuffle(&mut census.clients);
        census.clients.truncate(if may_be_cut_off { SAMPLE_SIZE } else { 0 });
        let pinged = failed.iter().take(FAILED_PINGS_MAX).map(|(key, _)| *key).chain(&census.clients);
        let pinged = pinged.cloned().collect();
        let failed = self.failures.keys().cloned().collect();
        self.round = Some(Round { failed, sample: census.clients, alive: census.alive, alive_clients });
        self.next_round = None;
        pinged
    }

    /// Decides about the failures of a round. `burst` is the longest time between two failures that have the same cause.
    pub fn finish_round(
        &mut self,
        outcomes: &BTreeMap<Key, PingOutcome>,
        burst: Duration,
        now: Instant,
    ) -> StatusChanges {
        let mut changes = StatusChanges::default();
        let Some(round) = self.round.take() else { return changes };
        let responds = |key: &Key| outcomes.get(key) == Some(&PingOutcome::Responds);
        if self.is_cut_off(&round, responds) {
            self.cut_off_at = Some(now);
        }
        self.cut_off_at.take_if(|at| now >= *at + RECOVERY_TIME);
        let is_new = |key| self.failures.get(key).is_some_and(|failure: &Failure| failure.doubt.is_none());
        let (has_new, confirm_after) = (round.failed.iter().any(is_new), self.settings.confirm_after);
        for key in round.failed {
            let Some(failure) = self.failures.get_mut(&key) else { continue };
            failure.outcome = outcomes.get(&key).copied();
            let has_evidence = responds(&key) || (failure.is_client && self.cut_off_at.is_some());
            match &mut failure.doubt {
                None if has_evidence => {
                    failure.doubt = Some(Doubt { since: now, last_failure: now });
                    changes.unconfirmed.push(key);
                }
                None => changes.certain.push(key),
                Some(doubt) => {
                    // A leader that is cut off from thousands of members notices their failures one by one.
                    if has_new && now <= doubt.last_failure + burst {
                        doubt.last_failure = now;
                    }
                    let latest = doubt.since + confirm_after.saturating_mul(UNCONFIRMED_PERIODS_MAX);
                    if !has_evidence || now >= latest.min(doubt.last_failure + confirm_after) {
                        changes.confirmed.push(key);
                    }
                }
            }
        }
        self.next_round.get_or_insert(now + ROUND_PAUSE);
        changes.certain.iter().chain(&changes.confirmed).for_each(|key| self.member_recovered(key));
        self.next_round.take_if(|_| self.failures.is_empty());
        changes
    }

    /// Returns whether the leader reaches almost no client agent, of enough for a mass failure.
    fn is_cut_off(&self, round: &Round, responds: impl Fn(&Key) -> bool) -> bool {
        let sampled = round.sample.iter().filter(|key| responds(key)).count();
        let alive_reached =
            (round.alive_clients * sampled).checked_div(round.sample.len()).unwrap_or(round.alive_clients);
        let is_client = |key: &&Key| self.failures.get(*key).is_some_and(|failure| failure.is_client);
        let failed = round.failed.iter().filter(is_client);
        let reached = alive_reached + failed.clone().filter(|key| responds(key)).count();
        let clients = round.alive_clients + failed.count();
        let others = round.alive.saturating_sub(round.alive_clients);
        // Members that an operator confirms or removes do not end the doubts about the others.
        let are_many =
            self.cut_off_at.is_some() || self.settings.is_mass_failure(clients - reached, reached + others);
        clients > 0 && are_many && reached * 100 <= clients * REACHED_PERCENT_MAX
    }

    /// Returns whether a failure waits for its first round of pings.
    pub fn is_unchecked(&self, key: &str) -> bool {
        self.failures.get(key).is_some_and(|failure| failure.doubt.is_none())
    }

    pub fn is_unconfirmed(&self, key: &str) -> bool {
        self.failures.get(key).is_some_and(|failure| failure.doubt.is_some())
    }

    /// Returns whether most hosts with unconfirmed failures are silent over TCP, too. If they respond, or refuse the
    /// connection, their programs may still run.
    pub fn holds_back_silent_hosts(&self) -> bool {
        let doubted = self.failures.values().filter(|failure| failure.doubt.is_some());
        let outcomes = doubted.filter_map(|failure| failure.outcome);
        2 * outcomes.clone().filter(|outcome| *outcome == PingOutcome::Silent).count() > outcomes.count()
    }

    /// Returns the members with unconfirmed failures, sorted by name.
    pub fn unconfirmed(&self) -> Vec<Key> {
        self.failures.keys().filter(|key| self.is_unconfirmed(key)).cloned().collect()
    }

    /// Confirms failures. Returns those that were unconfirmed.
    pub fn confirm(&mut self, mut keys: Vec<Key>) -> Vec<Key> {
        keys.retain(|key| self.is_unconfirmed(key));
        keys.iter().for_each(|key| self.member_recovered(key));
        keys
    }
}
