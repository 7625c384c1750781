//! Checks a leader before openraft gets its message, and answers such checks. [`divergence`](super::divergence) decides.

use std::{net::SocketAddr, time::Duration};

use openraft::{Entry, EntryPayload, LogId, RaftLogReader, Vote};
use tokio::time::{Instant, timeout};

use super::{
    divergence::{DivergenceAction, Doubt, Judge, contradict},
    messages::{Committed, Credentials, Request, Response},
    network::Network,
};
use crate::{Peer, ServerId, Types, elections::election::Voters, stop_reason::StopReason, storage::log::Log};
use lictor_rpc::Lane;

/// The parts of a server that a check needs.
pub struct LeaderCheck<'a> {
    pub network: &'a Network,
    pub consensus: &'a openraft::Raft<Types>,
    pub log: &'a Log,
}

/// The server that has sent a request, as its envelope describes it.
#[derive(Clone, Copy)]
pub struct Origin {
    pub id: ServerId,
    pub process: u64,
    pub address: Option<SocketAddr>,
    pub is_only_voter: bool,
}

/// Time limit for the credentials of a leader. After it, the message is refused.
const CREDENTIALS_WAIT: Duration = Duration::from_secs(2);
const REFUSAL: &str = "the log of this server has diverged from that of the sender";

impl LeaderCheck<'_> {
    /// Checks a message that mentions these entries of the leader's log. An error is a text for the leader.
    pub async fn admit(
        &self,
        leader: Origin,
        vote: Vote<ServerId>,
        entries: &[Option<LogId<ServerId>>],
    ) -> Result<(), String> {
        let Some(doubt) = self.doubt(leader, vote, entries) else { return Ok(()) };
        let address = leader.address.ok_or(REFUSAL)?;
        match Box::pin(self.judge(doubt, leader.id, address)).await {
            DivergenceAction::Follow => return Ok(()),
            DivergenceAction::Refuse => self.network.refusals().add(address, Instant::now()),
            DivergenceAction::StartAgain => {
                // Reads must end at once, although the agent takes a moment to stop.
                let term = self.consensus.server_metrics().borrow().vote.leader_id.term;
                self.network.election().replaced(term);
                self.network.stop(StopReason::LogHasDiverged(address));
                drop(self.consensus.shutdown().await);
            }
        }
        Err(REFUSAL.into())
    }

    /// Returns the credentials of this leader for the server `asker`.
    pub async fn credentials(&self, asker: ServerId, committed: Committed) -> Result<Credentials, String> {
        let has_entries = self.has_entries(committed).await?;
        let mut supporters = self.network.election().supporters(Instant::now());
        supporters.retain(|server| *server != asker);
        Ok(Credentials { has_entries, supporters, recoveries: self.network.recoveries() })
    }

    fn doubt(
        &self,
        leader: Origin,
        vote: Vote<ServerId>,
        entries: &[Option<LogId<ServerId>>],
    ) -> Option<Doubt> {
        if self.network.election().is_alone() {
            return Some(Doubt::OnlyVoter);
        }
        let committed = self.log.committed()?;
        // A deposed leader may have any entries. openraft rejects it.
        let is_current = self.log.vote() <= Some(vote);
        let leadership = Some((leader.process, vote));
        if is_current && entries.iter().flatten().any(|entry| contradict(*entry, committed)) {
            self.network.refusals().contradicting = leadership;
        }
        if self.network.refusals().contradicting == leadership {
            return Some(Doubt::Contradiction);
        }
        if !leader.is_only_voter {
            return None;
        }
        let configuration = self.consensus.server_metrics().borrow().membership_config.clone();
        let newest_voters = configuration.membership().get_joint_config().last()?;
        newest_voters.iter().any(|voter| *voter != leader.id).then_some(Doubt::SelfElected)
    }

    async fn judge(&self, doubt: Doubt, leader: ServerId, address: SocketAddr) -> DivergenceAction {
        // Ask the leader.
        let configuration = self.consensus.server_metrics().borrow().membership_config.clone();
        let voters = configuration.membership().get_joint_config().clone();
        let last = self.log.committed();
        let request = Request::Credentials(Committed {
            last: last.map(Into::into),
            configuration: configuration.log_id().filter(|entry| Some(*entry) <= last).map(Into::into),
            voters: voters.clone(),
        });
        let peer = Peer { address, ..Peer::default() };
        let response =
            timeout(CREDENTIALS_WAIT, self.network.send(leader, &peer, Lane::Control, request)).await;
        let Ok(Ok(Response::Credentials(credentials))) = response else { return DivergenceAction::Refuse };

        // Compare the response with the state of this server.
        let now = Instant::now();
        let election = self.network.election();
        let follows_other = election.leader(now).is_some_and(|(current, _)| current != leader);
        let judge = Judge {
            id: self.network.id(),
            voters: Voters(voters),
            has_other_leader: follows_other || election.may_read(now),
            recoveries: self.network.recoveries(),
        };
        judge.verdict(doubt, &credentials)
    }

    /// See [`Credentials::has_entries`].
    async fn has_entries(&self, committed: Committed) -> Result<Option<bool>, String> {
        let Some(last) = committed.last.map(LogId::from) else { return Ok(Some(true)) };
        let purged = self.log.purged();
        if let Some(purged) = purged.filter(|purged| last.index <= purged.index) {
            if last == purged || contradict(last, purged) {
                return Ok(Some(last == purged));
            }
            // A leader that has removed the asker has changed its voters after those entries. An image still has its old voters.
            return Ok((self.log.voters_changed_at() > last.index).then_some(true));
        }
        // An image can reuse log IDs, but it has no entry with the later voters.
        let configuration = committed.configuration.map(LogId::from);
        if let Some(configuration) = configuration.filter(|entry| entry.index >= self.log.indexes().start) {
            let has_voters = |entry: Entry<Types>| match entry.payload {
                EntryPayload::Membership(own) => *own.get_joint_config() == committed.voters,
                EntryPayload::Blank | EntryPayload::Normal(_) => false,
            };
            if !self.entry(configuration).await?.is_some_and(has_voters) {
                return Ok(Some(false));
            }
        }
        Ok(Some(self.entry(last).await?.is_some()))
    }

    async fn entry(&self, id: LogId<ServerId>) -> Result<Option<Entry<Types>>, String> {
        if !self.log.indexes().contains(&id.index) {
            return Ok(None);
        }
        let entries = self.log.clone().try_get_log_entries(id.index..=id.index).await;
        Ok(entries.map_err(|error| error.to_string())?.pop().filter(|entry| entry.log_id == id))
    }
}
