//! Access control on an agent: its settings, and what tokens may do.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{
    cache::{LookupError, Reuse},
    dns::valid_elsewhere,
    remote::{RemoteToken, RemoteTokens, Settings},
};
use crate::{datacenters::known::Datacenters, time::clock::unix_nanos};
use lictor_catalog::{
    AclRefusal, Authorization, Authorizers, Catalog, ReadScope, Secret, Text, Token, TokenError,
    acl::DefaultPolicy,
};
use lictor_io::mutex::lock;
use lictor_rpc as rpc;
use lictor_rpc::Pending;

/// Settings of access control. Only a restart can change them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclSettings {
    /// What tokens may do if no rule applies.
    pub default_policy: DefaultPolicy,
    /// What tokens may do while no server responds.
    pub down_policy: DownPolicy,
    /// How long the rights of a token are used before a server is asked for them again.
    pub token_ttl: Duration,
    /// Whether lists of keys need the permission `key:list`.
    pub key_list_policy: bool,
    /// Secret of a token with all rights, which the first leader creates. Empty if there is none.
    pub initial_management: Secret,
    /// The datacenter that owns the policies, roles and global tokens.
    pub primary_datacenter: Text,
    /// Whether the servers of another datacenter copy the tokens of the primary one, and not only its policies and
    /// roles.
    pub replicates_tokens: bool,
}

/// What tokens may do while no server responds to requests for their rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    /// Tokens may do everything except reading and writing ACLs.
    Allow,
    /// Tokens may do nothing.
    Deny,
    /// Tokens keep the rights that a server last returned. For tokens that are not cached, the default policy applies.
    #[default]
    ExtendCache,
    /// The same rights as with `ExtendCache`. In addition, requests never wait for a server if the rights are cached.
    AsyncCache,
}

impl DownPolicy {
    pub const ALL: [DownPolicy; 4] =
        [DownPolicy::Allow, DownPolicy::Deny, DownPolicy::ExtendCache, DownPolicy::AsyncCache];

    /// Returns the name in the configuration.
    pub fn as_str(self) -> &'static str {
        match self {
            DownPolicy::Allow => "allow",
            DownPolicy::Deny => "deny",
            DownPolicy::ExtendCache => "extend-cache",
            DownPolicy::AsyncCache => "async-cache",
        }
    }
}

/// Finds out what tokens may do. It keeps the compiled rules of the tokens that were used last.
pub struct Acls {
    settings: AclSettings,
    datacenter: Text,
    authorizers: Mutex<Authorizers>,
    /// The rules as they apply in other datacenters, by their names.
    elsewhere: Mutex<BTreeMap<Text, Authorizers>>,
    /// Tokens that only other agents have. `None` if the catalog of this agent has all of them.
    remote: Option<Arc<RemoteTokens>>,
}

/// What the owner of a secret may do.
pub enum Resolution {
    Known(Result<Authorization, TokenError>),
    /// The rights must be requested from another agent. The request is sent only if the future is polled.
    Remote(Pending<Result<Authorization, TokenError>>),
}

impl AclSettings {
    /// Returns the default settings of a datacenter that owns its ACLs.
    pub fn new(datacenter: Text) -> AclSettings {
        AclSettings {
            default_policy: DefaultPolicy::Allow,
            down_policy: DownPolicy::default(),
            token_ttl: Duration::from_secs(30),
            key_list_policy: false,
            initial_management: Secret::default(),
            primary_datacenter: datacenter,
            replicates_tokens: false,
        }
    }
}

impl Acls {
    /// `rpc` and `datacenters` are used if other agents have the tokens.
    pub fn new(
        datacenter: Text,
        settings: AclSettings,
        is_server: bool,
        rpc: rpc::Client,
        datacenters: Arc<Datacenters>,
    ) -> Acls {
        let has_tokens = settings.primary_datacenter == datacenter || settings.replicates_tokens;
        let primary = (is_server && !has_tokens).then(|| (datacenters, settings.primary_datacenter.clone()));
        let remote = (!is_server || !has_tokens).then(|| {
            Arc::new(RemoteTokens::new(Settings {
                rpc,
                primary,
                datacenter: datacenter.clone(),
                default_policy: settings.default_policy,
                ttl: settings.token_ttl,
                reuse: match settings.down_policy {
                    DownPolicy::Allow | DownPolicy::Deny => Reuse::Never,
                    DownPolicy::ExtendCache => Reuse::IfNoAnswer,
                    DownPolicy::AsyncCache => Reuse::WhileAsking,
                },
            }))
        });
        let authorizers = Mutex::new(Authorizers::new(datacenter.clone(), settings.default_policy));
        Acls { settings, datacenter, authorizers, elsewhere: Mutex::default(), remote }
    }

