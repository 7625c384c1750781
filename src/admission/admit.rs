//! Answers the requests of invited hosts on a server.
//!
//! The leader of the primary datacenter executes them, and other servers relay them there. Any server of that datacenter
//! signs certificates, because servers with expired ones cannot elect a leader.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::timeout;

use crate::authority::sign_host;
use crate::context::{Context, addresses};
use lictor_catalog::{
    Catalog, Command, HostRole, HostWrite, Invitation, NewHost, RESTORED_SERF_HEALTH, Secret, Subscribe,
    Target, Text, UNKNOWN_INVITATION, acl::DefaultPolicy, check_host_name, fold,
};
use lictor_cluster::{Server, now, unix_nanos};
use lictor_gossip::Members;
use lictor_io::{
    clock,
    mutex::lock,
    random,
    rate::{Bucket, Rate},
    task::spawn_blocking,
};
use lictor_rpc::{
    HostAction, HostOrigin, HostRequest,
    HostResponse::{self, Refused},
    Joined,
};

pub struct Admissions {
    context: Arc<Context>,
    server: Arc<Server>,
    /// The remaining attempts of the addresses whose invitations were refused.
    attempts: Mutex<BTreeMap<IpAddr, Bucket>>,
}

/// Rate of refused invitations from one address. Further attempts are rejected.
const REFUSALS: Rate = Rate { per_sec: 0.1, burst: 10.0 };
/// Maximum number of addresses whose refusals are counted. Beyond it, one is forgotten.
const ADDRESSES_MAX: usize = 4096;
/// Time limit for each server to which a request is relayed.
const RELAY_WAIT: Duration = Duration::from_secs(3);
/// Time after its join in which a host can give its use of the invitation back.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(10 * 60);
const NO_HOST: &str = "the servers do not know the token of this host";

impl Admissions {
    pub fn new(context: Arc<Context>, server: Arc<Server>) -> Admissions {
        Admissions { context, server, attempts: Mutex::default() }
    }

    /// An error means that another attempt may succeed, and that this one may have had an effect.
    pub async fn answer(&self, request: HostRequest, from: IpAddr) -> Result<HostResponse, String> {
        let HostRequest { action, origin } = request;
        let is_first = origin.is_none();
        let origin = origin.unwrap_or_else(|| self.origin(&action, from));
        let (address, is_join) = (origin.address, matches!(action, HostAction::Join { .. }));
        if is_join
            && lock(&self.attempts).get(&address).is_some_and(|it| !it.wait(1.0, REFUSALS, now()).is_zero())
        {
            return Ok(HostResponse::Deferred(format!(
                "too many invitations from {address} were refused; try again in a minute"
            )));
        }
        let withdrawn = match &action {
            HostAction::Withdraw { token } => self.server.raft().catalog().token_by_secret(&token.0).cloned(),
            _ => None,
        };
        let mut response = self.execute(action, origin).await?;
        match &mut response {
            Refused(reason) if is_join => {
                tracing::warn!(%address, reason, "refused an invitation");
                let mut attempts = lock(&self.attempts);
                if attempts.len() >= ADDRESSES_MAX && !attempts.contains_key(&address) {
                    attempts.pop_first();
                }
                attempts.entry(address).or_default().take(1.0, REFUSALS, now());
            }
            HostResponse::Joined(joined) if is_first => self.complete(joined).await?,
            HostResponse::Withdrawn => {
                // Remove the node of the host, so that a repeated join can use its name.
                let own = &self.context.cluster.identity().datacenter;
                if let Some(host) = withdrawn
                    .and_then(|it| it.host.clone())
                    .filter(|it| it.datacenter == *own && !it.is_removed)
                {
                    let _is_known = self.context.pool.force_leave(&host.node, true).await;
                    let command = Command::Deregister { node: host.node.clone(), target: Target::Node };
                    let _is_removed = self.server.propose_as_leader(command).await;
                }
            }
            _ => {}
        }
        Ok(response)
    }

    fn origin(&self, action: &HostAction, address: IpAddr) -> HostOrigin {
        let is_name_taken = matches!(action, HostAction::Join { node, .. } if self.has_node(node));
        HostOrigin { address, datacenter: self.context.cluster.identity().datacenter.clone(), is_name_taken }
    }

