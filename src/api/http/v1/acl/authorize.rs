//! `/v1/internal/acl/authorize`: says what the token of a request permits.

use super::shared::authorization;
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{
    acl::Right,
    syntax::decode::{Ignored, from_body, keys},
};

/// Maximum number of rights in one request.
const RIGHTS_MAX: usize = 64;

keys! {
    struct RightRequest { resource: String, segment: String, access: String, _enterprise: Ignored = "$enterprise" }
}

/// With the parameter `explain`, the response also contains the rules that decided, and the names of their policies.
pub async fn authorize(call: Call) -> Outcome {
    let authorization = authorization(&call)?;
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
                    if let Some((rule, policy)) = decision.rule.filter(|_| explain) {
                        json.key("Policy").text(policy);
                        json.key("Rule").text(&rule.to_string());
                    }
                });
            }
        });
    }))
}
