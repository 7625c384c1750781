//! Finds out what a token may do: for the requests that this agent handles, and on a server also for other agents.

use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{
    acls::{Acls, Resolution},
    agent::AgentTokens,
    cache::LookupError,
    dns::valid_elsewhere,
    purpose::TokenPurpose,
    remote::RemoteTokens,
};
use crate::{
    handle::setup::Setup,
    node::identity::Identity,
    requests::{
        router::{Consistency, Place, Repeat, Router, Rules, Sender},
        write_error::affects_all_calls,
    },
    time::clock::now,
};
use lictor_catalog::{
    AclRefusal, AclRow, Authorization, Secret, Subscribe, Table, Text, TokenError, Watcher,
    federation::PrimaryRole,
};
use lictor_io::{
    mutex::lock,
    pace::SLOW,
    telemetry::{Metric, ReadSummary, Summary},
};
use lictor_rpc as rpc;
use lictor_rpc::{CallError, Failure, TokenRequest, TokenResponse};

/// The entry point of all protocols for the rights of a token.
pub struct TokenResolver {
    identity: Arc<Identity>,
    agent_tokens: AgentTokens,
    /// `None` if access control is disabled.
    acls: Option<Acls>,
    /// The primary datacenter of the service mesh. It counts only without access control.
    primary_datacenter: OnceLock<Text>,
    /// The moved role in the secrets of this host. It counts while the catalog of this agent has none.
    role_in_secrets: Mutex<Option<PrimaryRole>>,
    /// The catalog of this server, or the replica of this client agent.
    source: Arc<dyn Subscribe>,
    /// Finds the leader. `None` on a client agent.
    router: Option<Arc<Router>>,
    rpc: rpc::Client,
    /// Limits the requests to the leader for tokens that this server does not have.
    leader_requests: Semaphore,
    /// Times until the rights of a token were known, in nanoseconds.
    durations: Arc<Summary>,
    is_host_removed: AtomicBool,
}

/// Which tokens are valid for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenScope {
    /// The tokens in the catalog.
    Catalog,
    /// These, and the recovery token. With it, an operator administers this agent while no server can be reached.
    Agent,
}

/// Maximum number of requests to the leader at the same time for tokens that this server does not have. Further ones
/// wait for a moment, and then fail.
const LEADER_REQUESTS_MAX: usize = 32;
/// Time limit for the response of the leader.
const LEADER_TIME_LIMIT: Duration = Duration::from_secs(2);
/// Longest time that a request for an unknown token waits until it may be sent to the leader. It is shorter than the
/// time limits of other agents, because they would take a late response for an outage.
const PERMIT_WAIT: Duration = Duration::from_millis(500);

impl TokenResolver {
    pub(crate) fn new(
        setup: &Setup,
        source: Arc<dyn Subscribe>,
        router: Option<Arc<Router>>,
    ) -> Arc<TokenResolver> {
        let Setup { identity, rpc, datacenters, .. } = setup;
        let acls = setup.acls.clone().map(|settings| {
            Acls::new(
                identity.datacenter.clone(),
                settings,
                router.is_some(),
                rpc.clone(),
                datacenters.clone(),
            )
        });
        let (identity, agent_tokens, rpc) = (identity.clone(), setup.tokens.clone(), rpc.clone());
        let leader_requests = Semaphore::new(LEADER_REQUESTS_MAX);
        let primary_datacenter = OnceLock::new();
        Arc::new(TokenResolver {
            identity,
            agent_tokens,
            acls,
            primary_datacenter,
            role_in_secrets: Mutex::default(),
            source,
            router,
            rpc,
            leader_requests,
            durations: Arc::default(),
            is_host_removed: AtomicBool::new(false),
        })
    }

    pub fn agent_tokens(&self) -> &AgentTokens {
        &self.agent_tokens
    }

    /// Notes that the servers have removed this invited host.
    pub fn set_host_removed(&self) {
        self.is_host_removed.store(true, Relaxed);
    }

    pub fn acls(&self) -> Option<&Acls> {
        self.acls.as_ref()
    }

    /// Returns the name of the datacenter that owns the policies, roles, global tokens and config entries.
    pub fn primary_datacenter(&self) -> Text {
        self.moved_role().map_or_else(|| self.configured_primary().clone(), |role| role.name)
    }

    /// Returns the primary role, if an operator has ever moved it.
    pub(crate) fn moved_role(&self) -> Option<PrimaryRole> {
        let catalog = self.source.catalog();
        match catalog.federation().filter(|federation| federation.own == self.identity.datacenter) {
            Some(federation) => (federation.role.epoch > 0).then(|| federation.role.clone()),
            None => lock(&self.role_in_secrets).clone(),
        }
    }

