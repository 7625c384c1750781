//! `/v1/acl/login` and `/v1/acl/logout`: create a token for a client with a JWT, and delete it.

use hyper::StatusCode;
use uuid::Uuid;

use super::{
    authorization, bind_name, check_logins,
    encode::{self, Secrets},
    jwt::JwtConfig,
    now, other_primary,
    request::refused,
};
use crate::{
    acl::is_identity_name,
    catalog::{
        AclRefusal, AclWrite, AuthMethod, Catalog, Command, Link, NodeIdentity, Refusal, Secret,
        ServiceIdentity, Text, TokenWrite, fold,
    },
    http::{
        call::Call,
        filter::{Filter, LoginClaims},
        json::{Malformed, Object},
        reply::{HttpError, Outcome, Reply},
    },
};

struct Login {
    auth_method: String,
    /// The JWT.
    credentials: String,
    meta: Vec<(String, String)>,
}

impl Login {
    fn parse(body: &[u8]) -> Result<Login, Malformed> {
        let mut body = Object::parse(body)?;
        let login = Login {
            auth_method: body.text("AuthMethod")?.unwrap_or_default(),
            credentials: body.text("BearerToken")?.unwrap_or_default(),
            meta: body.pairs("Meta")?.unwrap_or_default(),
        };
        body.ignore_enterprise();
        body.finish().map(|()| login)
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

pub async fn login(call: Call) -> Outcome {
    check_logins(&call)?;
    let login = Login::parse(&call.body)
        .map_err(|error| HttpError::bad(format!("Failed to decode request body: {error}")))?;
    let unknown =
        || refused(Refusal::Acl(AclRefusal::NoAuthMethodAtLogin(login.auth_method.as_str().into())));
    let method = call.catalog().unfiltered().auth_method(&login.auth_method).cloned().ok_or_else(unknown)?;
    if login.credentials.is_empty() {
        return Err(HttpError::failed("missing jwt"));
    }
    let config = JwtConfig::parse(&method.config).map_err(HttpError::failed)?;
    let now = now();
    let claims =
        call.api.login_keys.verify(&config, &login.credentials, now).await.map_err(HttpError::failed)?;
    let bound = bind(call.catalog().unfiltered(), &method, &claims, call.api.datacenter())?;
    if bound.roles.is_empty() && bound.services.is_empty() && bound.nodes.is_empty() {
        return Err(HttpError::new(StatusCode::FORBIDDEN, "Permission denied"));
    }
    let accessor = Uuid::new_v4();
    let token = TokenWrite {
        accessor,
        secret: Secret(Uuid::new_v4().to_string().into()),
        description: login.description(),
        is_local: *method.token_locality != *"global" || other_primary(&call).is_some(),
        auth_method: method.name.clone(),
        expires_at: Some(method.token_ttl_nanos).filter(|ttl| *ttl > 0).map(|ttl| now.saturating_add(ttl)),
        now,
        ..bound
    };
    let reply = call.api.cluster.propose_as_leader(Command::Acl(AclWrite::Login(token.into()))).await?;
    reply.map_err(refused)?;
    let catalog = call.catalog();
    let catalog = catalog.unfiltered();
    let token = catalog.token(accessor).ok_or_else(|| refused(Refusal::Acl(AclRefusal::NotFound)))?;
    Ok(Reply::json(|json| encode::token(json, catalog, token, Secrets::Shown)))
}

/// Returns a token with what the binding rules of the auth method give to a client. Roles that do not exist are left
/// out.
fn bind(
    catalog: &Catalog,
    method: &AuthMethod,
    claims: &LoginClaims,
    datacenter: &Text,
) -> Result<TokenWrite, HttpError> {
    let mut token = TokenWrite::default();
    for rule in catalog.binding_rules().filter(|rule| rule.auth_method == method.name) {
        if !rule.selector.is_empty() {
            let selector = Filter::<LoginClaims>::parse_stored(&rule.selector);
            if !selector.map_err(|error| HttpError::failed(error.to_string()))?.matches(claims) {
                continue;
            }
        }
        let value = |variable: &str| {
            let value = claims.value.get(variable.strip_prefix("value.")?)?;
            Some(value.to_ascii_lowercase()).filter(|value| !value.is_empty())
        };
        // Without this claim, the client could get the name of another service: `web` instead of `TEAM-web`.
        let Ok(name) = bind_name::fill(&rule.bind_name, value) else { continue };
        if *rule.bind_type == *"role" {
            let role = catalog.role_by_name(&fold(&name)).map(|role| Link::Id(role.id));
            token.roles.extend(role);
            continue;
        }
        if !is_identity_name(&name) {
            let text =
                format!("computed {:?} bind name for bind target is invalid: {name:?}", rule.bind_type);
            return Err(HttpError::failed(text));
        }
        if *rule.bind_type == *"node" {
            token.nodes.push(NodeIdentity { node: name.into(), datacenter: datacenter.clone() });
        } else {
            token.services.push(ServiceIdentity { service: name.into(), datacenters: Vec::new() });
        }
    }
    Ok(token)
}

pub async fn logout(call: Call) -> Outcome {
    check_logins(&call)?;
    let token = authorization(&call)?.token();
    if call.caller.token.0.is_empty() {
        return Err(HttpError::new(StatusCode::UNAUTHORIZED, "Supplied token does not exist"));
    }
    if token.auth_method.is_empty() {
        let text = "Permission denied: token wasn't created via login";
        return Err(HttpError::new(StatusCode::FORBIDDEN, text));
    }
    let write = AclWrite::DeleteToken { accessor: token.accessor, caller: None };
    call.api.cluster.propose_as_leader(Command::Acl(write)).await?.map_err(refused)?;
    Ok(Reply::flag(true))
}
