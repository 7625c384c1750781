//! Creates a token for a client that presents a JWT.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{
    bind::bind,
    claims::Identity,
    jwt::{cache::LoginKeys, keys::VerifyError},
    kubernetes::{ReviewError, reviews::TokenReviews},
    method::MethodConfig,
};
use crate::{Acls, Cluster, WriteError, unix_nanos};
use lictor_catalog::{AclRefusal, AclWrite, Command, Refusal, Secret, Text, Token, TokenWrite};
use lictor_io::random;

/// The request of a client for a token.
pub struct Login {
    pub auth_method: String,
    /// The JWT.
    pub credentials: String,
    pub meta: Vec<(String, String)>,
}

/// What a server keeps between logins about the identity providers.
#[derive(Default)]
pub struct Providers {
    keys: LoginKeys,
    reviews: TokenReviews,
}

/// Why a client gets no token. Most texts are Consul's.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// This datacenter stores no tokens, so it cannot create any.
    #[error("Token replication is required for auth methods to function")]
    NoTokens,
    /// The JWT is missing or invalid.
    #[error("{0}")]
    Credentials(String),
    /// The auth method or a binding rule is invalid, or the identity provider is not available.
    #[error("{0}")]
    Invalid(String),
    /// Too many logins wait for the identity provider.
    #[error("{0}")]
    Busy(String),
    /// The JWT is valid, but no binding rule applies to it.
    #[error("Permission denied")]
    NoRights,
    /// The catalog lacks the auth method, or has rejected the token.
    #[error("{0}")]
    Refused(Refusal),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Checks that clients can log in at this datacenter.
pub fn check_logins(cluster: &Cluster) -> Result<(), LoginError> {
    if cluster.acls().is_some_and(Acls::has_tokens) { Ok(()) } else { Err(LoginError::NoTokens) }
}

impl Login {
    /// Verifies the JWT, and creates a token with the rights from the binding rules. Only the leader can do this.
    pub fn run<'a>(
        &'a self,
        cluster: &'a Cluster,
        providers: &'a Providers,
    ) -> BoxFuture<'a, Result<Arc<Token>, LoginError>> {
        Box::pin(async move {
            check_logins(cluster)?;
            let server = cluster.server().ok_or(LoginError::NoTokens)?;
            let catalog = || cluster.read_source().catalog();
            let refused = |refusal| LoginError::Refused(Refusal::Acl(refusal));
            let unknown = || refused(AclRefusal::NoAuthMethodAtLogin(self.auth_method.as_str().into()));
            let method = catalog().auth_method(&self.auth_method).cloned().ok_or_else(unknown)?;
            if self.credentials.is_empty() {
                return Err(LoginError::Credentials("missing jwt".into()));
            }
            let identity = match MethodConfig::parse(&method).map_err(LoginError::Invalid)? {
                MethodConfig::Jwt(config) => {
                    let now = unix_nanos().unwrap_or(0);
                    Identity::Claims(providers.keys.verify(&config, &self.credentials, now).await?)
                }
                MethodConfig::Kubernetes(config) => {
                    let review =
                        providers.reviews.review(catalog(), &method.name, &config, &self.credentials);
                    Identity::ServiceAccount(review.await?)
                }
            };
            let (now, datacenter) = (unix_nanos().unwrap_or(0), &cluster.identity().datacenter);
            let bound = bind(&catalog(), &method.name, &identity, datacenter).map_err(LoginError::Invalid)?;
            let bound = bound.ok_or(LoginError::NoRights)?;
            let accessor = random::id();
            let token = TokenWrite {
                accessor,
                secret: Secret(random::id().to_string().into()),
                description: self.description(),
                is_local: *method.token_locality != *"global"
                    || cluster.token_resolver().primary_datacenter() != *datacenter,
                auth_method: method.name.clone(),
                expires_at: Some(method.token_ttl_nanos)
                    .filter(|ttl| *ttl > 0)
                    .map(|ttl| now.saturating_add(ttl)),
                now,
                ..bound
            };
            let reply = server.propose_unchecked(Command::Acl(AclWrite::Login(token.into())), None).await?;
            reply.map_err(LoginError::Refused)?;
            catalog().token(accessor).cloned().ok_or_else(|| refused(AclRefusal::NotFound))
        })
    }

    /// Returns the description of the new token, which contains the metadata as JSON.
    fn description(&self) -> Text {
        let meta: serde_json::Map<_, _> =
            self.meta.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect();
        match meta.is_empty() {
            true => "token created via login".into(),
            false => format!("token created via login: {}", serde_json::Value::Object(meta)).into(),
        }
    }
}

impl From<VerifyError> for LoginError {
    fn from(error: VerifyError) -> LoginError {
        match error {
            VerifyError::Keys(text) => LoginError::Invalid(text),
            invalid => LoginError::Credentials(invalid.to_string()),
        }
    }
}

impl From<ReviewError> for LoginError {
    fn from(error: ReviewError) -> LoginError {
        match error {
            ReviewError::Unavailable => LoginError::Invalid(error.to_string()),
            ReviewError::Busy => LoginError::Busy(error.to_string()),
            ReviewError::Malformed | ReviewError::Refused | ReviewError::NoServiceAccount => {
                LoginError::Credentials(error.to_string())
            }
        }
    }
}
