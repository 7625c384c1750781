//! `/v1/internal/acl/authorize`: says what the token of a request permits, or another token.

use super::shared::authorization;
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{
    Authorization,
    acl::{Operation, Resource, Right},
    syntax::decode::{Ignored, from_body, keys},
};
use lictor_cluster::TokenScope;

/// Maximum number of permissions in one request.
const RIGHTS_MAX: usize = 64;

keys! {
    struct RightRequest { resource: String, segment: String, access: String, _enterprise: Ignored = "$enterprise" }
}

/// With the parameter `explain`, the response also contains the rules that decided, and the names of their policies.
pub async fn authorize(call: Call) -> Outcome {
    let own = authorization(&call)?;
    let other = match call.query.get("accessor") {
        Some(accessor) => Some(authorization_of(&call, accessor).await?),
        None => None,
    };
    let authorization = other.as_ref().unwrap_or(own);
    let requested: Vec<RightRequest> = from_body(&call.body)
        .map_err(|error| HttpError::bad(format!("Failed to decode request body: {error}")))?;
    if requested.len() > RIGHTS_MAX {
        let text = format!("Refusing to process more than {RIGHTS_MAX} authorizations at once");
        return Err(HttpError::bad(text));
    }
    let rights = requested.iter().map(|one| Right::parse(&one.resource, &one.access, &one.segment));
    let rights = rights.collect::<Result<Vec<_>, _>>().map_err(|error| HttpError::bad(error.to_string()))?;
    let explain = call.flag("explain")?;
    Ok(Reply::json(|json| {
        json.list(|json| {
            for (requested, right) in requested.iter().zip(&rights) {
                let decision = authorization.decide(right);
                json.object(|json| {
                    json.key("Resource").text(&requested.resource);
                    if !requested.segment.is_empty() {
                        json.key("Segment").text(&requested.segment);
                    }
                    json.key("Access").text(&requested.access);
                    json.key("Allow").flag(decision.allowed);
                    if let Some(other) = &other {
                        json.key("AccessorID").text(&other.token().accessor_text());
                    }
                    if let Some((rule, policy)) = decision.rule.filter(|_| explain) {
                        json.key("Policy").text(policy);
                        json.key("Rule").text(&rule.to_string());
                    }
                });
            }
        });
    }))
}

/// Returns what the token with this accessor may do in this datacenter. The caller needs `acl:read`.
async fn authorization_of(call: &Call, accessor: &str) -> Result<Authorization, HttpError> {
    call.check(Resource::Acl, Operation::Read, "")?;
    let invalid =
        |_| HttpError::bad(format!("accessor: found {accessor:?}; expected the accessor ID of a token"));
    let id = accessor.parse().map_err(invalid)?;
    let missing = || {
        HttpError::missing(format!(
            "the datacenter {} has no valid token with the accessor {id}",
            call.api.datacenter()
        ))
    };
    let secret = call.catalog().unfiltered().token(id).ok_or_else(missing)?.secret.clone();
    let found = call.api.cluster.token_resolver().authorize(&secret, TokenScope::Catalog).await;
    found.ok().flatten().ok_or_else(missing)
}
