//! Answers the requests of invited hosts on a server, with the decisions in [`crate::decide`].
//!
//! The leader executes them, or that of the primary datacenter until this one is linked. Any server with the authority
//! signs certificates, because servers with expired ones cannot elect a leader.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use tokio::time::timeout;

use super::removal::{self, Initiator, RemovalError};
use crate::{
    authority::{sign_host, sign_https},
    context::{Context, PrimaryUnreachable},
    decide::{
        attempts::Attempts,
        connect_back::TestRate,
        https,
        join::{self, Candidate, JoinError, Situation},
        place::Position,
        sign::{Claim, SignError},
        validity::Finding,
    },
};
use lictor_catalog::{
    Command, HostWrite, Invitation, Refusal, Secret, Subscribe, Table, Text, acl::DefaultPolicy, wait_until,
};
use lictor_cluster::{Consistency, Place, Sender, Server, WriteError, now, unix_nanos};
use lictor_gossip::PoolEnded;
use lictor_io::{clock, mutex::lock, random, task::spawn_blocking};
use lictor_rpc::{
    HostAction, HostOrigin, HostRequest, HostResponse, HostValidity, Inquiry, Joined, RequestId, Wait,
    ask_any,
};

/// Answers the requests of invited hosts.
pub struct Admissions {
    pub(crate) context: Arc<Context>,
    pub(crate) server: Arc<Server>,
    attempts: Mutex<Attempts>,
    pub(super) tests: Mutex<TestRate>,
}

