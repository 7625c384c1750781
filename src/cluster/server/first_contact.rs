//! Holds the requests of an only voter that may be an old image: after a boot, and when it meets unknown servers of its
//! datacenter. Clients find such a server before the real leader does. Stale reads, which DNS uses by default, are not held.

use std::{future::pending, path::Path, sync::Arc, time::Duration};

use tokio::time::sleep_until;

use super::Server;
use crate::servers::{choice::announced_id, view::ServerView};
use lictor_gossip::{Member, Status};
use lictor_io::{atomic_file, host};
use lictor_raft::ProposeError;

/// Time for another leader to reach this server. After it, this server handles requests again.
const CONTACT_WAIT: Duration = Duration::from_secs(3);
/// Time for which an only voter holds requests after a boot, so that other servers can reach it first.
pub(super) const BOOT_WAIT: Duration = Duration::from_secs(1);
/// Name of the file in the data directory with the boot ID of the server's last start.
const BOOT_FILE: &str = "boot-id";

/// Returns whether a server with stored data starts for the first time since its host has booted, and records this start.
pub(super) fn has_booted(raft_folder: &Path) -> bool {
    let path = raft_folder.with_file_name(BOOT_FILE);
    let boot = host::boot_id();
    if !boot.is_empty() && atomic_file::read(&path).is_ok_and(|last| last.as_deref() == Some(boot.as_bytes()))
    {
        return false;
    }
    let _next_start_waits_too = atomic_file::write_without_sync(&path, boot.as_bytes());
    raft_folder.exists()
}

impl Server {
    /// Returns once this server may confirm writes after a boot.
    /// The server's own writes bypass the router's pause, so they wait here.
    ///
    /// # Errors
    /// If it has met other servers in the meantime. The write has not happened.
    pub(super) async fn wait_after_boot(&self) -> Result<(), ProposeError> {
        let Some(end) = self.router.pause_alone_end() else { return Ok(()) };
        Box::pin(sleep_until(end)).await;
        if self.router.pause_end().is_some() { Err(ProposeError::NoLeader) } else { Ok(()) }
    }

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