    pub fn set_role_in_secrets(&self, role: Option<PrimaryRole>) {
        *lock(&self.role_in_secrets) = role;
    }

    /// Waits on a server until a condition holds that depends on the role or on the record of the federation.
    pub(crate) async fn role_changed(&self, has_changed: impl Fn() -> bool) {
        let mut changes = Watcher::new(&*self.source, vec![Table::Federation.topic()]);
        while !has_changed() {
            let _secrets_may_be_new = timeout(SLOW, changes.changed()).await;
        }
    }

    /// Returns the primary datacenter in the configuration.
    pub fn configured_primary(&self) -> &Text {
        let of_mesh = self.primary_datacenter.get().unwrap_or(&self.identity.datacenter);
        self.acls().map_or(of_mesh, |acls| &acls.settings().primary_datacenter)
    }

    pub(crate) fn set_primary_datacenter(&self, name: Text) {
        self.primary_datacenter.get_or_init(|| name);
    }

    /// Returns what the owner of a secret may do, or how to find it out. `None` if access control is disabled.
    pub fn resolve(&self, secret: &Secret, scope: TokenScope) -> Option<Resolution> {
        let acls = self.acls()?;
        let start = now();
        Some(match self.resolve_with(acls, secret, scope) {
            Resolution::Remote(rights) => {
                let durations = self.durations.clone();
                Resolution::Remote(Box::pin(async move {
                    let rights = rights.await;
                    durations.record_time(now() - start);
                    rights
                }))
            }
            known => {
                self.durations.record_time(now() - start);
                known
            }
        })
    }

    pub(crate) fn metric(&self, read: ReadSummary) -> Metric {
        let help = "Time to find out the permissions of a token, including a request to a server, in ms.";
        Metric::time("consul.acl.ResolveToken", help, read(&self.durations))
    }

    fn resolve_with(&self, acls: &Acls, secret: &Secret, scope: TokenScope) -> Resolution {
        if scope == TokenScope::Agent
            && let Some(authorization) = self.recovery_authorization(secret)
        {
            return Resolution::Known(Ok(authorization));
        }
        match acls.resolve(&self.source.catalog(), secret) {
            // Root administers an invited host also while no server can be reached.
            Resolution::Remote(rights) if scope == TokenScope::Agent && self.is_of_own_host(secret) => {
                let node = self.identity.node_name.clone();
                let or_own = move |it: Authorization| {
                    if it.is_unchecked() { Authorization::of_own_host(&node) } else { it }
                };
                Resolution::Remote(Box::pin(async { rights.await.map(or_own) }))
            }
            // Root must still learn from its own agent that the host was removed, and stop it.
            Resolution::Known(Err(_))
                if scope == TokenScope::Agent
                    && self.is_host_removed.load(Relaxed)
                    && self.is_of_own_host(secret) =>
            {
                Resolution::Known(Ok(Authorization::of_recovery_token(&self.identity.node_name)))
            }
            resolution => resolution,
        }
    }

    /// Returns whether this is the token of the invited host on which the agent runs.
    pub fn is_of_own_host(&self, secret: &Secret) -> bool {
        let is_invited = self.rpc.connector().tls.as_ref().is_some_and(|tls| tls.is_invited());
        is_invited && !secret.0.is_empty() && self.agent_tokens.get(TokenPurpose::Agent) == *secret
    }

    /// Waits for the result of [`TokenResolver::resolve`]. Fails if no valid token has this secret.
    pub async fn authorize(
        &self,
        secret: &Secret,
        scope: TokenScope,
    ) -> Result<Option<Authorization>, TokenError> {
        let Some(resolution) = self.resolve(secret, scope) else { return Ok(None) };
        resolution.wait().await.map(Some)
    }

    /// Returns what the owner of this agent's recovery token may do. `None` if `secret` belongs to another token.
    pub(crate) fn recovery_authorization(&self, secret: &Secret) -> Option<Authorization> {
        let is_own = !secret.0.is_empty() && self.agent_tokens.get(TokenPurpose::AgentRecovery) == *secret;
        is_own.then(|| Authorization::of_recovery_token(&self.identity.node_name))
    }

    /// Returns a token as this server sends it to other datacenters. See [`valid_elsewhere`].
    pub fn for_other_datacenters(&self, secret: Secret) -> Secret {
        valid_elsewhere(&self.source.catalog(), secret)
    }