/// Why a server has no response for a host. Another attempt may succeed, and this one may have had an effect.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    #[error("this server has no TLS")]
    NoTls,
    /// The files with the authorities of the servers cannot be read.
    #[error("{0}")]
    Authorities(String),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Removal(#[from] RemovalError),
    /// The catalog has rejected a write.
    #[error(transparent)]
    Rejected(#[from] Refusal),
    #[error(transparent)]
    Gossip(#[from] PoolEnded),
    #[error("No cluster leader")]
    NoLeader,
    #[error(transparent)]
    PrimaryUnreachable(#[from] PrimaryUnreachable),
    /// The request was relayed, and the connection or the other server has failed.
    #[error("{0}")]
    Relay(String),
}

impl Admissions {
    pub fn new(context: Arc<Context>, server: Arc<Server>) -> Admissions {
        Admissions { context, server, attempts: Mutex::default(), tests: Mutex::default() }
    }

    /// Answers a request that a host, or a relaying server, has sent from the address `from`.
    pub async fn answer(&self, request: HostRequest, from: IpAddr) -> Result<HostResponse, AnswerError> {
        let HostRequest { action, origin, id } = request;
        let is_from_host = origin.is_none();
        let origin = origin.unwrap_or_else(|| self.origin(&action, from));
        if let HostAction::Secrets(request) = &action {
            let secrets = self.answer_secrets(request, origin, is_from_host, id);
            let asks_more = is_from_host && (request.inquiry.is_some() || request.needs_removed_servers);
            return if asks_more { Ok(self.add_status(request, from, secrets).await) } else { secrets.await };
        }
        let address = origin.address;

        // Each server on the way to the leader limits the refused joins of an address.
        let new_token = if let HostAction::Join { token, .. } = &action { Some(token.clone()) } else { None };
        let is_join = new_token.is_some();
        if is_join && let Err(error) = lock(&self.attempts).check(address, now()) {
            return Ok(HostResponse::Deferred(error.to_string()));
        }
        let executes = self.position().0.executes(&action, &self.server.raft().catalog());
        let withdrawn_node = match &action {
            HostAction::Withdraw { token } | HostAction::Leave { token } if !executes => {
                join::withdrawn_node(&self.server.raft().catalog(), self.context.datacenter(), token)
            }
            _ => None,
        };

        let mut response = if executes {
            self.execute(action, origin).await?
        } else {
            self.relay(action, origin, id).await?
        };

        // The leader cannot do the parts that concern this server or its datacenter.
        match (&mut response, withdrawn_node) {
            (HostResponse::Refused(reason), _) if is_join => {
                tracing::warn!(%address, reason, "refused an invitation");
                lock(&self.attempts).count_refusal(address, now());
            }
            (HostResponse::Joined(joined), _) if is_from_host => {
                let _is_repeated_by_the_agent = self.wait_for_token(&new_token.unwrap_or_default()).await;
                self.complete(joined).await?;
            }
            (HostResponse::Withdrawn, Some(node)) => {
                removal::free_name(&self.context, &self.server, node).await
            }
            _ => {}
        }
        Ok(response)
    }

    /// Describes a host that has sent its request to this server.
    fn origin(&self, action: &HostAction, address: IpAddr) -> HostOrigin {
        let is_name_taken = match action {
            HostAction::Join { node, .. } => self.decide(|situation| situation.has_node(node)),
            _ => false,
        };
        let is_address_shared = match action {
            HostAction::SignHttps(request) => https::is_shared(
                self.context.cluster.members().borrow().values().map(|it| &**it),
                &request.node,
                address,
            ),
            _ => false,
        };
        HostOrigin {
            address,
            datacenter: self.context.datacenter().clone(),
            is_name_taken,
            is_address_shared,
        }
    }

    /// Makes a decision with the current members and catalog.
    fn decide<T>(&self, decision: impl FnOnce(Situation) -> T) -> T {
        let members = self.context.cluster.members().borrow().clone();
        let catalog = self.server.raft().catalog();
        decision(Situation { datacenter: self.context.datacenter(), catalog: &catalog, members: &members })
    }

    /// Returns the position of this server, and on a follower the leader's address. A request is not held while there is no
    /// leader, because the host repeats it with each server.
    pub(crate) fn position(&self) -> (Position, Option<SocketAddr>) {
        match self.context.has_authority() {
            false => (Position::Secondary, None),
            true => match self.context.cluster.place(Consistency::Leader, Sender::Client) {
                Some(Place::Here) => (Position::Leader, None),
                Some(Place::Leader { address, .. }) => (Position::Follower, Some(address)),
                Some(Place::AnyServer) | None => (Position::Follower, None),
            },
        }
    }

    pub(crate) async fn relay(
        &self,
        action: HostAction,
        origin: HostOrigin,
        id: Option<RequestId>,
    ) -> Result<HostResponse, AnswerError> {
        let (cluster, (position, leader)) = (&self.context.cluster, self.position());
        let client = self.context.signers()?;
        // A former leader may have had the address of this server.
        let own = SocketAddr::from((cluster.identity().advertise, cluster.identity().server_port));
        let servers = match position {
            Position::Secondary => client.addresses(),
            Position::Leader | Position::Follower => Vec::from_iter(leader.filter(|leader| *leader != own)),
        };
        let request = HostRequest { action, origin: Some(origin), id };
        if servers.is_empty() {
            return Err(AnswerError::NoLeader);
        }
        let response =
            ask_any(&servers, Wait::RELAYED, |server| request.send(client.connector(), server)).await;
        response.map_err(|error| AnswerError::Relay(error.to_string()))
    }

    async fn execute(&self, action: HostAction, origin: HostOrigin) -> Result<HostResponse, AnswerError> {
        let catalog = self.server.raft().catalog();
        match action {
            HostAction::Authorities => self.authorities().await.map(HostResponse::Authorities),
            HostAction::Sign { token, request, node, is_server } => {
                Ok(self.sign(Claim { token: &token, node: &node, is_server }, &request))
            }
            HostAction::SignHttps(_) if self.context.credentials.is_none() => Ok(HostResponse::Refused(
                "these servers sign no certificates for HTTPS, because they were secured by hand".into(),
            )),
            HostAction::SignHttps(request) => {
                let domain = self.context.settings.domain();
                Ok(match sign_https(&catalog, (&request, &origin), &domain, clock::utc().timestamp()) {
                    Ok(certificate) => HostResponse::Signed(certificate),
                    // This server may lag.
                    Err(error) => HostResponse::Deferred(error.to_string()),
                })
            }
            HostAction::Join { invitation, node, token, agent } => {
                let Some(agent) = agent else { return Ok(JoinError::NoKey.into()) };
                let stores_keys = self.context.credentials.is_some();
                self.join(Candidate {
                    invitation: Invitation::id_of(invitation),
                    node,
                    secret: token,
                    origin,
                    agent: stores_keys.then_some(agent),
                })
                .await
            }
            HostAction::Withdraw { token } | HostAction::Leave { token }
                if join::is_exposed(&catalog, &token) =>
            {
                Ok(HostResponse::Deferred("a rotation is replacing the token of this host; try again".into()))
            }
            HostAction::Withdraw { token } => match join::withdraw(&catalog, &token, now_or_latest()) {
                Ok(write) => self.remove(write).await,
                Err(error) => Ok(HostResponse::Refused(error.to_string())),
            },
            HostAction::Validity { token, node_id, address, is_copy } => {
                let validity =
                    self.validity(&Inquiry { token, node_id, address }, is_copy, origin.address).await;
                Ok(validity.map_or(
                    HostResponse::Deferred(SignError::UnknownHost.to_string()),
                    HostResponse::Validity,
                ))
            }
            HostAction::Secrets(request) => self.answer_secrets(&request, origin, false, None).await,
            HostAction::ConnectBack(request) => Ok(self.connect_back(&request, origin.address).await),
            HostAction::Keyring(change) => self.change_keys(&change).await,
            HostAction::DescribeInvitation { token, id } => {
                Ok(join::describe_invitation(&catalog, &token, id))
            }
            HostAction::Identify { server_port } => {
                if let Some((credentials, port)) = self.context.credentials.as_ref().zip(server_port) {
                    credentials.hear_of_other_set((origin.address, port).into());
                }
                catalog.datacenter_id().map(HostResponse::DatacenterId).ok_or(AnswerError::NoLeader)
            }
            HostAction::Leave { token } => self.remove(join::leave(&catalog, &token, now_or_latest())).await,
        }
    }

    /// Decides whether an agent may act as its host, and reports a copy. Returns `None` for an unknown host.
    pub(super) async fn validity(
        &self,
        agent: &Inquiry,
        is_copy: bool,
        from: IpAddr,
    ) -> Option<HostValidity> {
        let examine = || self.decide(|situation| situation.examine(&agent.token, agent.address));
        let (node, validity) = match examine() {
            Finding::Unknown => return None,
            Finding::Removed => return Some(HostValidity::Removed),
            // The ping reaches the asking agent itself if the pool has accepted its address meanwhile.
            Finding::Duplicate { node, address: original }
                if self.responds(&node).await && matches!(examine(), Finding::Duplicate { .. }) =>
            {
                (node, HostValidity::Copy { original })
            }
            Finding::Duplicate { node, .. } | Finding::Alone { node } => (node, HostValidity::Good),
        };
        if (is_copy || validity != HostValidity::Good) && !agent.address.is_unspecified() {
            self.server.report_copy(&node, agent.address, from);
        }
        Some(validity)
    }

    async fn authorities(&self) -> Result<Vec<Vec<u8>>, AnswerError> {
        let tls = self.context.cluster.rpc().connector().tls.clone().ok_or(AnswerError::NoTls)?;
        let read = spawn_blocking(move || tls.authorities()).await.map_err(|error| error.to_string());
        read.flatten().map_err(AnswerError::Authorities)
    }

    fn sign(&self, claim: Claim, request: &str) -> HostResponse {
        let catalog = self.server.raft().catalog();
        match sign_host(&catalog, claim, request, &self.context.settings.domain(), clock::utc().timestamp()) {
            Ok(certificate) => HostResponse::Signed(certificate),
            Err(error) => HostResponse::Refused(error.to_string()),
        }
    }

    async fn join(&self, candidate: Candidate) -> Result<HostResponse, AnswerError> {
        // A server that has not caught up yet relays to the primary datacenter. The host then tries the others.
        let catalog = self.server.raft().catalog();
        let invitation = catalog
            .invitation(candidate.invitation)
            .filter(|invitation| catalog.is_counted_elsewhere(invitation));
        if invitation.is_some_and(|invitation| invitation.datacenter == candidate.origin.datacenter) {
            return Err(AnswerError::NoLeader);
        }
        let terms = match self.decide(|situation| situation.check_join(&candidate)) {
            Ok(terms) => terms,
            Err(error) => return Ok(error.into()),
        };
        let primary = &self.context.cluster.token_resolver().primary_datacenter();
        let write = terms.write(&candidate, primary, now_or_latest(), random::id);
        match propose(&self.server, write).await {
            Ok(()) => {}
            Err(AnswerError::Rejected(refusal)) => return Ok(JoinError::Catalog(refusal).into()),
            Err(error) => return Err(error),
        }
        let Candidate { invitation, node, origin, agent, .. } = candidate;
        tracing::info!(
            %node, datacenter = %terms.datacenter, address = %origin.address, %invitation, "admitted an invited host"
        );
        self.server.link().settle(&terms.datacenter).await;
        let joined = terms.joined(&node, primary, &self.server.raft().catalog());
        Ok(HostResponse::Joined(Joined { signs_https: agent.is_some(), ..joined }.into()))
    }

    /// Removes a host at its own request. `write` is `None` if it is gone already.
    async fn remove(&self, write: Option<HostWrite>) -> Result<HostResponse, AnswerError> {
        if let Some(command) = write.map(|write| Command::Host(write.into())) {
            removal::remove(&self.context, &self.server, command, Initiator::Host).await??;
        }
        Ok(HostResponse::Withdrawn)
    }

    /// Returns whether a member is this server, or responds to a ping.
    async fn responds(&self, node: &Text) -> bool {
        node.eq_ignore_ascii_case(&self.context.cluster.identity().node_name)
            || self.context.pool.ping(node.clone()).await.responds()
    }

    /// Waits a moment until this server has a token. Another datacenter must copy it before the new agent can use it.
    /// Returns whether it has arrived.
    pub(crate) async fn wait_for_token(&self, token: &Secret) -> bool {
        let topics = vec![Table::AclTokens.topic()];
        let arrived =
            wait_until(self.server.raft(), topics, |catalog| catalog.token_by_secret(&token.0).map(drop));
        timeout(Wait::RELAYED.0, arrived).await.is_ok()
    }

    /// Adds the gossip key, the settings and the server addresses of this datacenter.
    async fn complete(&self, joined: &mut Joined) -> Result<(), AnswerError> {
        let Context { cluster, settings, wan_pool, .. } = &*self.context;
        joined.gossip_key = self.context.gossip_key().await?;
        joined.domain = settings.domain().trim_end_matches('.').into();
        joined.allows_by_default =
            cluster.acls().is_some_and(|acls| acls.settings().default_policy == DefaultPolicy::Allow);
        let voters = self.server.raft().peers();
        joined.servers = join::confirmed_servers(&cluster.members().borrow(), &joined.datacenter, &voters);
        if let Some(pool) = wan_pool.as_ref().filter(|_| !joined.replication_token.0.is_empty()) {
            joined.primary_servers =
                join::announced_servers(&pool.members().borrow(), &joined.primary_datacenter);
        }
        Ok(())
    }
}

/// Writes to the catalog if this server leads.
pub(crate) async fn propose(server: &Server, write: HostWrite) -> Result<(), AnswerError> {
    let reply = server.propose_unchecked(Command::Host(write.into()), None).await?;
    reply?;
    Ok(())
}

/// Returns the time in nanoseconds since 1970. With an invalid clock, every time limit counts as passed.
pub(crate) fn now_or_latest() -> u64 {
    unix_nanos().unwrap_or(u64::MAX)
}
