//! Decides what a server does about a leader whose log may have diverged from its own. This file does no I/O.
//!
//! Raft assumes that no disk goes back in time. But an image from the time when a server was the only voter elects itself, with
//! any term, and can reuse log IDs. Terms therefore decide nothing here. A server in [`Doubt`] asks the leader for
//! [`Credentials`] before openraft sees the message.

use std::{net::SocketAddr, time::Duration};

use openraft::{LogId, Vote};
use tokio::time::Instant;

use super::messages::Credentials;
use crate::{ServerId, elections::election::Voters};

/// Why a server does not simply follow a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// This server is the only voter of its log, so no other one can have been elected.
    OnlyVoter,
    /// The leader's log contradicts a committed entry.
    Contradiction,
    /// The leader is the only voter of its log, but this server knows other voters.
    SelfElected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergenceAction {
    Follow,
    Refuse,
    /// Move the log aside, and join as a new server.
    StartAgain,
}

/// The state of the server that judges a leader.
pub struct Judge {
    pub id: ServerId,
    pub voters: Voters,
    pub has_other_leader: bool,
    /// See [`Credentials::recoveries`].
    pub recoveries: u64,
}

/// The leaders that this server has refused.
#[derive(Default)]
pub struct Refusals {
    /// The process and the vote of the last leader that has contradicted a committed entry. Its heartbeats may not show that.
    pub contradicting: Option<(u64, Vote<ServerId>)>,
    current: Option<Refusal>,
}

struct Refusal {
    leader: SocketAddr,
    first: Instant,
    last: Instant,
}

/// Refusals are a problem once they have lasted this long, and until none has happened for this long.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

impl Judge {
    pub fn verdict(&self, doubt: Doubt, leader: &Credentials) -> DivergenceAction {
        // If the leader cannot compare the logs any more, only a server without a vote takes the risk. One that has left
        // still has the joint configuration that removes it.
        let votes = self.voters.0.last().is_some_and(|newest| newest.contains(&self.id));
        let loses_nothing = leader.has_entries.unwrap_or(!votes);
        // The servers that an operator has given up with a recovery must not undo it.
        let is_superseded = leader.recoveries < self.recoveries;
        match doubt {
            Doubt::OnlyVoter if leader.supporters.len() > 1 && !is_superseded => DivergenceAction::StartAgain,
            Doubt::Contradiction if self.voters.is_majority(&leader.supporters) => {
                DivergenceAction::StartAgain
            }
            Doubt::SelfElected if loses_nothing && !self.has_other_leader => DivergenceAction::Follow,
            _ => DivergenceAction::Refuse,
        }
    }
}

impl Refusals {
    pub fn add(&mut self, leader: SocketAddr, now: Instant) {
        let first = self.recent(now).map_or(now, |refusal| refusal.first);
        self.current = Some(Refusal { leader, first, last: now });
    }

    /// Returns the address of a leader that this server keeps refusing.
    pub fn lasting(&self, now: Instant) -> Option<SocketAddr> {
        let refusal = self.recent(now)?;
        (refusal.last - refusal.first >= REFUSAL_TIME).then_some(refusal.leader)
    }

    fn recent(&self, now: Instant) -> Option<&Refusal> {
        self.current.as_ref().filter(|refusal| now - refusal.last < REFUSAL_TIME)
    }
}

/// Returns whether no log can have both entries, because terms never decrease within a log.
pub fn contradict(one: LogId<ServerId>, other: LogId<ServerId>) -> bool {
    one.leader_id != other.leader_id && one.leader_id.cmp(&other.leader_id) != one.index.cmp(&other.index)
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::{DivergenceAction::*, Doubt::*, *};

    #[test]
    fn server_gives_up_its_log_only_for_an_elected_leader() {
        // Server 1 judges server 2.
        for (doubt, voters, supporters, has_entries, expected) in [
            (OnlyVoter, vec![1], vec![2, 3], Some(true), StartAgain),
            (OnlyVoter, vec![1], vec![2], Some(false), Refuse),
            (OnlyVoter, vec![1], vec![], Some(true), Refuse),
            (Contradiction, vec![1, 2, 3], vec![2, 3], Some(false), StartAgain),
            (Contradiction, vec![1, 2, 3], vec![2, 4, 5], Some(false), Refuse),
            (SelfElected, vec![1, 2, 3], vec![2], Some(true), Follow),
            (SelfElected, vec![1, 2, 3], vec![2], Some(false), Refuse),
            (SelfElected, vec![1, 2, 3], vec![2], None, Refuse),
            (SelfElected, vec![2, 3], vec![2], None, Follow),
        ] {
            let voters = Voters(vec![voters.into_iter().collect()]);
            let judge = Judge { id: 1, voters, has_other_leader: false, recoveries: 0 };
            let leader = Credentials { has_entries, supporters, recoveries: 0 };
            assert_eq!(judge.verdict(doubt, &leader), expected, "{doubt:?} {leader:?}");
        }
    }

    #[test]
    fn server_that_has_left_follows_an_only_voter_with_a_compacted_log() {
        let voters = Voters(vec![[1, 2, 3].into(), [2, 3].into()]);
        let judge = Judge { id: 1, voters, has_other_leader: false, recoveries: 0 };
        assert_eq!(judge.verdict(SelfElected, &Credentials::default()), Follow);
    }

    #[test]
    fn entries_contradict_each_other_if_their_terms_would_decrease() {
        let entry = |term, index| LogId::new(CommittedLeaderId::new(term, 1), index);
        for (term, expected) in [(1, [false, true, true]), (2, [false; 3]), (3, [true, true, false])] {
            assert_eq!([4, 5, 6].map(|index| contradict(entry(term, index), entry(2, 5))), expected);
        }
    }
}
