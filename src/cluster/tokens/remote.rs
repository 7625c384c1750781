//! Requests the rights of tokens from other agents, and caches the responses. Client agents send these requests to
//! their servers. Servers of a datacenter that does not copy the tokens send them to the primary datacenter.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{sync::watch, time::timeout};

use super::cache::{LookupError, Reuse, Step, TokenCache};
use crate::{datacenters::known::Datacenters, requests::write_error::affects_all_calls, time::clock::now};
use lictor_catalog::{AclRow, Authorization, Authorizers, Secret, Text, TokenError, acl::DefaultPolicy};
use lictor_io::mutex::lock;
use lictor_rpc as rpc;
use lictor_rpc::{CallError, Pending, TokenRequest, TokenResponse};

/// The tokens that other agents have.
pub struct RemoteTokens {
    pub settings: Settings,
    cache: Mutex<TokenCache<RemoteToken, Lookup>>,
    authorizers: Mutex<Authorizers>,
}

pub struct Settings {
    /// Client for requests to the servers of this datacenter.
    pub rpc: rpc::Client,
    /// The primary datacenter, if its servers are asked instead.
    pub primary: Option<(Arc<Datacenters>, Text)>,
    /// The datacenter of this agent.
    pub datacenter: Text,
    pub default_policy: DefaultPolicy,
    /// How long an answer is used before a server is asked again.
    pub ttl: Duration,
    pub reuse: Reuse,
}

/// A token as a server has described it.
#[derive(Clone)]
pub struct RemoteToken {
    pub authorization: Authorization,
    pub rows: Arc<[AclRow]>,
}

/// Receives the result of a lookup.
type Lookup = watch::Receiver<Option<Result<RemoteToken, LookupError>>>;

/// Time limit for the response to a lookup.
const TIME_LIMIT: Duration = Duration::from_secs(5);
/// Time limit if the former rights of the token can be used instead.
const SHORT_TIME_LIMIT: Duration = Duration::from_secs(1);
/// Time limit for each server that is asked without a certificate.
const SERVER_TIME_LIMIT: Duration = Duration::from_secs(2);

impl RemoteTokens {
    pub fn new(settings: Settings) -> RemoteTokens {
        let cache = Mutex::new(TokenCache::new(settings.ttl, settings.reuse));
        let authorizers = Mutex::new(Authorizers::new(settings.datacenter.clone(), settings.default_policy));
        RemoteTokens { settings, cache, authorizers }
    }

    /// Returns what is known about a token, unless a server must be asked.
    pub fn current(&self, secret: &Secret) -> Option<Result<RemoteToken, TokenError>> {
        lock(&self.cache).current(secret, now())
    }

    /// Returns a token, and asks a server if that is necessary. Requests for the same token share a lookup.
    pub async fn get(self: &Arc<Self>, secret: &Secret) -> Result<RemoteToken, LookupError> {
        let (mut lookup, former) = match self.refresh(secret) {
            Some(Step::Use(answer)) => return answer.map_err(LookupError::Rejected),
            Some(Step::Wait { lookup, former }) => (lookup, former),
            None => return Err(LookupError::Failed("too many requests for unknown tokens at once".into())),
        };
        // The wait fails if this agent stops.
        let result = lookup.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        match result.unwrap_or(Err(LookupError::NoAnswer)) {
            Err(LookupError::NoAnswer) => former.ok_or(LookupError::NoAnswer),
            result => result,
        }
    }

    /// Starts a lookup if a server must be asked about a token. Returns `None` if too many other lookups are running.
    pub fn refresh(self: &Arc<Self>, secret: &Secret) -> Option<Step<RemoteToken, Lookup>> {
        let start =
            |has_former| self.start(secret.clone(), if has_former { SHORT_TIME_LIMIT } else { TIME_LIMIT });
        lock(&self.cache).ask(secret, now(), start)
    }

    /// Starts a lookup. It continues if the request that needs it is cancelled, because others may wait for it, too.
    fn start(self: &Arc<Self>, secret: Secret, time_limit: Duration) -> Lookup {
        let (sender, lookup) = watch::channel(None);
        let tokens = self.clone();
        self.settings.rpc.run_in_background(async move {
            let result = timeout(time_limit, tokens.look_up(&secret)).await;
            let result = result.unwrap_or(Err(LookupError::NoAnswer));
            lock(&tokens.cache).finish(&secret, result.clone(), now());
            sender.send_replace(Some(result));
        });
        lookup
    }

    async fn look_up(&self, secret: &Secret) -> Result<RemoteToken, LookupError> {
        let datacenter = &self.settings.datacenter;
        let request = TokenRequest {
            secret: secret.clone(),
            datacenter: datacenter.clone(),
            ..TokenRequest::default()
        };
        let TokenResponse { mut rows, refusal } = self.send(request).await.map_err(|error| {
            tracing::debug!(%error, "failed to request the permissions of a token from a server");
            match affects_all_calls(&error) {
                true => LookupError::NoAnswer,
                false => LookupError::Failed(error.to_string()),
            }
        })?;
        let rejected = |error| Err(LookupError::Rejected(error));
        match refusal {
            Some(refusal) => rejected(refusal.into()),
            None => match lock(&self.authorizers).authorize_rows(&mut rows) {
                Ok(authorization) => Ok(RemoteToken { authorization, rows: rows.into() }),
                Err(error) => rejected(error),
            },
        }
    }

    async fn send(&self, request: TokenRequest) -> Result<TokenResponse, CallError> {
        let Some((datacenters, name)) = &self.settings.primary else {
            return match self.send_without_certificate(&request).await {
                Some(response) => Ok(response),
                None => self.settings.rpc.clone().awaiting_restart().token(&request, TIME_LIMIT).await,
            };
        };
        let primary = datacenters.get(name).map_err(|_| CallError::NoServers)?;
        let attempt = |rpc: rpc::Client| -> Pending<_> {
            let request = request.clone();
            Box::pin(async move { rpc.awaiting_restart().token(&request, TIME_LIMIT).await })
        };
        primary.read(attempt).await
    }

    /// Asks the servers while `auto_encrypt` gets no certificate. Otherwise no operator could set the token that it lacks.
    async fn send_without_certificate(&self, request: &TokenRequest) -> Option<TokenResponse> {
        let (client, mut tried) = (&self.settings.rpc, Vec::new());
        client.connector().tls.as_ref()?.enrollment_problem()?;
        while let Some(server) = client.server_except(&tried) {
            let response = rpc::request_rights(request, client.connector(), server);
            if let Ok(Ok(response)) = timeout(SERVER_TIME_LIMIT, response).await {
                return Some(response);
            }
            tried.push(server);
        }
        None
    }
}
