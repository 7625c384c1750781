//! The Raft configuration: which servers replicate the log, and which of them vote. Only the leader changes it.

use std::{cmp::Reverse, collections::BTreeMap, fmt, time::Duration};

use futures_util::future::BoxFuture;
use openraft::{ChangeMembers, LogId};
use tokio::time::timeout;

use super::{
    Peer, Raft, ServerId,
    messaging::messages::{Request, Response},
    peer::VersionedPeer,
    storage::disk_space::Space,
};
use lictor_catalog::COMMAND_VERSION;
use lictor_rpc::Lane;

/// A server in the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub id: ServerId,
    pub peer: Peer,
    /// Whether it votes. Other servers only receive the log.
    pub votes: bool,
}

/// A change of the Raft configuration. Only one can be in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a server that receives the log and does not vote.
    AddLearner(ServerId, Peer),
    /// Lets a learner vote.
    Promote(ServerId),
    /// Removes a server, whether it votes or not.
    Remove(ServerId),
    /// Stores the current name and address of a server.
    Update(ServerId, Peer),
}

fn has_data(metrics: &openraft::RaftMetrics<ServerId, VersionedPeer>) -> bool {
    metrics.last_log_index.is_some() || metrics.vote.leader_id.term > 0
}

impl Change {
    /// Describes the change with the names of the servers. One that is not among `servers` appears with its ID.
    pub fn describe(&self, servers: &[Server]) -> String {
        let name = |id: &ServerId| match servers.iter().find(|server| server.id == *id) {
            Some(server) => server.peer.to_string(),
            None => format!("{id:x}"),
        };
        match self {
            Change::AddLearner(_, peer) => format!("add {peer} without a vote"),
            Change::Promote(id) => format!("give {} a vote", name(id)),
            Change::Remove(id) => format!("remove {}", name(id)),
            Change::Update(id, peer) => format!("store the new identity of {}: {peer}", name(id)),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&[]))
    }
}

/// Time limit for a change of the configuration.
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// Maximum log size that a new server replays. If the log is larger, the server gets a snapshot. A new snapshot is
/// written first if more log than this has been added since the last one.
const LOG_FOR_NEW_SERVER_BYTES_MAX: usize = 1 << 20;
/// Time limit for the snapshot for a new server. After that, the server gets the older one and the log.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(10);

impl Raft {
    /// Returns the servers in the Raft configuration, sorted by ID.
    pub fn servers(&self) -> Vec<Server> {
        let metrics = self.consensus.server_metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let server = |(id, stored): (&ServerId, &VersionedPeer)| Server {
            id: *id,
            peer: stored.peer.clone(),
            votes: membership.voter_ids().any(|voter| voter == *id),
        };
        membership.nodes().map(server).collect()
    }

    /// Returns whether this server has a log, or has taken part in an election.
    pub fn has_data(&self) -> bool {
        // openraft's metrics are empty until it has started.
        self.log.has_data()
    }

    /// Waits until `has_data` is true.
    pub async fn wait_for_data(&self) {
        if self.consensus.metrics().wait_for(has_data).await.is_err() {
            // Raft has ended.
            std::future::pending().await
        }
    }