    /// Returns whether a name is taken. A node from a snapshot of Consul is free until its agent joins.
    fn has_node(&self, name: &str) -> bool {
        let (name, members) = (fold(name), self.context.cluster.members());
        let is_member = members.borrow().get(&*name).is_some_and(|member| member.status.is_present());
        let catalog = self.server.raft().catalog();
        let node = catalog.node(&name);
        is_member
            || node.is_some_and(|node| !node.checks().iter().any(|check| *check.id == *RESTORED_SERF_HEALTH))
    }

    async fn execute(&self, action: HostAction, origin: HostOrigin) -> Result<HostResponse, String> {
        let (cluster, catalog) = (&self.context.cluster, self.server.raft().catalog());
        let is_in_primary = self.context.is_in_primary();
        let leads = is_in_primary && self.server.raft().may_read();
        match action {
            HostAction::Authorities => {
                let tls = cluster.rpc().connector().tls.clone().ok_or("this server has no TLS")?;
                let read =
                    spawn_blocking(move || tls.authorities()).await.map_err(|error| error.to_string())?;
                read.map(HostResponse::Authorities)
            }
            HostAction::Sign { token, request, node, is_server }
                if leads || is_in_primary && catalog.token_by_secret(&token.0).is_some() =>
            {
                Ok(self
                    .context
                    .sign_host(&catalog, &token, &request, &node, is_server)
                    .map_or_else(Refused, HostResponse::Signed))
            }
            HostAction::Join { invitation, node, token } if leads => {
                self.join(Invitation::id_of(invitation), node, token, origin).await
            }
            HostAction::Withdraw { token } if leads => {
                let host = catalog.token_by_secret(&token.0).and_then(|token| token.host.clone());
                if let Some(host) = host.filter(|host| !host.is_removed && !host.is_for_replication) {
                    let joined_at = catalog.token_by_secret(&token.0).map_or(0, |token| token.created_at);
                    if Duration::from_nanos(unix_nanos().unwrap_or(u64::MAX).saturating_sub(joined_at))
                        > WITHDRAWAL_TIME
                    {
                        return Ok(Refused("this host has joined too long ago; use `lictor remove`".into()));
                    }
                    let (datacenter, node) = (host.datacenter.clone(), host.node.clone());
                    self.write(HostWrite::Remove { datacenter, node, returns_use: true }).await??;
                }
                Ok(HostResponse::Withdrawn)
            }
            action => {
                let (client, mut problem) = (
                    self.context.signers().map_err(|error| error.to_string())?,
                    "No cluster leader".to_string(),
                );
                let own = SocketAddr::from((cluster.identity().advertise, cluster.identity().server_port));
                let servers = match is_in_primary {
                    true => Vec::from_iter(cluster.leader().filter(|leader| *leader != own)),
                    false => addresses(&client),
                };
                let request = HostRequest { action, origin: Some(origin) };
                for server in servers {
                    match timeout(RELAY_WAIT, request.send(client.connector(), server)).await {
                        Ok(Ok(response)) => return Ok(response),
                        Ok(Err(error)) => problem = error,
                        Err(_) => problem = format!("the server {server} did not respond in time"),
                    }
                }
                Err(problem)
            }
        }
    }

