//! `/v1/acl/login` and `/v1/acl/logout`: create a token for a client with a JWT, and delete it.

use hyper::StatusCode;

use super::{
    encode::{self, Secrets},
    request::refused,
    shared::{authorization, check_logins},
};
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{
    AclWrite, Command,
    syntax::decode::{Ignored, Pairs, from_body, keys},
};
use lictor_cluster::auth::{Login, LoginError};
use lictor_rpc::{ErrorKind, Failure};

keys! {
    struct LoginBody {
        auth_method: String,
        bearer_token: String,
        meta: Pairs<String>,
        _enterprise: Ignored = "$enterprise",
    }
}

pub async fn login(call: Call) -> Outcome {
    check_logins(&call)?;
    let body: LoginBody = from_body(&call.body)
        .map_err(|error| HttpError::bad(format!("Failed to decode request body: {error}")))?;
    let login = Login { auth_method: body.auth_method, credentials: body.bearer_token, meta: body.meta.0 };
    let token = login.run(&call.api.cluster, &call.api.login_providers).await?;
    Ok(Reply::json(|json| encode::token(json, call.catalog().unfiltered(), &token, Secrets::Shown))
        .with_secrets(true))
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
    call.api
        .cluster
        .require_server()?
        .propose_unchecked(Command::Acl(write), None)
        .await?
        .map_err(refused)?;
    Ok(Reply::flag(true))
}

impl From<LoginError> for HttpError {
    fn from(error: LoginError) -> HttpError {
        match error {
            LoginError::Refused(refusal) => refused(refusal),
            LoginError::Write(error) => error.into(),
            LoginError::NoRights => HttpError::new(StatusCode::FORBIDDEN, error.to_string()),
            LoginError::Busy(text) => HttpError::new(StatusCode::TOO_MANY_REQUESTS, text),
            LoginError::Credentials(text) => Failure::WithKind(ErrorKind::InvalidCredentials, text).into(),
            LoginError::NoTokens | LoginError::Invalid(_) => HttpError::failed(error.to_string()),
        }
    }
}