    /// Creates a new datacenter with these voters. This server must be one of them.
    ///
    /// # Errors
    /// If this server already has data, or Raft has stopped.
    pub fn initialize(&self, voters: BTreeMap<ServerId, Peer>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let with_version = |(id, peer)| {
                (id, VersionedPeer { peer, command_version: (id == self.id()).then_some(COMMAND_VERSION) })
            };
            let voters: BTreeMap<_, _> = voters.into_iter().map(with_version).collect();
            self.consensus.initialize(voters).await.map_err(|error| error.to_string())
        })
    }

    /// Changes the configuration, and returns when a majority has confirmed it. A server that is added or updated also gets
    /// this command version. With `None`, its stored version remains.
    ///
    /// # Errors
    /// If this server does not lead, or the change was not confirmed in time. It may still happen then.
    pub fn change_configuration(
        &self,
        change: Change,
        command_version: Option<u32>,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let changed = timeout(CHANGE_WAIT, async {
                let _change = self.changes.lock().await;
                self.change(change, command_version).await
            });
            let changed = changed.await;
            changed.unwrap_or_else(|_| Err(format!("the change was not confirmed within {CHANGE_WAIT:?}")))
        })
    }

    /// Prepares for a server without data: it gets a new snapshot, because replaying a long log takes several times as
    /// much CPU time.
    pub async fn prepare_for_new_server(&self) {
        if self.log.bytes() <= LOG_FOR_NEW_SERVER_BYTES_MAX {
            return;
        }
        let mut metrics = self.consensus.data_metrics();
        let (applied, snapshot) = {
            let metrics = metrics.borrow_and_update();
            (metrics.last_applied, metrics.snapshot)
        };
        let end = |at: Option<LogId<ServerId>>| at.map_or(0, |at| at.index + 1);
        let newer = self.log.bytes_between(end(snapshot)..end(applied));
        let is_outdated = newer > LOG_FOR_NEW_SERVER_BYTES_MAX.max(self.snapshots.bytes() as usize / 4);
        // If anything fails here, Raft has stopped, or the server replays the log.
        if is_outdated && self.consensus.trigger().snapshot().await.is_ok() {
            let written = metrics.wait_for(|metrics| metrics.snapshot >= applied);
            drop(timeout(SNAPSHOT_WAIT, written).await);
        }
        let is_complete = metrics.borrow().purged.is_none();
        if is_complete {
            // openraft sends no snapshot while the log still begins with the first entry.
            drop(self.consensus.trigger().purge_log(0).await);
        }
    }

    /// Completes a change of the voters that a former leader has started. Until then, decisions need a majority of the
    /// old voters and of the new ones.
    ///
    /// # Errors
    /// If this server does not lead, or the change was not confirmed in time.
    pub async fn complete_change(&self) -> Result<(), String> {
        let completed = timeout(CHANGE_WAIT, async {
            let _change = self.changes.lock().await;
            self.complete().await
        });
        completed.await.unwrap_or_else(|_| Err(format!("it was not confirmed within {CHANGE_WAIT:?}")))
    }

    async fn complete(&self) -> Result<(), String> {
        let membership = self.consensus.server_metrics().borrow().membership_config.membership().clone();
        let [_, .., new] = membership.get_joint_config().as_slice() else { return Ok(()) };
        let completed = self.consensus.change_membership(new.clone(), true).await;
        completed.map(drop).map_err(|error| error.to_string())
    }

    async fn change(&self, change: Change, command_version: Option<u32>) -> Result<(), String> {
        self.complete().await?;
        let membership = self.consensus.server_metrics().borrow().membership_config.membership().clone();
        let votes = |id| membership.voter_ids().any(|voter| voter == id);
        let with_version = |id, peer| {
            let stored = membership.get_node(&id).and_then(|stored| stored.command_version);
            [(id, VersionedPeer { peer, command_version: command_version.or(stored) })].into()
        };
        let (changes, retain) = match change {
            Change::AddLearner(id, peer) => (ChangeMembers::AddNodes(with_version(id, peer)), true),
            Change::Promote(id) => (ChangeMembers::AddVoterIds([id].into()), true),
            Change::Remove(id) if votes(id) => (ChangeMembers::RemoveVoters([id].into()), false),
            Change::Remove(id) => (ChangeMembers::RemoveNodes([id].into()), false),
            Change::Update(id, peer) => (ChangeMembers::SetNodes(with_version(id, peer)), true),
        };
        self.consensus.change_membership(changes, retain).await.map(drop).map_err(|error| error.to_string())
    }

    /// Returns those of the other voters that respond and have enough disk space, or more than this server. The first one has received most of the
    /// log.
    pub async fn voters_with_disk_space(&self) -> Vec<Server> {
        let mut others = self.servers();
        others.retain(|server| server.votes && server.id != self.id());
        others.sort_by_key(|server| Reverse(self.replicated_to(server.id)));
        let wait = self.network.election().timing().lost;
        let needed = if self.is_disk_exhausted() { Space::Reserve } else { Space::Enough };
        let mut found = Vec::new();
        for server in others {
            let response = self.network.send(server.id, &server.peer, Lane::Control, Request::Ping);
            if matches!(timeout(wait, response).await, Ok(Ok(Response::Done(state))) if state.space() >= needed)
            {
                found.push(server);
            }
        }
        found
    }

    /// Returns the index of the last log entry that a server has confirmed to this leader.
    pub fn replicated_to(&self, server: ServerId) -> Option<u64> {
        let metrics = self.consensus.data_metrics();
        let metrics = metrics.borrow();
        metrics.replication.as_ref()?.get(&server)?.map(|confirmed| confirmed.index)
    }
}
