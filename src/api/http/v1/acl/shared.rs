//! The reads, writes and checks that all handlers for access control share.

use hyper::StatusCode;

use super::request::refused;
use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{AclWrite, Answer, Authorization, Catalog, Command, Text, View};
use lictor_cluster::{auth, unix_nanos};

/// Returns the response to every request while access control is disabled.
pub fn disabled() -> HttpError {
    HttpError::new(StatusCode::UNAUTHORIZED, "ACL support disabled")
}

/// Returns what the caller may do, or an error if access control is disabled.
pub fn authorization(call: &Call) -> Result<&Authorization, HttpError> {
    call.authorization.as_ref().ok_or_else(disabled)
}

/// Returns the current time in nanoseconds since 1970.
pub fn now() -> u64 {
    unix_nanos().unwrap_or(0)
}

/// Responds to a GET request. If the request waits, `respond` receives the rights that the caller has after it.
pub async fn read(
    call: &Call,
    scope: Scope,
    respond: impl Fn(&Catalog, &Authorization) -> Outcome + Send + Sync,
) -> Outcome {
    authorization(call)?;
    let respond = |view: &View| {
        let authorization = view.authorization().ok_or_else(disabled)?;
        respond(view.unfiltered(), authorization)
    };
    call.read_plain(scope, |view| respond(view).unwrap_or_else(Reply::from)).await
}

/// Writes a command if the caller has the right `acl:write`.
pub async fn write(call: &Call, write: AclWrite) -> Result<Answer, HttpError> {
    authorization(call)?;
    let reply = call.propose_guarded(Command::Acl(write), false).await?;
    Ok(reply.map_err(refused)?.answer)
}

/// Checks that clients can log in here. A datacenter without tokens cannot create any.
pub fn check_logins(call: &Call) -> Result<(), HttpError> {
    authorization(call)?;
    Ok(auth::check_logins(&call.api.cluster)?)
}

/// Returns the name of the primary datacenter, if it is another one.
pub fn other_primary(call: &Call) -> Option<Text> {
    Some(call.api.cluster.token_resolver().primary_datacenter())
        .filter(|primary| primary != call.api.datacenter())
}
