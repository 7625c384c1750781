//! What a server does before it stops or leaves, so that the others continue without a pause.

use std::time::Duration;

use super::Server;
use crate::clock::now;

/// Time limit for another server to become the leader before this one stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the leader to remove this server from the Raft configuration after it has left.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);
const REMOVAL_INTERVAL: Duration = Duration::from_millis(50);
/// Without a leader for this time, this server has been removed. An election is usually shorter.
const SILENCE_AFTER_REMOVAL: Duration = Duration::from_millis(1_500);

impl Server {
    /// Lets another server lead, because this one will stop. Writes then pause for a shorter time than if the leader
    /// just stopped. Does nothing if this server does not lead, or if there is no other server.
    pub async fn transfer_leadership(&self) {
        if !self.raft.is_leader() || self.raft.peers().len() <= 1 {
            return;
        }
        let error = match tokio::time::timeout(TRANSFER_TIMEOUT, self.raft.transfer_leadership(None)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(_) => "no other server became the leader in time".into(),
        };
        tracing::warn!(
            error,
            "failed to transfer leadership: the other servers elect a leader after this one has stopped"
        );
    }

    /// Waits until the leader has removed this server from the Raft configuration, because this server has left. Does
    /// nothing if this server still leads.
    pub async fn wait_for_removal(&self) {
        let raft = &self.raft;
        let removed = async {
            let is_peer = || raft.servers().iter().any(|server| server.id == raft.id());
            // The leader sends nothing to a removed server, not even the entry that removes it.
            let mut had_leader = now();
            while !raft.is_leader() && is_peer() && now() - had_leader < SILENCE_AFTER_REMOVAL {
                if raft.leader().is_some() {
                    had_leader = now();
                }
                tokio::time::sleep(REMOVAL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(REMOVAL_TIMEOUT, removed).await.is_err() {
            tracing::warn!("this server left, but is still a Raft peer: the leader removes it later");
        }
    }
}
