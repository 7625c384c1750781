//! The rules for the name of `solo` without a datacenter, which has a failover. They have no I/O.
//!
//! The [model](super::model) judges what an agent returns for `solo` in each datacenter. These rules build on those answers:
//!
//! 1. The name has the local instance while the agent returns that. Otherwise it has the one of the other datacenter.
//! 2. An agent that sees more than half of the members prefers the other datacenter to a host that has been dead for 30 s.

use hickory_proto::op::ResponseCode;

use super::{facts::Facts, model::LIMIT};
use crate::{api::Answer, exceptions::Exception};

/// The milliseconds for which the answers of an agent may disagree, because one of them can take 5 s.
const DISAGREEMENT_MAX: u64 = 6000;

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
        facts: &Facts,
        at: usize,
        host: usize,
        answer: Option<&Answer>,
    ) -> Result<(), String> {
        let is_knowable = !facts.hosts[host].responds && sees_most_members(facts, at);
        self.knowable_since = is_knowable.then(|| self.knowable_since.unwrap_or(now));

        let is_wrong = !self.accepts(now, answer);
        self.wrong_since = is_wrong.then(|| self.wrong_since.unwrap_or(now));
        if self.wrong_since.is_some_and(|since| since + DISAGREEMENT_MAX < now) {
            return Err(format!(
                "it returns {answer:?}, but has {:?} here and {:?} there",
                self.local, self.remote
            ));
        }
        Ok(())
    }

    fn accepts(&self, now: u64, answer: Option<&Answer>) -> bool {
        // The model has judged whether a query for one datacenter may fail.
        let Some(local) = &self.local else { return true };
        let is_from = |source: &Answer| answer.is_some_and(|answer| answer.addresses == source.addresses);
        if local.addresses.is_empty() {
            return self.remote.as_ref().is_none_or(is_from);
        }

        // A stale answer with a dead host is the last resort.
        let remote = self.remote.as_ref().filter(|remote| !remote.addresses.is_empty());
        match (remote, self.knowable_since) {
            (Some(remote), Some(since)) if local.is_stale => {
                let is_recent = now < since + LIMIT;
                is_from(remote)
                    || is_from(local) && (is_recent || Exception::LastResortBeforeFailover.excuses(true))
            }
            _ => is_from(local),
        }
    }
}

fn sees_most_members(facts: &Facts, at: usize) -> bool {
    let agent = &facts.hosts[at];
    let seen = facts.reached_members(at).filter(|other| facts.hosts[*other].has_good_network());
    agent.has_good_network() && 2 * seen.count() > facts.agents(&agent.datacenter).count()
}