    pub fn settings(&self) -> &AclSettings {
        &self.settings
    }

    /// Returns whether this is a server whose datacenter has all tokens. Otherwise, other agents are asked.
    pub fn has_tokens(&self) -> bool {
        self.remote.is_none()
    }

    /// Requests the rights of a token from a server in the background, unless they are cached. The response is used if
    /// no server responds later.
    pub fn remember(&self, secret: &Secret) {
        if let Some(remote) = &self.remote {
            remote.refresh(secret);
        }
    }

    /// Returns the tokens of other agents if `catalog`, which is that of this agent, has no token with this secret.
    pub(super) fn remote_for(&self, catalog: &Catalog, secret: &Secret) -> Option<&Arc<RemoteTokens>> {
        // Each datacenter has the anonymous token.
        let secret = if secret.0.is_empty() { "anonymous" } else { &*secret.0 };
        self.remote.as_ref().filter(|_| catalog.token_by_secret(secret).is_none())
    }

    /// Returns what the owner of a secret may do according to this catalog.
    ///
    /// # Errors
    /// If the catalog has no valid token with this secret.
    pub fn authorize(&self, catalog: &Catalog, secret: &Secret) -> Result<Authorization, TokenError> {
        let token = self.find(catalog, secret)?;
        let mut authorizers = lock(&self.authorizers);
        authorizers.authorize_token(catalog, token)
    }

    /// Returns what the rules of a token let it read in another datacenter. A default policy there may allow more.
    ///
    /// # Errors
    /// If the catalog has no valid token with this secret.
    pub(crate) fn scope_in(
        &self,
        datacenter: &Text,
        catalog: &Catalog,
        secret: &Secret,
    ) -> Result<ReadScope, TokenError> {
        let token = self.find(catalog, &valid_elsewhere(catalog, secret.clone()))?;
        let mut elsewhere = lock(&self.elsewhere);
        let create = || Authorizers::new(datacenter.clone(), DefaultPolicy::Deny);
        let authorizers = elsewhere.entry(datacenter.clone()).or_insert_with(create);
        Ok(authorizers.authorize_token(catalog, token)?.read_scope())
    }

    /// Returns the valid token with this secret in a catalog.
    pub(super) fn find(&self, catalog: &Catalog, secret: &Secret) -> Result<Arc<Token>, AclRefusal> {
        catalog.resolve_token(&secret.0, now_nanos()).map_err(|refusal| match refusal {
            // Only the primary datacenter is bootstrapped.
            AclRefusal::NotBootstrapped if self.settings.primary_datacenter != self.datacenter => {
                AclRefusal::NotFound
            }
            refusal => refusal,
        })
    }

    /// Returns what the owner of a secret may do, or how to find it out. `catalog` is that of this agent.
    pub fn resolve(&self, catalog: &Catalog, secret: &Secret) -> Resolution {
        let Some(remote) = self.remote_for(catalog, secret) else {
            return Resolution::Known(self.authorize(catalog, secret));
        };
        if let Some(answer) = remote.current(secret) {
            return Resolution::Known(answer.and_then(check_expiry));
        }
        let policy_without_answer = match self.settings.down_policy {
            DownPolicy::Allow => DefaultPolicy::Allow,
            DownPolicy::Deny => DefaultPolicy::Deny,
            DownPolicy::ExtendCache | DownPolicy::AsyncCache => self.settings.default_policy,
        };
        let (remote, secret) = (remote.clone(), secret.clone());
        Resolution::Remote(Box::pin(async move {
            match remote.get(&secret).await {
                Ok(token) => check_expiry(token),
                Err(LookupError::Rejected(error)) => Err(error),
                Err(LookupError::Failed(reason)) => Err(TokenError::Lookup(reason)),
                Err(LookupError::NoAnswer) => {
                    Ok(Authorization::by_default(policy_without_answer, Authorization::NO_SERVER))
                }
            }
        }))
    }
}

impl Resolution {
    /// Waits until it is known what the owner of the secret may do.
    ///
    /// # Errors
    /// If no valid token has this secret.
    pub async fn wait(self) -> Result<Authorization, TokenError> {
        match self {
            Resolution::Known(result) => result,
            Resolution::Remote(result) => result.await,
        }
    }
}

/// Returns the rights of a token for a new request, or an error if the token has expired.
fn check_expiry(token: RemoteToken) -> Result<Authorization, TokenError> {
    match token.authorization.token().is_expired(now_nanos()) {
        true => Err(AclRefusal::NotFound.into()),
        false => Ok(token.authorization.with_new_flag()),
    }
}

/// Returns the time in nanoseconds since 1970. An unknown time must not make expired tokens valid.
pub(crate) fn now_nanos() -> u64 {
    unix_nanos().unwrap_or(u64::MAX)
}