    async fn join(
        &self,
        id: uuid::Uuid,
        node: Text,
        secret: Secret,
        origin: HostOrigin,
    ) -> Result<HostResponse, String> {
        let own = &self.context.cluster.identity().datacenter;
        let invitation = self.server.raft().catalog().invitation(id).cloned();
        let known =
            self.server.raft().catalog().token_by_secret(&secret.0).and_then(|token| token.host.clone());
        if let Some(host) =
            known.filter(|host| !host.is_removed && (invitation.is_none() || host.node != node))
        {
            return Ok(HostResponse::Deferred(format!(
                "this host has joined as {0}; with another name, or after its invitation has ended, first run `lictor remove {0}`",
                host.node
            )));
        }
        let Some(invitation) = invitation else {
            return Ok(Refused(UNKNOWN_INVITATION.into()));
        };
        let Invitation { role, datacenter, .. } = Invitation::clone(&invitation);
        let expected = if role == HostRole::Datacenter { own } else { &datacenter };
        if origin.datacenter != *expected {
            return Ok(Refused(format!("this invitation is for the servers of {expected}")));
        }
        if let Err(invalid) = check_host_name("node", &node) {
            return Ok(Refused(invalid));
        }
        if secret.0.parse::<uuid::Uuid>().is_err() {
            return Ok(Refused("the secret of a host must be a UUID".into()));
        }
        let is_name_taken = role != HostRole::Datacenter
            && (origin.is_name_taken || datacenter == *own && self.has_node(&node));
        let replication =
            (datacenter != *own).then(|| (random::id(), Secret(random::id().to_string().into())));
        let now = unix_nanos().unwrap_or(u64::MAX);
        let host = NewHost { node: node.clone(), accessor: random::id(), secret, replication, now };
        if let Err(reason) = self.write(HostWrite::Join { invitation: id, host, is_name_taken }).await? {
            return Ok(Refused(reason));
        }
        tracing::info!(%node, %datacenter, address = %origin.address, invitation = %id, "admitted an invited host");
        let catalog = self.server.raft().catalog();
        let mut tokens = catalog.host_tokens(&datacenter, &node);
        let replication =
            tokens.find(|token| token.host.as_ref().is_some_and(|host| host.is_for_replication));
        let replication_token = replication.map(|token| token.secret.clone()).unwrap_or_default();
        let joined = Joined {
            role,
            datacenter,
            primary_datacenter: own.clone(),
            replication_token,
            ..Joined::default()
        };
        Ok(HostResponse::Joined(joined.into()))
    }

    /// Adds the gossip key, the settings and the server addresses of this datacenter.
    async fn complete(&self, joined: &mut Joined) -> Result<(), String> {
        let Context { cluster, settings, wan_pool, .. } = &*self.context;
        let servers = |members: &Members, datacenter: &str| -> Vec<SocketAddr> {
            let present = members.values().filter(|it| it.is_server() && it.status.is_present());
            present.filter(|it| it.tag_or_empty("dc") == datacenter).map(|it| it.address).collect()
        };
        joined.gossip_key = self.context.gossip_key().await.map_err(|ended| ended.to_string())?;
        joined.domain = settings.domain().trim_end_matches('.').into();
        joined.allows_by_default =
            cluster.acls().is_some_and(|it| it.settings().default_policy == DefaultPolicy::Allow);
        joined.servers = servers(&cluster.members().borrow(), &joined.datacenter);
        // Every member can claim to be a server.
        let peers = self.server.raft().peers();
        joined.servers.retain(|server| peers.iter().any(|peer| peer.ip() == server.ip()));
        if let Some(wan) = wan_pool.as_ref().filter(|_| !joined.replication_token.0.is_empty()) {
            joined.primary_servers = servers(&wan.members().borrow(), &joined.primary_datacenter);
        }
        Ok(())
    }

    /// The inner error is the reason why the catalog rejects the write.
    async fn write(&self, write: HostWrite) -> Result<Result<(), String>, String> {
        let reply = self.server.propose_as_leader(Command::Host(write.into())).await;
        Ok(reply.map_err(|error| error.to_string())?.map(drop).map_err(|refusal| refusal.to_string()))
    }
}

impl Context {
    /// Signs the certificate of the host with this token. Its name and role must be those with which it has joined.
    pub(super) fn sign_host(
        &self,
        catalog: &Catalog,
        token: &Secret,
        request: &str,
        node: &str,
        is_server: bool,
    ) -> Result<String, String> {
        let token = catalog.token_by_secret(&token.0).ok_or(NO_HOST)?;
        let host = token.host.as_deref().filter(|host| !host.is_for_replication).ok_or(NO_HOST)?;
        if host.is_removed {
            return Err("this host was removed; it needs a new invitation".into());
        }
        if !host.node.eq_ignore_ascii_case(node) || host.is_server != is_server {
            return Err(format!(
                "this host was invited with node_name = {:?} and server = {}",
                host.node, host.is_server
            ));
        }
        let authority = catalog.agents_authority().ok_or("the catalog has no authority for agents")?;
        sign_host(
            authority,
            (token.accessor, host),
            &self.settings.domain(),
            request,
            clock::utc().timestamp(),
        )
    }
}
