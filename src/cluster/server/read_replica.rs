//! Warns if a server votes although it has the setting `read_replica`. The leader takes no vote from a running server,
//! because the datacenter would tolerate fewer failures.

use super::Server;

impl Server {
    /// Returns a warning with advice if this server should be a read replica, but votes.
    pub(crate) fn unwanted_vote(&self) -> Option<String> {
        if !self.identity.is_read_replica {
            return None;
        }
        let voters = Vec::from_iter(self.raft.servers().into_iter().filter(|server| server.votes));
        let own = voters.iter().find(|server| server.id == self.raft.id())?;
        let advice = match voters.len() {
            1 => "remove the key, because no other server votes".into(),
            2 | 3 => "remove the key, or add another voter first".into(),
            _ => format!(
                "remove the key, or run `lictor operator raft remove-peer -address={}`, after which it returns without a vote",
                own.peer.address
            ),
        };
        // After an outage, the leader gives the vote back only if fewer servers vote than this one expects.
        let is_permanent = voters.len() as u64 <= self.identity.bootstrap_expect.max(1);
        let until =
            if is_permanent { "" } else { " until autopilot removes it during an outage or a long restart" };
        Some(format!("this server has read_replica, but keeps the vote that it already has{until}; {advice}"))
    }

    /// Logs the warning if it differs from the last one.
    pub(super) fn warn_of_unwanted_vote(&self, logged: &mut Option<String>) {
        let warning = self.unwanted_vote();
        if let Some(text) = warning.as_ref().filter(|_| warning != *logged) {
            tracing::warn!("{text}");
        }
        *logged = warning;
    }
}
