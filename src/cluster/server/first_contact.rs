//! Holds the requests of an only voter that meets unknown servers of its datacenter. It may be an old image, and client agents
//! find it before their leader does.

use std::{future::pending, sync::Arc, time::Duration};

use super::Server;
use crate::{server_choice::announced_id, server_view::ServerView};
use lictor_gossip::{Member, Status};

/// Time for another leader to reach this server. After it, this server handles requests again.
const CONTACT_WAIT: Duration = Duration::from_secs(3);

impl Server {
    /// Pauses requests if this is the only voter, and the first servers that it meets are not its peers. Never returns.
    pub(super) async fn watch_first_contact(self: Arc<Self>) {
        let mut members = self.members.clone();
        let view = ServerView::new(members.clone());
        let is_other =
            |member: &&Arc<Member>| member.status == Status::Alive && member.name != self.identity.node_name;
        loop {
            let others = Vec::from_iter(view.get().values().filter(is_other).cloned());
            if self.raft.peers().len() == 1
                && others.iter().any(|member| self.has_data_from_elsewhere(member))
            {
                self.router.pause_once(CONTACT_WAIT);
            }
            if !others.is_empty() || members.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Returns whether a server has a catalog of this datacenter, although it is not in the Raft configuration.
    fn has_data_from_elsewhere(&self, member: &Member) -> bool {
        announced_id(member).is_some_and(|id| Some(id) == self.raft.datacenter_id())
            && self.raft.servers().iter().all(|server| server.peer.name != member.name)
    }
}
