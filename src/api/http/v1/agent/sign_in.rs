//! `/v1/agent/sign-in`, which Consul does not have: `lictor ui` exchanges a token for a code, and the web page exchanges
//! the code for the token.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::Instant;

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{
        Enterprise,
        Requirement::{Nothing, Write},
        Route,
    },
    sign_in_codes::{LIFETIME_MAX, SignIn},
};
use lictor_catalog::{Secret, acl::Resource, syntax::decode::keys};
use lictor_client::routes::SignInCode;
use lictor_cluster::{Repeat, TokenScope};
use lictor_io::{clock, mutex::lock, random};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::put("/v1/agent/sign-in", Write(Resource::Acl), Repeat::Never, |call| Box::pin(create(call)))
        .rejects(Enterprise::None).needs_acls(),
    Route::write("/v1/agent/sign-in/redeem", &["POST"], Nothing, Repeat::Never, |call| Box::pin(redeem(call)))
        .rejects(Enterprise::None).about_own_token(),
];

const UNKNOWN_TOKEN: &str = "SecretID: this agent does not know the token, or not yet";
const LASTING_TOKEN: &str = "SecretID: expected a token that expires";
const TOO_MANY: &str = "Too many links of this agent have not been opened; try again in a few minutes";
const UNKNOWN_CODE: &str = "This link was used or has expired. Get a new one with `sudo lictor ui`.";

keys! {
    struct TokenBody { secret: String = "SecretID" }

    struct CodeBody { code: String }
}

async fn create(call: Call) -> Outcome {
    let TokenBody { secret } = call.body()?.decode()?;
    let secret = Secret(secret.into());

    // Another datacenter may not have copied a new token yet, so the client may try again after a conflict.
    let unknown = || HttpError::new(StatusCode::CONFLICT, UNKNOWN_TOKEN);
    let authorization = match call.api.cluster.token_resolver().authorize(&secret, TokenScope::Catalog).await
    {
        Ok(authorization) => authorization.filter(|found| !found.is_unchecked()).ok_or_else(unknown)?,
        Err(error) if error.is_unknown_token() => return Err(unknown()),
        Err(error) => return Err(error.into()),
    };
    let token = authorization.token();
    let expires_at = token.expires_at.ok_or_else(|| HttpError::bad(LASTING_TOKEN))?;
    let lifetime = Duration::from_nanos(expires_at).saturating_sub(clock::since_1970()).min(LIFETIME_MAX);

    let code = random::id();
    let now = Instant::now();
    let sign_in = SignIn { accessor: token.accessor, secret, deadline: now + lifetime };
    if !lock(&call.api.sign_in_codes).add(code, sign_in, now) {
        return Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, TOO_MANY));
    }
    let code = code.simple().to_string();
    let accessor = token.accessor.to_string();
    Reply::serialized(&SignInCode { code, accessor, valid_seconds: lifetime.as_secs() }).map(secret_reply)
}

async fn redeem(call: Call) -> Outcome {
    let CodeBody { code } = call.body()?.decode()?;
    let found = code.parse().ok().and_then(|code| lock(&call.api.sign_in_codes).redeem(code, Instant::now()));
    let sign_in = found.ok_or_else(|| HttpError::new(StatusCode::FORBIDDEN, UNKNOWN_CODE))?;
    Ok(secret_reply(Reply::json(|json| {
        json.object(|json| {
            json.key("SecretID").text(&sign_in.secret.0);
            json.key("AccessorID").text(&sign_in.accessor.to_string());
        });
    })))
}

/// Marks a response as secret, for the audit log and for caches.
fn secret_reply(reply: Reply) -> Reply {
    reply.with_secrets(true).with_static("cache-control", "no-store")
}
