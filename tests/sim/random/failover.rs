//! The rules for the name of `solo` without a datacenter, which has a failover. They have no I/O.
//!
//! The [model](super::model) judges what an agent returns for `solo` in each datacenter. These rules build on those answers:
//!
//! 1. The name has the local instance while the agent returns that. Otherwise it has the one of the other datacenter.
//! 2. An agent that sees more than half of the members prefers the other datacenter to a host that has been dead for 30 s.
//! 3. An agent that has been cut off with a minority for 90 s keeps the local instance.

use hickory_proto::op::ResponseCode;

use super::{
    facts::Facts,
    knowledge::{hears_false_failure, sees},
    model::{LIMIT, Model},
};
use crate::{api::Answer, exceptions::Exception};

/// The milliseconds for which the answers of an agent may disagree, because one of them can take 5 s.
const DISAGREEMENT_MAX: u64 = 6000;
/// The milliseconds in which an agent notices that it is cut off. It declares failures slowly, because no member confirms them.
const ISOLATION: u64 = 3 * LIMIT;

/// What one agent has answered since it started or continued.
#[derive(Default)]
pub struct Failover {
    /// The last answer for its own datacenter. `None` if the query has failed.
    local: Option<Answer>,
    /// The last answer for the other datacenter. `None` if the query has failed.
    remote: Option<Answer>,
    wrong_since: Option<u64>,
    /// Since when it sees most members, while the host of the local instance is dead.
    knowable_since: Option<u64>,
    /// Why it may not know of that death.
    obstacle: Option<Exception>,
    /// When its gossip last had a reason to list that host as failed.
    doubted_at: Option<u64>,
    /// Since when it is cut off with a minority.
    minority_since: Option<u64>,
}

impl Failover {
    /// Notes an answer for `solo` in one datacenter.
    pub fn follow(&mut self, is_local: bool, answer: Option<Answer>) {
        let last = if is_local { &mut self.local } else { &mut self.remote };
        *last = answer.filter(|answer| matches!(answer.code, ResponseCode::NoError | ResponseCode::NXDomain));
    }

    /// Judges an answer of the agent `at` for the name with the failover. `host` has the local instance.
    pub fn judge(
        &mut self,
        now: u64,
        model: &Model,
        at: usize,
        host: usize,
        answer: Option<&Answer>,
    ) -> Result<(), String> {
        let facts = model.facts();
        let is_dead = !facts.hosts[host].responds;
        let must_fail_over = is_dead && sees_most_members(facts, at);
        self.obstacle = must_fail_over.then(|| model.death_obstacle(at, host)).flatten();
        let is_knowable = must_fail_over && self.obstacle.is_none();
        self.knowable_since = is_knowable.then(|| self.knowable_since.unwrap_or(now));
        self.minority_since = is_in_minority(facts, at).then(|| self.minority_since.unwrap_or(now));
        let may_lack_key = model.may_miss_key(at) || model.may_miss_key(host);
        if is_dead || !sees(facts, at, host) || hears_false_failure(facts, at, host) || may_lack_key {
            self.doubted_at = Some(now);
        }

        let is_wrong = !self.accepts(now, answer, is_dead);
        self.wrong_since = is_wrong.then(|| self.wrong_since.unwrap_or(now));
        if self.wrong_since.is_some_and(|since| since + DISAGREEMENT_MAX < now) {
            return Err(format!(
                "it returns {answer:?}, but has {:?} here and {:?} there",
                self.local, self.remote
            ));
        }
        Ok(())
    }

    fn accepts(&self, now: u64, answer: Option<&Answer>, is_dead: bool) -> bool {
        // The model has judged whether a query for one datacenter may fail.
        let Some(local) = &self.local else { return true };
        let is_from = |source: &Answer| answer.is_some_and(|answer| answer.addresses == source.addresses);
        if local.addresses.is_empty() {
            return self.remote.as_ref().is_none_or(is_from);
        }

        // Only a stale answer can be the last resort.
        let is_doubted = local.is_stale && self.doubted_at.is_some_and(|time| now < time + LIMIT);
        if !is_doubted || self.minority_since.is_some_and(|since| since + ISOLATION <= now) {
            return is_from(local);
        }
        let Some(remote) = &self.remote else {
            return answer.is_some_and(|answer| !answer.addresses.is_empty());
        };
        if remote.addresses.is_empty() {
            return is_from(local);
        }
        if is_from(remote) {
            return is_dead || Exception::UnreliableGossip.excuses(true);
        }
        let is_overdue = self.knowable_since.is_some_and(|since| since + LIMIT <= now);
        is_from(local) && !is_overdue && self.obstacle.is_none_or(|obstacle| obstacle.excuses(true))
    }
}

/// Returns whether an agent reaches at most half of the running members, even through others.
fn is_in_minority(facts: &Facts, at: usize) -> bool {
    let running = || facts.agents(&facts.hosts[at].datacenter).filter(|other| facts.hosts[*other].responds);
    let is_reached = |other: &usize| facts.reached_members(at).any(|relay| facts.has_gossip(relay, *other));
    2 * running().filter(is_reached).count() <= running().count()
}

fn sees_most_members(facts: &Facts, at: usize) -> bool {
    let agent = &facts.hosts[at];
    let seen = facts.reached_members(at).filter(|other| facts.hosts[*other].has_good_network());
    agent.has_good_network() && 2 * seen.count() > facts.agents(&agent.datacenter).count()
}
