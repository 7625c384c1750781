//! Updates the list of servers to which this agent sends requests, and stores the ID of its datacenter.

use std::{
    collections::HashSet,
    future::pending,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep_until};
use uuid::Uuid;

use super::{
    choice::{Affiliation, ServerChoice, announced_id, is_foreign},
    member::server_members,
    stored::{Fleet, StoredServers},
    view::ServerView,
};
use crate::{handle::state::Cluster, time::clock::now};
use lictor_catalog::{Subscribe, Text};
use lictor_gossip::{Member, Members, Presence, Status};
use lictor_io::{atomic_file, task::spawn_blocking};
use lictor_rpc::{Address, ServerIdentity};

/// The datacenter to which this agent belongs.
pub(crate) struct OwnDatacenter {
    id: watch::Sender<Option<Uuid>>,
    /// `None` without a data directory.
    file: Option<PathBuf>,
    /// Content of the file at the start.
    stored: StoredDatacenter,
}

/// Content of the file. [`Affiliation`] describes the IDs.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct StoredDatacenter {
    id: Option<Uuid>,
    foreign_id: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fleet: Option<Fleet>,
}

const FILE: &str = "datacenter.json";

impl OwnDatacenter {
    /// `folder` is the data directory.
    pub fn open(folder: Option<&Path>) -> OwnDatacenter {
        let stored = folder.map(load).unwrap_or_default();
        OwnDatacenter { id: watch::Sender::new(None), file: folder.map(|it| it.join(FILE)), stored }
    }

    async fn save(&self, content: StoredDatacenter) {
        let Some(file) = self.file.clone() else { return };
        if let Ok(Err(error)) = spawn_blocking(move || atomic_file::write_json(&file, &content)).await {
            tracing::warn!(error, "failed to store the ID of the datacenter");
        }
    }
}

/// Returns the datacenter ID that a server had when it stopped. It is available before the Raft log is open.
pub fn stored_datacenter_id(folder: &Path) -> Option<Uuid> {
    load(folder).id.filter(|_| folder.join("raft").exists())
}

/// Returns the datacenter ID that the agent with this data directory has stored last.
pub fn followed_datacenter_id(folder: &Path) -> Option<Uuid> {
    load(folder).id
}

/// Replaces the stored datacenter ID, before the agent opens its cluster. The former one counts as foreign from then on.
pub fn set_followed_datacenter_id(folder: &Path, id: Option<Uuid>) -> Result<(), String> {
    let foreign_id = load(folder).id.filter(|former| id.is_some_and(|id| id != *former));
    atomic_file::write_json(&folder.join(FILE), &StoredDatacenter { id, foreign_id, fleet: None })
}

/// A file that cannot be used counts as missing, because the servers have the ID.
fn load(folder: &Path) -> StoredDatacenter {
    atomic_file::read_json(&folder.join(FILE)).ok().flatten().unwrap_or_default()
}

