//! Creates a datacenter together with other servers, or waits until this server is added to one. [`Bootstrap`] decides;
//! this file does the I/O.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until},
};
use uuid::Uuid;

use super::bootstrap::{Action, Bootstrap, Event};
use crate::{
    handle::setup::Setup,
    node::identity::Identity,
    servers::member::{ServerMember, ServerMembers, server_members},
};
use lictor_gossip::Members;
use lictor_io::{mutex::lock, task::SpawnBoxed};
use lictor_raft::{Peer, Raft};
use lictor_rpc as rpc;
use lictor_rpc::{FollowRequest, FollowResponse};

/// The creation of a datacenter. Clones share the same state.
#[derive(Clone)]
pub struct BootstrapTask {
    identity: Arc<Identity>,
    raft: Raft,
    rpc: rpc::Client,
    members: watch::Receiver<Members>,
    /// Whether this server still tries to contact the agents in `retry_join` for the first time.
    pub is_joining: watch::Sender<bool>,
    bootstrap: Arc<Mutex<Bootstrap>>,
}

impl BootstrapTask {
    pub fn new(setup: &Setup, raft: Raft) -> BootstrapTask {
        let (identity, rpc, members) = (setup.identity.clone(), setup.rpc.clone(), setup.members.clone());
        let bootstrap = Bootstrap::new(identity.node_id, raft.id(), Instant::now().into_std());
        let bootstrap = Arc::new(Mutex::new(bootstrap));
        let admission = Arc::downgrade(&bootstrap);
        raft.accept_only(move |sender| {
            let accepts = |bootstrap: Arc<Mutex<Bootstrap>>| lock(&bootstrap).accepts(sender);
            admission.upgrade().is_none_or(accepts)
        });
        BootstrapTask { identity, raft, rpc, members, is_joining: watch::Sender::new(false), bootstrap }
    }

    /// Runs until this server has data: its own new datacenter, or the entries of a leader that has added it. A server that
    /// must rejoin returns at once.
    ///
    /// # Errors
    /// If Raft has stopped.
    pub async fn run(self) -> Result<(), String> {
        let (mut members, mut is_joining) = (self.members.clone(), self.is_joining.subscribe());
        let mut answers = JoinSet::new();
        let mut event: Option<Event> = None;
        while !self.raft.has_data() && !self.raft.must_rejoin() {
            // This is read first, so that the members include those of a join that has just ended.
            let still_joins = *is_joining.borrow_and_update();
            let servers = server_members(&members.borrow_and_update(), &self.identity.datacenter);
            let now = Instant::now();
            let known = Event::Members { servers: servers.clone(), is_joining: still_joins };
            let mut actions = lock(&self.bootstrap).next(known, now.into_std());
            let answer = event.take().unwrap_or(Event::Timer);
            actions.extend(lock(&self.bootstrap).next(answer, now.into_std()));
            for action in actions {
                match action {
                    Action::Notice(text) => tracing::warn!("{text}"),
                    Action::Initialize(servers) => {
                        let peer = |(id, (node_id, server)): (u64, (Uuid, ServerMember))| {
                            (id, Peer { node_id, name: server.name, address: server.address })
                        };
                        let voters: BTreeMap<_, Peer> = servers.into_iter().map(peer).collect();
                        let names: Vec<String> = voters.values().map(ToString::to_string).collect();
                        tracing::info!(servers = names.join(", "), "creating a new datacenter");
                        return self.raft.initialize(voters).await;
                    }
                    request => drop(answers.spawn_boxed(self.clone().send(request, servers.clone(), now))),
                }
            }
            let timer = lock(&self.bootstrap).next_timer();
            tokio::select! {
                Some(answer) = answers.join_next() => event = answer.unwrap_or_default(),
                () = sleep_until(timer.into()) => {}
                changed = members.changed() => changed.map_err(|_| "gossip has ended")?,
                Ok(()) = is_joining.changed() => {}
                () = self.raft.wait_for_data() => {}
            }
        }
        Ok(())
    }

    /// Asks another server, and returns its answer.
    async fn send(self, request: Action, servers: ServerMembers, now: Instant) -> Option<Event> {
        let sent = now.into_std();
        match request {
            Action::Describe(server) => {
                let described = self.rpc.describe(servers.get(&server)?.address).await.ok()?;
                Some(Event::Described { server, sent, has_data: described.has_data })
            }
            Action::AskToFollow { server, group } => {
                let request = FollowRequest { group };
                let response = self.rpc.follow(servers.get(&server)?.address, &request).await;
                let raft_id =
                    response.ok().filter(|response| response.accepted).map(|response| response.raft_id);
                Some(Event::Promised { server, sent, raft_id })
            }
            Action::Initialize(_) | Action::Notice(_) => None,
        }
    }

    /// Answers a server that wants to create a datacenter with this one.
    pub fn follow(&self, request: &FollowRequest) -> FollowResponse {
        let accepted =
            !self.raft.has_data() && lock(&self.bootstrap).promise(&request.group, Instant::now().into_std());
        FollowResponse { accepted, raft_id: self.raft.id() }
    }

    /// See [`Bootstrap::missing_servers`].
    pub fn missing_servers(&self) -> Option<(usize, usize)> {
        if self.raft.has_data() { None } else { lock(&self.bootstrap).missing_servers() }
    }

    /// Whether this server has data, or is creating a datacenter and will have some soon.
    pub fn has_data(&self) -> bool {
        self.raft.has_data() || lock(&self.bootstrap).is_creating()
    }
}
