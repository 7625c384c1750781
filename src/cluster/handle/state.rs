//! [`Cluster`] and the accessors for its parts.

use std::{
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{
    client::ClientAgent,
    datacenters::{known::Datacenters, replicas::DatacenterReplicas},
    node::{admission::Admission, identity::Identity},
    replica::Replica,
    server::Server,
    servers::{known::OwnDatacenter, view::ServerView},
    staleness::Staleness,
    tokens::{acls::Acls, agent::AgentTokens, resolver::TokenResolver},
};
use lictor_catalog::{Text, acl::DefaultPolicy};
use lictor_gossip::Members;
use lictor_io::{shortage::Shortage, supervisor::Supervisor};
use lictor_raft::Raft;
use lictor_rpc as rpc;
use lictor_rpc::{Failure, StaleReason};

/// The servers of this agent's datacenter. On a server, Raft runs in this process. A client agent sends requests to
/// servers over RPC.
pub struct Cluster {
    pub(crate) identity: Arc<Identity>,
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) server_view: Arc<ServerView>,
    pub(crate) role: Role,
    pub(crate) own_datacenter: OwnDatacenter,
    pub(crate) rpc: rpc::Client,
    /// Number of times that a server joined or the leader changed.
    pub(crate) servers_changed: watch::Sender<u64>,
    pub(crate) ready: watch::Sender<bool>,
    pub(crate) admission: Admission,
    pub(crate) resolver: Arc<TokenResolver>,
    pub(crate) supervisor: Supervisor,
    pub(crate) shortage: Shortage,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) datacenters: Arc<Datacenters>,
    /// Replicas of the other datacenters. `None` after the start, because a task owns them then.
    pub(crate) datacenter_replicas: Mutex<Option<DatacenterReplicas>>,
    pub(crate) is_mesh_enabled: OnceLock<bool>,
    pub(crate) ignores_central_config: OnceLock<bool>,
    pub(crate) default_intention_policy: OnceLock<Option<DefaultPolicy>>,
    /// Security settings that the operator ignores.
    pub(crate) ignored_keys: Mutex<Vec<String>>,
    /// The hosts that report health by gossip, because they have no contact with the leader.
    pub(crate) cut_off_hosts: Mutex<Vec<Text>>,
    /// Whether the catalog lacks changes that hosts have reported by gossip during an outage.
    pub(crate) lacks_reports: AtomicBool,
    /// When this server has last refused to export the ACLs to a datacenter with older servers.
    pub(crate) export_refused_at: Mutex<Option<Instant>>,
}

pub(crate) enum Role {
    Server(Arc<Server>),
    Client(Arc<ClientAgent>),
}

impl Cluster {
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Sets the keys of the ignored security settings, which are reported as problems.
    pub fn set_ignored_keys(&self, keys: Vec<String>) {
        *lictor_io::mutex::lock(&self.ignored_keys) = keys;
    }

    /// Records that another datacenter is too old for an export of the ACLs. That is reported as a problem.
    pub fn record_refused_export(&self) {
        *lictor_io::mutex::lock(&self.export_refused_at) = Some(Instant::now());
    }

    /// Sets the hosts that report health by gossip although there is a leader. They are reported as problems.
    pub fn set_cut_off_hosts(&self, names: &[Text]) {
        names.clone_into(&mut lictor_io::mutex::lock(&self.cut_off_hosts));
    }

    pub fn set_lacks_reports(&self, lacks_reports: bool) {
        self.lacks_reports.store(lacks_reports, Ordering::Relaxed);
    }

    /// Returns whether the answers of this agent about its own datacenter are stale.
    pub fn staleness(&self) -> Staleness {
        let of_catalog = match &self.role {
            Role::Server(server) => server.staleness(),
            Role::Client(client) => client.staleness(),
        };
        if of_catalog == Staleness::Current && self.lacks_reports.load(Ordering::Relaxed) {
            return Staleness::Stale(StaleReason::ReportsNotWritten);
        }
        of_catalog
    }

    /// Returns the time since the catalog of this agent had all confirmed writes. `None` if it has no usable catalog.
    pub fn catalog_age(&self) -> Option<Duration> {
        match &self.role {
            Role::Server(server) => server.raft().catalog_age(),
            Role::Client(client) => client.replica().state().borrow().usable_age(),
        }
    }

    /// Returns the server. `None` on a client agent.
    pub fn server(&self) -> Option<&Arc<Server>> {
        if let Role::Server(server) = &self.role { Some(server) } else { None }
    }

    /// Returns the server. On a client agent it returns an error for the client of the API.
    pub fn require_server(&self) -> Result<&Arc<Server>, Failure> {
        self.server().ok_or_else(|| Failure::Other("this agent is not a server".into()))
    }

    /// Returns the client agent. `None` on a server.
    pub fn client(&self) -> Option<&ClientAgent> {
        if let Role::Client(client) = &self.role { Some(client) } else { None }
    }

    /// Returns Raft. `None` on a client agent.
    pub fn raft(&self) -> Option<&Raft> {
        self.server().map(|server| server.raft())
    }

    /// Returns the replica on a client agent. `None` on a server.
    pub fn replica(&self) -> Option<&Replica> {
        self.client().map(ClientAgent::replica)
    }

    /// Returns the entry point for finding out what a token may do.
    pub fn token_resolver(&self) -> &TokenResolver {
        &self.resolver
    }

    /// Returns the supervisor, which lists the work of this agent that keeps failing.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Returns the record of the resources that the system has refused to this agent.
    pub fn shortage(&self) -> &Shortage {
        &self.shortage
    }

    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Returns the tokens that this agent uses.
    pub fn tokens(&self) -> &AgentTokens {
        self.resolver.agent_tokens()
    }

    /// Returns what decides about the rights of tokens. `None` if access control is disabled.
    pub fn acls(&self) -> Option<&Acls> {
        self.resolver.acls()
    }

    /// Returns the other datacenters. `None` on a client agent, which sends requests for them to its own servers.
    pub fn datacenters(&self) -> Option<&Datacenters> {
        self.server().map(|_| &*self.datacenters)
    }

    /// Returns the other datacenters that this agent knows. A client agent knows them from its servers.
    pub fn known_datacenters(&self) -> &Datacenters {
        &self.datacenters
    }

    /// Returns the connection to other servers.
    pub fn rpc(&self) -> &rpc::Client {
        &self.rpc
    }

    /// Reports whether requests that need a leader can be answered. This is always true on a client agent. A server
    /// needs a leader and its current catalog, and a new leader first registers itself.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.subscribe()
    }

    /// Returns a receiver that is notified when a server joined or the leader changed. Agents then compare their
    /// registrations with the catalog.
    pub fn server_changes(&self) -> watch::Receiver<u64> {
        self.servers_changed.subscribe()
    }

    pub fn servers_changed(&self) {
        self.servers_changed.send_modify(|count| *count += 1);
    }

    /// Returns the members of this datacenter's gossip pool.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// Returns the number of agents in the datacenter, including those that failed recently.
    pub fn member_count(&self) -> usize {
        self.members.borrow().len()
    }
}
