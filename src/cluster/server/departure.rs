//! What a server does before it stops or leaves, so that the others continue without a pause.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Server;
use crate::time::clock::now;
use lictor_io::pace::QUICK;

/// Time limit for another server to become the leader before this one stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the leader to remove this server from the Raft configuration after it has left.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// This server counts as removed once the others have had a leader for this long without it receiving a heartbeat. A shorter
/// gap is normal after an election.
const SILENCE_AFTER_REMOVAL: Duration = Duration::from_millis(1_500);

/// Why the datacenter still needs a server that has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StillNeeded {
    #[error("this is the only voting server, so the datacenter has no leader until it starts again")]
    OnlyVoter,
    #[error(
        "no leader has removed this server from the Raft peers, so the others may lack a quorum until it starts again"
    )]
    NotRemoved,
}

impl Server {
    /// Lets another server lead, because this one will stop. Writes then pause for a shorter time than if the leader
    /// just stopped. Does nothing if this server does not lead, or if there is no other server.
    pub async fn transfer_leadership(&self) {
        if !self.raft.is_leader() || self.raft.peers().len() <= 1 {
            return;
        }
        let error = match timeout(TRANSFER_TIMEOUT, self.raft.transfer_leadership(None)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => "no other server became the leader in time".into(),
        };
        tracing::warn!(
            error,
            "failed to transfer leadership: the other servers elect a leader after this one has stopped"
        );
    }

    /// Waits until the leader has removed this server from the Raft configuration, because this server has left.
    /// [`Server::still_needed`] has the result.
    pub async fn wait_for_removal(&self) {
        let wait = async || {
            timeout(REMOVAL_TIMEOUT, self.vote_until_removed()).await.unwrap_or_else(|_| {
                tracing::warn!("{}", StillNeeded::NotRemoved);
                Err(StillNeeded::NotRemoved)
            })
        };
        self.departure.get_or_init(wait).await;
    }

    /// Returns why the datacenter needs this server although it has left.
    pub fn still_needed(&self) -> Option<StillNeeded> {
        self.departure.get()?.err()
    }

    /// The leader sends nothing to a removed server, not even the entry that removes it. Its silence may also mean that the
    /// others need this server for an election, so this asks them.
    async fn vote_until_removed(&self) -> Result<(), StillNeeded> {
        let raft = &self.raft;
        let mut excluded_since = None;
        while raft.servers().iter().any(|server| server.id == raft.id()) {
            if !raft.servers().iter().any(|server| server.votes && server.id != raft.id()) {
                return Err(StillNeeded::OnlyVoter);
            }
            // A leader does not remove itself, and this server may have been elected again.
            if raft.is_leader() {
                let _is_repeated = raft.transfer_leadership(None).await;
            }
            let is_excluded =
                raft.leader().is_none() && self.poll_all().await.has_leader() && raft.leader().is_none();
            excluded_since = is_excluded.then(|| excluded_since.unwrap_or_else(now));
            if excluded_since.is_some_and(|since| now() - since >= SILENCE_AFTER_REMOVAL) {
                break;
            }
            sleep(QUICK).await;
        }
        Ok(())
    }
}