    /// Responds to an agent that requests the rights of a token. If this server does not know the token, it forwards
    /// the request to the leader, which may have a newer catalog.
    ///
    /// # Errors
    /// If it is not known whether the token exists.
    pub fn describe(&self, request: TokenRequest) -> BoxFuture<'_, Result<TokenResponse, Failure>> {
        Box::pin(async move {
            let acls = self.acls().ok_or_else(|| Failure::Other("ACL support disabled".into()))?;
            if let Some(remote) = acls.remote_for(&self.source.catalog(), &request.secret) {
                return describe_remote_token(remote, &request.secret).await;
            }
            let response = self.describe_own_token(acls, &request);
            let is_unknown =
                matches!(response.refusal, Some(AclRefusal::NotFound | AclRefusal::NotBootstrapped));
            let Some(router) = self.router.as_ref().filter(|_| is_unknown) else { return Ok(response) };
            let sender = if request.forwarded { Sender::Server } else { Sender::ClientAgent };
            let rules =
                Rules { consistency: Consistency::Leader, sender, repeat: Repeat::Always, waits: false };
            let attempt = async |place| match place {
                Place::Here => Ok(self.describe_own_token(acls, &request)),
                Place::Leader { address, .. } => {
                    let _permit = wait_for_permit(&self.leader_requests).await?;
                    self.rpc.at(address).token(&request, LEADER_TIME_LIMIT).await
                }
                Place::AnyServer => self.rpc.token(&request, LEADER_TIME_LIMIT).await,
            };
            router.handle(rules, attempt).await.map_err(|error| match affects_all_calls(&error) {
                true => Failure::NoLeader,
                false => Failure::Other(error.to_string()),
            })
        })
    }

    /// Returns whether a token is valid only in this datacenter. If this server does not know the token, the leader
    /// decides.
    ///
    /// # Errors
    /// If the leader does not respond.
    pub async fn is_local(&self, secret: &Secret) -> Result<bool, Failure> {
        let (secret, datacenter) = (secret.clone(), self.identity.datacenter.clone());
        let response = self.describe(TokenRequest { secret, datacenter, ..TokenRequest::default() }).await?;
        Ok(response.rows.iter().any(|row| matches!(row, AclRow::Token(token) if token.is_local)))
    }

    /// Describes a token in the catalog of this server.
    fn describe_own_token(&self, acls: &Acls, request: &TokenRequest) -> TokenResponse {
        let catalog = self.source.catalog();
        let is_own = request.datacenter == self.identity.datacenter;
        match acls.find(&catalog, &request.secret) {
            Ok(token) if is_own || !token.is_local => {
                TokenResponse { rows: catalog.rows_of_token(&token), refusal: None }
            }
            Ok(_) => TokenResponse { rows: Vec::new(), refusal: Some(AclRefusal::NotFound) },
            Err(refusal) => TokenResponse { rows: Vec::new(), refusal: Some(refusal) },
        }
    }
}

/// Waits until this server may send another request to the leader.
async fn wait_for_permit(requests: &Semaphore) -> Result<SemaphorePermit<'_>, CallError> {
    let permit = timeout(PERMIT_WAIT, requests.acquire()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| CallError::Refused("too many requests for unknown tokens at once".into()))
}

/// Describes a token of the primary datacenter.
async fn describe_remote_token(
    remote: &Arc<RemoteTokens>,
    secret: &Secret,
) -> Result<TokenResponse, Failure> {
    match remote.get(secret).await {
        Ok(token) => Ok(TokenResponse { rows: token.rows.to_vec(), refusal: None }),
        Err(LookupError::Rejected(TokenError::Refused(refusal))) => {
            Ok(TokenResponse { rows: Vec::new(), refusal: Some(refusal) })
        }
        Err(LookupError::Rejected(error)) => Err(Failure::Other(error.to_string())),
        Err(LookupError::Failed(reason)) => Err(Failure::Other(reason)),
        Err(LookupError::NoAnswer) => Err(Failure::NoLeader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A burst of unknown tokens must not look like an outage to other agents.
    #[tokio::test(start_paused = true)]
    async fn requests_to_the_leader_wait_for_each_other() {
        let requests = Semaphore::new(1);
        let first = wait_for_permit(&requests).await.unwrap();
        let (second, ()) = tokio::join!(wait_for_permit(&requests), async { drop(first) });
        assert!(second.is_ok(), "the second request is sent after the first one");
        let error = wait_for_permit(&requests).await.unwrap_err();
        assert!(!affects_all_calls(&error), "{error}");
    }
}