/// Updates the list of other servers whenever the members change.
pub async fn follow_servers(cluster: Arc<Cluster>) {
    let (mut members, own) = (cluster.members.clone(), &cluster.own_datacenter);
    let mut saved = own.stored.clone();
    let mut choice = ServerChoice::new(Affiliation { id: saved.id, foreign_id: saved.foreign_id }, now());
    // Only an invited host can verify by TLS that a stored address still belongs to one of its servers.
    let is_invited = cluster.rpc.connector().tls.as_ref().is_some_and(|tls| tls.is_invited());
    let stores_servers = is_invited && cluster.server().is_none();
    let mut stored =
        StoredServers::new(saved.fleet.clone().filter(|_| stores_servers && saved.id.is_some()), now());
    loop {
        let all = members.borrow_and_update().clone();
        let known = cluster.server_view.get();
        let leaderless = known.values().filter(|server| server.announces_no_leader());
        cluster.rpc.set_leaderless(leaderless.filter_map(|server| server.rpc_address()).collect());
        let mut next_update = None;
        if let Some(server) = cluster.server() {
            choice.affiliation = Affiliation { id: server.raft().datacenter_id(), foreign_id: None };
            let members = server_members(&known, &cluster.identity.datacenter);
            let present = members.values().filter(|member| member.status != Status::Left);
            let addresses: HashSet<SocketAddr> = present.map(|member| member.address).collect();
            server.lanes.retain(|address| addresses.contains(&address));
        } else {
            // A stored replica has the ID before gossip shows a server.
            let before = choice.affiliation.id.or_else(|| cluster.replica()?.catalog().datacenter_id());
            choice.affiliation.id = before;
            next_update = choice.update(&known, now());
            if let Some((old, new)) = before.zip(choice.affiliation.id).filter(|(old, new)| old != new) {
                tracing::warn!(%old, %new, "changing to servers with another datacenter ID, because no former server is alive");
            }
        }
        let id = choice.affiliation.id;
        own.id.send_if_modified(|known| std::mem::replace(known, id) != id);
        let mut servers = cluster.other_servers(&known);
        let mut size = all.len();
        let with_id =
            known.values().find(|server| server.status == Status::Alive && announced_id(server) == id);
        let mut with_id = with_id.map(|server| server.name.clone());
        if stores_servers {
            stored.follow(&servers, size, now());
        }
        if let Some((fleet, until)) = stored.at_start(now()) {
            size = size.max(fleet.members);
            next_update = Some(next_update.map_or(until, |at| at.min(until)));
            if known.is_empty() {
                servers = fleet.servers();
                with_id = servers.first().map(|server| server.name.clone());
            }
        }
        expect_datacenter(&cluster, id, with_id);
        if cluster.rpc.update(&servers, size) {
            tracing::info!(servers = servers.len(), "found a server");
            cluster.servers_changed();
        }
        let current =
            StoredDatacenter { id, foreign_id: choice.affiliation.foreign_id, fleet: stored.fleet.clone() };
        if saved != current {
            saved = current.clone();
            own.save(current).await;
        }
        let is_due = async {
            match (next_update, cluster.server()) {
                (Some(at), _) => sleep_until(at.into()).await,
                (None, Some(server)) if id.is_none() => _ = server.wait_for_datacenter_id().await,
                (None, _) => pending().await,
            }
        };
        tokio::select! {
            // If gossip has ended, the known servers stay, and the stored ones still expire.
            Ok(()) = members.changed() => {}
            () = is_due => {}
        }
    }
}

/// Restricts requests to servers with this ID, if `server` names one that has it. A server with another ID may have the
/// address of a former one before gossip has noticed the change.
fn expect_datacenter(cluster: &Cluster, id: Option<Uuid>, server: Option<Text>) {
    cluster.rpc.expect_datacenter(id.filter(|_| server.is_some()));
    // A server sends its own identity.
    if cluster.server().is_some() {
        return;
    }
    match id.zip(server) {
        Some((datacenter_id, server)) => {
            cluster.rpc.set_identity(ServerIdentity { datacenter_id, node: server })
        }
        None => cluster.rpc.clear_identity(),
    }
}

impl Cluster {
    /// Reports the ID of the datacenter to which this agent belongs. `None` until it knows one.
    pub fn datacenter_id(&self) -> watch::Receiver<Option<Uuid>> {
        self.own_datacenter.id.subscribe()
    }

    /// Returns the shared view of the servers in this datacenter, so that callers need not scan all members.
    pub fn server_view(&self) -> Arc<ServerView> {
        self.server_view.clone()
    }

    /// Returns the servers of this datacenter that are alive, except this agent.
    pub fn other_live_servers(&self) -> Vec<Address> {
        self.other_servers(&self.server_view.get())
    }

    /// Returns whether gossip shows a living server with a leader.
    pub fn has_leader_in_gossip(&self) -> bool {
        self.server_view.get().values().any(|server| {
            let is_running = matches!(Presence::of(&server.tags), None | Some(Presence::Running));
            server.status == Status::Alive
                && is_running
                && !server.announces_no_leader()
                && !self.is_foreign(server)
        })
    }

    /// Returns the names of the living servers in the gossip pool that have another datacenter ID.
    pub fn foreign_servers(&self) -> Vec<Text> {
        let members = self.server_view.get();
        let foreign = members.values().filter(|it| it.status == Status::Alive && self.is_foreign(it));
        foreign.map(|it| it.name.clone()).collect()
    }

    pub(crate) fn is_foreign(&self, member: &Member) -> bool {
        member.is_server() && is_foreign(member, *self.own_datacenter.id.borrow())
    }

    /// Returns the RPC addresses of the other servers that are alive and in this datacenter.
    fn other_servers(&self, members: &Members) -> Vec<Address> {
        let own = &self.identity;
        let servers = members.values().filter(|it| it.status == Status::Alive && it.is_server());
        let others = servers.filter(|it| it.tag("dc") == Some(&own.datacenter) && it.name != own.node_name);
        let others = others.filter(|it| !self.is_foreign(it));
        others.filter_map(|it| Some(Address { name: it.name.clone(), address: it.rpc_address()? })).collect()
    }
}
