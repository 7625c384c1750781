//! Creates a token for a client that presents a JWT.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{
    bind_name::fill_bind_name,
    claims::LoginClaims,
    jwt::{JwtConfig, cache::LoginKeys, keys::VerifyError},
};
use crate::{Acls, Cluster, WriteError, unix_nanos};
use lictor_catalog::{
    AclRefusal, AclWrite, AuthMethod, Catalog, Command, Link, NodeIdentity, Refusal, Secret, ServiceIdentity,
    Text, Token, TokenWrite, acl::is_identity_name, filter::Filter, fold,
};
use lictor_io::random;

/// The request of a client for a token.
pub struct Login {
    pub auth_method: String,
    /// The JWT.
    pub credentials: String,
    pub meta: Vec<(String, String)>,
}

/// Why a client gets no token. The texts are Consul's.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// This datacenter stores no tokens, so it cannot create any.
    #[error("Token replication is required for auth methods to function")]
    NoTokens,
    /// The JWT is missing or invalid.
    #[error("{0}")]
    Credentials(String),
    /// The auth method or a binding rule is invalid, or the keys of the auth method are not available.
    #[error("{0}")]
    Invalid(String),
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
        keys: &'a LoginKeys,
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
            let config = JwtConfig::parse(&method.config).map_err(LoginError::Invalid)?;
            let (now, datacenter) = (unix_nanos().unwrap_or(0), &cluster.identity().datacenter);
            let claims = keys.verify(&config, &self.credentials, now).await.map_err(|error| match error {
                VerifyError::Keys(text) => LoginError::Invalid(text),
                invalid => LoginError::Credentials(invalid.to_string()),
            })?;
            let bound = bind(&catalog(), &method, &claims, datacenter).map_err(LoginError::Invalid)?;
            if bound.roles.is_empty() && bound.services.is_empty() && bound.nodes.is_empty() {
                return Err(LoginError::NoRights);
            }
            let accessor = random::id();
            let token = TokenWrite {
                accessor,
                secret: Secret(random::id().to_string().into()),
                description: self.description(),
                is_local: *method.token_locality != *"global"
                    || cluster.token_resolver().primary_datacenter() != datacenter,
                auth_method: method.name.clone(),
                expires_at: Some(method.token_ttl_nanos)
                    .filter(|ttl| *ttl > 0)
                    .map(|ttl| now.saturating_add(ttl)),
                now,
                ..bound
            };
            let reply = server.propose_as_leader(Command::Acl(AclWrite::Login(token.into()))).await?;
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

/// Returns a token with what the binding rules of the auth method give to a client. Roles that do not exist are left
/// out.
fn bind(
    catalog: &Catalog,
    method: &AuthMethod,
    claims: &LoginClaims,
    datacenter: &Text,
) -> Result<TokenWrite, String> {
    let mut token = TokenWrite::default();
    for rule in catalog.binding_rules().filter(|rule| rule.auth_method == method.name) {
        if !rule.selector.is_empty() {
            let selector = Filter::<LoginClaims>::parse_stored(&rule.selector);
            if !selector.map_err(|error| error.to_string())?.matches(claims) {
                continue;
            }
        }
        let value = |variable: &str| {
            let value = claims.value.get(variable.strip_prefix("value.")?)?;
            Some(value.to_ascii_lowercase()).filter(|value| !value.is_empty())
        };
        // Without this claim, the client could get the name of another service: `web` instead of `TEAM-web`.
        let Ok(name) = fill_bind_name(&rule.bind_name, value) else { continue };
        if *rule.bind_type == *"role" {
            let role = catalog.role_by_name(&fold(&name)).map(|role| Link::Id(role.id));
            token.roles.extend(role);
            continue;
        }
        if !is_identity_name(&name) {
            return Err(format!(
                "computed {:?} bind name for bind target is invalid: {name:?}",
                rule.bind_type
            ));
        }
        if *rule.bind_type == *"node" {
            token.nodes.push(NodeIdentity { node: name.into(), datacenter: datacenter.clone() });
        } else {
            token.services.push(ServiceIdentity { service: name.into(), datacenters: Vec::new() });
        }
    }
    Ok(token)
}
